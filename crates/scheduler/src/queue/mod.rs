//! The scheduling queue, with its active, back-off and unschedulable parts (upstream's `PriorityQueue`). It
//! is synchronous, and `now` is the time since a fixed moment.

mod events;
mod pod_groups;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use crate::framework::{Change, ClusterEvent, Profiles};
use crate::pod::{PodInfo, Uid};
use apimachinery::clock::Backoff;
use events::Events;
use waiting::{Listing, WaitingIndex, Workload};

/// The time after which an unschedulable pod is retried without an event (upstream's
/// `DefaultPodMaxInUnschedulablePodsDuration`), and how often to check for such pods.
const MAX_UNSCHEDULABLE_TIME: Duration = Duration::from_secs(300);
const FLUSH_PERIOD: Duration = Duration::from_secs(30);
/// Back-off expiry is rounded to whole seconds. Pods that expire in the same second are ordered by priority.
const WINDOW: Duration = Duration::from_secs(1);

/// Priority, time, and a number that makes it unique.
type Order = (i64, Duration, u64);
type Plugins = BTreeSet<&'static str>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Active(Order),
    Backoff(Duration, Order),
    /// The back-off after an error must elapse fully. In [`Place::Backoff`], a pod may be popped early if the
    /// active queue is empty.
    Error(Duration, Order),
    Unschedulable,
    /// Being scheduled. Events from this position on may matter if it is requeued.
    InFlight(u64),
    /// It has a node, so events no longer matter.
    Binding,
}

/// A queued pod and its scheduling history.
#[derive(Debug)]
pub struct QueuedPod {
    pub pod: Arc<PodInfo>,
    /// The number of scheduling attempts.
    pub attempts: u32,
    /// When it first entered the active queue.
    pub first_ready: Option<Duration>,
    /// Whether its last attempt was caused only by the unschedulable timeout.
    pub flushed: bool,
    number: u64,
    /// When it last entered the queue.
    since: Duration,
    unschedulable: u32,
    errors: u32,
    /// The plugins that rejected it.
    plugins: Plugins,
    /// The rejecting plugins that are waiting for an operation that they started.
    pending: Plugins,
    /// Whether it had a nominated node after its last attempt.
    nominated: bool,
    /// Where it is in [`Queue::waiting`], or was last.
    listing: Listing,
    gated: Option<&'static str>,
    /// While it is held: the strongest queueing strategy of the events since.
    held: Option<QueueingStrategy>,
    place: Place,
}

/// Why a pod is requeued.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequeueReason {
    /// The plugins that rejected it. Empty means that an error occurred.
    pub plugins: Plugins,
    /// The plugins that are waiting for an operation that they started.
    pub pending: Plugins,
    /// Whether a node is nominated for it.
    pub nominated: bool,
}

/// How an event requeues a pod (upstream's `queueingStrategy`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum QueueingStrategy {
    Nothing,
    AfterBackoff,
    Now,
}

/// Why a pod moves within the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    Event(ClusterEvent),
    /// One of upstream's labels for a cause that is not a cluster event.
    Queue(&'static str),
}

impl std::fmt::Display for Cause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Cause::Event(event) => f.write_str(&event.label()),
            Cause::Queue(name) => f.write_str(name),
        }
    }
}

pub struct Queue {
    backoff_times: Backoff,
    profiles: Arc<Profiles>,
    entries: HashMap<Uid, QueuedPod, BuildHasherDefault<DefaultHasher>>,
    active: BTreeMap<Order, Uid>,
    backoff: BTreeMap<(Duration, Order), Uid>,
    errors: BTreeMap<(Duration, Order), Uid>,
    /// The unschedulable pods that are not gated, ordered by requeue time, to find those that have waited too
    /// long.
    unschedulable: BTreeSet<(Duration, u64, Uid)>,
    waiting: WaitingIndex,
    /// The workloads whose next pod is woken, because a woken one has not failed in the same way again.
    turns: Vec<Workload>,
    gated: usize,
    events: Events,
    numbers: u64,
    looked: Duration,
    /// The current cause of moves, and the arrivals in each part (`active`, `backoff`, `unschedulable`) by
    /// cause since they were last read.
    cause: Cause,
    arrivals: BTreeMap<(&'static str, Cause), u64>,
}

impl Queue {
    pub fn new(backoff: Backoff, profiles: Arc<Profiles>) -> Queue {
        Queue {
            backoff_times: backoff,
            profiles,
            entries: HashMap::default(),
            active: BTreeMap::new(),
            backoff: BTreeMap::new(),
            errors: BTreeMap::new(),
            unschedulable: BTreeSet::new(),
            waiting: WaitingIndex::default(),
            turns: Vec::new(),
            gated: 0,
            events: Events::default(),
            numbers: 0,
            looked: Duration::ZERO,
            cause: Cause::Queue(""),
            arrivals: BTreeMap::new(),
        }
    }

