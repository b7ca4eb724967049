//! Connects pods to the network that the first file of the CNI configuration directory describes.
//!
//! Corten's own file names the reference plugins `bridge`, `host-local` and `portmap`. Their work is done in
//! this process ([`bridge`], [`leases`], [`host_ports`]), with `host-local`'s lease files, so that a node can
//! change between this runtime and containerd. Any other file's plugins are run as programs ([`plugins`]).

mod attachment;
mod bridge;
mod conflist;
mod host_ports;
mod leases;
mod plugins;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cri::v1::PodSandboxConfig;
use linux::netns::Namespace;
use tokio::sync::Mutex;

use attachment::{Attachment, Attachments};
use conflist::BridgeNetwork;

/// The pod's interface.
const INTERFACE: &str = "eth0";
const RETRY_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub struct Config {
    pub conf_dir: PathBuf,
    /// Where CNI plugins are looked for, in this order.
    pub bin_dirs: Vec<PathBuf>,
    /// Holds a file for each connected pod. It must survive a reboot, or the pods' addresses stay in use.
    pub state_dir: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}", .0.chain())]
    Kernel(#[from] linux::Error),
    #[error("{0}")]
    Configuration(String),
    #[error("no IP addresses available in range {0}")]
    NoAddress(ipnet::IpNet),
    #[error("invalid host port: {0}")]
    HostPort(String),
    #[error("CNI plugin {plugin} failed ({command}): {message}")]
    Plugin { plugin: String, command: &'static str, message: String },
}

/// An error on `path`, for `map_err`.
fn file_error<'a>(doing: &'static str, path: &'a Path) -> impl FnOnce(std::io::Error) -> Error + 'a {
    move |error| linux::Error::new(format!("{doing} {}", path.display()), error).into()
}

pub struct Network {
    config: Config,
    attachments: Attachments,
    /// The sandboxes that have lost their host ports, and still have a record. This is not stored, because a
    /// full disk must not keep a pod. The lock is held while the table is computed and written.
    leaving: Mutex<BTreeSet<String>>,
}

impl Network {
    pub fn new(config: Config) -> Network {
        Network { attachments: Attachments::new(&config.state_dir), leaving: Mutex::default(), config }
    }

    /// Why pods cannot be connected yet.
    pub fn status(&self) -> Result<(), String> {
        conflist::load(&self.config.conf_dir).map(drop).map_err(|error| error.to_string())
    }

    /// Connects the namespace, and returns its addresses. After an error nothing is left to clean up, unless a
    /// plugin also fails to undo its work; [`Network::detach`] then tries again.
    pub async fn attach(
        &self,
        sandbox_id: &str,
        netns: &Path,
        config: &PodSandboxConfig,
    ) -> Result<Vec<IpAddr>, Error> {
        let mut attachment = Attachment::new(conflist::load(&self.config.conf_dir)?, config)?;
        // First, so that a crash at any later point leaves what `detach` needs.
        self.attachments.save(sandbox_id, &attachment)?;
        if let Err(error) = self.connect(sandbox_id, netns, &mut attachment).await {
            if let Err(error) = self.detach(sandbox_id, Some(netns)).await {
                tracing::warn!(sandbox_id, "undoing a failed network setup: {error}");
            }
            return Err(error);
        }
        Ok(attachment.ips)
    }

    async fn connect(&self, id: &str, netns: &Path, attachment: &mut Attachment) -> Result<(), Error> {
        let namespace = Namespace::open(netns)?;
        let inside = bridge::enter(&namespace)?;
        inside.set_up(inside.expect_link("lo").await?.index).await?;
        let Some(network) = attachment.network.as_bridge() else {
            let call = plugins::Call { id, netns: Some(netns), bin_dirs: &self.config.bin_dirs };
            let result = call.add(attachment).await?;
            (attachment.ips, attachment.result) = (plugins::addresses(&result), Some(result));
            self.attachments.save(id, attachment)?;
            if attachment.ips.is_empty() {
                let name = attachment.network.name();
                return Err(Error::Configuration(format!(
                    "the CNI network {name} gave the pod no IP address"
                )));
            }
            return Ok(());
        };
        attachment.ips = leases::allocate(&network, id)?;
        bridge::connect(&network, id, &namespace, &inside, &attachment.ips).await?;
        if !attachment.ports.is_empty() {
            self.attachments.save(id, attachment)?;
            self.write_host_ports(&network, None).await?;
            host_ports::forget_flows(&attachment.ports).await;
        }
        Ok(())
    }

    /// Disconnects a sandbox and frees its addresses. `netns` is `None` if the namespace is gone. Succeeds if
    /// the sandbox is not connected.
    pub async fn detach(&self, sandbox_id: &str, netns: Option<&Path>) -> Result<(), Error> {
        let current = || conflist::load(&self.config.conf_dir).ok().map(Attachment::without_pod);
        let attachment = match self.attachments.load(sandbox_id)? {
            attachment::Record::Missing => return Ok(()),
            attachment::Record::Damaged => current(),
            attachment::Record::Whole(attachment) => Some(*attachment),
        };
        if let Some(attachment) = attachment {
            match attachment.network.as_bridge() {
                Some(network) => {
                    if !attachment.ports.is_empty() {
                        self.write_host_ports(&network, Some(sandbox_id)).await?;
                        host_ports::forget_flows(&attachment.ports).await;
                    }
                    bridge::disconnect(sandbox_id).await?;
                    leases::release(&network, sandbox_id)?;
                }
                None => {
                    let call = plugins::Call { id: sandbox_id, netns, bin_dirs: &self.config.bin_dirs };
                    call.delete(&attachment).await?;
                }
            }
        }
        self.attachments.remove(sandbox_id)
    }

    /// Writes the table of all host ports, without those of `leaving`.
    async fn write_host_ports(&self, network: &BridgeNetwork, leaving: Option<&str>) -> Result<(), Error> {
        let mut left = self.leaving.lock().await;
        left.extend(leaving.map(str::to_owned));
        let pods = self.pods_with_host_ports(&mut left).remove(&network.bridge).unwrap_or_default();
        host_ports::write(&network.bridge, &plan_host_ports(&pods)).await
    }

    /// For each bridge that has a pod. Those that have `left` are omitted, and removed from it once their record is gone.
    fn pods_with_host_ports(&self, left: &mut BTreeSet<String>) -> BTreeMap<String, Vec<Attachment>> {
        let all = self.attachments.list();
        left.retain(|id| all.iter().any(|(known, _)| known == id));
        let mut pods: BTreeMap<String, Vec<Attachment>> = BTreeMap::new();
        for (_, pod) in all.into_iter().filter(|(id, _)| !left.contains(id)) {
            if let Some(network) = pod.network.as_bridge() {
                pods.entry(network.bridge).or_default().extend(Some(pod).filter(|pod| !pod.ports.is_empty()));
            }
        }
        pods
    }

    /// Restores the host ports now, and whenever another program removes them. Runs until it is dropped.
    pub async fn maintain_host_ports(&self) {
        let mut changes = host_ports::watch();
        loop {
            match self.restore_host_ports().await {
                Ok(()) => changes.changed().await,
                Err(error) => {
                    tracing::warn!("host ports could not be restored; trying again: {error}");
                    tokio::time::sleep(RETRY_AFTER).await;
                }
            }
        }
    }

    async fn restore_host_ports(&self) -> Result<(), Error> {
        let mut left = self.leaving.lock().await;
        for (bridge, pods) in self.pods_with_host_ports(&mut left) {
            let rules = plan_host_ports(&pods);
            if !host_ports::is_intact(&bridge, &rules).await? {
                tracing::info!("restoring the host ports on {bridge}");
                host_ports::write(&bridge, &rules).await?;
                host_ports::forget_flows(&Vec::from_iter(pods.into_iter().flat_map(|pod| pod.ports))).await;
            }
        }
        Ok(())
    }
}

fn plan_host_ports(pods: &[Attachment]) -> host_ports::Rules {
    host_ports::plan(pods.iter().map(|pod| (&pod.ips[..], &pod.ports[..])))
}

/// Removes the nftables table that has the host ports of pods on `bridge`. Call it when no pod is left.
pub async fn remove_host_ports(bridge: &str) -> Result<(), Error> {
    host_ports::remove(bridge).await
}
