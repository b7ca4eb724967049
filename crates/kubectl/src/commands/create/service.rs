//! `kubectl create service`.

use apimachinery::intstr::IntOrString;
use apimachinery::names::{is_dns1123_subdomain, is_port_name, is_port_number};
use go_compat::quote;
use tree::{Value, json};

use super::generator::{self, create, object};
use crate::cli::{Args, Command, Flag};
use crate::{Context, Result, error, fail, flags};

const TCP: Flag = Flag::list("tcp", "PORT[:TARGET_PORT]");
const USAGE: &str = "NAME --tcp=PORT[:TARGET_PORT]";
const DESCRIPTION: &str = "The Service selects the pods with the label app=NAME.";

pub static COMMAND: Command = Command {
    aliases: &["svc"],
    usage: "(clusterip | externalname | loadbalancer | nodeport)",
    subcommands: &[&CLUSTER_IP, &EXTERNAL_NAME, &LOAD_BALANCER, &NODE_PORT],
    ..Command::new("service", "Create a Service")
};

static CLUSTER_IP: Command = Command {
    usage: USAGE,
    description: DESCRIPTION,
    examples: &[
        ("Serve the pods' port 8080 on port 80", "kubectl create service clusterip web --tcp=80:8080"),
        ("Create a headless Service", "kubectl create service clusterip db --clusterip=None"),
    ],
    flags: &[
        &[TCP, Flag::string("clusterip", "The cluster IP, or None for a headless Service")],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| run(context, args, "ClusterIP")),
    ..Command::new("clusterip", "Create a Service that is reached from inside the cluster")
};

static NODE_PORT: Command = Command {
    usage: USAGE,
    description: DESCRIPTION,
    examples: &[
        ("Let the server choose the node port", "kubectl create service nodeport web --tcp=80:8080"),
        ("Choose it yourself", "kubectl create service nodeport web --tcp=80:8080 --node-port=30080"),
    ],
    flags: &[
        &[TCP, Flag::int("node-port", "The port on the nodes; 0 for any")],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| run(context, args, "NodePort")),
    ..Command::new("nodeport", "Create a Service with a port on every node")
};

static LOAD_BALANCER: Command = Command {
    usage: USAGE,
    description: DESCRIPTION,
    examples: &[
        ("Serve the pods' port 8080 on port 80", "kubectl create service loadbalancer web --tcp=80:8080"),
        ("Serve two named ports", "kubectl create service loadbalancer web --tcp=80:http,443:https"),
    ],
    flags: &[&[TCP], generator::FLAGS, flags::OUTPUT],
    run: Some(|context, args| run(context, args, "LoadBalancer")),
    ..Command::new("loadbalancer", "Create a Service with a load balancer")
};

static EXTERNAL_NAME: Command = Command {
    usage: "NAME --external-name=HOST",
    examples: &[
        (
            "Let db resolve to another host",
            "kubectl create service externalname db --external-name=db.example.com",
        ),
        (
            "Also declare its port",
            "kubectl create service externalname db --external-name=db.example.com --tcp=5432",
        ),
    ],
    flags: &[
        &[Flag::string("external-name", "The host name (required)"), TCP],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| {
        args.require(&["external-name"]).and_then(|()| run(context, args, "ExternalName"))
    }),
    ..Command::new("externalname", "Create a Service that is a DNS alias")
};

fn run(context: &Context, args: &Args, service_type: &str) -> Result<()> {
    let failure = format!("failed to create {service_type} service:");
    create(context, args, &failure, |args, name| generate(args, name, service_type))
}

fn generate(args: &Args, name: &str, service_type: &str) -> Result<Value> {
    let (pairs, external_name) = (args.list("tcp"), args.string("external-name"));
    if service_type == "ExternalName" {
        if !is_dns1123_subdomain(external_name).is_empty() {
            fail!("invalid service external name {external_name}");
        }
    } else if pairs.is_empty() && args.string("clusterip") != "None" {
        fail!("at least one tcp port specifier must be provided");
    }
    let ports =
        pairs.iter().map(|pair| parse_port(pair, args.int("node-port"))).collect::<Result<Vec<_>>>()?;
    let spec = json!({
        "type": service_type,
        "selector": {"app": name},
        "ports": ports,
        "clusterIP": args.string("clusterip"),
        "externalName": external_name,
    });
    Ok(object("v1", "Service", name, json!({"metadata": {"labels": {"app": name}}, "spec": spec})))
}

fn parse_port(pair: &str, node_port: i64) -> Result<Value> {
    let mut parts = pair.split(':');
    let first = parts.next().unwrap_or_default();
    let port: u16 = first.parse().ok().filter(|_| !first.starts_with('+')).ok_or_else(|| {
        let is_number = !first.is_empty() && first.bytes().all(|byte| byte.is_ascii_digit());
        let reason = if is_number { "value out of range" } else { "invalid syntax" };
        error!("strconv.ParseUint: parsing {}: {reason}", quote(first))
    })?;
    let target = parts.next().map(IntOrString::parse);
    let problems = match &target {
        None => Vec::new(),
        Some(IntOrString::Int(number)) => is_port_number(i64::from(*number)),
        Some(IntOrString::String(name)) => is_port_name(name),
    };
    if !problems.is_empty() {
        fail!("{}", problems.join(","));
    }
    Ok(json!({
        "name": pair.replace(':', "-"),
        "protocol": "TCP",
        "port": port,
        "targetPort": target.unwrap_or(IntOrString::Int(port.into())),
        "nodePort": node_port,
    }))
}

#[cfg(test)]
mod tests {
    #[test]
    fn ports_are_named_after_their_flag() {
        super::generator::check_cases(
            "service clusterip",
            |args, name| super::generate(args, name, "ClusterIP"),
            &[
                ("--tcp=80", "/spec/ports/0", "{name:80,port:80,protocol:TCP,targetPort:80}"),
                (
                    "--tcp=80,443:https",
                    "/spec/ports/1",
                    "{name:443-https,port:443,protocol:TCP,targetPort:https}",
                ),
                ("--clusterip=None", "/spec/ports", "null"),
                ("", "", "at least one tcp port specifier must be provided"),
                ("--tcp=65536", "", "strconv.ParseUint: parsing \"65536\": value out of range"),
                ("--tcp=80:0", "", "must be between 1 and 65535, inclusive"),
            ],
        );
    }
}
