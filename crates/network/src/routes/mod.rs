//! Connects this node's pods to those of other nodes: by direct routes, through VXLAN, or through WireGuard.
//!
//! ```text
//! observe   peers::observe(Nodes), the kernel's links and routes
//! plan      plan::paths: direct or tunnel, for each pod CIDR; plan::changes: the routes to set and delete
//! act       vxlan or wireguard: the tunnel's interface and its peers; kernel: the routes
//! ```
//!
//! After such a sync, `topology` plans the steps for each changed node alone, unless it affects others.
//!
//! **Invariants.**
//! - Everything stays in place when the process stops, because pods outlive it.
//! - Each route has a gateway, also through a tunnel. That tells ours from the bridge's.
//! - A tunnel has the first address of each pod CIDR of the node, which no pod gets. What the host sends or
//!   masquerades into it comes from there, so the reply takes the tunnel too.

mod kernel;
mod peers;
mod plan;
mod topology;
mod vxlan;
mod wireguard;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::core::v1::Node;
use apimachinery::clock::{Clock, Entropy};
use client::{Client, Event, Informer, Object as _, SharedInformers, Store};
use linux::netlink::{IpNet, IpNetExt as _, RouteWatch};
use linux::nftables::Watch;
use tasks::Tasks;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use self::kernel::Kernel;
pub(crate) use self::peers::Peer;
use self::plan::PodRoute;
use self::topology::{PeerChange, Topology, is_tunneled};
use self::vxlan::Vxlan;
use self::wireguard::WireGuard;
pub use self::wireguard::key_file::remove as remove_saved_key;
use crate::firewall;
use crate::ip_family::IpFamily;
use crate::status::{Failure, Part, Status};

/// The delay between a route notification from the kernel and the next sync, because changes come in bursts.
const SETTLE: Duration = Duration::from_secs(1);
/// The retry delay after a failure.
const RETRY: Duration = Duration::from_secs(10);
/// How often a tunnel is checked for what changes without a notification, such as `iptables-legacy`.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// How packets get to other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Direct routes only, like flannel's `host-gw`.
    Routes,
    /// Direct routes to nodes on the same link, and VXLAN to the others.
    Auto,
    Vxlan,
    WireGuard,
}

impl Mode {
    /// The UDP port of its tunnel. Both are k3s's.
    pub fn port(self) -> Option<u16> {
        match self {
            Mode::Routes => None,
            Mode::Auto | Mode::Vxlan => Some(vxlan::PORT),
            Mode::WireGuard => Some(wireguard::PORT),
        }
    }
}

/// The configuration of the route controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub node_name: String,
    pub node_ip: IpAddr,
    /// The cluster's pod CIDRs. We own all routes via a gateway to parts of them.
    pub cluster_cidrs: Vec<IpNet>,
    pub mode: Mode,
    /// The pod bridge, from whose name those of the tunnels derive.
    pub bridge: String,
}

impl Config {
    fn is_for_pods(&self, range: &IpNet) -> bool {
        self.cluster_cidrs.iter().any(|all| all.contains(range))
    }

    fn has_ipv6_pods(&self) -> bool {
        self.cluster_cidrs.iter().any(|range| !range.is_ipv4())
    }

    /// The prefix is not the bridge's, because the proxy takes `crt*` for the bridges of other clusters.
    fn interface(&self, prefix: &str) -> String {
        format!("{prefix}{}", self.bridge.trim_start_matches("crt"))
    }
}

/// What WireGuard needs for its keys.
#[derive(Clone)]
pub struct KeyEnvironment {
    /// May patch this node's Node.
    pub client: Client,
    /// Keeps the private key for the next boot.
    pub file: PathBuf,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
}

/// The MTU of pods, and of the tunnel. Many links silently drop larger packets.
pub async fn pod_mtu(config: &Config) -> linux::Result<u32> {
    Ok(plan::pod_mtu(config, Kernel::connect()?.narrowest_link(config).await?))
}

/// Maintains the routes and the tunnel until shutdown.
pub fn start(
    config: Config,
    informers: SharedInformers,
    keys: KeyEnvironment,
    status: Status,
    tasks: &Tasks,
) {
    let nodes: Informer<Node> = informers.get();
    let changed = Arc::new(ChangedNodes::default());
    let sender = changed.clone();
    nodes.add_handler(move |event| {
        // A Node's status changes all the time, and little of it matters.
        let facts = |node: &Node| Peer { is_ready: false, ..Peer::of(node) };
        if !matches!(event, Event::Updated { old, new } if facts(old) == facts(new)) {
            sender
                .names
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .insert(event.object().name().to_owned());
            sender.added.notify_one();
        }
    });
    informers.start(tasks);
    tasks.restarting("routes", move |tasks| {
        maintain(config.clone(), keys.clone(), status.clone(), (nodes.clone(), changed.clone()), tasks)
    });
}

#[derive(Default)]
struct ChangedNodes {
    names: Mutex<BTreeSet<String>>,
    added: Notify,
}

