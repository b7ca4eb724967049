//! Maintains a route to each other node's pod CIDRs via that node's IP, like flannel's `host-gw`. Nodes must
//! be on the same link, because there is no encapsulation.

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

/// The delay between a route notification from the kernel and the next sync, because changes come in bursts.
const SETTLE: Duration = Duration::from_secs(1);
/// The retry delay after a failure.
const RETRY: Duration = Duration::from_secs(10);

/// The configuration of the route controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub node_name: String,
    /// The cluster's pod CIDRs. We own all routes via a gateway to parts of them.
    pub cluster_cidrs: Vec<IpNet>,
}

/// The changes from the current routes to the desired ones.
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

/// The pod CIDRs of other nodes, each with its node IP. A Node may claim any CIDR, and its route would
/// replace the machine's own, even the default route. So CIDRs outside the cluster CIDRs, or overlapping our
/// own pod CIDRs, are skipped.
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

/// Maintains the routes until `shutdown`, and leaves them in place then, because pods outlive the process.
pub async fn run(config: Config, informers: SharedInformers, status: Status, shutdown: CancellationToken) {
    let nodes: Informer<Node> = informers.get();
    let changed = Arc::new(Notify::new());
    let (tell, of, mut known) = (changed.clone(), config.clone(), BTreeMap::new());
    nodes.add_handler(move |event| {
        // A Node's status changes all the time; only its pod CIDRs and IPs matter.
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
    // Watch before syncing, so that no change is missed.
    let watch = (nodes.len() > 1).then(|| RouteWatch::open(ipv6)).transpose();
    sync(config, nodes).await.and(watch)
}

/// Waits until the routes need another sync although no Node has changed.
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
    // One unreachable node must not block the routes to the others.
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
        // One node has a new address, and another node is gone.
        check(
            &[own, "10.244.1.0/24 192.0.2.9", "10.244.2.0/24 192.0.2.4"],
            &["10.244.1.0/24 192.0.2.2"],
            &["10.244.2.0/24"],
        );
    }
}
