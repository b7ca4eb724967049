//! Starts the parts that [`roles`] lists for this machine, and stops them in order.

use anyhow::{Context, Result, bail};
use client::Client;
use components::api_server::ServerHandle;
use components::datastore::{self, Datastore};
use components::world::World;
use machine::{Directory, Role, Settings, pod_logs, snapshots};
use tasks::Tasks;

use crate::progress::Progress;
use crate::roles::{self, Part};
use crate::{edge, network, network_status, node, node_metadata, node_ready, runtime, server, store};

/// A running cluster. [`Cluster::run`] waits for shutdown, and stops its parts in order.
pub struct Cluster {
    /// `None` on a worker and on a witness.
    server: Option<ServerHandle>,
    /// `None` on a worker.
    store: Option<Datastore>,
    /// All tasks that use the API server. The shutdown token ends them.
    tasks: Tasks,
}

/// A start in progress. Each part leaves here what later ones need.
struct Startup<'a> {
    directory: &'a Directory,
    settings: &'a Settings,
    progress: &'a Progress,
    world: World,
    tasks: &'a Tasks,
    runtime: Option<runtime::Runtime>,
    edge: Option<edge::Edge>,
    certificates: Option<server::Certificates>,
    store: Option<Datastore>,
    server: Option<server::Server>,
    clients: Option<node::Clients>,
    /// Reads the Node, once the node has started.
    node_client: Option<Client>,
}

/// Starts all parts, and waits until the node is Ready or until shutdown. If one fails to start, the others
/// are stopped.
pub async fn start(
    directory: &Directory,
    settings: &Settings,
    progress: &Progress,
    tasks: &Tasks,
) -> Result<Cluster> {
    if settings.role().runs_pods() {
        machine::cgroups::prepare(settings)?;
    }
    let startup = Startup {
        directory,
        settings,
        progress,
        world: World::real(),
        tasks,
        runtime: None,
        edge: None,
        certificates: None,
        store: None,
        server: None,
        clients: None,
        node_client: None,
    };
    let started = startup.run().await;
    if started.is_err() {
        tasks.shutdown().cancel();
        tasks.wait().await;
        // A start fails when a vital task does.
        tasks.result()?;
    }
    started
}

impl Startup<'_> {
    async fn run(mut self) -> Result<Cluster> {
        for part in roles::parts(self.settings.role()) {
            // Before the parts are dropped: a task that ends with them would hide this error.
            self.start(part).await.inspect_err(|_| self.tasks.shutdown().cancel())?;
        }
        let Startup { directory, settings, progress, world, tasks, store, server, node_client, .. } = self;
        let cluster = Cluster { server: server.map(|server| server.handle), store, tasks: tasks.clone() };
        match node_client {
            Some(client) => cluster.ready(client, directory, settings, &world, progress, tasks).await,
            None => Ok(cluster),
        }
    }

    async fn start(&mut self, part: Part) -> Result<()> {
        let (directory, progress, tasks) = (self.directory, self.progress, self.tasks);
        let (settings, world) = (self.settings, &self.world);
        let too_early = || format!("{part:?} is listed before a part that it needs");
        let store = self.store.as_ref().with_context(too_early);
        let edge = self.edge.as_ref().with_context(too_early);
        match part {
            Part::ContainerRuntime => self.runtime = Some(runtime::start(directory, settings, tasks).await?),
            Part::Traffic => self.edge = Some(edge::Edge::start(directory, tasks).await),
            Part::Certificates => {
                self.certificates = Some(server::prepare_certificates(directory, settings, world)?)
            }
            Part::Store => self.store = Some(store::open(directory, settings, world, progress, tasks).await?),
            Part::ApiServer => {
                let (store, certificates) = (store?, self.certificates.take().with_context(too_early)?);
                let feed = edge?.route_feed();
                let server =
                    server::start_api_server(directory, settings, certificates, store, feed, world, tasks)
                        .await?;
                progress.report(&format!("API server on port {}", settings.secure_port));
                self.server = Some(server);
            }
            Part::StoreSocket if snapshots::external_etcd(settings)?.is_some() => {}
            Part::StoreSocket => datastore::serve(&store?.store, &directory.etcd_socket(), tasks)?,
            Part::Snapshots => {
                let server = self.server.as_ref().with_context(too_early)?;
                server::start_snapshots(settings, server, &store?.store, world, tasks)?;
            }
            Part::Controllers => {
                let server = self.server.as_ref().with_context(too_early)?;
                self.clients =
                    Some(server::start_controllers(directory, settings, server, world, tasks).await?);
            }
            Part::ServerConnection => {
                self.clients = Some(node::Clients::invited(directory, settings, world, tasks, progress)?);
            }
            Part::Node => {
                let (clients, runtime) =
                    self.clients.take().zip(self.runtime.take()).with_context(too_early)?;
                self.node_client =
                    Some(self.server.as_ref().map_or(&clients.kubelet, |server| &server.admin).clone());
                start_node(directory, settings, clients, (runtime, edge?.clone()), world, tasks, progress)
                    .await?;
                progress.report(&match settings.role() {
                    Role::Worker => format!("kubelet and proxy for {}", settings.api_server_url()),
                    Role::Server | Role::Witness => {
                        "controllers, scheduler, kubelet, proxy and DNS".to_owned()
                    }
                });
            }
        }
        Ok(())
    }
}

