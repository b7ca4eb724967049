//! One run of a simulated cluster, from a start to the next stop or reset: its store, its threads and its parts.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use apimachinery::clock::Clock as _;
use apiserver::audit::Auditor;
use apiserver::server::{ApiServer, serve, tls};
use components::apiserver::in_process::Server;
use etcd::Store;
use etcd::disk::RealDisk;
use futures::FutureExt as _;
use jiff::Timestamp;
use process::world::World;
use tasks::Tasks;
use tokio::runtime::{Builder, Runtime};

use crate::clock::{ShiftedClock, ShiftedRuntime};
use crate::record::Record;
use crate::transport::Connector;
use crate::{Config, api_server, control_plane, state};

const MAX_WORKERS: usize = 4;
/// How long clients get at a stop to finish their requests and to close their connections.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(50);
/// The controllers count as idle when nothing was written for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(25);
/// The longest wait for that: clients may keep writing.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The fields are dropped in their order, each before what it uses.
pub struct Instance {
    controllers: Option<ShiftedRuntime>,
    pub server: Arc<ApiServer>,
    listening: tokio::task::JoinHandle<()>,
    auditor: Option<Arc<Auditor>>,
    tasks: Tasks,
    clock: Arc<ShiftedClock>,
    pub runtime: Runtime,
    pub store: RunningStore,
    /// Whether the store was empty at the start.
    pub is_new: bool,
}

/// A store with its writer's thread, which stops when this is dropped.
pub struct RunningStore {
    pub handle: Store,
    writer: Option<std::thread::JoinHandle<()>>,
}

impl RunningStore {
    /// Its leases, and so Events, expire by `clock`.
    fn open(directory: &Path, clock: Arc<ShiftedClock>) -> Result<RunningStore> {
        let opened = Store::open(state::store_config(), Arc::new(RealDisk::new(directory)));
        let (handle, writer) =
            opened.with_context(|| format!("opening the store in {}", directory.display()))?;
        let (begun, thread) = (Instant::now(), std::thread::Builder::new().name("store".into()));
        let writer = thread.spawn(move || writer.run(|| begun.elapsed() + clock.offset()));
        Ok(RunningStore { handle, writer: Some(writer.context("starting the store's thread")?) })
    }
}

impl Drop for RunningStore {
    fn drop(&mut self) {
        self.handle.stop();
        if self.writer.take().is_some_and(|writer| writer.join().is_err()) {
            tracing::error!("the store's thread has panicked");
        }
    }
}

impl Instance {
    /// Returns when the API server serves. The other parts are still reading their objects then.
    pub fn start(config: &Config, record: &Record, store: &Path, listener: &TcpListener) -> Result<Instance> {
        let parts = api_server::control_plane(config, record)?;
        let clock = ShiftedClock::new(record.clock_offset_milliseconds);
        let (world, tasks) = (World { clock: clock.clone(), ..World::real() }, Tasks::default());
        let store = RunningStore::open(store, clock.clone())?;
        let is_new = !store.handle.has_prefix(b"/registry/namespaces/");
        let workers = std::thread::available_parallelism().map_or(2, |cores| cores.get().min(MAX_WORKERS));
        let runtime = Builder::new_multi_thread().worker_threads(workers).enable_all().build();
        let runtime = runtime.context("starting a runtime")?;
        let (server, auditor, listening) = runtime.block_on(async {
            let address = listener.local_addr()?;
            let Server { server, certificates, agreement, auditor } =
                api_server::build((config, record, &parts), address, store.handle.clone(), &world, &tasks)?;
            let acceptor = tls::Acceptor::new(certificates, &agreement).context("preparing TLS")?;
            let own = server.clone();
            // On a worker, whose stack has a known size.
            let bootstrapped =
                tokio::spawn(async move { apiserver::bootstrap::run(&own).await }.boxed()).await?;
            bootstrapped.map_err(anyhow::Error::new).context("creating the bootstrap objects")?;
            // Connections have waited in the listener's backlog so far.
            let listener = tokio::net::TcpListener::from_std(listener.try_clone()?)?;
            let serving = serve(server.clone(), listener, acceptor, tasks.shutdown().clone());
            anyhow::Ok((server, auditor, tasks.graceful().vital("apiserver/listener", serving)))
        })?;
        let mut instance =
            Instance { controllers: None, server, listening, auditor, tasks, clock, runtime, store, is_new };
        let controllers = instance.controllers.insert(ShiftedRuntime::start(instance.clock.clone())?);
        let connector =
            Connector { server: instance.server.clone(), runtime: instance.runtime.handle().clone() };
        let entered = controllers.handle.enter();
        let started = control_plane::start(&connector, parts, &instance.tasks);
        drop(entered);
        started.map(|()| instance)
    }

    /// Moves the clock, and returns the new time. It waits for the controllers before, so that the delays which
    /// earlier writes ask for have begun, and afterwards, so that what has become due has happened.
    pub fn advance_clock(&self, milliseconds: u64) -> Result<Timestamp> {
        let controllers = self.controllers.as_ref().context("the controllers do not run")?;
        self.runtime.block_on(async {
            self.settle(controllers).await;
            controllers.advance(milliseconds).await?;
            let now = self.clock.now();
            self.server.storage.renew_event_lease().await;
            // Any request wakes the store's writer, which then revokes the leases that have expired.
            let _ = self.store.handle.lease_time_to_live(0).await;
            self.settle(controllers).await;
            Ok(now)
        })
    }

    async fn settle(&self, controllers: &ShiftedRuntime) {
        let store = self.store.handle.clone();
        // On the controllers' thread, so that it lasts longer while they are busy without writing.
        let quiet = controllers.handle.spawn(
            async move {
                let (begun, mut seen) = (Instant::now(), None);
                while seen.replace(store.revision()) != seen && begun.elapsed() < SETTLE_TIMEOUT {
                    let round = Instant::now();
                    tokio::time::sleep(QUIET_PERIOD).await;
                    // A timer that is this late shows a busy thread.
                    seen = seen.filter(|_| round.elapsed() < QUIET_PERIOD + QUIET_PERIOD / 4);
                }
            }
            .boxed(),
        );
        let _ = quiet.await;
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.tasks.shutdown().cancel();
        self.controllers = None;
        self.server.stop();
        self.runtime.block_on(async {
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, &mut self.listening).await;
            if let Some(auditor) = &self.auditor {
                auditor.finish().await;
            }
        });
        if let Err(failure) = self.tasks.result() {
            tracing::error!("{:#}", anyhow::Error::new(failure));
        }
    }
}
