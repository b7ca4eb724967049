//! The scheduler's asynchronous shell. Informers feed the cluster cache and the queue, one loop makes the
//! decisions, and bindings run concurrently.

mod binding;
mod decide;
mod events;
mod explain;
mod extenders;
mod gang;
mod gang_preemption;
mod nomination;
mod pod_groups;
mod query;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use apimachinery::clock::{Backoff, Clock, Entropy};
use apimachinery::field;
use apimachinery::version::Release;
use client::{
    Client, EventWriter, Gvr, Informer, Kind, ListParams, Recorder, SharedInformers, TransportError,
};
use prometheus_client::registry::Registry;
use tasks::Tasks;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::Instrument as _;

use self::decide::Attempt;
use self::pod_groups::GroupSupport;
use crate::cluster::Cluster;
use crate::config::{self, Config, ProfileError};
use crate::cycle::Decider;
use crate::device_classes::DeviceClasses;
use crate::extender::Extenders;
use crate::framework::{Handle, Profile, Profiles, WaitingPods};
use crate::metrics::Metrics;
use crate::node::Node;
use crate::pod::{Interner, PodInfo};
use crate::queue::Queue;

/// How long a stopping scheduler waits for its bindings. It still holds its lease then, so no pods are
/// scheduled.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the scheduler cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Invalid(String),
    #[error("creating profile for scheduler name {name}")]
    Profile { name: String, source: ProfileError },
    #[error("building extenders")]
    Extenders(#[from] TransportError),
}

/// The state that decisions use. Its one lock is held for one decision or one event at a time.
struct Core {
    cluster: Cluster,
    queue: Queue,
    /// One for each profile.
    deciders: Vec<Decider>,
}

/// A scheduler, ready to [`Scheduler::run`].
pub struct Scheduler {
    shared: Arc<SchedulerState>,
    event_writers: Vec<EventWriter>,
}

struct SchedulerState {
    profiles: Arc<Profiles>,
    core: Mutex<Core>,
    wake: Notify,
    handle: Handle,
    /// One for each profile.
    recorders: Vec<Recorder>,
    entropy: Arc<dyn Entropy>,
    started: Instant,
    pods: Informer<PodInfo>,
    nodes: Informer<Node>,
    groups: Option<GroupSupport>,
    metrics: Metrics,
}

/// A view of a running scheduler for its metrics endpoint. Cheap to clone.
#[derive(Clone)]
pub struct View {
    shared: Arc<SchedulerState>,
}

impl View {
    /// Registers the scheduler's metrics.
    pub fn register(&self, registry: &mut Registry) {
        self.shared.metrics.register(registry);
    }

    /// Updates the metrics that are read from state. Call it before a scrape.
    pub fn refresh(&self) {
        let mut core = self.shared.core();
        let (nodes, pods) = (core.cluster.len(), core.cluster.pods());
        self.shared.metrics.state(&mut core.queue, nodes, pods);
    }
}

impl Scheduler {
    /// Builds the scheduler, without contacting the API server.
    pub fn build(
        config: Config,
        client: Client,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        informers: SharedInformers,
    ) -> Result<Scheduler, Error> {
        Scheduler::build_with(config, client, clock, entropy, informers, config::arrange)
    }

