//! The eviction manager. It evicts pods that exceed their ephemeral storage limits, and one pod at a time
//! while the node is under resource pressure. It is the only source of the node's pressure conditions.
//!
//! `plan` and `limits` are pure, and `observe` measures. A pod's files are measured only if the pod has a
//! limit or the disk is short. A pod is evicted by sending its worker a [`Notice`].

mod limits;
mod observe;
mod plan;
pub(crate) mod settings;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::core::v1::{Pod, PodCondition};
use linux::memory::StallWatch;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::context::Context;
use crate::pod::{preemption, spec, status};
use crate::pods::Pods;
use crate::worker::Handle;
use observe::ImageDisk;
use plan::{EvictionAction, History, Observation, Shortage, SignalGroup};
pub use plan::{Pressure, refusal};
use settings::{Eviction, Signal};

/// The reason in the status and event of a pod that is evicted, or rejected because of node pressure.
pub const REASON: &str = "Evicted";
/// How long to wait for an evicted pod beyond its grace period, before the next one is evicted. The value is
/// upstream's.
const POD_CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for measuring one pod's files, and the longest pause after measuring all pods.
const MAX_SCAN_TIME: Duration = Duration::from_secs(60);

/// The eviction state that other parts of the kubelet read.
#[derive(Default)]
pub struct State {
    pressure: watch::Sender<Pressure>,
    begun: AtomicBool,
}

impl State {
    /// The node's current pressure conditions.
    pub fn pressure(&self) -> Pressure {
        *self.pressure.borrow()
    }

    pub fn changes(&self) -> watch::Receiver<Pressure> {
        self.pressure.subscribe()
    }

    /// Enables eviction, once all pods are known. Any earlier, it could evict the wrong pod or remove images
    /// that pods need.
    pub fn begin(&self) {
        self.begun.store(true, Ordering::Relaxed);
    }
}

/// Tells a worker that its pod is evicted or preempted.
#[derive(Debug)]
pub struct Notice {
    /// The reason in the pod's status and event.
    pub reason: &'static str,
    pub message: String,
    /// The maximum grace period in seconds.
    pub grace: i64,
    /// The `DisruptionTarget` condition for the final status, unless the pod exceeded its own limits.
    pub condition: Option<PodCondition>,
    /// Cancelled by the worker when the pod's resources have been freed.
    pub freed: CancellationToken,
    /// The deadline for waiting on `freed`.
    until: Instant,
}

impl Notice {
    fn new(message: String, grace: i64, condition: Option<PodCondition>) -> Notice {
        let seconds = u64::from(u32::try_from(grace).unwrap_or(u32::MAX));
        let until = Instant::now() + Duration::from_secs(seconds) + POD_CLEANUP_TIMEOUT;
        Notice { reason: REASON, message, grace, condition, freed: CancellationToken::new(), until }
    }

    /// Whether the pod's resources are still expected to be freed soon.
    fn is_awaited(&self) -> bool {
        !self.freed.is_cancelled() && Instant::now() < self.until
    }
}

/// Runs until `shutdown`.
pub(crate) async fn run(context: Arc<Context>, pods: Pods) {
    // The loops run concurrently, so that measuring a volume with millions of files does not delay a memory
    // eviction.
    tokio::select! {
        biased;
        () = watch_node(&context, &pods) => {}
        () = watch_limits(&context, &pods) => {}
    }
}

async fn watch_node(context: &Context, pods: &Pods) {
    let images = &OnceLock::<ImageDisk>::new();
    let look = move |part: SignalGroup| async move {
        let is_runtime_up = context.readiness.borrow().runtime.is_ok();
        let asks = part == SignalGroup::Disk && is_runtime_up && images.get().is_none();
        if asks && let Some(found) = observe::image_disk(context).await {
            let _ = images.set(found);
        }
        observe::readings(context, images.get(), part)
    };
    let act = move |shortage: Shortage| relieve(context, pods, shortage, images.get());
    let stalls = &StallWatch::open().inspect_err(|error| tracing::debug!("{}", error.chain()));
    let stalled = move || async move {
        match stalls {
            Ok(watch) => watch.stalled().await,
            Err(_) => std::future::pending().await,
        }
    };
    rounds(&context.config.eviction, &context.eviction, look, act, stalled).await;
}

/// The endless loop that checks the signals and acts on them. Disk signals have a separate loop: it removes
/// images and counts files, and memory pressure cannot wait for that. Memory is also checked whenever tasks have
/// `stalled` for it.
async fn rounds<L, A, S>(
    settings: &Eviction,
    state: &State,
    look: impl Fn(SignalGroup) -> L,
    act: impl Fn(Shortage) -> A,
    stalled: impl Fn() -> S,
) where
    S: Future<Output = ()>,
    L: Future<Output = BTreeMap<Signal, Observation>>,
    A: Future<Output = Option<Arc<Notice>>>,
{
    tokio::join!(
        rounds_of(SignalGroup::MemoryAndPids, settings, state, &look, &act, stalled),
        rounds_of(SignalGroup::Disk, settings, state, &look, &act, std::future::pending::<()>),
    );
}

