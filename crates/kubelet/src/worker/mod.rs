//! The pod worker: one task per pod, from when the pod is first seen until it is fully cleaned up. It reads
//! the pod's state from the runtime, reports the status, plans, acts, and sleeps until something changes.
//!
//! A pod is *running* (containers may be started), then *terminating* (they are being stopped), then
//! *terminated*. It never returns to an earlier stage.

mod admit;
mod assign;
mod cgroup;
mod claims;
mod devices;
mod evict;
mod metrics;
mod projections;
mod readiness;
mod resize;
mod sandbox;
mod shutdown;
mod start;
mod stop;
mod volumes;
mod write;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::core::v1::{PersistentVolume, Pod, PodStatus};
use jiff::{SignedDuration, Timestamp};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::Instrument as _;

use crate::context::Context;
use crate::eviction::Notice;
use crate::pod::backoff::Backoff;
use crate::pod::runtime_state::PodRuntimeState;
use crate::pod::status::{self, Reasons, Verdict};
use crate::pod::{plan, resize::ResizeState, restart_all, spec};
use crate::pods::Pods;
use crate::shutdown::ShutdownOrder;
use write::Writer;

/// The retry delay after a failed sync.
const RETRY: Duration = Duration::from_secs(2);
/// The number of quick retries. Upstream's longer delay follows, because each attempt may run a hook or use
/// up an IP.
const QUICK_RETRIES: u32 = 3;
const SLOW_RETRY: Duration = Duration::from_secs(10);

/// The desired state of a pod.
#[derive(Debug, Clone)]
pub struct DesiredState {
    pub pod: Arc<Pod>,
    /// Whether the pod was removed from its source.
    pub removed: bool,
    pub evicted: Option<Arc<Notice>>,
    pub shutdown: Option<Arc<ShutdownOrder>>,
}

impl DesiredState {
    fn is_ending(&self) -> bool {
        self.removed || self.evicted.is_some() || self.pod.metadata.deletion_timestamp.is_some()
    }

    /// Seconds until SIGKILL.
    fn grace(&self) -> i64 {
        // A force-deleted pod still gets its own grace period, unless the deletion set another.
        spec::grace_seconds(&self.pod)
            .min(self.evicted.as_ref().map_or(i64::MAX, |notice| notice.grace))
            .min(self.shutdown.as_ref().map_or(i64::MAX, |order| order.grace))
    }
}

/// A handle to a pod worker.
#[derive(Clone)]
pub struct Handle {
    pub desired: watch::Sender<DesiredState>,
    /// Triggers a sync.
    pub wake: Arc<Notify>,
    /// The last published status.
    pub status: Arc<Mutex<PodStatus>>,
}

