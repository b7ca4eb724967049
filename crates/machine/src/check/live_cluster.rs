//! Checks a running cluster from a client's point of view.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::core::v1::Node;
use client::{Client, HttpTransport, ListParams};
use http_body_util::BodyExt as _;
use settings::options::Feature;
use settings::{Directory, Role, Settings};

use super::{ClusterState, Finding, NEEDS_ROOT, Target, pressures};
use crate::ip::routing;
use crate::node_address;

const TIMEOUT: Duration = Duration::from_secs(3);
const RESTART: &str = "fix the other findings first; then see `corten logs`, and try `corten restart`";
const API_SERVER: &str = "API server";
const DNS: &str = "Service kube-dns";
const KUBERNETES: &str = "Service kubernetes";

pub async fn examine(target: Target<'_>) -> Vec<Finding> {
    let (directory, root) = (target.directory, target.directory.root.display());
    let settings = match (target.settings, target.state) {
        (_, ClusterState::Unknown) => return vec![Finding::skipped("cluster", NEEDS_ROOT)],
        (None, _) | (_, ClusterState::Stopped) => {
            return vec![Finding::skipped("cluster", format!("none runs in {root}"))];
        }
        (Some(settings), ClusterState::Running) => settings,
    };
    let (api, services) = tokio::join!(api(directory, settings), services(directory, settings));
    [api, services].concat()
}

async fn in_time<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let result = tokio::time::timeout(TIMEOUT, work).await.ok();
    result.with_context(|| format!("no response within {} s", TIMEOUT.as_secs()))?
}

async fn api(directory: &Directory, settings: &Settings) -> Vec<Finding> {
    if settings.role() == Role::Worker {
        let server = settings.api_server_url();
        return vec![Finding::skipped(
            API_SERVER,
            format!("{server} is on another machine; `corten status` checks it"),
        )];
    }
    if settings.role() == Role::Witness {
        return vec![Finding::skipped(API_SERVER, "a witness runs none; `corten status` shows the servers")];
    }
    let nodes = in_time(async {
        let access = crate::admin_kubeconfig::access(directory)?;
        let client = Client::new(Arc::new(HttpTransport::new(access)?), "corten-check");
        let response = client.raw(http::Request::get("/readyz").body(bytes::Bytes::new())?).await?;
        let status = response.status();
        let body = response.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        let body = String::from_utf8_lossy(&body);
        let failed = Vec::from_iter(body.lines().filter(|line| line.starts_with("[-]")));
        ensure!(status.is_success(), "/readyz responds with {status} {}", failed.join(", "));
        Ok(client.list::<Node>("", &ListParams::default()).await.context("listing nodes")?.items)
    });
    match nodes.await {
        Ok(nodes) => {
            let ready = Finding::ok(API_SERVER, format!("ready on port {}", settings.secure_port));
            let own = settings.runs_pods().then_some(settings.node_name.as_str());
            [vec![ready], node_findings(own, &nodes)].concat()
        }
        Err(error) => vec![Finding::error(API_SERVER, format!("{error:#}"), RESTART)],
    }
}

/// A problem is an error only on this machine's node.
fn node_findings(own: Option<&str>, nodes: &[Node]) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(own) = own.filter(|own| !nodes.iter().any(|node| node.metadata.name.as_deref() == Some(own)))
    {
        findings.push(Finding::error(&format!("node {own}"), "it is not registered", RESTART));
    }
    for node in nodes {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let wrong = match conditions.find(|condition| condition.type_ == "Ready") {
            Some(ready) if ready.status == "True" => pressures(node).join("; "),
            Some(ready) => format!("not Ready: {}", ready.message.as_deref().unwrap_or_default()),
            None => "not Ready: its kubelet has not reported yet".to_owned(),
        };
        let (subject, describe) = (format!("node {name}"), format!("see `kubectl describe node {name}`"));
        findings.push(match (wrong.is_empty(), Some(name) == own) {
            (true, _) => Finding::ok(&subject, "Ready"),
            (false, true) => Finding::error(
                &subject,
                wrong,
                format!("{describe}; under pressure, free the resource that is low"),
            ),
            (false, false) => {
                Finding::warning(&subject, wrong, format!("{describe}, and run `corten check` there"))
            }
        });
    }
    findings
}

