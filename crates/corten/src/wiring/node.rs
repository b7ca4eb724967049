//! Starts the node's parts: the kubelet, the volume provisioner and the network, with their credentials.

use anyhow::{Context, Result};
use client::{Access, Client, Secret};
use tokio::sync::mpsc::Sender;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::progress::Progress;
use super::runtime::{self, Runtime};
use super::volumes;
use crate::certificates::ca_refresh;
use crate::certificates::csr::{NodeCertificate, Purpose};
use crate::certificates::discovery::API_SERVER_NAME;
use crate::certificates::metrics::RenewalMetrics;
use crate::cluster::directory::Settings;
use crate::cluster::known_servers::KnownServers;
use crate::cluster::{Directory, invitation, reserve};
use crate::components::kubelet::metrics::build_kubelet;
use crate::world::World;

/// Tracks the cluster's background tasks, with their shutdown token and the channel for fatal errors.
#[derive(Clone)]
pub struct Parts {
    pub tracker: TaskTracker,
    pub failed: Sender<anyhow::Error>,
    pub shutdown: CancellationToken,
}

impl Parts {
    /// Spawns a task whose failure stops the cluster.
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

/// The API clients of the node's parts.
pub struct Clients {
    pub kubelet: Client,
    /// Of the kubelet's certificates.
    pub renewals: RenewalMetrics,
    pub proxy: Client,
    /// For the local volume provisioner.
    pub volumes: Client,
    /// Only a server has it.
    pub admin: Option<Admin>,
    /// Only a worker has it.
    pub servers: Option<super::tunnel::Servers>,
}

/// For the parts of a server's node that write cluster-wide objects.
#[derive(Clone)]
pub struct Admin {
    pub client: Client,
    /// Whether this server is the one that does the work of which there must be one instance.
    pub leads: tokio::sync::watch::Receiver<bool>,
    pub scheduler: super::metrics::ActiveScheduler,
}

impl Clients {
    /// The clients of a joined node, which all authenticate as the kubelet. Also starts renewing its
    /// certificates.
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
        if let Some(advice) = invited.told.outdated(settings.node_ips()) {
            progress.say(&advice);
        }
        serving.offer(Some(&invited.kubelet))?;
        let access = access_as_joined(directory, settings, world)?;
        let (sender, listed) = tokio::sync::watch::channel(Vec::new());
        let way = super::failover::start(directory, access.clone(), sender, world, parts)?;
        let client = |agent: &str| Client::new(way.clone(), agent);
        let renewals = RenewalMetrics::default();
        for certificate in [own, serving] {
            parts.tracker.spawn(certificate.rotate(
                client("kubelet"),
                renewals.clone(),
                parts.shutdown.clone(),
            ));
        }
        let (clock, shutdown) = (world.clock.clone(), parts.shutdown.clone());
        parts.tracker.spawn(ca_refresh::follow(directory.authority(), client("kubelet"), clock, shutdown));
        Ok(Clients {
            kubelet: client("kubelet"),
            renewals,
            proxy: client("kube-proxy"),
            volumes: client("local-path-provisioner"),
            admin: None,
            servers: Some(super::tunnel::Servers { access, listed }),
        })
    }
}

/// A joined node's access to the API server that it uses now.
pub fn access(directory: &Directory, settings: &Settings, world: &World) -> Result<Access> {
    let joined = access_as_joined(directory, settings, world)?;
    Ok(Access { server: KnownServers::load(directory, &joined.server).current, ..joined })
}

/// A joined node's access to the URL that it has joined, with its current certificates.
fn access_as_joined(directory: &Directory, settings: &Settings, world: &World) -> Result<Access> {
    let [own, _] = own_certificates(directory, settings, world);
    let certificate_authority = Some(Secret::File(directory.authority()));
    let (tls_server_name, saved) =
        (API_SERVER_NAME.to_owned(), Access::from_kubeconfig(&directory.node_conf(), None)?);
    own.adopt(Access { certificate_authority, tls_server_name, ..saved })
}

/// A joined node's client certificate and serving certificate.
pub fn own_certificates(directory: &Directory, settings: &Settings, world: &World) -> [NodeCertificate; 2] {
    let name = &settings.node_name;
    [Purpose::Client, Purpose::Serving(name.clone(), settings.node_ips().iter().collect())]
        .map(|purpose| NodeCertificate::new(directory.pki(), name, purpose, world.clone()))
}

/// Starts everything on the node that uses the API server.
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
    config.in_process_runtime = runtime.in_process();
    let other_runtime =
        config.in_process_runtime.is_none().then(|| cri::Client::lazy(&endpoint)).transpose()?;
    super::cgroups::configure(&mut config, settings).await?;
    if settings.server.is_some() {
        let [_, serving] = own_certificates(directory, settings, world);
        (config.tls_cert_file, config.tls_private_key_file) = (serving.current(), serving.current());
    }
    let address = (config.address, config.port).into();
    let server = settings.server.as_deref().unwrap_or("in-process");
    let kubelet = build_kubelet(config, clients.kubelet, server, clients.renewals, world)
        .await
        .context("starting the kubelet")?;
    let handles = (kubelet.sandboxes(), kubelet.metrics_sources());
    super::metrics::add_node(&handles.1, directory);
    if let Some(admin) = &clients.admin {
        super::metrics::add_server(&handles.1, directory, settings, admin.scheduler.clone(), world)?;
    }
    let admin = clients.admin.as_ref().map(|admin| &admin.client);
    super::network::guard_pods(directory, settings, &kubelet, other_runtime, parts).await;
    let policies =
        super::network_policy::start(directory, settings, &clients.proxy, admin, &kubelet, world, parts);
    let handles = (handles.0, handles.1, policies);
    parts.tracker.spawn(kubelet.run(parts.shutdown.clone()));
    if let Some(servers) = clients.servers {
        super::tunnel::start(directory, servers, address, parts);
    }
    volumes::provision(directory, settings, clients.volumes, world, parts);

    let reserve = reserve::allocate(directory.clone());
    parts.tracker.spawn(parts.shutdown.clone().run_until_cancelled_owned(reserve));
    super::network::start(directory, settings, clients.proxy, clients.admin, handles, world, parts).await
}
