//! The pure logic of node-pressure eviction: which thresholds are met, and which pod to evict.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{Pod, Taint};
use apimachinery::quantity::{Format, Quantity};
use ordered::StableSort;

use super::settings::{Eviction, Signal, Threshold};
use crate::pod::{resources, spec};

/// The grace period in seconds for an immediate eviction.
pub const IMMEDIATE_GRACE_SECONDS: i64 = 1;
/// Memory is checked often enough to notice a pod that grows by this many bytes a second.
const EXPECTED_GROWTH: u64 = 64 << 20;
const MIN_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Observation {
    pub available: u64,
    pub capacity: u64,
}

/// The node's pressure conditions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pressure {
    pub memory: bool,
    pub disk: bool,
    pub pids: bool,
}

/// A group of signals that one loop watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignalGroup {
    MemoryAndPids,
    Disk,
}

impl SignalGroup {
    pub fn has(self, signal: Signal) -> bool {
        signal.is_disk() == (self == SignalGroup::Disk)
    }

    /// Takes this group's conditions from `seen`, and the others from `old`.
    pub fn pressure(self, seen: Pressure, old: Pressure) -> Pressure {
        match self {
            SignalGroup::MemoryAndPids => Pressure { disk: old.disk, ..seen },
            SignalGroup::Disk => Pressure { disk: seen.disk, ..old },
        }
    }
}

/// One eviction threshold. A hard threshold has no grace period.
pub struct Rule {
    pub signal: Signal,
    threshold: Threshold,
    grace: Duration,
    reclaim: Option<Threshold>,
}

/// All thresholds, the most urgent first: memory before other signals, and hard before soft.
pub fn rules(settings: &Eviction) -> Vec<Rule> {
    let rule = |signal: Signal, threshold: Threshold, grace: Duration| Rule {
        signal,
        threshold,
        grace,
        reclaim: settings.minimum_reclaim.get(&signal).copied(),
    };
    let mut out = Vec::new();
    for (&signal, &threshold) in &settings.hard {
        out.push(rule(signal, threshold, Duration::ZERO));
        if signal == Signal::Memory {
            out.push(Rule { signal: Signal::PodsMemory, ..rule(signal, threshold, Duration::ZERO) });
        }
    }
    for (&signal, &threshold) in &settings.soft {
        out.push(rule(signal, threshold, settings.soft_grace.get(&signal).copied().unwrap_or_default()));
    }
    out.stable_sort_by_key(|rule| !rule.signal.is_memory());
    out
}

/// The state carried over from earlier checks. Times are measured from an arbitrary fixed instant.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The thresholds that are met, by rule index: since when, and whether their grace period has passed.
    broken: BTreeMap<usize, (Duration, bool)>,
    /// When each signal last met a threshold.
    last: BTreeMap<Signal, Duration>,
}

/// A threshold that is met and requires eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortage {
    pub signal: Signal,
    pub hard: bool,
    pub available: u64,
    pub threshold: u64,
    /// The shortage ends when this much is available.
    pub enough: u64,
}

impl Shortage {
    /// Whether dead containers and unused images are removed before any pod is evicted. `separate_image_fs`
    /// means that images have a separate file system.
    pub fn cleans_first(self, separate_image_fs: bool) -> bool {
        self.signal.is_disk() && (self.signal.is_of_images() || !separate_image_fs)
    }

    /// Updates the shortage with a later reading. Returns `None` if it has ended or there is no reading.
    pub fn after(self, reading: Option<Observation>) -> Option<Shortage> {
        let available = reading?.available;
        (available < self.enough).then_some(Shortage { available, ..self })
    }
}

pub struct Plan {
    pub pressure: Pressure,
    pub shortage: Option<Shortage>,
    /// The input for the next check.
    pub history: History,
    /// The time until the next check, which is shorter while little memory is left.
    pub interval: Duration,
}