    /// Adds or updates a pending pod. `changes` describe the update, each with the old and the new pod.
    pub fn set(&mut self, pod: Arc<PodInfo>, changes: &[Change], now: Duration) {
        let uid = pod.uid;
        let first = changes.first().map(|change| change.event);
        self.cause = Cause::Event(first.unwrap_or(ClusterEvent::UNSCHEDULED_POD_ADD));
        let Some(entry) = self.entries.get_mut(&uid) else {
            self.numbers += 1;
            let entry = QueuedPod {
                pod,
                attempts: 0,
                first_ready: None,
                flushed: false,
                number: self.numbers,
                since: now,
                unschedulable: 0,
                errors: 0,
                plugins: Plugins::new(),
                pending: Plugins::new(),
                nominated: false,
                listing: Listing::default(),
                gated: None,
                held: None,
                place: Place::Binding,
            };
            self.entries.insert(uid, entry);
            return self.ready(uid, now);
        };
        entry.pod = pod;
        match entry.place {
            // Its priority may have changed.
            Place::Active(_) => {
                let order = self.order(uid);
                self.put(uid, Place::Active(order));
            }
            Place::Backoff(until, _) => {
                let order = self.order(uid);
                self.put(uid, Place::Backoff(until, order));
            }
            Place::Error(..) | Place::Binding => {}
            Place::InFlight(_) => changes.iter().for_each(|change| self.events.add(change.clone())),
            Place::Unschedulable => {
                let worth = changes.iter().map(|change| self.worth(uid, change)).max();
                self.requeue(uid, worth.unwrap_or(QueueingStrategy::Nothing), now);
            }
        }
    }

    /// Removes a pod that is bound, was deleted, or is for another scheduler.
    pub fn remove(&mut self, uid: Uid) {
        if self.entries.contains_key(&uid) {
            self.binding(uid);
            self.entries.remove(&uid);
        }
    }

    /// The next pod to schedule. If the active queue is empty, a pod in back-off may be popped early, as
    /// upstream does since 1.33.
    pub fn pop(&mut self, now: Duration) -> Option<Arc<PodInfo>> {
        self.cause = Cause::Queue("ForceActivate");
        while let Some(workload) = self.turns.pop() {
            if let Some(uid) = self.waiting.next_deferred(workload) {
                self.requeue(uid, QueueingStrategy::AfterBackoff, now);
            }
        }
        self.flush(now);
        let uid = match self.active.first_key_value() {
            Some((_, uid)) => *uid,
            None => {
                let uid = *self.backoff.first_key_value()?.1;
                *self.arrivals.entry(("active", Cause::Queue("PopFromBackoffQ"))).or_default() += 1;
                uid
            }
        };
        let position = self.events.begin();
        self.put(uid, Place::InFlight(position));
        let entry = self.entries.get_mut(&uid)?;
        entry.attempts += 1;
        Some(entry.pod.clone())
    }

    /// Marks a popped pod as being bound, so that events are no longer kept for it.
    pub fn binding(&mut self, uid: Uid) {
        self.put(uid, Place::Binding);
        self.pass_turn(uid);
    }

    /// Lets the next pod of this one's workload try, because this one has a node or is gone.
    pub fn pass_turn(&mut self, uid: Uid) {
        let workload = self.entries.get_mut(&uid).and_then(|entry| entry.listing.workload.take());
        self.turns.extend(workload.filter(|workload| self.waiting.next_deferred(*workload).is_some()));
    }

