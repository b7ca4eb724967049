//! The simulated control plane: the store on a simulated disk, the API server, and the processes around it.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use apimachinery::clock::Clock;
use apiserver::admission::{Chain, configuration::Configuration};
use apiserver::authentication;
use apiserver::request::UserInfo;
use apiserver::server::{ApiServer, Config};
use client::{Client, LeaderConfig, LeaderElector, SharedInformers};
use controllers::Controllers;
use etcd::Store;
use etcd::disk::SimDisk;
use scheduler::Scheduler;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::clock::WallClock;
use super::network::{Network, ProcessRun};
use super::random::Random;
use super::trace::Trace;
use crate::hollow::HollowNode;

/// Admission plugins that are disabled, because no controller here would remove their finalizers.
const DISABLED_PLUGINS: [&str; 1] = ["StorageObjectInUseProtection"];

pub struct World {
    pub network: Arc<Network>,
    pub store: Store,
    pub clock: Arc<WallClock>,
    pub random: Random,
    pub trace: Arc<Trace>,
    /// Whether there are two controller managers and two schedulers, with leader election.
    pub elects: bool,
}

/// A process that is restarted whenever it ends.
pub struct Process {
    pub name: String,
    role: Role,
    life: Mutex<Arc<ProcessRun>>,
    /// It stays down as long as this is set.
    down: tokio::sync::watch::Sender<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Manager,
    Scheduler,
    /// A hollow node, with its number.
    Node(u8),
}

pub(super) fn store_config() -> etcd::Config {
    etcd::Config { cluster_id: 1, segment_bytes: 1 << 20, ..etcd::Config::default() }
}

fn open(disk: SimDisk) -> Result<Store> {
    let (store, writer) = Store::open(store_config(), Arc::new(disk)).map_err(anyhow::Error::new)?;
    tokio::spawn(writer.drive());
    Ok(store)
}

pub(super) fn server(store: &Store, clock: &Arc<WallClock>, random: &Random) -> Result<Arc<ApiServer>> {
    let mut config = Config::new(authentication::Config::default());
    config.admission = Chain::new(&[], &DISABLED_PLUGINS, Configuration::default());
    config.service_cidrs = vec!["10.96.0.0/16".parse().map_err(|_| anyhow!("parsing the Service CIDR"))?];
    Ok(ApiServer::build(config, store.clone(), clock.clone(), Arc::new(random.fork())))
}

/// A disk with the bootstrap objects, created once for all runs. Must not be called within a runtime.
pub fn disk() -> Result<SimDisk> {
    static DISK: OnceLock<Option<SimDisk>> = OnceLock::new();
    let made = DISK.get_or_init(|| {
        let disk = SimDisk::new();
        let laid = super::runtime().ok()?.block_on(async {
            let (store, clock, random) = (open(disk.clone())?, Arc::new(WallClock::start()), Random::new(0));
            let server = server(&store, &clock, &random)?;
            let laid = apiserver::bootstrap::run(&server).await;
            server.stop();
            laid.map_err(anyhow::Error::new)
        });
        laid.is_ok().then_some(disk)
    });
    made.clone().context("creating the bootstrap objects")
}

impl World {
    /// Starts the store and the API server; must be called within the runtime.
    pub async fn start(disk: &SimDisk, random: Random, trace: Arc<Trace>) -> Result<Arc<World>> {
        let store = open(disk.fork(random.next()))?;
        let clock = Arc::new(WallClock::start());
        let server = server(&store, &clock, &random)?;
        apiserver::bootstrap::run(&server)
            .await
            .map_err(anyhow::Error::new)
            .context("starting the API server")?;
        let network = Network::new(server, random.fork(), trace.clone());
        let elects = random.chance(300);
        Ok(Arc::new(World { network, store, clock, random, trace, elects }))
    }

    /// An administrator's client that gets no faults.
    pub fn user(self: &Arc<Self>) -> Client {
        let admin = UserInfo::new("admin", &["system:masters", "system:authenticated"]);
        self.network.client("user", admin, &ProcessRun::begin(), true)
    }

    /// Starts a process, and restarts it until the runtime ends.
    pub fn supervise(self: &Arc<Self>, name: &str, role: Role) -> Arc<Process> {
        let process = Arc::new(Process {
            name: name.to_owned(),
            role,
            life: Mutex::new(ProcessRun::begin()),
            down: tokio::sync::watch::Sender::new(false),
        });
        let (world, kept) = (self.clone(), process.clone());
        tokio::spawn(async move {
            let mut down = kept.down.subscribe();
            loop {
                let life = ProcessRun::begin();
                *kept.life() = life.clone();
                world.trace.line(format_args!("{} starts", kept.name));
                tokio::select! {
                    biased;
                    () = life.ended.cancelled() => {}
                    () = world.run(&kept, &life) => {}
                }
                life.ended.cancel();
                world.trace.line(format_args!("{} has ended", kept.name));
                sleep(world.random.millis(4000)).await;
                if down.wait_for(|down| !*down).await.is_err() {
                    return;
                }
            }
        });
        process
    }

