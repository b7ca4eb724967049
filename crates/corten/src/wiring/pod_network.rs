//! The bridge and the DNS behind it, for whichever range the Node has.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context, Result};
use api::core::v1::{Node, Service};
use api::discovery::v1::EndpointSlice;
use client::{Backoff, Client, SharedInformers};
use network::{cni, dns, proxy};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::World;
use super::network::{cni_config, prefix};
use crate::cluster::Directory;
use crate::cluster::directory::Settings;

pub struct PodNetwork {
    pub directory: Directory,
    pub settings: Settings,
    pub services: proxy::Handle,
    pub sandboxes: kubelet::Sandboxes,
    /// On the machine of the control plane.
    pub admin: Option<Client>,
    pub informers: SharedInformers,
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
        tokio::try_join!(bridge, self.keep_dns(gateway)).map(drop)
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
        cni::keep(config, &self.settings.node_name, &nodes, tell).await.context("making the bridge for pods")
    }

    /// Only a joined node can run without its API server.
    fn dns_memory(&self) -> Option<PathBuf> {
        self.admin.is_none().then(|| self.directory.dns_memory())
    }

    /// The DNS where the last run's was, if the bridge is still there: its pods ask, whether or not the Node can be read.
    async fn former_dns(&self) -> Option<dns::Server> {
        let file = self.dns_memory()?;
        let server = self.dns(dns::Memory::read(&file)?.addresses.pop()?.ip()).await;
        // Those pods are gone, and new ones are not to hear old names.
        server.inspect_err(|_| drop(std::fs::remove_file(file))).ok()
    }

    /// One server after the other, each at the bridge's address of its time.
    async fn keep_dns(&self, mut gateway: watch::Receiver<Option<IpAddr>>) -> Result<()> {
        let mut server = self.former_dns().await;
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
            server = Some(self.dns(next).await?);
        }
    }

    /// DNS on the bridge, on a port of its own.
    async fn dns(&self, gateway: IpAddr) -> Result<dns::Server> {
        let ranges = &self.settings.ranges;
        let mut config = dns::Config::new(vec![SocketAddr::new(gateway, 0)]);
        config.domain = self.settings.cluster_domain.clone();
        let own = vec![gateway, ranges.dns_address()];
        config.resolv_conf = Some(dns::ResolvConf { path: "/etc/resolv.conf".into(), own });
        config.reverse = [ranges.pods, ranges.services].into_iter().filter_map(prefix).collect();
        config.memory = self.dns_memory();
        let server = dns::Server::build(config, &self.informers, self.world.entropy.clone()).await?;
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
            self.publish(admin, &service, &slice).await;
        }
    }

    /// Writes the objects of the DNS, however long that takes: a webhook that refuses them may be a pod that is yet to start.
    async fn publish(&self, admin: &Client, service: &Service, slice: &EndpointSlice) {
        let write = || async {
            ensure_service(admin, service.clone()).await.context("making the Service kube-dns")?;
            ensure_slice(admin, slice.clone()).await.context("making the endpoints of kube-dns")
        };
        let mut backoff = Backoff::reflector();
        while let Err(error) = write().await {
            tracing::warn!("{error:#}; this is tried again");
            tokio::time::sleep(backoff.next(&*self.world.entropy)).await;
        }
    }
}

/// Looked for first: creating it again would fail for its address before its name.
async fn ensure_service(admin: &Client, service: Service) -> Result<()> {
    let meta = &service.metadata;
    let (namespace, name) =
        (meta.namespace.as_deref().unwrap_or_default(), meta.name.as_deref().unwrap_or_default());
    match admin.get::<Service>(namespace, name).await {
        Err(error) if error.is_not_found() => {
            admin.create(&service).await?;
            Ok(())
        }
        found => found.map(|_| ()).map_err(Into::into),
    }
}

/// The port is another one at every start.
async fn ensure_slice(admin: &Client, mut slice: EndpointSlice) -> Result<()> {
    let (namespace, name) = (
        slice.metadata.namespace.clone().unwrap_or_default(),
        slice.metadata.name.clone().unwrap_or_default(),
    );
    match admin.get::<EndpointSlice>(&namespace, &name).await {
        Ok(present) => {
            slice.metadata.resource_version = present.metadata.resource_version;
            admin.update(&slice).await?;
        }
        Err(error) if error.is_not_found() => {
            admin.create(&slice).await?;
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}
