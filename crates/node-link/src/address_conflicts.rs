//! Finds the other nodes whose IP this machine has too, as under a NAT interface, and a worker's lack of a
//! certificate for its own. This machine can reach neither such a node nor its pods.

use std::net::IpAddr;

use anyhow::{Context, Result, bail};
use api::core::v1::Node;
use client::{Client, ListParams};
use machine::certificates::worker::own_certificates;
use machine::node_address;
use process::world::World;
use settings::data_dir::node_conf::JoinedNode;
use settings::problems::Problem;
use settings::{Directory, Role, Settings};

const SUBJECT: &str = "node IP";

/// The status of the Node's `Ready` condition.
pub fn ready_status(node: &Node) -> Option<&str> {
    let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == "Ready").map(|ready| ready.status.as_str())
}

pub fn internal_ips(node: &Node) -> impl Iterator<Item = IpAddr> {
    let all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    all.filter(|entry| entry.type_ == "InternalIP").filter_map(|entry| entry.address.parse().ok())
}

/// Another node with an address of this machine.
struct Conflict {
    node: String,
    address: IpAddr,
    is_running: bool,
}

async fn conflicts(client: &Client, own_name: &str) -> Result<Vec<Conflict>> {
    let nodes = client.list::<Node>("", &ListParams::default()).await.context("listing nodes")?.items;
    let local = node_address::of_machine();
    let conflict = |node: &Node| {
        Some(Conflict {
            node: node.metadata.name.clone().filter(|name| name != own_name)?,
            address: internal_ips(node).find(|address| local.contains(address))?,
            is_running: ready_status(node).is_some_and(|status| status != "Unknown"),
        })
    };
    Ok(nodes.iter().filter_map(conflict).collect())
}

/// Why a machine that has the IP of `node` cannot join.
pub fn refusal(node: &str, address: IpAddr) -> String {
    format!(
        "this machine has {address}, which is the IP of node {node}. One machine cannot run two nodes of a \
         cluster. If {node} is another machine, run corten restart --node-ip ADDRESS there, with an address that \
         only it has, and then join this one"
    )
}

/// The client is the joining node's. The approver decides on the addresses that it has chosen.
pub async fn check_join(client: &Client, own: &JoinedNode) -> Result<()> {
    let all = conflicts(client, &own.name).await?;
    match all.iter().find(|conflict| !own.address.iter().any(|ip| ip == conflict.address)) {
        Some(conflict) => bail!("{}", refusal(&conflict.node, conflict.address)),
        None => Ok(()),
    }
}

/// For `corten status`.
pub async fn problems(
    directory: &Directory,
    settings: &Settings,
    client: &Client,
) -> Result<Option<Problem>> {
    let uncertified = (settings.role() == Role::Worker).then(|| {
        let [_, serving] = own_certificates(directory, settings, &World::real());
        let certificate = pki::plan::parse_certificate(&std::fs::read_to_string(serving.current()).ok()?)?;
        settings.node_ips().iter().find(|ip| !certificate.addresses.contains(ip))
    });
    Ok(problem(&conflicts(client, &settings.node_name).await?, uncertified.flatten()))
}

/// `uncertified` is a node IP that the kubelet's certificate lacks.
fn problem(conflicts: &[Conflict], uncertified: Option<IpAddr>) -> Option<Problem> {
    if let Some(Conflict { node, address, .. }) = conflicts.iter().find(|conflict| conflict.is_running) {
        return Some(Problem::error(
            SUBJECT,
            format!(
                "this machine has {address}, which is the IP of node {node}, so it cannot reach that node"
            ),
            format!(
                "on {node}, run corten restart --node-ip ADDRESS, with an address that only it has; if {node} is off, \
                 this clears within a minute"
            ),
        ));
    }
    let address = uncertified?;
    let message = format!("the kubelet has no certificate for {address} yet, so logs and exec fail");
    Some(match conflicts.iter().find(|conflict| conflict.address == address) {
        Some(Conflict { node, .. }) => Problem::warning(
            SUBJECT,
            format!("{message}; {node}, which is down, had that address"),
            format!("start {node}, or run corten node remove {node} on a server"),
        ),
        None => Problem::warning(
            SUBJECT,
            message,
            "if a Service or tls-san has that address, run corten restart --node-ip ADDRESS with another",
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_conflict_has_its_command() {
        let address = IpAddr::from([192, 0, 2, 1]);
        for (is_running, uncertified, expect) in [
            (None, None, None),
            (Some(false), None, None),
            (Some(true), None, Some("on b, run corten restart --node-ip")),
            (Some(false), Some(address), Some("corten node remove b")),
            (None, Some(address), Some("if a Service or tls-san")),
        ] {
            let conflict = is_running.map(|is_running| Conflict { node: "b".into(), address, is_running });
            match (problem(conflict.as_slice(), uncertified), expect) {
                (None, None) => {}
                (Some(problem), Some(expect)) if problem.remedy.contains(expect) => {}
                (problem, _) => panic!("{is_running:?} {uncertified:?}: {problem:?}"),
            }
        }
    }
}
