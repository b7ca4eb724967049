//! The bridge and the DNS behind it, for whichever range the Node has.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context, Result};
use api::core::v1::{ConfigMap, Node};
use client::{Backoff, Client, Informer, SharedInformers};
use network::status::{Failure, Part, Status};
use network::{cni, dns};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::network::{HOST_RESOLV_CONF, cni_config, prefix};
use super::{World, dns_objects};
use crate::cluster::Directory;
use crate::cluster::directory::Settings;
use crate::cluster::options::Feature;

pub struct PodNetwork {
    pub directory: Directory,
    pub settings: Settings,
    pub services: proxy::Handle,
    pub sandboxes: kubelet::Sandboxes,
    /// On the machine of the control plane.
    pub admin: Option<Client>,
    pub informers: SharedInformers,
    pub status: Status,
    pub world: World,
    pub shutdown: CancellationToken,
}

impl PodNetwork {
    /// Runs until the shutdown.
    ///
    /// # Errors
    /// When the first range cannot be set up, or the DNS cannot listen.
    pub async fn run(self) -> Result<()> {
        let (laid, gateway) = watch::channel(None);
        let bridge =
            async { self.shutdown.run_until_cancelled(self.keep_bridge(laid)).await.unwrap_or(Ok(())) };
        let dns = async {
            if !self.settings.is_enabled(Feature::Dns) {
                self.shutdown.run_until_cancelled(self.withdraw_dns()).await;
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
            dns_objects::warn_of_unsupported(&custom, admin, &self.settings, &self.world, &self.shutdown);
        }
        let (informer, shutdown) = (custom.clone(), self.shutdown.clone());
        tokio::spawn(async move { informer.run(shutdown).await });
        custom
    }

    /// Tells the kubelet which pods have lost the network, and `gateway` the bridge's address.
    async fn keep_bridge(&self, gateway: watch::Sender<Option<IpAddr>>) -> Result<()> {
        let nodes = self.informers.get::<Node>();
        self.informers.start(&self.shutdown);
        let tell = |laid: cni::Laid| {
            self.sandboxes.cut_off(laid.cut_off);
            gateway.send_replace(laid.gateways.first().copied());
        };
        let mtu = cni::narrow_mtu(self.settings.ranges.dns_address().is_ipv4()).await?;
        let config = cni::Config { mtu, ..cni_config(&self.directory, &self.settings) };
        cni::keep(config, &self.settings.node_name, &nodes, &self.status, tell)
            .await
            .context("making the bridge for pods")
    }

    /// Only a joined node can run without its API server.
    fn dns_memory(&self) -> Option<PathBuf> {
        self.admin.is_none().then(|| self.directory.dns_memory())
    }

    /// The DNS where the last run's was, if the bridge is still there: its pods ask, whether or not the Node can be read.
    async fn former_dns(&self, custom: &Informer<ConfigMap>) -> Option<dns::Server> {
        let file = self.dns_memory()?;
        let server = self.dns(dns::Memory::read(&file)?.addresses.pop()?.ip(), custom).await;
        // Those pods are gone, and new ones are not to hear old names.
        server.inspect_err(|_| drop(std::fs::remove_file(file))).ok()
    }

    /// One server after the other, each at the bridge's address of its time.
    async fn keep_dns(
        &self,
        mut gateway: watch::Receiver<Option<IpAddr>>,
        custom: &Informer<ConfigMap>,
    ) -> Result<()> {
        let mut server = self.former_dns(custom).await;
        loop {
            let at = server.as_ref().and_then(|server| server.addresses().first().copied());
            let over = self.shutdown.child_token();
            let moved = async {
                let _over = over.drop_guard_ref();
                let other = gateway.wait_for(|now| now.is_some() && *now != at.map(|at| at.ip()));
                other.await.ok().and_then(|now| *now)
            };
            let serve = async {
                if let Some((server, at)) = server.zip(at) {
                    tokio::join!(server.run(over.clone()), over.run_until_cancelled(self.announce(at)));
                }
            };
            let (Some(next), ()) = tokio::join!(moved, serve) else { return Ok(()) };
            server = Some(self.dns(next, custom).await?);
        }
    }

    /// DNS on the bridge, on a port of its own.
    async fn dns(&self, gateway: IpAddr, custom: &Informer<ConfigMap>) -> Result<dns::Server> {
        let ranges = &self.settings.ranges;
        let mut config = dns::Config::new(vec![SocketAddr::new(gateway, 0)]);
        config.domain = self.settings.cluster_domain.clone();
        let own = vec![gateway, ranges.dns_address()];
        let path = self.settings.node.resolv_conf.clone().unwrap_or_else(|| HOST_RESOLV_CONF.into());
        config.resolv_conf = Some(dns::ResolvConf { path, own });
        config.reverse = [ranges.pods, ranges.services].into_iter().filter_map(prefix).collect();
        config.memory = self.dns_memory();
        let server = dns::Server::build(config, &self.informers, self.world.entropy.clone()).await?;
        server.follow_custom(custom, vec![ranges.dns_address()]);
        // Or they would end with this server.
        self.informers.start(&self.shutdown);
        Ok(server)
    }

    /// Pods come to the DNS through the Service, which leads to their own node's. Others' nodes, if there are any, are led to
    /// that of the control plane's machine.
    async fn announce(&self, address: SocketAddr) {
        let (service, slice) = dns::service_objects(self.settings.ranges.dns_address(), address);
        self.services.stand_in(slice.clone());
        if let Some(admin) = &self.admin {
            self.retry(|| dns_objects::publish(admin, &service, &slice)).await;
            self.services.stand_in_applied().await;
        }
        self.status.report(Part::Dns, None);
    }

    /// Under `--disable dns`: removes what earlier starts have left.
    async fn withdraw_dns(&self) {
        if let Some(file) = self.dns_memory() {
            // Most of the time there is none.
            let _ = std::fs::remove_file(file);
        }
        if let Some(admin) = &self.admin {
            self.retry(|| dns_objects::withdraw(admin, self.settings.ranges.dns_address())).await;
        }
        self.status.report(Part::Dns, None);
    }

    /// Writes the objects of the DNS, however long that takes: a webhook that refuses them may be a pod that is yet to start.
    async fn retry<F: Future<Output = Result<()>>>(&self, write: impl Fn() -> F) {
        let mut backoff = Backoff::reflector();
        while let Err(error) = write().await {
            let remedy = "this is tried again; remove what refuses it, such as a webhook or another Service with its cluster \
                          IP. To run a DNS of your own, start with --disable dns";
            self.status.report(Part::Dns, Some(Failure::error(format!("{error:#}"), remedy)));
            tokio::time::sleep(backoff.next(&*self.world.entropy)).await;
        }
    }
}