async fn rounds_of<L, A, S>(
    part: SignalGroup,
    settings: &Eviction,
    state: &State,
    look: &impl Fn(SignalGroup) -> L,
    act: &impl Fn(Shortage) -> A,
    stalled: impl Fn() -> S,
) where
    S: Future<Output = ()>,
    L: Future<Output = BTreeMap<Signal, Observation>>,
    A: Future<Output = Option<Arc<Notice>>>,
{
    let began = Instant::now();
    let mut history = History::default();
    loop {
        let readings = look(part).await;
        let plan = plan::plan(settings, &readings, &history, began.elapsed());
        history = plan.history;
        let seen = plan.pressure;
        state.pressure.send_if_modified(|old| {
            let new = part.pressure(seen, *old);
            std::mem::replace(old, new) != new
        });
        let evicted = match plan.shortage.filter(|_| state.begun.load(Ordering::Relaxed)) {
            Some(shortage) => act(shortage).await,
            None => None,
        };
        match evicted {
            Some(notice) => {
                let _ = tokio::time::timeout_at(notice.until, notice.freed.cancelled()).await;
                // The kernel and the runtime take a moment to release what was freed.
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            None => drop(tokio::time::timeout(plan.interval, stalled()).await),
        }
    }
}

/// Evicts one pod, unless reclaiming node resources is enough. Returns the eviction to wait for.
async fn relieve(
    context: &Context,
    pods: &Pods,
    mut shortage: Shortage,
    images: Option<&ImageDisk>,
) -> Option<Arc<Notice>> {
    let signal = shortage.signal;
    let attempt = format!("Attempting to reclaim {}", signal.resource());
    context.events.node(true, "EvictionThresholdMet", &attempt);
    let separate_image_fs = images.is_some_and(|disk| disk.separate_image_fs);
    if shortage.cleans_first(separate_image_fs) {
        free_disk(context, pods).await;
        shortage = shortage.after(observe::reading(context, images, signal))?;
    }
    let mut candidates = Vec::new();
    for handle in evictable(pods) {
        let candidate = observe::candidate(context, &handle, signal, separate_image_fs).await;
        candidates.push(candidate);
    }
    let coming = if signal.is_disk() { 0 } else { coming(context, pods, signal).await };
    let (going, reading) = (awaited(pods), observe::reading(context, images, signal));
    match plan::relief(&context.config.eviction, shortage, reading, going.is_some(), coming, &candidates) {
        EvictionAction::Nothing => None,
        EvictionAction::Wait => going,
        EvictionAction::Evict(victim) => {
            let condition = status::disruption(victim.pod, &victim.message, context.clock.now());
            evict(context, pods, victim.pod, victim.message, victim.grace, Some(condition))
                .inspect(|_| context.metrics.evictions.add([signal.name()], 1))
        }
    }
}

/// The memory or PIDs still used by pods that are being evicted without a grace period.
async fn coming(context: &Context, pods: &Pods, signal: Signal) -> u64 {
    let mut sum: u64 = 0;
    for handle in pods.list() {
        let notice = handle.desired.borrow().evicted.clone();
        if notice.is_some_and(|notice| notice.grace <= plan::IMMEDIATE_GRACE_SECONDS && notice.is_awaited()) {
            let has = observe::candidate(context, &handle, signal, false).await.used;
            sum = sum.saturating_add(has.unwrap_or_default());
        }
    }
    sum
}

/// Reclaims disk space: the containers and logs of pods that are terminal in the API, and unused images.
async fn free_disk(context: &Context, pods: &Pods) {
    let Ok(overview) = context.runtime.overview().await else { return };
    for handle in pods.list() {
        let pod = handle.pod();
        let Some(seen) = overview.get(spec::uid(&pod)) else { continue };
        let runs = seen.containers.values().any(|s| *s == cri::v1::ContainerState::ContainerRunning as i32);
        if runs || !spec::is_terminal(spec::status(&pod).phase.as_deref()) {
            continue;
        }
        for id in seen.containers.keys() {
            if let Err(error) = context.runtime.client.remove_container(id).await {
                tracing::debug!("removing a dead container: {error}");
            }
        }
        let _ = std::fs::remove_dir_all(context.log_dir(&pod));
    }
    crate::images::gc::reclaim(context, pods).await;
}

async fn watch_limits(context: &Context, pods: &Pods) {
    let period = context.config.eviction.period;
    let mut rest = period;
    loop {
        tokio::time::sleep(rest).await;
        let began = Instant::now();
        for handle in evictable(pods) {
            let written = observe::usage_with_limits(context, &handle, Instant::now() + MAX_SCAN_TIME).await;
            let pod = handle.pod();
            if let Some((signal, message)) = limits::exceeded(&pod, &written)
                && evict(context, pods, &pod, message, plan::IMMEDIATE_GRACE_SECONDS, None).is_some()
            {
                context.metrics.evictions.add([signal], 1);
            }
        }
        // The longer measuring takes, the less often it runs.
        rest = (began.elapsed() * 20).min(MAX_SCAN_TIME).max(period);
    }
}

fn awaited(pods: &Pods) -> Option<Arc<Notice>> {
    let all = pods.list();
    all.iter().find_map(|handle| handle.desired.borrow().evicted.clone().filter(|notice| notice.is_awaited()))
}

fn evictable(pods: &Pods) -> Vec<Handle> {
    let mut all = pods.list();
    all.retain(|handle| {
        let is_evicted = handle.desired.borrow().evicted.is_some();
        !is_evicted && !handle.has_ended() && !spec::is_critical(&handle.pod())
    });
    all
}

/// Sends the eviction notice. Returns `None` if the pod is gone, has terminated or is already being evicted.
fn evict(
    context: &Context,
    pods: &Pods,
    pod: &Pod,
    message: String,
    grace: i64,
    condition: Option<PodCondition>,
) -> Option<Arc<Notice>> {
    notify(context, pods, pod, Notice::new(message, grace, condition))
}

/// Ends a pod in favour of a critical one, with its own grace period. It may be called repeatedly, and returns
/// whether the pod is still expected to terminate soon.
pub(crate) fn preempt(context: &Context, pods: &Pods, uid: &str) -> bool {
    // After a restart, a pod is counted shortly before it has a worker.
    let Some(handle) = pods.get(uid) else { return true };
    let pod = handle.pod();
    let condition = status::disruption(&pod, preemption::DISRUPTION, context.clock.now());
    let notice = Notice::new(preemption::MESSAGE.into(), spec::grace_seconds(&pod), Some(condition));
    notify(context, pods, &pod, Notice { reason: preemption::REASON, ..notice });
    handle.desired.borrow().evicted.as_ref().is_some_and(|notice| notice.is_awaited())
}

fn notify(context: &Context, pods: &Pods, pod: &Pod, notice: Notice) -> Option<Arc<Notice>> {
    let handle = pods.get(spec::uid(pod)).filter(|handle| !handle.has_ended())?;
    let notice = Arc::new(notice);
    let first = handle.desired.send_if_modified(|desired| {
        let first = desired.evicted.is_none();
        if first {
            desired.evicted = Some(notice.clone());
        }
        first
    });
    if !first {
        return None;
    }
    tracing::warn!(pod = spec::full_name(pod), "evicted: {}", notice.message);
    context.events.pod(pod, true, notice.reason, &notice.message);
    Some(notice)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn memory_and_pids_are_watched_while_a_round_for_the_disk_runs() {
        for signal in [Signal::Memory, Signal::Pids] {
            let ten = settings::Threshold::Amount(10);
            let hard = BTreeMap::from([(Signal::NodeBytes, ten), (signal, ten)]);
            let (given, state) = (Eviction { hard, ..Eviction::default() }, State::default());
            state.begin();
            // The disk round never finishes, and another resource becomes short only after it has started.
            let (counting, relieved) = (&Cell::new(false), &Cell::new(None));
            let look = move |part: SignalGroup| {
                let all = [(Signal::NodeBytes, 0), (signal, if counting.get() { 0 } else { 10 })];
                let own = all.into_iter().filter(|(signal, _)| part.has(*signal));
                let own = own.map(|(signal, available)| (signal, Observation { available, capacity: 100 }));
                std::future::ready(own.collect::<BTreeMap<_, _>>())
            };
            let act = move |shortage: Shortage| async move {
                if shortage.signal.is_disk() {
                    counting.set(true);
                    std::future::pending::<()>().await;
                }
                relieved.set(Some(shortage.signal));
                None::<Arc<Notice>>
            };
            let all = rounds(&given, &state, look, act, std::future::pending::<()>);
            let _ = tokio::time::timeout(given.period * 3, all).await;
            assert_eq!(relieved.get(), Some(signal));
            let memory = signal.is_memory();
            assert_eq!(state.pressure(), Pressure { memory, disk: true, pids: !memory });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_has_memory_checked_at_once() {
        let (given, state, checks) = (Eviction::default(), State::default(), Cell::new(0));
        let look = |part| {
            checks.update(|count| count + u32::from(part == SignalGroup::MemoryAndPids));
            std::future::ready(BTreeMap::new())
        };
        let stalled = || tokio::time::sleep(given.period / 5);
        let all = rounds(&given, &state, look, |_| std::future::ready(None), stalled);
        let _ = tokio::time::timeout(given.period / 2, all).await;
        assert_eq!(checks.get(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pod_that_is_going_is_waited_for_but_not_for_ever() {
        let notice = || Notice::new(String::new(), plan::IMMEDIATE_GRACE_SECONDS, None);
        let (gone, stuck) = (notice(), notice());
        gone.freed.cancel();
        assert!(!gone.is_awaited() && stuck.is_awaited());
        tokio::time::sleep(POD_CLEANUP_TIMEOUT * 2).await;
        assert!(!stuck.is_awaited());
    }
}