    /// Like `build`, but the caller creates the profiles, which may have custom plugins.
    pub fn build_with(
        config: Config,
        client: Client,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        informers: SharedInformers,
        arrange: impl Fn(&config::Profile, &Handle) -> Result<Profile, ProfileError>,
    ) -> Result<Scheduler, Error> {
        if let Some(faults) = field::aggregate(&config.validate()) {
            return Err(Error::Invalid(faults));
        }

        let configs = config.completed();
        // The source of events is the profile's name.
        let record =
            |profile: &config::Profile| Recorder::new(client.clone(), profile.name(), "", clock.clone());
        let (recorders, event_writers): (Vec<_>, Vec<_>) = configs.iter().map(record).unzip();
        let extenders = Extenders::new(&config.extenders, &informers)?;
        let recorder = recorders[0].clone();
        let waiting = WaitingPods::default();
        let handle = Handle {
            client: client.clone(),
            informers,
            clock,
            entropy: entropy.clone(),
            gates: config.gates.clone(),
            recorder,
            waiting,
            extenders,
            device_classes: DeviceClasses::default(),
            claims: Default::default(),
            offered: Default::default(),
        };
        let metrics = Metrics::default();
        let profile = |(config, recorder): (&config::Profile, &Recorder)| {
            let handle = Handle { recorder: recorder.clone(), ..handle.clone() };
            let name = || config.name().to_owned();
            let mut profile =
                arrange(config, &handle).map_err(|source| Error::Profile { name: name(), source })?;
            profile.timer = metrics.plugins.clone();
            Ok(profile)
        };
        let profiles: Result<Vec<Profile>, Error> = configs.iter().zip(&recorders).map(profile).collect();
        let profiles = Arc::new(Profiles::new(profiles?));

        let interner = Interner::default();
        // As upstream does, treat terminated pods as deleted.
        let unended = ListParams::fields("status.phase!=Succeeded,status.phase!=Failed".to_owned());
        let pods = Informer::compact(
            client.clone(),
            api::core::v1::Pod::gvr(),
            unended,
            move |pod| interner.share(pod),
            entropy.clone(),
        );
        let nodes: Gvr = api::core::v1::Node::gvr();
        let nodes =
            Informer::compact(client, nodes, ListParams::default(), |_: &mut Node| {}, entropy.clone());

        let backoff = Backoff::new(config.pod_initial_backoff, config.pod_max_backoff);
        // This version of PodGroups is served from v1.37 on.
        let groups = || GroupSupport::new(&handle.informers, config.gates.release() >= Release { minor: 37 });
        let groups = config.gates.enabled("GenericWorkload").then(groups);
        let mut cluster = Cluster::default();
        cluster.pod_groups.enabled = groups.is_some();
        let core = Core {
            cluster,
            queue: Queue::new(backoff, profiles.clone()),
            deciders: profiles.iter().map(|_| Decider::default()).collect(),
        };
        let shared = SchedulerState {
            metrics,
            recorders,
            profiles,
            core: Mutex::new(core),
            wake: Notify::new(),
            handle,
            entropy,
            started: Instant::now(),
            pods,
            nodes,
            groups,
        };
        Ok(Scheduler { shared: Arc::new(shared), event_writers })
    }

    /// A view for the metrics endpoint.
    pub fn view(&self) -> View {
        View { shared: self.shared.clone() }
    }

    /// Schedules until shutdown, then waits a little for bindings that are under way.
    #[inline(never)]
    pub fn run(self, tasks: Tasks) -> futures::future::BoxFuture<'static, ()> {
        Box::pin(self.schedule(tasks))
    }

    async fn schedule(self, tasks: Tasks) {
        // Events are written until the last binding has ended.
        let recording = tasks.independent();
        let _stop_recording = recording.shutdown().drop_guard_ref();
        self.event_writers.into_iter().for_each(|writer| writer.start(&recording));
        let (shared, shutdown) = (self.shared, tasks.shutdown());
        if !shared.follow(&tasks).await {
            return;
        }
        // A binding that panics leaves its pod assumed, so the scheduler fails with it.
        let bindings = tasks.independent();
        let finish = |attempt: Attempt| {
            let span = tracing::error_span!("schedule", pod = %attempt.pod.key());
            bindings.job("binding", shared.clone().finish(attempt).instrument(span));
        };
        while !shutdown.is_cancelled() {
            let wake = shared.wake.notified();
            loop {
                let (attempts, requested) = shared.decide();
                if attempts.is_empty() && requested.is_none() || shutdown.is_cancelled() {
                    break;
                }
                attempts.into_iter().for_each(finish);
                if let Some(next) = requested {
                    finish(shared.consult(next).await);
                }
                // A long run of decisions must not starve the thread's other tasks.
                tokio::task::yield_now().await;
            }
            let next = shared.core().queue.next();
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = wake => {}
                () = tokio::time::sleep_until(shared.started + next.unwrap_or_default()), if next.is_some() => {}
            }
        }
        shared.handle.waiting.close();

        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, bindings.wait()).await;
    }
}

impl SchedulerState {
    fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the state for a decision, between pod updates. A relist reports the pods that left a node before
    /// those that replaced them.
    fn settled_core(&self) -> MutexGuard<'_, Core> {
        self.pods.between_changes(|| self.core())
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }
}