/// Evaluates the thresholds. A signal without a reading meets none.
pub fn plan(
    settings: &Eviction,
    readings: &BTreeMap<Signal, Observation>,
    before: &History,
    now: Duration,
) -> Plan {
    let mut history = History { broken: BTreeMap::new(), last: before.last.clone() };
    history.last.retain(|_, at| now.saturating_sub(*at) < settings.transition);
    let (mut shortage, mut interval) = (None, settings.period);
    for (place, rule) in rules(settings).into_iter().enumerate() {
        let Some(&Observation { available, capacity }) = readings.get(&rule.signal) else { continue };
        let (since, was_due) = before.broken.get(&place).copied().unwrap_or((now, false));
        let threshold = rule.threshold.of(capacity);
        let enough = threshold.saturating_add(rule.reclaim.map_or(0, |more| more.of(capacity)));
        let required = if was_due { enough } else { threshold };
        if available >= required {
            if rule.signal.is_memory() {
                let time_left = Duration::from_secs((available - required) / EXPECTED_GROWTH);
                interval = interval.min(time_left.max(MIN_INTERVAL));
            }
            continue;
        }
        let due = now.saturating_sub(since) >= rule.grace;
        history.broken.insert(place, (since, due));
        history.last.insert(rule.signal, now);
        if due && shortage.is_none() {
            let hard = rule.grace.is_zero();
            shortage = Some(Shortage { signal: rule.signal, hard, available, threshold, enough });
        }
    }
    let pressure = Pressure {
        memory: history.last.keys().any(|signal| signal.is_memory()),
        disk: history.last.keys().any(|signal| signal.is_disk()),
        pids: history.last.contains_key(&Signal::Pids),
    };
    Plan { pressure, shortage, history, interval }
}

/// A pod and its usage of the scarce resource.
pub struct Candidate {
    pub pod: Arc<Pod>,
    /// `None` if the usage is unknown.
    pub used: Option<u64>,
    /// The usage by container name, for the eviction message.
    pub containers: Vec<(String, u64)>,
}

/// The pod to evict.
pub struct Victim<'a> {
    pub pod: &'a Pod,
    pub message: String,
    /// The grace period in seconds.
    pub grace: i64,
}

/// The action to take on a shortage once the pods have been measured.
pub enum EvictionAction<'a> {
    Nothing,
    /// Wait for an eviction that is in progress.
    Wait,
    Evict(Victim<'a>),
}

/// Decides what to do about a shortage. `reading` is taken after the pods were measured, which can be slow.
/// `eviction_in_progress` means that an eviction is in progress. `coming` is how much of the resource is
/// still used by pods that are being evicted without a grace period.
pub fn relief<'a>(
    settings: &Eviction,
    shortage: Shortage,
    reading: Option<Observation>,
    eviction_in_progress: bool,
    coming: u64,
    all: &'a [Candidate],
) -> EvictionAction<'a> {
    // A pod that is being evicted for its limits is not a candidate, and may well be the one that filled the
    // disk.
    if eviction_in_progress && shortage.signal.is_disk() {
        return EvictionAction::Wait;
    }
    // A pod that was just evicted for disk usage may have used the memory too. No other pod is evicted in its
    // place.
    let lasting = shortage.after(reading).filter(|left| left.available.saturating_add(coming) < left.enough);
    let chosen = lasting.and_then(|shortage| victim(settings, &shortage, all));
    chosen.map_or(EvictionAction::Nothing, EvictionAction::Evict)
}

fn priority(pod: &Pod) -> i32 {
    spec::spec(pod).priority.unwrap_or_default()
}

