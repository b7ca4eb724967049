//! The way to pods on other nodes: a route to each node's pod ranges by that node's own address. Nodes have to lie
//! on one network; nothing is wrapped up.

use std::sync::Arc;
use std::time::Duration;

use api::core::v1::Node;
use client::{Informer, SharedInformers};
use linux::netlink::{IpNet, IpNetExt as _, Netlink, Route, RouteWatch};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::status::{Failure, Part, Status};

/// How long after the kernel has told of a change the routes are looked at: changes come in bursts.
const SETTLE: Duration = Duration::from_secs(1);
/// How long after a failure.
const RETRY: Duration = Duration::from_secs(10);

/// What the routes of a node depend on beside the Nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub node_name: String,
    /// Ranges of all pods of the cluster. Routes by a gateway to parts of them are ours.
    pub cluster_cidrs: Vec<IpNet>,
}

/// What leads from the routes that are there to those that are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Destination and gateway.
    pub set: Vec<(IpNet, IpAddr)>,
    /// Destination and interface.
    pub delete: Vec<(IpNet, u32)>,
}

impl Config {
    fn is_for_pods(&self, range: &IpNet) -> bool {
        self.cluster_cidrs
            .iter()
            .any(|all| all.prefix_len() <= range.prefix_len() && all.contains(&range.addr()))
    }
}

fn ranges(node: &Node) -> impl Iterator<Item = IpNet> {
    let texts = node.spec.iter().flat_map(|spec| spec.pod_cidrs.iter().flatten());
    texts.filter_map(|range| range.parse().ok())
}

/// Pod ranges of other nodes, each with the address of its node. A Node may name any range, and its route would take
/// the place of the machine's own, even of the default one: so none outside the cluster's, and none to our own pods.
fn wanted(config: &Config, nodes: &[Arc<Node>]) -> BTreeMap<IpNet, IpAddr> {
    let is_here = |node: &Node| node.metadata.name.as_deref() == Some(config.node_name.as_str());
    let own: Vec<IpNet> = nodes.iter().filter(|node| is_here(node)).flat_map(|node| ranges(node)).collect();
    let allowed = |range: &IpNet| config.is_for_pods(range) && !own.iter().any(|own| own.overlaps(range));
    let mut wanted = BTreeMap::new();
    for node in nodes.iter().filter(|node| !is_here(node)) {
        let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
        let addresses: Vec<IpAddr> = addresses
            .filter(|address| address.type_ == "InternalIP")
            .filter_map(|address| address.address.parse().ok())
            .collect();
        for range in ranges(node).filter(allowed) {
            if let Some(gateway) = addresses.iter().find(|address| address.is_ipv4() == range.is_ipv4()) {
                wanted.insert(range.trunc(), *gateway);
            }
        }
    }
    wanted
}

pub fn plan(config: &Config, nodes: &[Arc<Node>], routes: &[Route]) -> Plan {
    let wanted = wanted(config, nodes);
    let there: BTreeSet<(IpNet, IpAddr)> =
        routes.iter().filter_map(|route| Some((route.destination, route.gateway?))).collect();
    Plan {
        set: wanted.iter().map(|(r, g)| (*r, *g)).filter(|route| !there.contains(route)).collect(),
        delete: ours(config, routes).filter(|(range, _)| !wanted.contains_key(range)).collect(),
    }
}

fn ours(config: &Config, routes: &[Route]) -> impl Iterator<Item = (IpNet, u32)> {
    let inside = |route: &&Route| route.gateway.is_some() && config.is_for_pods(&route.destination);
    routes.iter().filter(inside).filter_map(|route| Some((route.destination, route.index?)))
}

/// Keeps the routes until `shutdown`, and leaves them then: pods outlive the process.
pub async fn run(config: Config, informers: SharedInformers, status: Status, shutdown: CancellationToken) {
    let nodes: Informer<Node> = informers.get();
    let changed = Arc::new(Notify::new());
    let (tell, of, mut known) = (changed.clone(), config.clone(), BTreeMap::new());
    nodes.add_handler(move |event| {
        // A Node's status changes all the time; only its place makes a difference.
        let name = event.object().metadata.name.clone().unwrap_or_default();
        let place = match &event {
            client::Event::Deleted(_) => BTreeMap::new(),
            _ => wanted(&of, std::slice::from_ref(event.object())),
        };
        if known.insert(name, place.clone()).as_ref() != Some(&place) {
            tell.notify_one();
        }
    });
    informers.start(&shutdown);
    if !nodes.wait_for_sync(&shutdown).await {
        return;
    }
    loop {
        let watch = sync_and_watch(&config, &nodes.store().list()).await;
        let failure = watch.as_ref().err().map(|error| {
            Failure::error(
                format!("pods on another node cannot be reached: {}", error.chain()),
                "the node IPs must be on one network, without a router between them: see `kubectl get nodes -o wide`, \
                 and set another with --node-ip",
            )
        });
        status.report(Part::NodeRoutes, failure);
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            () = changed.notified() => {}
            () = due(watch) => {}
        }
    }
}