async fn start_node(
    directory: &Directory,
    settings: &Settings,
    clients: node::Clients,
    parts: (runtime::Runtime, edge::Edge),
    world: &World,
    tasks: &Tasks,
    progress: &Progress,
) -> Result<()> {
    let start = async {
        // Before the kubelet, which may start pods at once. The runtime comes up meanwhile.
        let lock = || "another program may hold its lock".to_owned();
        progress
            .wait_with_notices("iptables", lock, None, network::open_firewall(directory, settings))
            .await?;
        machine::kubelet_root::prepare(directory);
        pod_logs::prepare(directory, tasks);
        let node = node::start(directory, settings, clients, parts, world, tasks);
        let log = || match &settings.container_runtime_endpoint {
            Some(endpoint) => format!("see the log of the runtime at {endpoint}"),
            None if settings.own_runtime() == Some(machine::settings::options::ContainerRuntime::Builtin) => {
                format!("corten logs{} shows its progress", directory.as_flag())
            }
            None => format!("its log is {}", directory.containerd().join("containerd.log").display()),
        };
        progress.wait_with_notices("the container runtime and its images", log, None, node).await?
    };
    tokio::select! {
        biased;
        () = tasks.shutdown().cancelled() => bail!("stopped before the node was ready"),
        started = start => started,
    }
}

impl Cluster {
    /// Waits until the node is Ready and has its labels and taints. Stops everything if that fails.
    async fn ready(
        self,
        client: Client,
        directory: &Directory,
        settings: &Settings,
        world: &World,
        progress: &Progress,
        tasks: &Tasks,
    ) -> Result<Cluster> {
        let shutdown = tasks.shutdown();
        let node = async {
            let is_ready =
                node_ready::wait(client.clone(), directory, settings, world, progress, tasks).await?;
            node_metadata::reconcile(directory, settings, client.clone(), tasks).await?;
            network_status::settled(directory).await;
            Ok(is_ready)
        };
        let ready = tokio::select! {
            biased;
            () = shutdown.cancelled() => tasks.result().map(|()| false).map_err(anyhow::Error::new),
            ready = node => ready,
        };
        match ready {
            Ok(is_ready) => {
                crate::network_mode::follow(directory, settings, client, world, tasks);
                if is_ready {
                    progress.report(&format!("node {} is Ready", settings.node_name));
                }
                Ok(self)
            }
            Err(error) => {
                shutdown.cancel();
                self.stop().await;
                Err(error)
            }
        }
    }

    /// Waits for shutdown, which the failure of a vital task begins too. Then stops the API clients, the API server and the
    /// store, in that order.
    pub async fn run(self) -> Result<()> {
        let tasks = self.tasks.clone();
        tasks.shutdown().cancelled().await;
        self.stop().await;
        Ok(tasks.result()?)
    }

    async fn stop(self) {
        self.tasks.wait().await;
        if let Some(serving) = self.server {
            serving.stop().await;
        }
        if let Some(opened) = self.store {
            opened.close();
        }
    }
}
