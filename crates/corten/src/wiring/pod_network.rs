//! The bridge and the DNS behind it, for whichever range the Node has.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use api::core::v1::{Node, Service};
use api::discovery::v1::EndpointSlice;
use client::{Backoff, Client, SharedInformers};
use network::{cni, dns, proxy};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::World;
use super::node::{cni_config, prefix};
use crate::cluster::Directory;
use crate::cluster::directory::Settings;

/// How often it is looked whether others have changed the bridge, as the proxy does for its rules.
const CHECK: Duration = Duration::from_secs(30);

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

    /// What node IPAM has said last. A Node that is made again may get other ranges.
    fn pod_cidrs(&self) -> watch::Receiver<Vec<String>> {
        let (told, known) = watch::channel(Vec::new());
        let name = Some(self.settings.node_name.clone());
        self.informers.get::<Node>().add_handler(move |event| {
            let spec = event.object().spec.as_ref().filter(|_| event.object().metadata.name == name);
            if let Some(cidrs) = spec.and_then(|spec| spec.pod_cidrs.as_ref()).filter(|all| !all.is_empty()) {
                told.send_if_modified(|old| std::mem::replace(old, cidrs.clone()) != *cidrs);
            }
        });
        self.informers.start(&self.shutdown);
        known
    }

    /// Tells `laid` of the bridge's address whenever it has a new one.
    async fn keep_bridge(&self, laid: watch::Sender<Option<IpAddr>>) -> Result<()> {
        let (mut wanted, mut leases) = (self.pod_cidrs(), cni::Leases::default());
        // The informer ends only with the process.
        let (mut is_followed, mut is_new) = (wanted.changed().await.is_ok(), true);
        while is_followed {
            let cidrs = wanted.borrow().clone();
            let is_first = laid.borrow().is_none();
            match self.lay(&cidrs, &mut leases, is_first).await {
                Ok(done) if std::mem::take(&mut is_new) => {
                    done.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
                    laid.send_replace(done.gateways.first().copied());
                }
                Ok(done) if done.made.is_empty() => {}
                Ok(done) => {
                    tracing::warn!("somebody changed the pod network; restored {}", done.made.join(", "))
                }
                Err(error) if is_first => return Err(error),
                Err(error) => tracing::warn!("{error:#}; this is tried again"),
            }
            if let Ok(changed) = tokio::time::timeout(CHECK, wanted.changed()).await {
                (is_followed, is_new) = (changed.is_ok(), true);
            }
        }
        Ok(())
    }

    /// Pods that have lost the network are given up only when there is one that they can begin anew in.
    async fn lay(&self, cidrs: &[String], leases: &mut cni::Leases, is_first: bool) -> Result<cni::Setup> {
        let parse = |text: &String| text.parse().with_context(|| format!("the node's pod range {text}"));
        let config =
            cni_config(&self.directory, &self.settings, cidrs.iter().map(parse).collect::<Result<_>>()?);
        let cut_off = leases.cut_off(&config).await.context("looking for the bridge of pods")?;
        let done = if is_first { cni::setup(&config).await } else { cni::repair(&config).await };
        let done = done.context("making the bridge for pods")?;
        self.sandboxes.cut_off(cut_off);
        Ok(done)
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
