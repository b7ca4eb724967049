//! The node's half: starts the kubelet, the volume provisioner and the network, and holds their credentials.

use std::sync::Arc;

use anyhow::{Context, Result};
use client::{Access, Client, HttpTransport, Secret};
use kubelet::Kubelet;
use tokio::sync::mpsc::Sender;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::runtime::{self, Runtime};
use super::{World, volumes};
use crate::certificates::requested::{Purpose, Requested};
use crate::certificates::trusted;
use crate::cluster::directory::Settings;
use crate::cluster::{Directory, invitation, reserve};
use crate::commands::up::Progress;

/// What a part of the node needs of the rest.
#[derive(Clone)]
pub struct Parts {
    pub tracker: TaskTracker,
    pub failed: Sender<anyhow::Error>,
    pub shutdown: CancellationToken,
}

impl Parts {
    /// Runs a part without which the cluster cannot go on.
    pub fn spawn_vital(&self, what: &'static str, part: impl Future<Output = Result<()>> + Send + 'static) {
        let (failed, shutdown) = (self.failed.clone(), self.shutdown.clone());
        self.tracker.spawn(async move {
            if let Err(error) = part.await
                && !shutdown.is_cancelled()
            {
                let _ = failed.try_send(error.context(what));
            }
        });
    }
}

/// As whom the parts of the node talk to the API server.
pub struct Clients {
    pub kubelet: Client,
    pub proxy: Client,
    /// Makes volumes on this node.
    pub volumes: Client,
    /// Makes the objects of the cluster's DNS, on the machine of the control plane.
    pub admin: Option<Client>,
}

impl Clients {
    /// Those of a node whose control plane is elsewhere. All are the kubelet, whose certificates are renewed from now
    /// on.
    pub fn invited(
        directory: &Directory,
        settings: &Settings,
        world: &World,
        parts: &Parts,
        progress: &Progress,
    ) -> Result<Clients> {
        let [own, serving] = own_certificates(directory, settings, world);
        let text = std::fs::read_to_string(directory.node_conf())
            .with_context(|| format!("reading {}", directory.node_conf().display()))?;
        let invited = invitation::read(&text)?;
        if let Some(advice) = invited.told.outdated(settings.advertise_address) {
            progress.say(&advice);
        }
        serving.offer(Some(&invited.kubelet))?;
        let way = Arc::new(HttpTransport::new(access(directory, settings, world)?)?);
        let client = |agent: &str| Client::new(way.clone(), agent);
        for certificate in [own, serving] {
            parts.tracker.spawn(certificate.rotate(client("kubelet"), parts.shutdown.clone()));
        }
        let (clock, shutdown) = (world.clock.clone(), parts.shutdown.clone());
        parts.tracker.spawn(trusted::follow(directory.authority(), client("kubelet"), clock, shutdown));
        Ok(Clients {
            kubelet: client("kubelet"),
            proxy: client("kube-proxy"),
            volumes: client("local-path-provisioner"),
            admin: None,
        })
    }
}

/// How a node whose control plane is elsewhere reaches that, with the certificates that it has now.
pub fn access(directory: &Directory, settings: &Settings, world: &World) -> Result<Access> {
    let [own, _] = own_certificates(directory, settings, world);
    let certificate_authority = Some(Secret::File(directory.authority()));
    own.adopt(Access { certificate_authority, ..Access::from_kubeconfig(&directory.node_conf(), None)? })
}

/// What a node whose control plane is elsewhere shows the API server, and what it serves with.
fn own_certificates(directory: &Directory, settings: &Settings, world: &World) -> [Requested; 2] {
    let name = &settings.node_name;
    [Purpose::Client, Purpose::Serving(name.clone(), settings.advertise_address)]
        .map(|purpose| Requested::new(directory.pki(), name, purpose, world.clone()))
}

/// Everything on the node that talks to the API server.
pub async fn start(
    directory: &Directory,
    settings: &Settings,
    clients: Clients,
    runtime: Runtime,
    world: &World,
    parts: &Parts,
) -> Result<()> {
    let endpoint = runtime.endpoint();
    // Before the kubelet: after a reboot it starts pods at once.
    runtime::import_images(directory, settings, &runtime).await?;
    let mut config = super::kubelet::config(directory, settings, &endpoint)?;
    super::cgroups::configure(&mut config, settings).await?;
    if settings.server.is_some() {
        let [_, serving] = own_certificates(directory, settings, world);
        (config.tls_cert_file, config.tls_private_key_file) = (serving.current(), serving.current());
    }
    let kubelet = Kubelet::build(config, clients.kubelet, world.clock.clone(), world.entropy.clone())
        .await
        .context("starting the kubelet")?;
    let sandboxes = kubelet.sandboxes();
    parts.tracker.spawn(kubelet.run(parts.shutdown.clone()));
    volumes::provision(directory, settings, clients.volumes, world, parts);

    let reserve = reserve::make(directory.clone());
    parts.tracker.spawn(parts.shutdown.clone().run_until_cancelled_owned(reserve));
    super::network::start(directory, settings, clients.proxy, clients.admin, sandboxes, world, parts).await
}