impl ChangedNodes {
    fn take(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.names.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

async fn maintain(
    config: Config,
    keys: KeyEnvironment,
    status: Status,
    (nodes, changed): (Informer<Node>, Arc<ChangedNodes>),
    tasks: Tasks,
) {
    if !nodes.wait_for_sync(tasks.shutdown()).await {
        return;
    }
    let mut controller = Controller {
        vxlan: Vxlan::new(&config),
        wireguard: WireGuard::new(&config, keys),
        config,
        has_tunnel: false,
        firewall_checked: None,
        topology: None,
        status,
    };
    let filter = controller.vxlan.table.clone();
    let mut reloads = Watch::open(move |change| {
        ["input", "forward"].iter().any(|chain| change.affects(&filter, chain))
            || change.affects_built_in_chain("filter")
    });
    loop {
        changed.take();
        let (mut watch, pause) = controller.pass(&nodes.store().list()).await;
        let (is_watched, mut next_sync) = (watch.is_some(), pause.map(|pause| Instant::now() + pause));
        loop {
            tokio::select! {
                biased;
                () = sleep_until(next_sync.unwrap_or_else(Instant::now)), if next_sync.is_some() => break,
                () = controller.unexpected_route(watch.as_ref()) => {
                    watch = None;
                    next_sync = next_sync.into_iter().chain([Instant::now() + SETTLE]).min();
                }
                () = reloads.changed(), if controller.has_tunnel => {
                    controller.firewall_checked = None;
                    break;
                }
                () = changed.added.notified() => {
                    let names = changed.take();
                    if !names.is_empty() && !(is_watched && controller.change_peers(&names, nodes.store()).await) {
                        break;
                    }
                }
            }
        }
    }
}

struct Controller {
    config: Config,
    vxlan: Vxlan,
    wireguard: WireGuard,
    has_tunnel: bool,
    firewall_checked: Option<Instant>,
    /// `None` after a sync that has failed.
    topology: Option<Topology>,
    status: Status,
}

impl Controller {
    /// Syncs and reports. Returns what makes the next sync due although no Node has changed.
    async fn pass(&mut self, nodes: &[Arc<Node>]) -> (Option<RouteWatch>, Option<Duration>) {
        // The kernel drops routes when their link goes down. Watch before syncing, so that no change is missed.
        let watch = (nodes.len() > 1).then(|| RouteWatch::open(self.config.has_ipv6_pods())).transpose();
        let synced = self.sync(nodes).await;
        let synced = synced.and_then(|warning| Ok((warning, watch.map_err(unreachable_pods)?)));
        let (failure, watch, pause) = match synced {
            Ok((warning, watch)) => (warning, watch, self.has_tunnel.then_some(CHECK_INTERVAL)),
            Err(failure) => (Some(failure), None, Some(RETRY)),
        };
        self.status.report(Part::NodeRoutes, failure);
        (watch, pause)
    }

    /// Waits for a change of the machine's routes that is not one of ours.
    async fn unexpected_route(&self, watch: Option<&RouteWatch>) {
        let Some((watch, topology)) = watch.zip(self.topology.as_ref()) else {
            return std::future::pending().await;
        };
        watch.changed_except(|route, exists| topology.expects(&self.config, route, exists)).await;
    }

    /// Returns `false` if a whole sync is needed, which also reports what has failed.
    async fn change_peers(&mut self, names: &BTreeSet<String>, nodes: &Store<Node>) -> bool {
        let (Some(mut topology), Ok(kernel)) = (self.topology.take(), Kernel::connect()) else {
            return false;
        };
        for name in names {
            let new = nodes.get("", name).map(|node| Peer::of(&node));
            let Some(change) = topology.change(&self.config, name, new) else { return false };
            if let Err(error) = self.change_peer(&kernel, &topology, change).await {
                tracing::debug!("syncing all routes, after a change of the node {name}: {}", error.chain());
                return false;
            }
        }
        self.topology = Some(topology);
        true
    }

    async fn change_peer(
        &mut self,
        kernel: &Kernel,
        topology: &Topology,
        change: PeerChange,
    ) -> linux::Result<()> {
        let peers = [change.old.as_ref(), change.new.as_ref()];
        match (topology.tunnel, self.config.mode) {
            (Some(index), Mode::WireGuard) => self.wireguard.change_peer(index, &topology.own, peers).await?,
            (Some(index), _) => self.vxlan.change_peer(kernel, index, &topology.own, peers).await?,
            (None, _) => {}
        }
        for route in change.deleted_routes {
            kernel.delete_route(route).await?;
        }
        for route in change.set_routes {
            kernel.set_route(route).await?;
        }
        Ok(())
    }

    /// Returns a warning, if there is one. Neither a broken tunnel nor one unreachable node blocks other routes.
    async fn sync(&mut self, nodes: &[Arc<Node>]) -> Result<Option<Failure>, Failure> {
        self.topology = None;
        let (own, peers) = peers::observe(&self.config, nodes);
        let kernel = Kernel::connect().map_err(unreachable_pods)?;
        let host = kernel.observe().await.map_err(unreachable_pods)?;
        let paths = plan::paths(&self.config, &own, &peers, &host);
        let remote: Vec<&Peer> = peers.iter().filter(|peer| is_tunneled(peer, &paths)).collect();

        let (vxlan, wireguard) = (self.vxlan.interface.clone(), self.wireguard.interface.clone());
        let name = match self.config.mode {
            Mode::WireGuard => Some(wireguard.as_str()),
            _ => (!remote.is_empty()).then_some(vxlan.as_str()),
        };
        for unused in [&vxlan, &wireguard].into_iter().filter(|it| Some(it.as_str()) != name) {
            if host.links.iter().any(|link| link.name == *unused) {
                remove_tunnel(&kernel, &self.config, unused).await.map_err(unreachable_pods)?;
                (self.vxlan, self.firewall_checked) = (Vxlan::new(&self.config), None);
            }
        }
        self.has_tunnel = name.is_some();
        let (mut index, mut outcome) = (None, Ok(None));
        if let Some(name) = name {
            let closed = self.open_firewall(name).await;
            outcome = self.sync_tunnel(&kernel, &own, &remote).await.map(|warning| warning.or(closed));
            // Also without its peers, the tunnel keeps packets from leaving by the default route.
            index =
                kernel.netlink.link(name).await.ok().flatten().filter(|link| link.up).map(|link| link.index);
        }

        let changes = plan::changes(&self.config, &plan::routes(&peers, &paths, index), &host.routes);
        for (destination, index) in changes.delete {
            kernel.netlink.delete_route(destination, index).await.map_err(unreachable_pods)?;
        }
        for route in changes.set {
            if let Err(error) = kernel.set_route(route).await {
                outcome = outcome.and(Err(self.route_failure(route, error)));
            }
        }
        self.topology = outcome.is_ok().then(|| Topology::new(&self.config, own, peers, host, index));
        outcome
    }

    async fn sync_tunnel(
        &mut self,
        kernel: &Kernel,
        own: &Peer,
        peers: &[&Peer],
    ) -> Result<Option<Failure>, Failure> {
        let mtu =
            plan::pod_mtu(&self.config, kernel.narrowest_link(&self.config).await.map_err(unreachable_pods)?);
        match self.config.mode {
            Mode::WireGuard => self.wireguard.sync(kernel, mtu, own, peers).await,
            _ => self.vxlan.sync(kernel, mtu, own, peers).await,
        }
    }

    /// Runs iptables at most once per [`CHECK_INTERVAL`] while that works.
    async fn open_firewall(&mut self, interface: &str) -> Option<Failure> {
        let is_due = self.firewall_checked.is_none_or(|last| last.elapsed() >= CHECK_INTERVAL);
        let port = self.config.mode.port().filter(|_| is_due)?;
        let opened = firewall::open_udp_port(interface, Some(port), IpFamily::of(self.config.node_ip)).await;
        self.firewall_checked = opened.is_ok().then(Instant::now);
        let message = format!("a firewall may stop the tunnel: {}", opened.err()?.chain());
        Some(Failure::warning(message, format!("let other nodes reach the UDP port {port}")))
    }

    fn route_failure(&self, route: PodRoute, error: linux::Error) -> Failure {
        let failure = unreachable_pods(error);
        if self.config.mode != Mode::Routes || route.tunnel.is_some() {
            return failure;
        }
        let remedy = "with --pod-network routes, the node IPs must be on one network, without a router between them: \
                      see `kubectl get nodes -o wide`, and set another with --node-ip, or start the servers with \
                      --pod-network auto";
        Failure { remedy: remedy.to_owned(), ..failure }
    }
}

fn unreachable_pods(error: linux::Error) -> Failure {
    Failure::error(
        format!("pods on another node cannot be reached: {}", error.chain()),
        "compare `kubectl get nodes -o wide` with `ip route`; Corten keeps trying",
    )
}

/// The interface goes last, since it is the sign that the rest exists.
async fn remove_tunnel(kernel: &Kernel, config: &Config, interface: &str) -> linux::Result<()> {
    // Where these programs fail, they have not added anything.
    let _ = firewall::open_udp_port(interface, None, IpFamily::of(config.node_ip)).await;
    let _ = Vxlan::new(config).remove_filter().await;
    kernel.netlink.delete_link(interface).await
}

/// Removes the tunnels and all routes to other nodes' pods.
pub async fn cleanup(config: &Config) -> linux::Result<()> {
    let kernel = Kernel::connect()?;
    let host = kernel.observe().await?;
    for (destination, index) in plan::changes(config, &[], &host.routes).delete {
        kernel.netlink.delete_route(destination, index).await?;
    }
    for interface in [vxlan::PREFIX, wireguard::PREFIX].map(|prefix| config.interface(prefix)) {
        if host.links.iter().any(|link| link.name == interface) {
            remove_tunnel(&kernel, config, &interface).await?;
        }
    }
    Ok(())
}
