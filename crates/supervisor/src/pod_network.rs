//! Maintains the pod bridge and the DNS server on it, for the Node's current pod CIDR.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use addons::dns_objects;
use anyhow::{Context, Result};
use api::core::v1::{ConfigMap, Node};
use client::{Backoff, Client, Informer, SharedInformers};
use components::world::World;
use machine::configs::network::PodNetworkConfig;
use network::status::{Failure, Part, Status};
use network::{cni, dns, firewall, policy};
use tasks::Tasks;
use tokio::sync::watch;

/// The node IP may be public, and must not become an open resolver. A CNI plugin may use any of these for pods.
const PRIVATE_NETWORKS: [&str; 5] =
    ["10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"];
const ADDRESS_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);

type Dns = (dns::Feed, (std::net::UdpSocket, std::net::TcpListener));

pub struct PodNetwork {
    pub config: PodNetworkConfig,
    pub services: proxy::Handle,
    pub sandboxes: kubelet::Sandboxes,
    /// `None` if NetworkPolicy is disabled.
    pub policies: Option<policy::Handle>,
    /// Only on the control plane's machine.
    pub admin: Option<Client>,
    pub informers: SharedInformers,
    pub status: Status,
    pub world: World,
    pub tasks: Tasks,
}

impl PodNetwork {
    /// Runs until the shutdown. `addresses` gets the bridge's addresses, that of the primary family first.
    ///
    /// # Errors
    /// If the first pod CIDR cannot be set up, or the DNS cannot listen.
    pub async fn run(self, addresses: watch::Sender<Vec<IpAddr>>) -> Result<()> {
        // The DNS stops when the sender is dropped.
        let gateway = addresses.subscribe();
        let bridge = async {
            self.tasks.shutdown().run_until_cancelled(self.keep_bridge(addresses)).await.unwrap_or(Ok(()))
        };
        let dns = async {
            if !self.config.has_dns {
                self.tasks.shutdown().run_until_cancelled(self.withdraw_dns()).await;
                return Ok(());
            }
            self.keep_dns(gateway, &self.follow_custom()).await
        };
        tokio::try_join!(bridge, dns).map(drop)
    }

    /// Follows the ConfigMap `coredns-custom` until the shutdown.
    fn follow_custom(&self) -> Informer<ConfigMap> {
        let client = self.admin.as_ref().unwrap_or(self.informers.client());
        let custom = dns_objects::custom_informer(client.clone(), &self.world);
        if let Some(admin) = self.admin.clone() {
            let own = (self.config.cluster_domain.as_str(), self.config.ranges.dns_address());
            dns_objects::warn_of_unsupported(&custom, admin, own, &self.world, &self.tasks);
        }
        custom.start(&self.tasks);
        custom
    }

    /// Maintains the bridge and the firewall, and sends the bridge's addresses to `gateway`.
    async fn keep_bridge(&self, gateway: watch::Sender<Vec<IpAddr>>) -> Result<()> {
        let Some(routes) = &self.config.routes else {
            return self.go_without_bridge(gateway).await;
        };
        let nodes = self.informers.get::<Node>();
        self.informers.start(&self.tasks);
        let (unreachable_sender, unreachable) = watch::channel(BTreeSet::new());
        let report = |laid: cni::BridgeState| {
            unreachable_sender.send_replace(laid.cut_off);
            gateway.send_replace(laid.gateways);
        };
        let mtu = Some(network::routes::pod_mtu(routes).await?).filter(|mtu| *mtu < 1500);
        let config = cni::Config { mtu, ..self.config.cni.clone() };
        let (name, passage) = (&self.config.node_name, self.config.firewall.clone());
        tokio::select! {
            result = cni::reconcile_bridge(config.clone(), name, &nodes, &self.status, report) => {
                result.context("creating the pod bridge")
            }
            () = firewall::maintain(passage, name, &nodes, &self.status) => Ok(()),
            () = self.stop_sandboxes(&config, unreachable) => Ok(()),
        }
    }

    /// Tells the kubelet which sandboxes have lost their network, or cannot have the isolation that a policy
    /// asks for. Runs until it is dropped.
    async fn stop_sandboxes(&self, config: &cni::Config, mut unreachable: watch::Receiver<BTreeSet<String>>) {
        let none = watch::Sender::default();
        let mut unprotected =
            self.policies.as_ref().map_or_else(|| none.subscribe(), policy::Handle::unprotected);
        loop {
            let mut ids = cni::sandboxes_with(config, &unprotected.borrow_and_update());
            ids.extend(unreachable.borrow_and_update().iter().cloned());
            self.sandboxes.cut_off(ids);
            tokio::select! {
                Ok(()) = unreachable.changed() => {}
                Ok(()) = unprotected.changed() => {}
                else => std::future::pending::<()>().await,
            }
        }
    }

    /// Under `--pod-network none`, pods reach the node at its own IP.
    async fn go_without_bridge(&self, gateway: watch::Sender<Vec<IpAddr>>) -> Result<()> {
        self.informers.start(&self.tasks);
        // Only their IP families matter.
        let config = self.config.cni.clone();
        let config = cni::Config { pod_cidrs: config.service_cidrs.clone(), ..config };
        for (part, failure) in cni::prepare_kernel(&config).await.context("enabling IP forwarding")?.failures
        {
            // Not every plugin uses a bridge.
            self.status.report(part, Some(Failure { is_error: false, ..failure }));
        }
        self.status.report(Part::Bridge, None);
        let address = self.config.node_ip;
        while linux::tcp::is_foreign(address) {
            let message = format!(
                "with --pod-network none it listens on the node IP {address}, which no interface has"
            );
            self.status.report(
                Part::Dns,
                Some(Failure::error(message, "give --node-ip an address of this machine")),
            );
            tokio::time::sleep(ADDRESS_CHECK_INTERVAL).await;
        }
        gateway.send_replace(vec![address]);
        std::future::pending().await
    }

