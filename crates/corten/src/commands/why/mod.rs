//! `corten why`: what is unhealthy, its cause and the smallest fix. It works against any cluster.

mod this_machine;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use client::{Client, Gvr, ListParams};
use diagnosis::{Report, Scope, Severity};
use process::world::World;
use tokio::runtime::Runtime;

use self::this_machine::Machine;
use super::Output;
use super::cluster_flags::{Cluster, ClusterFlags};

pub const HELP: &str = "Examples:
  corten why                                   everything that is unhealthy
  corten why deployment/web -n shop            one object
  corten why --from web-0 --to data/db:5432    a connection

It exits with 1 if it finds an error.";

/// How long the question whether the user may read all namespaces may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args)]
pub struct Flags {
    /// The object, such as deployment/web [default: everything that is unhealthy in the namespace of -n, or else in
    /// all that you may read]
    #[arg(value_name = "KIND/NAME")]
    object: Option<String>,
    /// Examine all namespaces, and do not fall back to the context's
    #[arg(short = 'A', long, conflicts_with_all = ["object", "namespace", "from"])]
    all_namespaces: bool,
    /// Examine a connection from this pod, given as NAME or NAMESPACE/NAME
    #[arg(long, value_name = "POD", requires = "to", conflicts_with = "object")]
    from: Option<String>,
    /// The connection's Service, given as NAME, NAMESPACE/NAME or NAME.NAMESPACE, and its port's number or name
    #[arg(long, value_name = "SERVICE:PORT", requires = "from", conflicts_with_all = ["object", "all_namespaces"])]
    to: Option<String>,
    #[command(flatten)]
    cluster: ClusterFlags,
    #[command(flatten)]
    output: Output,
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let report = match flags.cluster.local_directory().and_then(Machine::of) {
        Some(machine) => examine_from(&machine, &flags, &runtime)?,
        None => examine_cluster(&flags, &runtime)?,
    };
    if flags.output.is_json() {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        let gap = if report.problems.is_empty() { "" } else { "\n" };
        println!("{report}{gap}{}", conclusion(&report, flags.from.is_some()));
    }
    Ok(if report.has_errors() || report.has_checked_nothing { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// On a machine that is a node, which may be cut off from its cluster.
fn examine_from(machine: &Machine, flags: &Flags, runtime: &Runtime) -> Result<Report> {
    let is_about_all = flags.object.is_none() && flags.from.is_none() && flags.cluster.namespace.is_none();
    if machine.is_worker() && !flags.cluster.has_users_kubeconfig() {
        let mut report = runtime.block_on(machine.examine_as_node())?;
        let rest = "a worker may read only its own node; for the rest, run corten why on a server, or give --kubeconfig";
        report.unknown = vec![rest.to_owned()];
        report.has_checked_nothing = !is_about_all;
        return Ok(report);
    }
    let of_machine = || runtime.block_on(machine.examine()).unwrap_or_default();
    match examine_cluster(flags, runtime) {
        Ok(mut report) if machine.is_worker() && is_about_all => {
            report.problems.splice(0..0, of_machine().problems);
            Ok(report)
        }
        Ok(report) => Ok(report),
        Err(error) => match of_machine() {
            report if report.problems.is_empty() => Err(error),
            report => {
                eprintln!("corten: {error:#}");
                Ok(report)
            }
        },
    }
}

fn examine_cluster(flags: &Flags, runtime: &Runtime) -> Result<Report> {
    let cluster = flags.cluster.connect()?;
    let mut scope = scope(flags, &cluster)?;
    let may_fall_back =
        !flags.all_namespaces && matches!(&scope, Scope::Namespaces(names) if names.is_empty());
    let mut report = runtime.block_on(async {
        let (client, world) = (cluster.client("corten-why")?, World::real());
        let namespace = &cluster.access.namespace;
        let falls_back = may_fall_back && is_confined(&client).await?;
        if falls_back {
            scope = Scope::Namespaces(vec![namespace.clone()]);
        }
        let mut report = diagnosis::diagnose(client, scope, world.clock, world.entropy).await?;
        if falls_back {
            let namespace = namespace.escape_debug();
            report.unknown.insert(
                0,
                format!("cannot list pods in all namespaces: forbidden; only {namespace} was examined"),
            );
        }
        anyhow::Ok(report)
    })?;
    report.add_kubectl_flags(&flags.cluster.kubectl_flags()?);
    Ok(report)
}

fn scope(flags: &Flags, cluster: &Cluster) -> Result<Scope> {
    let namespace = &cluster.access.namespace;
    if let Some(object) = &flags.object {
        let (resource, name) = cluster.object(object)?;
        return Ok(Scope::Object { resource, namespace: namespace.clone(), name });
    }
    match flags.from.as_ref().zip(flags.to.as_ref()) {
        Some((from, to)) => connection(from, to, namespace),
        None => Ok(Scope::Namespaces(flags.cluster.namespace.iter().map(|_| namespace.clone()).collect())),
    }
}

/// A Service without a namespace is in the pod's, as it is for the pod's DNS lookups.
fn connection(from: &str, to: &str, namespace: &str) -> Result<Scope> {
    let is_name = |name: &&str| !name.is_empty() && !name.contains(['/', ':']);
    let pod = from.strip_prefix("pod/").unwrap_or(from);
    let (from_namespace, pod) = pod.split_once('/').unwrap_or((namespace, pod));
    if ![from_namespace, pod].iter().all(is_name) {
        bail!("invalid --from {from:?}: expected POD or NAMESPACE/POD");
    }
    let (service, port) = to.rsplit_once(':').unwrap_or((to, ""));
    let service = ["service/", "svc/"].iter().find_map(|kind| service.strip_prefix(kind)).unwrap_or(service);
    let (to_namespace, service) = service.split_once('/').unwrap_or_else(|| {
        let mut labels = service.split('.');
        let name = labels.next().unwrap_or_default();
        (labels.next().unwrap_or(from_namespace), name)
    });
    if ![to_namespace, service, port].iter().all(is_name) || to.parse::<SocketAddr>().is_ok() {
        bail!("invalid --to {to:?}: expected SERVICE:PORT or NAMESPACE/SERVICE:PORT, such as db:5432");
    }
    let [from_namespace, pod, to_namespace, service, port] =
        [from_namespace, pod, to_namespace, service, port].map(str::to_owned);
    Ok(Scope::Connection { from_namespace, pod, to_namespace, service, port })
}

/// Whether the user may not read all namespaces. The diagnosis reports any other failure.
async fn is_confined(client: &Client) -> Result<bool> {
    let (pods, one) =
        (client.dynamic(&Gvr::new("", "v1", "pods")), ListParams { limit: 1, ..ListParams::default() });
    let response = tokio::time::timeout(PROBE_TIMEOUT, pods.list_metadata("", &one)).await;
    let response =
        response.with_context(|| format!("the cluster did not respond within {PROBE_TIMEOUT:?}"))?;
    Ok(response.is_err_and(|error| error.is_forbidden()))
}

/// The last line.
fn conclusion(report: &Report, is_connection: bool) -> String {
    let count =
        |severity, noun: &str| match report.problems.iter().filter(|it| it.severity == severity).count() {
            0 => None,
            1 => Some(format!("1 {noun}")),
            number => Some(format!("{number} {noun}s")),
        };
    let counts = [count(Severity::Error, "error"), count(Severity::Warning, "warning")];
    match is_connection {
        _ if !report.problems.is_empty() => counts.into_iter().flatten().collect::<Vec<_>>().join(", "),
        _ if report.has_checked_nothing => "nothing could be checked".to_owned(),
        _ if !report.unknown.is_empty() => "no problem found in what could be checked".to_owned(),
        true => "no NetworkPolicy blocks this connection, and the Service is ready".to_owned(),
        false => "no problem found".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ends_of_a_connection_are_parsed() {
        for (from, to, expect) in [
            ("web", "db:5432", "own/web own/db:5432"),
            ("a/web", "db:sql", "a/web a/db:sql"),
            ("pod/web", "svc/db:1", "own/web own/db:1"),
            ("web", "b/db:1", "own/web b/db:1"),
            ("web", "db.b.svc.cluster.local:1", "own/web b/db:1"),
            ("web", "db", "invalid --to"),
            ("web", ":1", "invalid --to"),
            ("web", "10.96.0.10:53", "invalid --to"),
            ("web", "http://db:1", "invalid --to"),
            ("a/b/c", "db:1", "invalid --from"),
            ("", "db:1", "invalid --from"),
        ] {
            let got = match connection(from, to, "own") {
                Ok(Scope::Connection { from_namespace, pod, to_namespace, service, port }) => {
                    format!("{from_namespace}/{pod} {to_namespace}/{service}:{port}")
                }
                other => other.unwrap_err().to_string(),
            };
            assert!(got.starts_with(expect), "{from} {to}: {got}");
        }
    }
}
