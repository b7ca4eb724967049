//! Starts the parts that [`roles`] lists for this machine, and stops them in order.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use client::Client;
use components::api_server::ServerHandle;
use components::datastore::{self, Datastore};
use futures::future::LocalBoxFuture;
use machine::{configs, pod_logs, snapshots};
use node_link::saved_state::SERVER_TIMEOUT;
use process::world::World;
use rollout::agent::{self, Link};
use rollout::records::Records;
use settings::{Directory, Role, Settings};
use tasks::Tasks;

use crate::component_metrics::StoreMetrics;
use crate::node_link::NodeLink;
use crate::progress::Progress;
use crate::roles::{self, Part};
use crate::{edge, network, network_status, node, node_metadata, node_ready, runtime, server, store};

const SETTLING_TIME: Duration = Duration::from_secs(5);

/// A running cluster. [`Cluster::run`] waits for shutdown, and stops its parts in order.
pub struct Cluster<'a> {
    /// Resolves at once, unless the node runs from its saved state while the control plane has yet to start.
    parts: LocalBoxFuture<'a, Result<Parts>>,
    tasks: &'a Tasks,
}

/// The parts that are stopped in order.
struct Parts {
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
    /// The flags of `up` that a restart would have.
    arguments: &'a [String],
    progress: &'a Progress,
    world: World,
    tasks: &'a Tasks,
    runtime: Option<runtime::Runtime>,
    edge: Option<edge::Edge>,
    certificates: Option<server::Certificates>,
    link: Option<NodeLink>,
    store: Option<Datastore>,
    server: Option<server::Server>,
    clients: Option<node::Clients>,
    /// Reads the Node.
    node_client: Option<Client>,
}

/// Starts all parts, and waits until the node is Ready, runs from its saved state, or until shutdown. If one fails
/// to start, the others are stopped.
pub async fn start<'a>(
    directory: &'a Directory,
    settings: &'a Settings,
    arguments: &'a [String],
    progress: &'a Progress,
    tasks: &'a Tasks,
) -> Result<Cluster<'a>> {
    if settings.runs_pods() {
        machine::cgroups::prepare(settings)?;
    }
    if let Err(error) = machine::memory::protect_service(settings).await {
        tracing::warn!("protecting the service's memory from reclaim: {error:#}");
    }
    let startup = Startup {
        directory,
        settings,
        arguments,
        progress,
        world: World::real(),
        tasks,
        runtime: None,
        edge: None,
        certificates: None,
        link: None,
        store: None,
        server: None,
        clients: None,
        node_client: None,
    };
    match startup.run().await {
        Ok(parts) => Ok(Cluster { parts, tasks }),
        Err(error) => Err(abort(tasks, error).await),
    }
}

/// Stops all tasks after a failed start, and returns the cause.
async fn abort(tasks: &Tasks, error: anyhow::Error) -> anyhow::Error {
    tasks.shutdown().cancel();
    tasks.wait().await;
    // A start fails when a vital task does.
    tasks.result().map_or_else(Into::into, |()| error)
}

type Opening<'a> = LocalBoxFuture<'a, Result<Datastore>>;