/// Ranks pods by whether usage exceeds requests, then by lowest priority, then by the largest excess. As
/// upstream, a pod with unknown usage comes first.
fn victim<'a>(settings: &Eviction, shortage: &Shortage, all: &'a [Candidate]) -> Option<Victim<'a>> {
    let signal = shortage.signal;
    let evictable = || all.iter().filter(|c| !spec::is_critical(&c.pod));
    let to_be_had = evictable().filter_map(|c| c.used).fold(shortage.available, u64::saturating_add);
    if settings.only_if_it_helps && to_be_had < shortage.threshold {
        return None;
    }
    let chosen = evictable().min_by_key(|c| {
        let requests = kinds::pod::resources::requests(spec::spec(&c.pod));
        let requested = requests.get(signal.resource()).map_or(0, |amount| amount.value());
        let beyond = c.used.map(|used| i128::from(used) - i128::from(requested));
        // PIDs have no requests.
        let within = beyond.filter(|_| signal != Signal::Pids).map(|beyond| beyond <= 0);
        (within, priority(&c.pod), beyond.map(Reverse))
    })?;
    let own = spec::spec(&chosen.pod).termination_grace_period_seconds.unwrap_or(i64::MAX);
    let grace = if shortage.hard {
        IMMEDIATE_GRACE_SECONDS
    } else {
        settings.max_pod_grace.min(own).max(IMMEDIATE_GRACE_SECONDS)
    };
    Some(Victim { pod: &chosen.pod, message: message(shortage, chosen), grace })
}

fn message(shortage: &Shortage, chosen: &Candidate) -> String {
    let resource = shortage.signal.resource();
    let format = if shortage.signal.is_bytes() { Format::BinarySI } else { Format::DecimalSI };
    let text = |amount: u64| Quantity::new(i64::try_from(amount).unwrap_or(i64::MAX), format).canonical();
    let (threshold, available) = (text(shortage.threshold), text(shortage.available));
    let mut out = format!(
        "The node was low on resource: {resource}. Threshold quantity: {threshold}, available: {available}. "
    );
    let own = spec::spec(&chosen.pod).resources.as_ref().and_then(|it| it.requests.as_ref()?.get(resource));
    if let Some((requested, used)) = own.zip(chosen.used).filter(|_| resource == "memory") {
        let (name, used, requested) = (spec::name(&chosen.pod), text(used), &requested.0);
        out.push_str(&format!(
            "Pod {name} was using {used}, request is {requested}, has larger consumption of {resource}. "
        ));
    }
    for (name, used) in &chosen.containers {
        let requested = spec::container(&chosen.pod, name).map_or(0, |c| resources::request(&c, resource));
        let requested = u64::try_from(requested).unwrap_or_default();
        if *used > requested {
            let (used, requested) = (text(*used), text(requested));
            out.push_str(&format!(
                "Container {name} was using {used}, request is {requested}, has larger consumption of {resource}. "
            ));
        }
    }
    out
}

/// Returns the message if a node under pressure rejects this pod. The matching reason is [`super::REASON`]. A
/// pod that was admitted earlier is not rejected, but ranked for eviction with the others.
pub fn refusal(pod: &Pod, pressure: Pressure) -> Option<String> {
    if pressure == Pressure::default() || spec::is_critical(pod) || spec::status(pod).start_time.is_some() {
        return None;
    }
    if !pressure.disk && !pressure.pids {
        let taint = Taint {
            key: "node.kubernetes.io/memory-pressure".into(),
            effect: "NoSchedule".into(),
            ..Taint::default()
        };
        let mut tolerations = spec::spec(pod).tolerations.iter().flatten();
        if resources::qos_class(pod) != "BestEffort"
            || tolerations.any(|toleration| kinds::pod::scheduling::tolerates(toleration, &taint))
        {
            return None;
        }
    }
    let all = [
        (pressure.memory, "MemoryPressure"),
        (pressure.disk, "DiskPressure"),
        (pressure.pids, "PIDPressure"),
    ];
    let names: Vec<&str> = all.into_iter().filter(|(holds, _)| *holds).map(|(_, name)| name).collect();
    Some(format!("The node had condition: [{}]. ", names.join(" ")))
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