impl Handle {
    pub fn status(&self) -> PodStatus {
        self.status.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn pod(&self) -> Arc<Pod> {
        self.desired.borrow().pod.clone()
    }

    /// The pod with the kubelet's current status, which the API server may not have yet.
    pub fn pod_with_status(&self) -> Pod {
        let mut pod = Pod::clone(&self.pod());
        pod.status = Some(self.status());
        pod
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Running,
    Terminating,
    Terminated,
}

/// What to do after a step.
enum Step {
    /// Run the next step at once.
    Again,
    /// Sleep until woken, at most this long.
    Wait(Duration),
    /// An action failed. Sleep and retry, with a longer delay after repeated failures.
    Failed,
    /// The pod is fully cleaned up.
    Gone,
}

pub struct Worker {
    context: Arc<Context>,
    desired: watch::Receiver<DesiredState>,
    wake: Arc<Notify>,
    /// Notified when a probe result changes.
    probed: Arc<Notify>,
    stage: Stage,
    writer: Writer,
    shown: Arc<Mutex<PodStatus>>,
    /// Why containers failed to start.
    reasons: Reasons,
    backoff: Backoff,
    verdict: Option<Verdict>,
    /// The host paths of the volumes that have been set up.
    volumes: BTreeMap<String, PathBuf>,
    /// When the first attempt to set them up began.
    volumes_requested: Option<Instant>,
    /// The resolved PersistentVolumes, by the volume's name in the pod.
    claims: BTreeMap<String, PersistentVolume>,
    /// The earliest time at which a container start may be retried, or a token must be renewed.
    next: Option<Timestamp>,
    /// After a restart of all containers, the worker only reports status and takes no action until this time.
    paused_until: Option<Instant>,
    /// Held while the runtime creates a sandbox or a container. Cancelling such a call leaves a killed shim,
    /// and a container that failed for no reason.
    making: Arc<tokio::sync::Mutex<()>>,
    /// Serializes the work of [`Worker::on_disk`].
    disk_turn: Arc<tokio::sync::Mutex<()>>,
    /// The sandboxes that this worker has stopped. They are stopped only once, because each stop runs the CNI
    /// plugins.
    stopped: Mutex<Vec<String>>,
    /// The last volume error reported in an event, to avoid repeating it.
    complaint: String,
    /// Whether the pod has been admitted.
    admitted: bool,
    /// The UIDs of the pods that this one has preempted and still waits for.
    victims: Vec<String>,
    pods: Pods,
    cleaned: bool,
    /// `None` until the pod's first sync.
    resizing: Option<ResizeState>,
}

/// Starts a worker. `done` is called when the pod is fully cleaned up.
pub fn spawn(
    context: Arc<Context>,
    pods: Pods,
    pod: Arc<Pod>,
    done: impl FnOnce() + Send + 'static,
) -> Handle {
    context.metrics.pods.add(&pod);
    let desired = DesiredState { pod: pod.clone(), removed: false, evicted: None, shutdown: None };
    let (sender, receiver) = watch::channel(desired);
    let wake = Arc::new(Notify::new());
    let shown = Arc::new(Mutex::new(spec::status(&pod).clone()));
    let handle = Handle { desired: sender, wake: wake.clone(), status: shown.clone() };
    let (span, tasks) = (tracing::error_span!("sync", pod = %spec::full_name(&pod)), context.tasks.clone());
    let worker = Worker {
        writer: span.in_scope(|| Writer::spawn(context.client.clone(), receiver.clone(), &tasks)),
        backoff: Backoff::up_to(context.config.max_container_restart_period),
        context,
        desired: receiver,
        wake,
        probed: Arc::default(),
        stage: Stage::Running,
        shown,
        reasons: Reasons::new(),
        verdict: None,
        volumes: BTreeMap::new(),
        volumes_requested: None,
        claims: BTreeMap::new(),
        next: None,
        paused_until: None,
        making: Arc::default(),
        disk_turn: Arc::default(),
        stopped: Mutex::default(),
        complaint: String::new(),
        admitted: false,
        victims: Vec::new(),
        pods,
        cleaned: false,
        resizing: None,
    };
    let work = async move {
        let readiness = worker.publish_probe_results();
        tokio::select! {
            biased;
            () = readiness => {}
            () = worker.run() => {}
        }
        done();
    };
    tasks.job("pod-worker", work.instrument(span));
    handle
}

impl Worker {
    async fn run(mut self) {
        let mut failures = 0u32;
        let (mut readiness, tasks) = (self.context.readiness.clone(), self.context.tasks.clone());
        loop {
            readiness.mark_unchanged();
            let desired = self.desired.borrow_and_update().clone();
            self.apply_eviction(&desired);
            self.apply_shutdown(&desired);
            if self.stage == Stage::Running && (desired.is_ending() || self.verdict.is_some()) {
                self.stage = Stage::Terminating;
            }
            let (started, stage) = (Instant::now(), self.stage);
            // Each step observes the pod anew, so the next one can follow a panic.
            let step = tasks.catch_panic("pod-sync", self.step(&desired)).await.unwrap_or(Step::Failed);
            self.observe_step(&desired.pod, stage, started.elapsed());
            failures = if matches!(step, Step::Failed) { failures.saturating_add(1) } else { 0 };
            let wait = match step {
                Step::Failed if failures <= QUICK_RETRIES => RETRY,
                Step::Failed => SLOW_RETRY,
                Step::Again => continue,
                Step::Gone => break,
                Step::Wait(wait) => wait,
            };
            let wake = self.wake.clone();
            tokio::select! {
                biased;
                changed = self.desired.changed() => if changed.is_err() { break },
                () = wake.notified() => {}
                // The failure may have been caused by the runtime or the network not being ready.
                Ok(()) = readiness.changed(), if failures > 0 => failures = 0,
                () = tokio::time::sleep(wait) => {}
            }
        }
        self.context.metrics.pods.remove(spec::uid(&self.desired.borrow().pod));
    }

    async fn step(&mut self, desired: &DesiredState) -> Step {
        match (self.stage, &desired.shutdown) {
            (Stage::Running, Some(order)) => self.suspend(desired, order).await,
            (Stage::Running, None) => self.sync(desired).await,
            (Stage::Terminating, _) => self.terminate(desired).await,
            (Stage::Terminated, _) => self.finish(desired).await,
        }
    }

    /// Reads the pod's state from the runtime.
    async fn observe(&self, pod: &Pod) -> Result<PodRuntimeState, Step> {
        let runtime = &self.context.runtime;
        let observed = async {
            self.context.cgroups.confirm_driver(&runtime.client).await?;
            runtime.observe(spec::uid(pod)).await
        };
        observed.await.map_err(|error| {
            tracing::warn!("reading the pod's state from the runtime: {error}");
            Step::Wait(RETRY)
        })
    }

    /// Computes and publishes the status. The returned status may be terminal before the published one is.
    fn show(&self, pod: &Pod, observed: &PodRuntimeState, terminal: bool) -> PodStatus {
        let old = self.shown.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let probed = self.context.probes.probed(spec::uid(pod));
        let new = status::status(&status::Input {
            pod,
            old: &old,
            observed,
            reasons: &self.reasons,
            probed: &probed,
            host_ips: &self.context.pod_host_ips(),
            runtime: self.context.runtime.name(),
            terminal,
            verdict: self.verdict.as_ref(),
            resizing: self.resizing.as_ref().unwrap_or(&ResizeState::default()),
            now: self.context.clock.now(),
        });
        let mut shown = status::to_publish(pod, &old, &new, observed);
        self.mark_disruption(&mut shown);
        self.show_devices(pod, &mut shown);
        if spec::is_terminal(shown.phase.as_deref()) {
            // Release the resources before the scheduler sees the status and binds the next pod.
            self.context.allocations.release(spec::uid(pod));
        }
        self.context.terminations.count(&old, &shown);
        self.context.metrics.pods.observe_status(pod, &shown, self.context.clock.now());
        *self.shown.lock().unwrap_or_else(PoisonError::into_inner) = shown.clone();
        self.pods.announce(spec::uid(pod));
        self.writer.write(shown);
        new
    }

    /// One sync: observe, plan, act.
    async fn sync(&mut self, desired: &DesiredState) -> Step {
        let observed = match self.observe(&desired.pod).await {
            Ok(observed) => self.clear_unreachable_ips(&desired.pod, observed),
            Err(step) => return step,
        };
        if let Err(step) = self.admit(&desired.pod, &observed).await {
            return step;
        }
        let pod = &self.allocate(&desired.pod);
        let uid = spec::uid(pod);
        self.track_resize(pod, &observed);
        self.context.objects.register(pod, &self.wake);
        let known = self.shown.lock().unwrap_or_else(PoisonError::into_inner).clone();
        self.context.probes.sync(pod, &observed, &self.context.pod_host_ips(), &known, &self.probed);
        let status = self.show(pod, &observed, false);
        if spec::is_terminal(status.phase.as_deref()) {
            self.stage = Stage::Terminating;
            return Step::Again;
        }
        let until_deadline = match self.deadline(pod, &status) {
            Ok(left) => left,
            Err(verdict) => {
                self.context.events.pod(pod, false, &verdict.reason, &verdict.message);
                self.verdict = Some(verdict);
                self.stage = Stage::Terminating;
                return Step::Again;
            }
        };

        let pause = self.paused_until.map(|until| until.saturating_duration_since(Instant::now()));
        if let Some(pause) = pause.filter(|pause| !pause.is_zero()) {
            return Step::Wait(pause);
        }
        if restart_all::is_under_way(&status) {
            return self.remove_for_restart(pod, &observed).await;
        }

        let mut plan = plan::plan(pod, &observed, &self.context.probes.healths(uid));
        if plan.is_dead_end(&observed) && status.phase.as_deref() == Some("Pending") {
            let message = "The sandbox stopped before all containers had started, and the pod's restart policy \
                 forbids a restart";
            self.context.events.pod(pod, true, "SandboxLost", message);
            self.stage = Stage::Terminating;
            return Step::Again;
        }
        if let Some(resizing) = &self.resizing {
            resizing.plan(pod, &observed, &mut plan);
        }
        self.next = None;
        let (mut desired, making) = (self.desired.clone(), self.making.clone());
        // A deletion waits for a runtime call that creates something, but interrupts a pull or a hook.
        let ended = async {
            drop(desired.wait_for(|desired| desired.is_ending() || desired.shutdown.is_some()).await);
            drop(making.lock().await);
        };
        let acted = tokio::select! {
            biased;
            () = ended => return Step::Again,
            acted = self.act(pod, &observed, &plan) => acted,
        };
        match acted {
            Ok(true) => return Step::Again,
            Ok(false) => {}
            Err(error) => {
                tracing::warn!("{error}");
                return Step::Failed;
            }
        }
        self.collect(&observed).await;
        let now = self.context.clock.now();
        let mut wait = self.context.config.sync_frequency;
        let until = |t: Timestamp| Duration::try_from(t.duration_since(now)).unwrap_or_default();
        if let Some(next) = self.next {
            wait = wait.min(until(next));
        }
        if let Some(left) = until_deadline {
            wait = wait.min(left);
        }
        // Always sleep a little, even if a deadline has passed.
        Step::Wait(wait.max(Duration::from_millis(100)))
    }

    /// The time left until `activeDeadlineSeconds`, or the verdict if it is exceeded.
    fn deadline(&self, pod: &Pod, status: &PodStatus) -> Result<Option<Duration>, Verdict> {
        let Some(seconds) = spec::spec(pod).active_deadline_seconds else { return Ok(None) };
        let Some(started) = status.start_time.as_ref().map(|t| t.0) else { return Ok(None) };
        let end = started.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(started);
        let left = end.duration_since(self.context.clock.now());
        if left > SignedDuration::ZERO {
            return Ok(Some(Duration::try_from(left).unwrap_or_default()));
        }
        Err(Verdict {
            reason: "DeadlineExceeded".into(),
            message: "Pod was active on the node longer than the specified deadline".into(),
        })
    }
}