impl<'a> Startup<'a> {
    async fn run(mut self) -> Result<LocalBoxFuture<'a, Result<Parts>>> {
        for part in roles::parts(self.settings) {
            // Before the parts are dropped: a task that ends with them would hide this error.
            if let Some(opening) = self.start(part).await.inspect_err(|_| self.tasks.shutdown().cancel())? {
                return Box::pin(self.start_node_first(opening)).await;
            }
        }
        Ok(Box::pin(std::future::ready(Ok(self.finish().await?))))
    }

    fn open_store(&self) -> Opening<'a> {
        let &Startup { directory, settings, progress, tasks, .. } = self;
        let world = self.world.clone();
        Box::pin(async move {
            process::executor::start_urgent_runtime(tasks)?;
            store::open(directory, settings, &world, progress, tasks).await
        })
    }

    /// Returns the unfinished wait for the store, if the node is to run from its saved state meanwhile.
    async fn open_store_unless_replaying(&mut self) -> Result<Option<Opening<'a>>> {
        let mut opening = self.open_store();
        if let Some(state) = self.link.as_ref().and_then(|link| link.saved_state.as_ref()) {
            if let Ok(opened) = tokio::time::timeout(SERVER_TIMEOUT, &mut opening).await {
                self.store = Some(opened?);
                return Ok(None);
            }
            let (cause, remedy) = store::cause_of_wait(self.settings);
            if state.replay_now(cause, &remedy).await {
                return Ok(Some(opening));
            }
        }
        self.store = Some(opening.await?);
        Ok(None)
    }

    /// Starts the node beside the control plane, and returns the rest of the start.
    async fn start_node_first(mut self, opening: Opening<'a>) -> Result<LocalBoxFuture<'a, Result<Parts>>> {
        let Startup { directory, settings, progress, tasks, .. } = self;
        let world = self.world.clone();
        let (link, parts) = (self.link.as_ref().zip(self.runtime.take().zip(self.edge.clone())))
            .context("the store is listed before a part that the node needs")?;
        let (snapshots, _) = configs::snapshots(directory, settings, settings.cluster_id.clone())?;
        let clients = link.clients(settings, snapshots);
        let mut node = pin!(start_node(directory, settings, clients, parts, &world, tasks, progress));
        let mut control_plane = Box::pin(async move {
            self.start_control_plane(opening).await.inspect_err(|_| tasks.shutdown().cancel())?;
            anyhow::Ok(self)
        });
        tokio::select! {
            biased;
            startup = &mut control_plane => {
                let startup = startup?;
                node.await.inspect_err(|_| tasks.shutdown().cancel())?;
                Ok(Box::pin(std::future::ready(Ok(startup.finish().await?))))
            }
            started = &mut node => {
                started.inspect_err(|_| tasks.shutdown().cancel())?;
                progress.report("kubelet, proxy and DNS, from the saved state");
                Ok(Box::pin(async move { control_plane.await?.finish().await }))
            }
        }
    }

    /// Starts the parts from the store on, without the node.
    async fn start_control_plane(&mut self, mut opening: Opening<'a>) -> Result<()> {
        self.store = Some(loop {
            match opening.await {
                // An exit would take the node along.
                Err(error) if store::is_unreachable(&error) => self.progress.report(&format!("{error:#}")),
                opened => break opened?,
            }
            opening = self.open_store();
        });
        let rest = roles::parts(self.settings).skip_while(|part| *part != Part::Store).skip(1);
        for part in rest.filter(|part| *part != Part::Node) {
            self.start(part).await?;
        }
        self.progress.report("controllers and scheduler; the node no longer runs from its saved state");
        Ok(())
    }

    async fn finish(self) -> Result<Parts> {
        let Startup { directory, settings, progress, world, tasks, store, server, node_client, .. } = self;
        let records = store.as_ref().map(|opened| Link::Store(Records::new(&opened.store, settings)));
        let link =
            records.or(node_client.clone().map(Link::Servers)).context("there is no store and no server")?;
        let served = server.as_ref().map(|server| server.handle.server.gates.release());
        let parts = Parts { server: server.map(|server| server.handle), store, tasks: tasks.clone() };
        let parts = match node_client {
            Some(client) => parts.ready(client, directory, settings, &world, progress, tasks).await?,
            None => parts,
        };
        // Last, since its first report says that the start has succeeded.
        agent::start(directory, settings, self.arguments, served, link, tasks);
        Ok(parts)
    }

    /// Only the store may leave a wait unfinished.
    async fn start(&mut self, part: Part) -> Result<Option<Opening<'a>>> {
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
            Part::NodeLink => self.link = Some(NodeLink::new(directory, settings)?),
            Part::Store => return self.open_store_unless_replaying().await,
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
            Part::StoreSocket => {
                let store = store?.store.clone();
                let server = datastore::serve(&store, &directory.etcd_socket(), tasks)?;
                if let Some(link) = &self.link {
                    let _ =
                        link.metrics.store.set(StoreMetrics { server, store, directory: directory.store() });
                }
            }
            Part::WitnessMetrics => {
                crate::monitoring::start_on_witness(directory, settings, &store?.store, tasks)?
            }
            Part::Snapshots => {
                let server = self.server.as_ref().with_context(too_early)?;
                server::start_snapshots(settings, server, &store?.store, world, tasks)?;
                crate::backups::start(
                    directory,
                    settings,
                    server.cluster_id.clone(),
                    &server.admin,
                    world,
                    tasks,
                )?;
            }
            Part::Controllers => {
                let (server, link) = self.server.as_ref().zip(self.link.as_ref()).with_context(too_early)?;
                server::start_controllers(directory, settings, server, link, world, tasks).await?;
                self.clients = Some(link.clients(settings, server.snapshots.clone()));
                self.node_client = settings.runs_pods().then(|| server.admin.clone());
            }
            Part::ServerConnection => {
                let clients = node::Clients::of_worker(directory, settings, world, tasks)?;
                self.node_client = Some(clients.kubelet.clone());
                self.clients = Some(clients);
            }
            Part::ClusterNetwork => {
                let clients = self.clients.take().with_context(too_early)?;
                crate::agentless::start(directory, settings, clients, edge?, world, tasks)?;
                progress.report("control plane; with --disable-agent, this machine is no node");
            }
            Part::Node => {
                let (clients, runtime) =
                    self.clients.take().zip(self.runtime.take()).with_context(too_early)?;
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
        Ok(None)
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
        machine::kubelet_root::prepare(directory, tasks);
        pod_logs::prepare(directory, tasks);
        let node = node::start(directory, settings, clients, parts, world, tasks);
        let log = || match &settings.container_runtime_endpoint {
            Some(endpoint) => format!("see the log of the runtime at {endpoint}"),
            None if settings.own_runtime() == Some(settings::options::ContainerRuntime::Builtin) => {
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

impl Cluster<'_> {
    /// Waits for shutdown, which the failure of a vital task begins too. Then stops the API clients, the API server and the
    /// store, in that order.
    pub async fn run(self) -> Result<()> {
        let parts = match self.parts.await {
            Ok(parts) => parts,
            Err(error) => {
                let error = abort(self.tasks, error).await;
                return if error.is::<store::Stopped>() { Ok(()) } else { Err(error) };
            }
        };
        // Much of the program runs only at the start, and its controllers take a moment to settle.
        if tokio::time::timeout(SETTLING_TIME, self.tasks.shutdown().cancelled()).await.is_err() {
            linux::memory::release_program_pages();
        }
        self.tasks.shutdown().cancelled().await;
        parts.stop().await;
        Ok(self.tasks.result()?)
    }
}

impl Parts {
    /// Waits until the node is Ready and has its labels and taints. Stops everything if that fails.
    async fn ready(
        self,
        client: Client,
        directory: &Directory,
        settings: &Settings,
        world: &World,
        progress: &Progress,
        tasks: &Tasks,
    ) -> Result<Parts> {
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