    /// Requeues a popped pod that got no node or could not be bound.
    pub fn failed(&mut self, uid: Uid, refused: RequeueReason, now: Duration) {
        self.cause = Cause::Queue("ScheduleAttemptFailure");
        let Some(entry) = self.entries.get_mut(&uid) else { return };
        if !matches!(entry.place, Place::InFlight(_) | Place::Binding) {
            return;
        }
        (entry.plugins, entry.pending, entry.nominated) =
            (refused.plugins, refused.pending, refused.nominated);
        let error = entry.plugins.is_empty() && entry.pending.is_empty();
        if error {
            entry.errors += 1;
        } else {
            entry.unschedulable += 1;
            entry.errors = 0;
        }
        (entry.since, entry.flushed) = (now, false);
        let worth = match entry.place {
            Place::InFlight(position) if !error => {
                let missed = self.events.since(position);
                missed.iter().map(|change| self.worth(uid, change)).max().unwrap_or(QueueingStrategy::Nothing)
            }
            _ if error => QueueingStrategy::AfterBackoff,
            _ => QueueingStrategy::Nothing,
        };
        self.requeue(uid, worth, now);
    }

    /// Handles a cluster event. Pods that may fit now are requeued, subject to their back-off.
    pub fn event(&mut self, change: &Change, now: Duration) {
        self.cause = Cause::Event(change.event);
        let helps = |plugin: &str, uid: Uid| {
            self.entries.get(&uid).is_some_and(|entry| self.profiles.may_help(plugin, &entry.pod, change))
        };
        let mut waiting = self.waiting.affected(change, &self.profiles, helps);
        let changed = change.pod().and_then(|pod| self.entries.get(&pod.uid));
        let changed = changed.filter(|entry| entry.place == Place::Unschedulable);
        waiting.extend(changed.map(|entry| (entry.number, entry.pod.uid)));
        for (_, uid) in waiting {
            let worth = self.worth(uid, change);
            if worth > QueueingStrategy::Nothing {
                self.requeue(uid, worth, now);
            }
        }
        self.events.add(change.clone());
    }

    /// Holds a rejected pod while its status is written and preemption runs. Events take effect only from
    /// [`Queue::release`] on. An earlier retry could bind the pod before it is marked unschedulable, or pick
    /// further victims.
    pub fn hold(&mut self, uid: Uid) {
        if let Some(entry) = self.entries.get_mut(&uid) {
            entry.held = Some(QueueingStrategy::Nothing);
        }
    }

    /// Releases a held pod once the work for it has finished.
    pub fn release(&mut self, uid: Uid, now: Duration) {
        self.cause = Cause::Queue("ForceActivate");
        let missed = self.entries.get_mut(&uid).and_then(|entry| entry.held.take());
        if let Some(worth) = missed.filter(|worth| *worth > QueueingStrategy::Nothing) {
            self.requeue(uid, worth, now);
        }
    }

    /// Requeues a held pod whose work has failed, so that no event will follow. It backs off as after an
    /// error, because an immediate retry would fail again as fast as the server responds.
    pub fn retry(&mut self, uid: Uid, now: Duration) {
        self.cause = Cause::Queue("ForceActivate");
        let Some(entry) = self.entries.get(&uid) else { return };
        let until = self.backoff_until(entry).max(now);
        if matches!(entry.place, Place::Unschedulable | Place::Backoff(..)) && self.passes(uid) {
            let order = self.order(uid);
            self.put(uid, Place::Error(until, order));
        }
    }