    async fn run(self: &Arc<Self>, process: &Process, life: &Arc<ProcessRun>) {
        let shutdown = life.ended.clone();
        match process.role {
            Role::Node(number) => {
                let user = format!("system:node:{}", process.name);
                let user = UserInfo::new(user, &["system:nodes", "system:authenticated"]);
                let hollow = HollowNode {
                    client: self.network.client(&process.name, user, life, false),
                    name: process.name.clone(),
                    number,
                    clock: self.clock.clone(),
                    entropy: Arc::new(self.random.fork()),
                };
                hollow.run(shutdown).await;
            }
            Role::Manager => {
                let client = self.component(&process.name, "system:kube-controller-manager", life);
                let run = |leading| self.control(process, life, client.clone(), leading);
                self.lead("kube-controller-manager", process, client.clone(), shutdown, run).await;
            }
            Role::Scheduler => {
                let client = self.component(&process.name, "system:kube-scheduler", life);
                let run = |leading| self.schedule(client.clone(), leading);
                self.lead("kube-scheduler", process, client.clone(), shutdown, run).await;
            }
        }
    }

    fn component(&self, who: &str, user: &str, life: &Arc<ProcessRun>) -> Client {
        self.network.client(who, UserInfo::new(user, &["system:authenticated"]), life, false)
    }

    /// Runs `work` once this process is the leader.
    async fn lead<F: Future<Output = ()>>(
        &self,
        lease: &str,
        process: &Process,
        client: Client,
        shutdown: CancellationToken,
        work: impl FnOnce(CancellationToken) -> F,
    ) {
        if !self.elects {
            return work(shutdown).await;
        }
        let identity = format!("{}_{:x}", process.name, self.random.next());
        let config = LeaderConfig::new("kube-system", lease, &identity);
        let elector = LeaderElector::new(config, client, self.clock.clone(), Arc::new(self.random.fork()));
        // One candidate of each kind.
        let elector = if process.name.ends_with('2') { elector.with_few_wake_ups() } else { elector };
        elector.run(shutdown, work).await;
    }

    async fn control(
        &self,
        process: &Process,
        life: &Arc<ProcessRun>,
        client: Client,
        leading: CancellationToken,
    ) {
        let config = controllers::Config {
            root_ca: controllers::RootCa::new("a certificate"),
            cluster_cidr: "10.244.0.0/16".into(),
            node_monitor_grace_period: Duration::from_secs(25),
            namespace_deletion_delay: Duration::ZERO,
            ..controllers::Config::default()
        };
        let entropy = Arc::new(self.random.fork());
        let (network, life, name) = (self.network.clone(), life.clone(), process.name.clone());
        let built = Controllers::build(config, client, self.clock.clone(), entropy);
        let Ok(controllers) = built else { return };
        let controllers = controllers.with_identities(move |account| {
            let groups =
                ["system:serviceaccounts", "system:serviceaccounts:kube-system", "system:authenticated"];
            let user = UserInfo::new(format!("system:serviceaccount:kube-system:{account}"), &groups);
            network.client(&format!("{name}/{account}"), user, &life, false)
        });
        controllers.run(tasks::Tasks::new(leading)).await;
    }

    async fn schedule(&self, client: Client, leading: CancellationToken) {
        let entropy = Arc::new(self.random.fork());
        let informers = SharedInformers::new(client.clone(), entropy.clone());
        let config = scheduler::Config::default();
        match Scheduler::build(config, client, self.clock.clone(), entropy, informers) {
            Ok(scheduler) => scheduler.run(tasks::Tasks::new(leading)).await,
            Err(error) => panic!("the default configuration: {error}"),
        }
    }

    pub fn now(&self) -> jiff::Timestamp {
        self.clock.now()
    }
}

impl Process {
    pub fn is_node(&self) -> bool {
        matches!(self.role, Role::Node(_))
    }

    /// Kills the process at its `nth` step from now. It restarts by itself.
    pub fn kill_at(&self, nth: u32) {
        self.life().kill_at(nth);
    }

    /// Stops the process at once, until [`Process::restore`].
    pub fn take_down(&self) {
        self.down.send_replace(true);
        self.life().ended.cancel();
    }

    /// Lets the process restart, and cancels a scheduled kill.
    pub fn restore(&self) {
        self.life().cancel_kill();
        self.down.send_replace(false);
    }

    fn life(&self) -> MutexGuard<'_, Arc<ProcessRun>> {
        self.life.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
