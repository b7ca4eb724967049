//! Maintains the pod bridge, and the DNS's port and records on it, for the Node's current pod CIDR.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use addons::dns_objects;
use anyhow::{Context, Result};
use api::core::v1::{ConfigMap, Node};
use client::{Backoff, Client, Informer, SharedInformers};
use machine::configs::network::PodNetworkConfig;
use network::status::{Failure, Part, Status};
use network::{cni, dns, firewall, policy};
use process::world::World;
use tasks::Tasks;
use tokio::sync::watch;
use traffic::{SOURCE_ADDRESSES, Section, Traffic, entry};

/// The node IP may be public, and must not become an open resolver. A CNI plugin may use any of these for pods.
const PRIVATE_NETWORKS: [&str; 5] =
    ["10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"];
const ADDRESS_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);
pub const DNS_OBJECTS_REMEDY: &str = "Corten keeps trying; remove what blocks it, such as a webhook or another Service \
    with its cluster IP. To run a DNS of your own, start with --disable dns";

pub struct PodNetwork {
    pub config: PodNetworkConfig,
    pub services: proxy::Handle,
    pub traffic: Traffic,
    pub sandboxes: kubelet::Sandboxes,
    /// `None` if NetworkPolicy is disabled.
    pub policies: Option<policy::Handle>,
    /// Only on the control plane's machine.
    pub admin: Option<Client>,
    /// Reads `coredns-custom`.
    pub node_client: Client,
    pub informers: SharedInformers,
    pub status: Status,
    pub world: World,
    pub tasks: Tasks,
}

impl PodNetwork {
    /// Runs until the shutdown.
    ///
    /// # Errors
    /// If the first pod CIDR cannot be set up, or the DNS cannot listen.
    pub async fn run(self) -> Result<()> {
        // The bridge's addresses, that of the primary family first.
        let (addresses, gateways) = watch::channel(Vec::new());
        let dns = async {
            if self.config.has_dns {
                return self.keep_dns(gateways.clone(), &self.follow_custom()).await;
            }
            self.withdraw_dns().await;
            Ok(())
        };
        let sources = async {
            let mut gateways = gateways.clone();
            while gateways.changed().await.is_ok() {
                let addresses = entry(SOURCE_ADDRESSES, Some(&*gateways.borrow_and_update()));
                self.traffic.publish(Section::Node, true, vec![addresses]);
            }
            Ok(())
        };
        let all = async { tokio::try_join!(self.keep_bridge(addresses), dns, sources).map(drop) };
        self.tasks.shutdown().run_until_cancelled(all).await.unwrap_or(Ok(()))
    }

    /// Follows the ConfigMap `coredns-custom` until the shutdown.
    fn follow_custom(&self) -> Informer<ConfigMap> {
        let custom = dns_objects::custom_informer(self.node_client.clone(), &self.world);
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
            self.sandboxes.network_changed();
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

    /// Keeps the DNS at the bridge's address. It begins at its earlier one, which running pods query even if the
    /// Node cannot be read.
    async fn keep_dns(
        &self,
        mut gateways: watch::Receiver<Vec<IpAddr>>,
        custom: &Informer<ConfigMap>,
    ) -> Result<()> {
        let mut address = self.traffic.dns_address();
        loop {
            let moved = async {
                let is_other = |now: &IpAddr| Some(*now) != address.map(|address| address.ip());
                let now = gateways.wait_for(|now| now.first().is_some_and(is_other)).await;
                now.ok().and_then(|now| now.first().copied())
            };
            let serve = async {
                if let Some(address) = address {
                    let (traffic, (tasks, _stop)) = (self.traffic.clone(), self.tasks.named("dns").scoped());
                    let feed = self.dns_feed(address.ip(), custom).run(tasks, move |batch| {
                        let changes = batch.changes.into_iter().map(|(key, value)| entry(key, value));
                        traffic.publish(Section::Dns, batch.is_complete, changes.collect());
                    });
                    tokio::join!(feed, self.announce(address));
                }
                std::future::pending().await
            };
            let next = tokio::select! {
                next = moved => next,
                never = serve => never,
            };
            let Some(next) = next else { return Ok(()) };
            address = Some(
                self.traffic.listen_for_dns(next).with_context(|| format!("listening for DNS on {next}"))?,
            );
        }
    }

    fn dns_feed(&self, gateway: IpAddr, custom: &Informer<ConfigMap>) -> dns::Feed {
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
        let mut feed = dns::Feed::new(config, &self.informers);
        feed.follow_custom(custom, vec![ranges.dns_address()]);
        // Started here, or they would stop with this feed.
        self.informers.start(&self.tasks);
        feed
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
        self.traffic.close_dns();
        self.traffic.publish(Section::Dns, true, Vec::new());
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
            self.status.report(Part::Dns, Some(Failure::error(format!("{error:#}"), DNS_OBJECTS_REMEDY)));
            tokio::time::sleep(backoff.next(&*self.world.entropy)).await;
        }
    }
}