async fn services(directory: &Directory, settings: &Settings) -> Vec<Finding> {
    if settings.is_agentless() {
        return vec![Finding::skipped("Services", "with --disable-agent, try them from a worker")];
    }
    if !settings.has_own_pod_network() {
        return vec![Finding::skipped("Services", "with --pod-network none, try them from a pod")];
    }
    // With any other route, a packet that no rule translates would leave the machine.
    let (ranges, bridge) = (settings.ranges, network::cni::names(&directory.root).bridge);
    let table = routing::table();
    let is_routed_here = |address: IpAddr| table.interface_for(address) == Some(bridge.as_str());
    if !is_routed_here(ranges.dns_address()) || !is_routed_here(ranges.api_server_address()) {
        let message = format!(
            "the host does not route {} to the bridge {bridge}, so they were not tried",
            ranges.services.primary
        );
        let remedy = format!(
            "see `ip route show root {}`; the cluster restores a missing route within half a minute",
            ranges.services.primary
        );
        return vec![Finding::warning("Services", message, remedy)];
    }
    let (dns, kubernetes) = tokio::join!(dns(settings), kubernetes_service(settings));
    vec![dns, kubernetes]
}

async fn dns(settings: &Settings) -> Finding {
    let server = SocketAddr::new(settings.ranges.dns_address(), 53);
    if !settings.is_enabled(Feature::Dns) {
        return Finding::skipped(DNS, format!("the built-in DNS is disabled; pods ask {server}"));
    }
    let name = format!("kubernetes.default.svc.{}", settings.cluster_domain);
    let result = in_time(async {
        let addresses = network::dns::look_up(server, &name).await?;
        ensure!(addresses.contains(&settings.ranges.api_server_address()), "its response is {addresses:?}");
        Ok(())
    });
    match result.await {
        Ok(()) => Finding::ok(DNS, format!("{server} resolves {name}")),
        Err(error) => Finding::error(DNS, format!("{server} does not resolve {name}: {error:#}"), RESTART),
    }
}

async fn kubernetes_service(settings: &Settings) -> Finding {
    let is_behind_nat = linux::tcp::is_foreign(settings.api_server_address());
    if settings.role() == Role::Worker || node_address::is_missing(settings) || is_behind_nat {
        return Finding::skipped(KUBERNETES, "it points to an address that this machine does not have");
    }
    let service = SocketAddr::new(settings.ranges.api_server_address(), 443);
    match in_time(async { Ok(tokio::net::TcpStream::connect(service).await?) }).await {
        Ok(_) => Finding::ok(KUBERNETES, format!("{service} accepts connections")),
        Err(error) if !settings.is_enabled(Feature::KubeProxy) => Finding::warning(
            KUBERNETES,
            format!("{service} cannot be reached ({error:#}), and the built-in proxy is disabled"),
            "run another Service proxy, or start without --disable kube-proxy",
        ),
        Err(error) => Finding::error(KUBERNETES, format!("{service} cannot be reached: {error:#}"), RESTART),
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;
    use crate::check::assert_findings;

    #[test]
    fn nodes() {
        let node = |name: &str, ready: &str, disk: &str| -> Node {
            let conditions = json!([
                {"type": "Ready", "status": ready, "message": "why"},
                {"type": "DiskPressure", "status": disk, "message": "full"},
            ]);
            tree::from_value(json!({"metadata": {"name": name}, "status": {"conditions": conditions}}))
                .unwrap()
        };
        let table: [(Node, &[&str]); 4] = [
            (node("a", "True", "False"), &["ok: node a: Ready"]),
            (node("a", "False", "False"), &["error: node a: not Ready: why"]),
            (node("a", "True", "True"), &["error: node a: DiskPressure (full)"]),
            (
                node("b", "Unknown", "False"),
                &["error: node a: it is not registered", "warning: node b: not Ready"],
            ),
        ];
        for (node, expect) in table {
            assert_findings(&node_findings(Some("a"), &[node]), expect);
        }
    }
}