    /// Activates the pods whose back-off has expired, and requeues those that have waited too long for an
    /// event.
    fn flush(&mut self, now: Duration) {
        self.cause = Cause::Queue("BackoffComplete");
        let over = |queue: &BTreeMap<(Duration, Order), Uid>| -> Vec<Uid> {
            queue.iter().take_while(|((until, _), _)| *until <= now).map(|(_, uid)| *uid).collect()
        };
        for uid in [over(&self.backoff), over(&self.errors)].concat() {
            let order = self.order(uid);
            self.put(uid, Place::Active(order));
        }
        if now < self.looked + FLUSH_PERIOD {
            return;
        }
        self.looked = now;
        self.cause = Cause::Queue("UnschedulableTimeout");
        let stale =
            |(since, _, _): &&(Duration, u64, Uid)| now.saturating_sub(*since) > MAX_UNSCHEDULABLE_TIME;
        let stale: Vec<Uid> = self.unschedulable.iter().take_while(stale).map(|(_, _, uid)| *uid).collect();
        for uid in stale {
            if let Some(entry) = self.entries.get_mut(&uid) {
                (entry.flushed, entry.held) = (true, None);
                self.requeue(uid, QueueingStrategy::AfterBackoff, now);
            }
        }
    }

    /// When a timer will next make a pod available to [`Queue::pop`].
    pub fn next(&self) -> Option<Duration> {
        let backoff =
            [&self.backoff, &self.errors].map(|queue| queue.first_key_value().map(|((at, _), _)| *at));
        let stale = self.unschedulable.first().map(|(since, _, _)| {
            (*since + MAX_UNSCHEDULABLE_TIME + Duration::from_millis(1)).max(self.looked + FLUSH_PERIOD)
        });
        backoff.into_iter().flatten().chain(stale).min()
    }

    /// A pod that waits or is being bound.
    pub fn get(&self, uid: Uid) -> Option<&QueuedPod> {
        self.entries.get(&uid)
    }

    /// The numbers of active, backing-off, unschedulable and gated pods.
    pub fn lengths(&self) -> [usize; 4] {
        let backoff = self.backoff.len() + self.errors.len();
        [self.active.len(), backoff, self.unschedulable.len(), self.gated]
    }

    /// The arrivals by queue part and cause since the last call.
    pub fn take_arrivals(&mut self) -> BTreeMap<(&'static str, Cause), u64> {
        std::mem::take(&mut self.arrivals)
    }

    /// The number of unschedulable pods by plugin and scheduler name. A pod counts for each plugin that
    /// rejected it.
    pub fn refused(&self) -> BTreeMap<(&'static str, Box<str>), usize> {
        let mut counts = BTreeMap::new();
        for entry in self.entries.values() {
            if !matches!(entry.place, Place::InFlight(_) | Place::Binding) {
                for plugin in entry.plugins.union(&entry.pending) {
                    *counts.entry((*plugin, entry.pod.template.scheduler_name.clone())).or_default() += 1;
                }
            }
        }
        counts
    }

    fn order(&self, uid: Uid) -> Order {
        let Some(entry) = self.entries.get(&uid) else { return Order::default() };
        let (key, time) = self.profiles.sort_key(&entry.pod, entry.since);
        (key, time, entry.number)
    }

    /// How an event requeues a pod. That takes a hint from a plugin that rejected it.
    fn worth(&self, uid: Uid, change: &Change) -> QueueingStrategy {
        let Some(entry) = self.entries.get(&uid) else { return QueueingStrategy::Nothing };
        // The pod's own attempt changed its nomination. A retry before its victims are seen to terminate
        // could pick more.
        let is_own = change.before::<PodInfo>().is_some_and(|pod| pod.uid == uid);
        if entry.held.is_some() && is_own && !change.is_of(&entry.pod) {
            return QueueingStrategy::Nothing;
        }
        let helps = |plugins: &Plugins| {
            plugins.iter().any(|plugin| self.profiles.may_help(plugin, &entry.pod, change))
        };
        if helps(&entry.pending) {
            QueueingStrategy::Now
        } else if helps(&entry.plugins) {
            QueueingStrategy::AfterBackoff
        } else {
            QueueingStrategy::Nothing
        }
    }