    /// Only a joined node can run without its API server.
    fn dns_memory(&self) -> Option<PathBuf> {
        self.admin.is_none().then(|| self.config.dns_memory.clone())
    }

    /// Starts the DNS at the previous run's address if the bridge still exists, since its pods query it even
    /// if the Node cannot be read.
    async fn former_dns(&self, custom: &Informer<ConfigMap>) -> Option<Dns> {
        let file = self.dns_memory()?;
        let server = self.dns(dns::former_address(&file)?.ip(), custom).await;
        // Those pods are gone, and new ones must not get stale records.
        server.inspect_err(|_| drop(std::fs::remove_file(file))).ok()
    }

    /// Runs a DNS server at the bridge's address, and replaces it when that changes.
    async fn keep_dns(
        &self,
        mut gateway: watch::Receiver<Vec<IpAddr>>,
        custom: &Informer<ConfigMap>,
    ) -> Result<()> {
        let mut server = self.former_dns(custom).await;
        loop {
            let at = server.as_ref().and_then(|(_, (udp, _))| udp.local_addr().ok());
            let over = self.tasks.shutdown().child_token();
            let moved = async {
                let _over = over.drop_guard_ref();
                let other =
                    gateway.wait_for(|now| now.first().is_some_and(|now| Some(*now) != at.map(|at| at.ip())));
                other.await.ok().and_then(|now| now.first().copied())
            };
            let serve = async {
                if let Some(((feed, sockets), at)) = server.zip(at) {
                    let tasks = self.tasks.named("dns").until(over.clone());
                    tokio::join!(
                        feed.serve(sockets, self.world.entropy.clone(), tasks),
                        over.run_until_cancelled(self.announce(at))
                    );
                }
            };
            let (Some(next), ()) = tokio::join!(moved, serve) else { return Ok(()) };
            server = Some(self.dns(next, custom).await?);
        }
    }

    /// Starts a DNS server on the bridge, on a port of its own.
    async fn dns(&self, gateway: IpAddr, custom: &Informer<ConfigMap>) -> Result<Dns> {
        let ranges = &self.config.ranges;
        let mut config = dns::Config { domain: self.config.cluster_domain.clone(), ..dns::Config::default() };
        let own = vec![gateway, ranges.dns_address()];
        let path = self.config.resolv_conf.clone();
        config.resolv_conf = Some(dns::ResolvConf { path, own });
        config.reverse = ranges.networks();
        if self.config.routes.is_none() {
            let private = PRIVATE_NETWORKS.iter().filter_map(|cidr| cidr.parse().ok());
            config.clients = private.chain(config.reverse.clone()).chain([gateway.into()]).collect();
        }
        let former = self.dns_memory().and_then(|file| dns::former_address(&file));
        let sockets = dns::bind(SocketAddr::new(gateway, 0), former)
            .with_context(|| format!("listening for DNS on {gateway}"))?;
        let mut feed = dns::Feed::new(config, &self.informers);
        feed.follow_custom(custom, vec![ranges.dns_address()]);
        // Started here, or they would stop with this server.
        self.informers.start(&self.tasks);
        Ok((feed, sockets))
    }

    /// Pods reach the DNS through its Service, which each Corten node routes to its own server. Nodes that
    /// run other software are routed to the server on the control plane's machine.
    async fn announce(&self, address: SocketAddr) {
        let (service, slice) = dns::service_objects(self.config.ranges.dns_address(), address);
        self.services.override_slice(slice.clone());
        if let Some(policies) = &self.policies {
            policies.set_dns_port(address.port());
        }
        if let Some(admin) = &self.admin {
            self.retry(|| dns_objects::publish(admin, &service, &slice)).await;
            self.services.override_applied().await;
        }
        self.status.report(Part::Dns, None);
    }

    /// Under `--disable dns`: removes what earlier starts have left.
    async fn withdraw_dns(&self) {
        if let Some(file) = self.dns_memory() {
            // Usually there is none.
            let _ = std::fs::remove_file(file);
        }
        if let Some(admin) = &self.admin {
            self.retry(|| dns_objects::withdraw(admin, self.config.ranges.dns_address())).await;
        }
        self.status.report(Part::Dns, None);
    }

    /// Retries writing the DNS objects indefinitely: a webhook that blocks them may be a pod that has yet to
    /// start.
    async fn retry<F: Future<Output = Result<()>>>(&self, write: impl Fn() -> F) {
        let mut backoff = Backoff::reflector();
        while let Err(error) = write().await {
            let remedy = "Corten keeps trying; remove what blocks it, such as a webhook or another Service with \
             its cluster IP. To run a DNS of your own, start with --disable dns";
            self.status.report(Part::Dns, Some(Failure::error(format!("{error:#}"), remedy)));
            tokio::time::sleep(backoff.next(&*self.world.entropy)).await;
        }
    }
}