/// Routes are watched while there are other nodes: the kernel drops them when their link goes down.
async fn sync_and_watch(config: &Config, nodes: &[Arc<Node>]) -> linux::Result<Option<RouteWatch>> {
    let ipv6 = config.cluster_cidrs.iter().any(|range| !range.is_ipv4());
    // First, so that no change falls between the two.
    let watch = (nodes.len() > 1).then(|| RouteWatch::open(ipv6)).transpose();
    sync(config, nodes).await.and(watch)
}

/// Waits until the routes are worth another look, though no Node has changed.
async fn due(watch: linux::Result<Option<RouteWatch>>) {
    match watch {
        Ok(Some(watch)) => {
            watch.changed().await;
            tokio::time::sleep(SETTLE).await;
        }
        Ok(None) => std::future::pending().await,
        Err(_) => tokio::time::sleep(RETRY).await,
    }
}

async fn sync(config: &Config, nodes: &[Arc<Node>]) -> linux::Result<()> {
    let netlink = Netlink::connect()?;
    let plan = plan(config, nodes, &netlink.routes().await?);
    for (range, index) in plan.delete {
        netlink.delete_route(range, index).await?;
    }
    // One node that cannot be reached does not keep the others from being so.
    let mut failed = Ok(());
    for (destination, gateway) in plan.set {
        let route = Route { destination, gateway: Some(gateway), index: None, source: None, metric: 0 };
        if let Err(error) = netlink.ensure_route(route).await {
            failed = Err(error);
        }
    }
    failed
}

/// Removes all routes to other nodes' pods.
pub async fn cleanup(config: &Config) -> linux::Result<()> {
    sync(config, &[]).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    fn node(name: &str, address: &str, ranges: &[&str]) -> Arc<Node> {
        let node = json!({
            "metadata": {"name": name},
            "spec": {"podCIDRs": ranges},
            "status": {"addresses": [
                {"type": "Hostname", "address": name}, {"type": "InternalIP", "address": address},
            ]},
        });
        Arc::new(tree::from_value(node).unwrap())
    }

    /// `RANGE GATEWAY`, or `RANGE` alone for one on an interface.
    fn routes(texts: &[&str]) -> Vec<Route> {
        let route = |text: &&str| {
            let (range, gateway) = text.split_once(' ').unwrap_or((text, ""));
            Route {
                destination: range.parse().unwrap(),
                gateway: gateway.parse().ok(),
                index: Some(7),
                source: None,
                metric: 0,
            }
        };
        texts.iter().map(route).collect()
    }

    #[test]
    fn plans() {
        let config =
            Config { node_name: "here".into(), cluster_cidrs: vec!["10.244.0.0/16".parse().unwrap()] };
        let nodes = [
            node("here", "192.0.2.1", &["10.244.0.0/24"]),
            node("there", "192.0.2.2", &["10.244.1.0/24", "fd00::/64"]),
            node("new", "192.0.2.3", &[]),
            // These get no route.
            node("everything", "192.0.2.5", &["0.0.0.0/0"]),
            node("outside", "192.0.2.6", &["192.0.2.0/24"]),
            node("twin", "192.0.2.7", &["10.244.0.0/24"]),
            node("part", "192.0.2.8", &["10.244.0.128/25"]),
        ];
        let check = |present: &[&str], set: &[&str], delete: &[&str]| {
            let got = plan(&config, &nodes, &routes(present));
            let words: Vec<String> = got.set.iter().map(|(r, g)| format!("{r} {g}")).collect();
            assert_eq!(words, set, "{present:?}");
            let words: Vec<String> = got.delete.iter().map(|(r, _)| r.to_string()).collect();
            assert_eq!(words, delete, "{present:?}");
        };
        let own = "10.244.0.0/24";
        check(&[own, "0.0.0.0/0 192.0.2.254"], &["10.244.1.0/24 192.0.2.2"], &[]);
        check(&[own, "10.244.1.0/24 192.0.2.2"], &[], &[]);
        // The node has got another address; another one is gone.
        check(
            &[own, "10.244.1.0/24 192.0.2.9", "10.244.2.0/24 192.0.2.4"],
            &["10.244.1.0/24 192.0.2.2"],
            &["10.244.2.0/24"],
        );
    }
}
