//! Builds and runs the kubelet: wires its parts together and starts their tasks.

use std::collections::BTreeSet;
use std::net::{Ipv6Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{Pod, Service};
use apimachinery::clock::{Clock, Entropy};
use client::{Client, Event, Informer, ListParams, Recorder};
use futures::future::BoxFuture;
use tasks::{Exit, Tasks};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::cm::CgroupManager;
use crate::cm::cpus::CpuManager;
use crate::cm::hugepages::{self, HugePages};
use crate::cm::memory::MemoryManager;
use crate::cm::numa::TopologyManager;
use crate::cm::userns::UserNamespaces;
use crate::config::Config;
use crate::context::{Context, Machine, Readiness};
use crate::events::Events;
use crate::images::Images;
use crate::images::providers::Providers;
use crate::node;
use crate::objects::Objects;
use crate::pod::spec;
use crate::pods::Pods;
use crate::probe::Probes;
use crate::runtime::Runtime;
use crate::server::{self, Server};
use crate::volumes::pod_certificates::PodCertificates;
use crate::volumes::tokens::Tokens;
use crate::volumes::trust_bundles::TrustBundles;
use crate::{housekeeping, pleg, runtime_health, static_pods};

/// An error in building a kubelet.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the kubelet needs root: it creates mounts and cgroups")]
    NotRoot,
    #[error(transparent)]
    Cri(#[from] cri::Error),
    #[error("{0}")]
    Machine(String),
    #[error("{0}")]
    CredentialProviders(String),
    #[error("listening on {address}")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("creating {path}")]
    Directory { path: String, source: std::io::Error },
    #[error(transparent)]
    Tls(#[from] server::TlsError),
}

/// A kubelet that is ready to run.
pub struct Kubelet {
    context: Arc<Context>,
    pods: Pods,
    readiness: watch::Sender<Readiness>,
    server: Server,
    healthz: Option<TcpListener>,
}

/// Lets the pod network report broken sandboxes, which the runtime cannot detect. The kubelet does not check
/// pod IPs itself: the `network` crate maintains the bridge and reports them.
pub struct Sandboxes {
    context: Arc<Context>,
    pods: Pods,
}

impl Sandboxes {
    /// Reports that the runtime's network configuration has been written, so that a new node is Ready at once.
    pub fn network_changed(&self) {
        self.context.network_changed.notify_one();
    }

    /// Sets the sandboxes whose IPs are unreachable. Their pods are handled as if the sandbox had died.
    pub fn cut_off(&self, ids: BTreeSet<String>) {
        if self.context.cut_off.send_replace(ids.clone()) != ids {
            self.pods.list().iter().for_each(|pod| pod.wake.notify_one());
        }
    }
}

/// Renews the pods' service account tokens ahead of time, after the key that signs them has changed.
#[derive(Clone)]
pub struct TokenRenewal {
    context: Arc<Context>,
    pods: Pods,
}

impl TokenRenewal {
    /// Makes every token due.
    pub fn begin(&self) {
        self.context.tokens.outdate_all();
    }

    /// Wakes the pods whose tokens are still due, and returns whether there are none.
    pub fn advance(&self) -> bool {
        let outdated = self.context.tokens.outdated_pods();
        outdated.iter().for_each(|uid| self.pods.wake(uid));
        outdated.is_empty()
    }
}

impl Kubelet {
    /// Checks the prerequisites and binds the ports. Must be called within a tokio runtime.
    pub async fn build(
        mut config: Config,
        client: Client,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        tasks: &Tasks,
    ) -> Result<Kubelet, Error> {
        if !linux::is_root() {
            return Err(Error::NotRoot);
        }
        let client = crate::rate_limit::throttle(client, &config);
        let machine_error = |e: linux::Error| Error::Machine(e.chain());
        for path in [&config.root_dir, &config.pod_logs_dir] {
            std::fs::create_dir_all(path)
                .map_err(|source| Error::Directory { path: path.display().to_string(), source })?;
        }
        // Tokens and secrets below this directory are world-readable, because a container may run as any
        // user.
        let private = config.root_dir.join("pods");
        std::fs::create_dir_all(&private)
            .and_then(|()| std::fs::set_permissions(&private, std::fs::Permissions::from_mode(0o750)))
            .map_err(|source| Error::Directory { path: private.display().to_string(), source })?;
        let cgroups = CgroupManager::new(&config).map_err(machine_error)?;
        let disk = linux::mount::usage(&config.root_dir).map_err(machine_error)?;
        let machine = Machine {
            milli_cpu: linux::sysinfo::cpu_count() as i64 * 1000,
            memory: linux::sysinfo::memory().map_err(machine_error)?.total as i64,
            disk: disk.capacity as i64,
        };
        if !config.cpu_manager.reserved.is_empty() {
            // As upstream, the list replaces the amounts.
            config.reserved.insert("cpu".into(), config.cpu_manager.reserved.len().to_string());
        }
        node::check_reserved(&config, &machine, linux::sysinfo::max_tasks()).map_err(Error::Machine)?;
        let cpus = CpuManager::new(&config, &cgroups).map_err(Error::Machine)?;
        let withheld = machine.memory - node::allocatable(&config, &machine)[1];
        let memory_manager = MemoryManager::new(&config, &cgroups, withheld).map_err(Error::Machine)?;
        let topology = TopologyManager::new(&config.topology_manager).map_err(Error::Machine)?;
        let providers = config.credential_providers.as_ref().map(|paths| Providers::load(paths, &client));
        let providers = providers.transpose().map_err(Error::CredentialProviders)?.unwrap_or_default();
        let host_ips: Vec<String> = match config.node_ips.is_empty() {
            false => config.node_ips.iter().map(ToString::to_string).collect(),
            true => vec![node::find_address().map_err(Error::Machine)?.to_string()],
        };
        // As in Go, 0.0.0.0 stands for both families; here only if the node has an IPv6 address.
        let is_for_both = config.address.is_unspecified() && host_ips.iter().any(|ip| ip.contains(':'));
        let address = if is_for_both { Ipv6Addr::UNSPECIFIED.into() } else { config.address };
        let address = SocketAddr::new(address, config.port);
        let listener = linux::tcp::bind(address).await.map_err(|source| Error::Listen { address, source })?;
        let server = Server::build(&config, listener, client.clone())?;
        let healthz = match config.healthz {
            Some(address) => {
                Some(TcpListener::bind(address).await.map_err(|source| Error::Listen { address, source })?)
            }
            None => None,
        };

        let metrics = crate::metrics::Metrics::default();
        let cri = config.runtime()?.with_observer(metrics.runtime.clone());
        // `run` stops them, and does not wait long: a task may hang in a mount.
        let tasks = tasks.independent().named("kubelet");
        let recorder = Recorder::start(client.clone(), "kubelet", &config.node_name, clock.clone(), &tasks);
        let events = Events::new(recorder, &config.node_name);
        let unknown = Err("container runtime status check may not have completed yet".to_owned());
        let (readiness, ready) = watch::channel(Readiness { runtime: unknown.clone(), network: unknown });
        let huge_pages = HugePages::read(std::path::Path::new(hugepages::POOLS));
        let [cpu, memory, disk] = node::allocatable(&config, &machine);
        let allocatable = [cpu, (memory - huge_pages.total()).max(0), disk];
        let context = Arc::new(Context {
            runtime: Runtime::new(cri.clone(), &config),
            images: Images::new(cri.clone(), clock.clone(), events.clone(), providers, &config),
            objects: Objects::new(client.clone(), entropy.clone(), &tasks),
            tokens: Tokens::new(client.clone(), clock.clone()),
            trust_bundles: TrustBundles::new(client.clone(), entropy.clone(), &tasks),
            pod_certificates: PodCertificates::new(
                client.clone(),
                clock.clone(),
                entropy.clone(),
                events.clone(),
                &config.node_name,
                &tasks,
            ),
            probes: Arc::new(Probes::new(
                cri,
                clock.clone(),
                events.clone(),
                tasks.clone(),
                &config.root_dir,
            )),
            services: Informer::<Service>::new(client.clone(), "", ListParams::default(), entropy.clone()),
            node: node::NodeCache::new(&config, client.clone(), entropy.clone()),
            events,
            terminations: Default::default(),
            cgroups,
            cpus,
            memory: memory_manager,
            topology,
            huge_pages,
            user_namespaces: UserNamespaces::new(&config),
            csi: crate::csi::Csi::new(&config),
            volume_stats: Default::default(),
            devices: crate::devices::Devices::new(&config),
            metrics,
            node_changed: Default::default(),
            network_changed: Default::default(),
            machine,
            throttle_counters: node::throttle_counters(std::path::Path::new("/sys/devices/system/cpu")),
            allocatable,
            allocations: Default::default(),
            host_ips,
            readiness: ready,
            eviction: Default::default(),
            shutting_down: Default::default(),
            cut_off: Default::default(),
            network_gates: Default::default(),
            search_domains: Default::default(),
            restoration: Default::default(),
            more_metrics: Default::default(),
            volume_stream: Default::default(),
            client,
            tasks,
            clock,
            entropy,
            config,
        });
        Ok(Kubelet { pods: Pods::new(context.clone()), context, readiness, server, healthz })
    }

    pub fn sandboxes(&self) -> Sandboxes {
        Sandboxes { context: self.context.clone(), pods: self.pods.clone() }
    }

    pub fn token_renewal(&self) -> TokenRenewal {
        TokenRenewal { context: self.context.clone(), pods: self.pods.clone() }
    }

    /// Lets the pod network hold containers back. A pod passes the gates in the order of these calls.
    pub fn add_network_gate(&self, gate: crate::NetworkGate) {
        let gates = self.context.network_gates.lock();
        gates.unwrap_or_else(std::sync::PoisonError::into_inner).push(Arc::new(gate));
    }

    /// Lets the kubelet find the host's search domains that have a wildcard, and keep them from pods.
    pub fn probe_search_domains(&self, lookup: crate::DnsLookup) {
        self.context.search_domains.lookup.get_or_init(|| lookup);
    }

    /// Runs the pods of `saved`, if it resolves before the API server has listed the node's pods.
    pub fn restore_pods(&self, saved: BoxFuture<'static, Vec<Pod>>, addresses: crate::AddressRequest) {
        self.context.restoration.configure(saved, addresses);
    }

    /// Whether the machine is shutting down. It turns true before the first pod is stopped.
    pub fn is_shutting_down(&self) -> watch::Receiver<bool> {
        self.context.shutting_down.subscribe()
    }

    pub fn metrics_sources(&self) -> crate::MetricsSources {
        self.context.more_metrics.clone()
    }

    /// Makes the HTTPS server accept volume streams.
    pub fn serve_volume_streams(&self, program: crate::VolumeStreamProgram) {
        self.context.volume_stream.get_or_init(|| program);
    }

    /// The HTTPS server's certificate, for other ports of the node.
    pub fn serving_tls(&self) -> component_base::endpoints::TlsSource {
        self.server.tls()
    }

    /// Where the HTTPS server listens.
    pub fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// Runs until `shutdown`. Pods keep running afterwards.
    pub async fn run(self, shutdown: CancellationToken) {
        let Kubelet { context, pods, readiness, server, healthz } = self;
        let port = server.address().port();
        context.events.node(false, "Starting", "Starting kubelet.");
        let (tasks, stop) = (&context.tasks, context.tasks.shutdown());
        start_loop("qos-cgroups", &pods, &context, crate::cm::qos::run);
        start_loop("cpu-manager", &pods, &context, crate::cm::cpus::reconcile::run);
        start_loop("process-cgroups", &pods, &context, |context, _| crate::cm::process_cgroups::run(context));
        start_loop("node-shutdown", &pods, &context, crate::shutdown::run);
        start_loop("eviction", &pods, &context, crate::eviction::run);
        start_loop("runtime-health", &pods, &context, move |context, _| {
            runtime_health::run(context, readiness.clone())
        });
        start_loop("log-rotation", &pods, &context, crate::log_rotation::run);
        let own = context.clone();
        tasks.restarting("node-status", move |tasks| node::run(own.clone(), port, tasks));
        let (own, workers) = (context.clone(), pods.clone());
        tasks.restarting("pleg", move |tasks| pleg::run(own.clone(), workers.clone(), tasks));
        context.node.start(tasks);
        context.services.start(tasks);
        crate::csi::start(&context);
        tasks.vital("plugins", crate::plugins::run(context.clone()));
        tasks.vital("devices", crate::devices::run(context.clone(), pods.clone()));
        tasks.vital("server", server.run(context.clone(), pods.clone(), stop.clone()));
        if let Some(listener) = healthz {
            tasks.vital("healthz", server::health(listener, context.clone(), stop.clone()));
        }
        // Static pods run without the API server.
        let (manifests_listed, listed) = (static_pods::begin(&context, &pods), CancellationToken::new());
        if context.config.gates.enabled("PodsAPI") {
            let sources_listed = [listed.clone(), manifests_listed.clone()];
            tasks.job("pods-api", crate::pods_api::serve(context.clone(), pods.clone(), sources_listed));
        }
        tasks.job("cleanup", start_cleanup(context.clone(), pods.clone(), listed.clone(), manifests_listed));
        let own = context.clone();
        tasks
            .restarting("pod-sources", move |tasks| follow(own.clone(), pods.clone(), listed.clone(), tasks));

        shutdown.cancelled().await;
        stop.cancel();
        let _ = tokio::time::timeout(Duration::from_secs(5), tasks.wait()).await;
    }
}

/// Starts a loop that observes the node anew in each round, and so can be restarted.
fn start_loop<F>(
    name: &str,
    pods: &Pods,
    context: &Arc<Context>,
    run: impl Fn(Arc<Context>, Pods) -> F + Send + 'static,
) where
    F: Future<Output: Exit> + Send + 'static,
{
    let (own, pods) = (context.clone(), pods.clone());
    context.tasks.restarting(name, move |_| run(own.clone(), pods.clone()));
}

/// Starts cleanup once the pods of all sources have their workers.
async fn start_cleanup(
    context: Arc<Context>,
    pods: Pods,
    listed: CancellationToken,
    manifests_listed: CancellationToken,
) {
    listed.cancelled().await;
    context.eviction.begin();
    start_loop("image-gc", &pods, &context, crate::images::gc::run);
    start_loop("housekeeping", &pods, &context, move |context, pods| {
        housekeeping::run(context, pods, manifests_listed.clone())
    });
}

/// Receives pods from the API server, or else from the saved state. Cancels `has_workers` once all listed pods have theirs.
async fn follow(context: Arc<Context>, pods: Pods, has_workers: CancellationToken, tasks: Tasks) {
    let stop = tasks.shutdown();
    let (sender, mut events) = mpsc::unbounded_channel();
    let mine = ListParams::fields(format!("spec.nodeName={}", context.config.node_name));
    let informer = Informer::<Pod>::new(context.client.clone(), "", mine, context.entropy.clone());
    informer.add_handler(move |event| {
        let removed = matches!(event, Event::Deleted(_));
        let _ = sender.send((removed, event.object().clone()));
    });
    informer.start(&tasks);

    // Pods wait for the runtime, and cleanup waits for the pods.
    let mut ready = context.readiness.clone();
    if ready.wait_for(|r| r.runtime.is_ok()).await.is_err() {
        return;
    }
    let mut listed = false;
    let mut saved = context.restoration.take_source();
    loop {
        tokio::select! {
            biased;
            synced = informer.wait_for_sync(stop), if !listed => {
                if !synced {
                    return;
                }
                context.restoration.end();
                pods.retain_listed(informer.store());
                // Count all existing pods before any pod is admitted.
                informer.store().list().iter().for_each(|pod| context.allocations.register(pod));
                listed = true;
            }
            saved = &mut saved, if !listed && !context.restoration.is_active() => {
                context.restoration.begin(saved, &pods);
            }
            event = events.recv(), if listed => match event {
                Some((true, pod)) => pods.remove(&pod),
                Some((false, pod)) => pods.put(spec::from_api(pod)),
                None => break,
            },
        }
        if listed && events.is_empty() {
            has_workers.cancel();
        }
    }
}
