//! `kubectl cluster-info`.

mod dump;

use tree::Value;

use crate::cli::{Args, Command};
use crate::discovery::Resource;
use crate::object::ValueExt as _;
use crate::output::escape_terminal;
use crate::rest::ListOptions;
use crate::{Context, Result, outln};

pub static COMMAND: Command = Command {
    examples: &[("Print the API server's URL", "kubectl cluster-info")],
    subcommands: &[&dump::COMMAND],
    run: Some(run),
    ..Command::new("cluster-info", "Show the addresses of the control plane and its services")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let api = context.api()?;
    let namespace =
        Some(args.string("namespace")).filter(|namespace| !namespace.is_empty()).unwrap_or("kube-system");
    let options = ListOptions::labels("kubernetes.io/cluster-service=true");
    let services = api.list(&Resource::builtin("v1", "services"), namespace, &options);
    if let Ok(services) = &services {
        outln!("Kubernetes control plane is running at {}", api.access.server);
        for service in services {
            let name = service["metadata"]["labels"]["kubernetes.io/name"].as_str().unwrap_or(service.name());
            outln!("{name} is running at {}", escape_terminal(&link(&api.access.server, service)));
        }
    }
    outln!("\nTo further debug and diagnose cluster problems, use 'kubectl cluster-info dump'.");
    services.map(drop)
}

fn link(server: &str, service: &Value) -> String {
    let (ports, name) = (service["spec"]["ports"].items(), service.name());
    if let Some(ingress) = service["status"]["loadBalancer"]["ingress"].items().first() {
        let host = ingress["ip"].as_str().unwrap_or(ingress["hostname"].text());
        return ports.iter().map(|port| format!("http://{host}:{} ", port["port"].int())).collect();
    }
    let target = match ports.first().map(|port| (port["name"].text(), port["port"].int())) {
        Some((port, number)) if port == "https" || number == 443 => format!("https:{name}:{port}"),
        Some(("", _)) | None => name.to_owned(),
        Some((port, _)) => format!("{name}:{port}"),
    };
    format!("{server}/api/v1/namespaces/{}/services/{target}/proxy", service.namespace())
}
