//! Pods that wait for a node: ready ones in order, those that back off, and those that nothing has changed for.
//! Synchronous; `now` is the time since some fixed moment.

mod events;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use crate::framework::{Change, ClusterEvent, Profiles};
use crate::pod::{PodInfo, Uid};
use events::Events;

/// A pod that does not fit is tried again after this long even if nothing is known to have changed (upstream's
/// `DefaultPodMaxInUnschedulablePodsDuration`), and how often such pods are looked for.
const UNSCHEDULABLE_FOR: Duration = Duration::from_secs(300);
const LOOK_EVERY: Duration = Duration::from_secs(30);
/// Back-off ends with a whole second: those that end in the same one are ordered by priority.
const WINDOW: Duration = Duration::from_secs(1);

/// Back-off between attempts: upstream's `podInitialBackoffSeconds` and `podMaxBackoffSeconds`.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    pub initial: Duration,
    pub most: Duration,
}

/// Priority, time, and a number that makes it unique.
type Order = (i64, Duration, u64);
type Plugins = BTreeSet<&'static str>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Active(Order),
    Backoff(Duration, Order),
    /// After an error the time must pass; in [`Place::Backoff`] a pod may go early when nobody else is there.
    Error(Duration, Order),
    Unschedulable,
    /// Being decided about; events from this one on may matter if it comes back.
    InFlight(u64),
    /// It has a node; events do not matter any more.
    Binding,
}

/// A pod that waits, with what has become of it so far.
#[derive(Debug)]
pub struct QueuedPod {
    pub pod: Arc<PodInfo>,
    /// How often it was tried.
    pub attempts: u32,
    /// When it first was ready to be tried.
    pub first_ready: Option<Duration>,
    /// Whether it was last tried only because it had waited so long.
    pub flushed: bool,
    number: u64,
    /// When it came into the queue, or back into it.
    since: Duration,
    unschedulable: u32,
    errors: u32,
    /// Those that refused it.
    plugins: Plugins,
    /// Those of them that wait for something that they have begun.
    pending: Plugins,
    gated: Option<&'static str>,
    /// While it is held back: what the events since then were worth.
    held: Option<Worth>,
    place: Place,
}

/// Why a pod comes back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Refused {
    /// Whose minds must change; none means that an error came between.
    pub plugins: Plugins,
    /// Those that wait for something that they have begun themselves.
    pub pending: Plugins,
}

/// What an event means for a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Worth {
    Nothing,
    AfterBackoff,
    Now,
}