    fn requeue(&mut self, uid: Uid, mut worth: QueueingStrategy, now: Duration) {
        if let Some(missed) = self.entries.get_mut(&uid).and_then(|entry| entry.held.as_mut()) {
            *missed = worth.max(*missed);
            worth = QueueingStrategy::Nothing;
        }
        let Some(entry) = self.entries.get(&uid) else { return };
        let until = self.backoff_until(entry);
        match worth {
            QueueingStrategy::Nothing => self.put(uid, Place::Unschedulable),
            QueueingStrategy::AfterBackoff if until > now => {
                if self.passes(uid) {
                    let order = self.order(uid);
                    let error =
                        self.entries[&uid].plugins.is_empty() && self.entries[&uid].pending.is_empty();
                    self.put(
                        uid,
                        if error { Place::Error(until, order) } else { Place::Backoff(until, order) },
                    );
                }
            }
            QueueingStrategy::AfterBackoff | QueueingStrategy::Now => self.ready(uid, now),
        }
    }

    /// Moves a pod to the active queue, unless a plugin gates it.
    fn ready(&mut self, uid: Uid, now: Duration) {
        if self.passes(uid) {
            let order = self.order(uid);
            self.put(uid, Place::Active(order));
            if let Some(entry) = self.entries.get_mut(&uid) {
                entry.first_ready.get_or_insert(now);
            }
        }
    }

    /// Runs PreEnqueue. A gated pod waits for the gating plugin's events.
    fn passes(&mut self, uid: Uid) -> bool {
        let Some(entry) = self.entries.get(&uid) else { return false };
        let refused = self.profiles.pre_enqueue(&entry.pod).err().map(|rejection| rejection.plugin);
        // The pod is indexed by the plugins that rejected it, so unlist it before they change.
        self.put(uid, Place::Binding);
        let Some(entry) = self.entries.get_mut(&uid) else { return false };
        entry.gated = refused;
        if let Some(plugin) = refused {
            entry.plugins.insert(plugin);
            self.put(uid, Place::Unschedulable);
        }
        refused.is_none()
    }

    fn backoff_until(&self, entry: &QueuedPod) -> Duration {
        let count = if entry.errors > 0 { entry.errors } else { entry.unschedulable };
        let Some(shift) = count.checked_sub(1) else { return Duration::ZERO };
        let delay = self.backoff_times.delay(shift);
        if delay.is_zero() {
            Duration::ZERO
        } else {
            Duration::from_secs((entry.since + delay).as_secs()) + WINDOW
        }
    }

    /// Moves a pod from the indexes of its old place to those of the new one.
    fn put(&mut self, uid: Uid, place: Place) {
        let Some(entry) = self.entries.get_mut(&uid) else { return };
        let before = std::mem::replace(&mut entry.place, place);
        let key = (entry.since, entry.number, uid);
        match before {
            Place::Active(order) => {
                self.active.remove(&order);
            }
            Place::Backoff(until, order) => {
                self.backoff.remove(&(until, order));
            }
            Place::Error(until, order) => {
                self.errors.remove(&(until, order));
            }
            Place::Unschedulable => {
                if !self.unschedulable.remove(&key) {
                    self.gated -= 1;
                }
                self.waiting.remove(&entry.listing, (entry.number, uid));
            }
            Place::InFlight(position) => self.events.end(position),
            Place::Binding => {}
        }
        let queue = match place {
            Place::Active(_) => "active",
            Place::Backoff(..) | Place::Error(..) => "backoff",
            Place::Unschedulable => "unschedulable",
            Place::InFlight(_) | Place::Binding => "",
        };
        if !queue.is_empty() {
            *self.arrivals.entry((queue, self.cause)).or_default() += 1;
        }
        match place {
            Place::Active(order) => {
                self.active.insert(order, uid);
            }
            Place::Backoff(until, order) => {
                self.backoff.insert((until, order), uid);
            }
            Place::Error(until, order) => {
                self.errors.insert((until, order), uid);
                self.pass_turn(uid);
            }
            Place::Unschedulable => {
                if entry.gated.is_none() {
                    self.unschedulable.insert(key);
                } else {
                    self.gated += 1;
                }
                let listing = Listing::of(entry, &self.profiles);
                self.waiting.insert(&listing, (entry.number, uid));
                let before = std::mem::replace(&mut entry.listing, listing).workload;
                self.turns.extend(before.filter(|_| before != entry.listing.workload));
            }
            Place::InFlight(_) | Place::Binding => {}
        }
    }
}