/// Why a pod changes its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    Event(ClusterEvent),
    /// One of upstream's names for what is no event.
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
    /// Without those that a plugin keeps out, by when they came back: to find those that have waited too long.
    unschedulable: BTreeSet<(Duration, u64, Uid)>,
    /// By the plugins that refused them: to find those that an event may help.
    refused: BTreeMap<&'static str, BTreeSet<(u64, Uid)>>,
    gated: usize,
    events: Events,
    numbers: u64,
    looked: Duration,
    /// Why pods are moved at the moment, and how many have come into each part (`active`, `backoff`, `unschedulable`)
    /// for which reason since somebody asked.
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
            refused: BTreeMap::new(),
            gated: 0,
            events: Events::default(),
            numbers: 0,
            looked: Duration::ZERO,
            cause: Cause::Queue(""),
            arrivals: BTreeMap::new(),
        }
    }

    /// A pod that waits is new or was changed; `changes` say what of it, each with the pod before and after.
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
                gated: None,
                held: None,
                place: Place::Binding,
            };
            self.entries.insert(uid, entry);
            return self.ready(uid, now);
        };
        entry.pod = pod;
        match entry.place {
            // Its priority may be another now.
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
                self.requeue(uid, worth.unwrap_or(Worth::Nothing), now);
            }
        }
    }

    /// The pod has a node that the API knows of, is gone, or is none of ours.
    pub fn remove(&mut self, uid: Uid) {
        if self.entries.contains_key(&uid) {
            self.put(uid, Place::Binding);
            self.entries.remove(&uid);
        }
    }

    /// The next pod to decide about. Those that back off may go early when nobody else is there, as upstream
    /// does since 1.33.
    pub fn pop(&mut self, now: Duration) -> Option<Arc<PodInfo>> {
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

    /// A popped pod has its node and is being bound: whatever happens now, it does not wait for it.
    pub fn binding(&mut self, uid: Uid) {
        if self.entries.contains_key(&uid) {
            self.put(uid, Place::Binding);
        }
    }

    /// A popped pod did not get a node, or could not be bound.
    pub fn failed(&mut self, uid: Uid, refused: Refused, now: Duration) {
        self.cause = Cause::Queue("ScheduleAttemptFailure");
        let Some(entry) = self.entries.get_mut(&uid) else { return };
        if !matches!(entry.place, Place::InFlight(_) | Place::Binding) {
            return;
        }
        (entry.plugins, entry.pending) = (refused.plugins, refused.pending);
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
                missed.iter().map(|change| self.worth(uid, change)).max().unwrap_or(Worth::Nothing)
            }
            _ if error => Worth::AfterBackoff,
            _ => Worth::Nothing,
        };
        self.requeue(uid, worth, now);
    }

    /// Something changed: whoever may fit now goes back, after its back-off.
    pub fn event(&mut self, change: &Change, now: Duration) {
        self.cause = Cause::Event(change.event);
        let interested = |plugin: &&'static str| self.profiles.wants(plugin, change.event);
        let waiting = self.refused.iter().filter(|(plugin, _)| interested(plugin));
        let waiting: BTreeSet<(u64, Uid)> = waiting.flat_map(|(_, pods)| pods.iter().copied()).collect();
        for (_, uid) in waiting {
            let worth = self.worth(uid, change);
            if worth > Worth::Nothing {
                self.requeue(uid, worth, now);
            }
        }
        self.events.add(change.clone());
    }

    /// A popped pod is being told why it is refused, and room may be made for it. Tried again before that is done, it could
    /// be bound first and told then, or pick further victims: events count only from [`Queue::release`] on.
    pub fn hold(&mut self, uid: Uid) {
        if let Some(entry) = self.entries.get_mut(&uid) {
            entry.held = Some(Worth::Nothing);
        }
    }

    /// What was begun for a refused pod is over.
    pub fn release(&mut self, uid: Uid, now: Duration) {
        self.cause = Cause::Queue("ForceActivate");
        let missed = self.entries.get_mut(&uid).and_then(|entry| entry.held.take());
        if let Some(worth) = missed.filter(|worth| *worth > Worth::Nothing) {
            self.requeue(uid, worth, now);
        }
    }

    /// What was begun for a refused pod has failed, so no event will come of it. It is tried again as after an error: at
    /// once, it would fail again as fast as the server answers.
    pub fn retry(&mut self, uid: Uid, now: Duration) {
        self.cause = Cause::Queue("ForceActivate");
        let Some(entry) = self.entries.get(&uid) else { return };
        let until = self.backoff_until(entry).max(now);
        if matches!(entry.place, Place::Unschedulable | Place::Backoff(..)) && self.passes(uid) {
            let order = self.order(uid);
            self.put(uid, Place::Error(until, order));
        }
    }

    /// Ends the back-off of those that have waited for it, and tries those again that have waited too long for an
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
        if now < self.looked + LOOK_EVERY {
            return;
        }
        self.looked = now;
        self.cause = Cause::Queue("UnschedulableTimeout");
        let stale = |(since, _, _): &&(Duration, u64, Uid)| now.saturating_sub(*since) > UNSCHEDULABLE_FOR;
        let stale: Vec<Uid> = self.unschedulable.iter().take_while(stale).map(|(_, _, uid)| *uid).collect();
        for uid in stale {
            if let Some(entry) = self.entries.get_mut(&uid) {
                (entry.flushed, entry.held) = (true, None);
                self.requeue(uid, Worth::AfterBackoff, now);
            }
        }
    }

    /// When [`Queue::pop`] will next have something by the passing of time alone.
    pub fn next(&self) -> Option<Duration> {
        let backoff =
            [&self.backoff, &self.errors].map(|queue| queue.first_key_value().map(|((at, _), _)| *at));
        let stale = self.unschedulable.first().map(|(since, _, _)| {
            (*since + UNSCHEDULABLE_FOR + Duration::from_millis(1)).max(self.looked + LOOK_EVERY)
        });
        backoff.into_iter().flatten().chain(stale).min()
    }

    /// A pod that waits or is being bound.
    pub fn get(&self, uid: Uid) -> Option<&QueuedPod> {
        self.entries.get(&uid)
    }

    /// How many pods are (ready, backing off, unschedulable, gated).
    pub fn lengths(&self) -> [usize; 4] {
        let backoff = self.backoff.len() + self.errors.len();
        [self.active.len(), backoff, self.unschedulable.len(), self.gated]
    }

    /// How many pods have come into which part for which reason since this was last asked.
    pub fn take_arrivals(&mut self) -> BTreeMap<(&'static str, Cause), u64> {
        std::mem::take(&mut self.arrivals)
    }

    /// How many pods wait because of a plugin, by plugin and scheduler name. A pod counts for each that refused it.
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

    /// What an event means for a pod: a plugin that had refused it must want it tried again.
    fn worth(&self, uid: Uid, change: &Change) -> Worth {
        let Some(entry) = self.entries.get(&uid) else { return Worth::Nothing };
        // Its own attempt has moved its nomination. Another before its victims are seen to go could pick more.
        let is_own = change.before::<PodInfo>().is_some_and(|pod| pod.uid == uid);
        if entry.held.is_some() && is_own && !change.is_of(&entry.pod) {
            return Worth::Nothing;
        }
        let helps = |plugins: &Plugins| {
            plugins.iter().any(|plugin| self.profiles.may_help(plugin, &entry.pod, change))
        };
        if helps(&entry.pending) {
            Worth::Now
        } else if helps(&entry.plugins) {
            Worth::AfterBackoff
        } else {
            Worth::Nothing
        }
    }

    fn requeue(&mut self, uid: Uid, mut worth: Worth, now: Duration) {
        if let Some(missed) = self.entries.get_mut(&uid).and_then(|entry| entry.held.as_mut()) {
            *missed = worth.max(*missed);
            worth = Worth::Nothing;
        }
        let Some(entry) = self.entries.get(&uid) else { return };
        let until = self.backoff_until(entry);
        match worth {
            Worth::Nothing => self.put(uid, Place::Unschedulable),
            Worth::AfterBackoff if until > now => {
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
            Worth::AfterBackoff | Worth::Now => self.ready(uid, now),
        }
    }

    /// Into the ready ones, unless a plugin keeps it out.
    fn ready(&mut self, uid: Uid, now: Duration) {
        if self.passes(uid) {
            let order = self.order(uid);
            self.put(uid, Place::Active(order));
            if let Some(entry) = self.entries.get_mut(&uid) {
                entry.first_ready.get_or_insert(now);
            }
        }
    }

    /// Asks PreEnqueue; a pod that is kept out waits for what that plugin waits for.
    fn passes(&mut self, uid: Uid) -> bool {
        let Some(entry) = self.entries.get(&uid) else { return false };
        let refused = self.profiles.pre_enqueue(&entry.pod).err().map(|rejection| rejection.plugin);
        // What refused it before is where it is listed: it leaves its place before that changes.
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
        let Backoff { initial, most } = self.backoff_times;
        let factor = 1u32.checked_shl(shift).unwrap_or(u32::MAX);
        let end = entry.since + initial.saturating_mul(factor).min(most);
        if most.is_zero() { Duration::ZERO } else { Duration::from_secs(end.as_secs()) + WINDOW }
    }

    /// Moves a pod: out of where it is listed, into where it is listed next.
    fn put(&mut self, uid: Uid, place: Place) {
        let Some(entry) = self.entries.get_mut(&uid) else { return };
        let before = std::mem::replace(&mut entry.place, place);
        let key = (entry.since, entry.number, uid);
        let plugins = || entry.plugins.iter().chain(&entry.pending).copied();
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
                for plugin in plugins() {
                    if let Some(pods) = self.refused.get_mut(plugin) {
                        pods.remove(&(entry.number, uid));
                    }
                }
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
            }
            Place::Unschedulable => {
                if entry.gated.is_none() {
                    self.unschedulable.insert(key);
                } else {
                    self.gated += 1;
                }
                for plugin in plugins() {
                    self.refused.entry(plugin).or_default().insert((entry.number, uid));
                }
            }
            Place::InFlight(_) | Place::Binding => {}
        }
    }
}
