//! Turns the kubelets' counters into the points of one period, and adds them up for workloads and namespaces.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;

use crate::key::{Key, Kind};
use crate::point::{self, *};
use crate::summary::{RouteCounters, Summary, Usage, Volume};

/// What the API says about a pod that has a node.
#[derive(Clone, Debug)]
pub struct PodFacts {
    pub key: Key,
    /// A static pod has a second one, which its kubelet uses.
    pub uids: Vec<Box<str>>,
    pub node: Box<str>,
    pub is_running: bool,
    /// Its namespace and its workloads.
    pub sums: Vec<Key>,
    pub containers: Vec<ContainerFacts>,
}

#[derive(Clone, Debug, Default)]
pub struct ContainerFacts {
    pub name: Box<str>,
    pub restarts: i64,
    /// 0 without a limit.
    pub memory_limit_bytes: u64,
    pub is_waiting: bool,
}

/// The figures of one period.
pub struct Round {
    time: i64,
    span: i64,
    values: BTreeMap<Key, Values>,
    missing: BTreeMap<Key, i64>,
}

impl Round {
    /// The period of `span` seconds up to `end`.
    pub fn new(end: i64, span: i64) -> Round {
        Round { time: end - span, span, values: BTreeMap::new(), missing: BTreeMap::new() }
    }

    pub fn start(&self) -> i64 {
        self.time
    }

    /// A sum of which no part was measured has no point.
    pub fn into_points(self) -> impl Iterator<Item = (Key, Point)> {
        let Round { time, span, values, missing } = self;
        values.into_iter().map(move |(key, mut values)| {
            let is_route = key.kind.shape() == Shape::Route;
            let of_routes = is_route.then(|| Key::total(Shape::Route));
            values[MISSING] = missing.get(of_routes.as_ref().unwrap_or(&key)).copied().unwrap_or_default();
            (key, Point { time, span, values })
        })
    }

    fn add(&mut self, key: &Key, values: &Values) {
        point::add(self.values.entry(key.clone()).or_default(), values);
    }

    fn miss(&mut self, key: &Key) {
        *self.missing.entry(key.clone()).or_default() += 1;
    }

    fn miss_pod(&mut self, pod: &PodFacts) {
        pod.sums.iter().chain([&Key::total(Shape::Compute)]).for_each(|key| self.miss(key));
    }

    /// Notes a node whose kubelet gave no figures.
    pub fn miss_node(&mut self, pods: &[&PodFacts]) {
        [Shape::Compute, Shape::Route].into_iter().for_each(|shape| self.miss(&Key::total(shape)));
        pods.iter().filter(|pod| pod.is_running).for_each(|pod| self.miss_pod(pod));
    }
}

#[derive(Clone, Copy)]
struct CpuCounter {
    nanoseconds: u64,
    /// By the node's clock.
    time: Option<Timestamp>,
    started: Option<Timestamp>,
}

impl CpuCounter {
    fn of(usage: &Usage) -> Option<CpuCounter> {
        let (cpu, parse) = (usage.cpu.as_ref()?, |text: &Option<String>| text.as_ref()?.parse().ok());
        let (time, started) = (parse(&cpu.time), parse(&usage.start_time));
        Some(CpuCounter { nanoseconds: cpu.usage_core_nano_seconds?, time, started })
    }

    /// The mean use over the last `elapsed` seconds, if it is known.
    fn rate(self, before: Option<CpuCounter>, elapsed: f64) -> Option<i64> {
        let since = |earlier: Option<Timestamp>| Some(self.time?.duration_since(earlier?).as_secs_f64());
        let before =
            before.filter(|before| before.started == self.started && before.nanoseconds <= self.nanoseconds);
        let (used, seconds) = match before {
            // Upstream's figures are up to 15 seconds old, so the node's times are better, unless its clock has jumped.
            Some(before) => {
                let by_node =
                    since(before.time).filter(|seconds| (elapsed / 2.0..=elapsed * 1.5).contains(seconds));
                (self.nanoseconds - before.nanoseconds, by_node.unwrap_or(elapsed))
            }
            None if since(self.started)? <= elapsed * 2.0 => (self.nanoseconds, elapsed),
            None => return None,
        };
        Some((used as f64 / 1e9 / seconds * CPU_UNITS_PER_CORE).round() as i64)
    }
}

/// A pod's UID, and the name of its container.
type ContainerId = (Box<str>, Box<str>);

/// A node's counters at its last response.
#[derive(Default)]
struct Baseline {
    at: Duration,
    node: Option<CpuCounter>,
    containers: BTreeMap<ContainerId, CpuCounter>,
    /// Those that have been recorded, or that were before the first response.
    restarts: BTreeMap<ContainerId, i64>,
    routes: Option<RouteCounters>,
}

#[derive(Default)]
pub struct Sampler {
    baselines: BTreeMap<Box<str>, Baseline>,
}

fn kib(bytes: u64) -> i64 {
    bytes.div_ceil(1024).cast_signed()
}

/// The CPU and the working set.
fn compute(
    usage: &Usage,
    counter: Option<CpuCounter>,
    before: Option<CpuCounter>,
    elapsed: f64,
) -> Option<Values> {
    let memory = usage.memory.as_ref()?.working_set_bytes?;
    Some(values(&[(CPU, counter?.rate(before, elapsed)?), (MEMORY, kib(memory))]))
}

impl Sampler {
    pub fn retain_nodes(&mut self, exists: impl Fn(&str) -> bool) {
        self.baselines.retain(|name, _| exists(name));
    }

    /// Adds a node's response, which arrived `at` by a clock that never jumps. Only the API's `pods` of that node
    /// count. `find` gives the key of an object that exists.
    pub fn add_node(
        &mut self,
        round: &mut Round,
        (node, pods): (&Key, &[&PodFacts]),
        (summary, at): (&Summary, Duration),
        find: impl Fn(Kind, &str, &str) -> Option<Key>,
    ) {
        let before = self.baselines.remove(&node.name);
        let elapsed = before.as_ref().map(|before| at.saturating_sub(before.at).as_secs_f64());
        // After a gap, the counters do not say when their increase was.
        let elapsed = elapsed.filter(|elapsed| (0.5..=1.5).contains(&(elapsed / round.span as f64)));
        // A node's start time is derived from its uptime, and so varies.
        let counter = CpuCounter::of(&summary.node).map(|counter| CpuCounter { started: None, ..counter });
        let mut now = Baseline { at, node: counter, routes: summary.routes(), ..Baseline::default() };
        let reported = summary.pods.iter().flatten();
        let reported = ordered::btree_map(reported.map(|pod| (pod.pod_ref.uid.as_str(), pod)));
        let mut restarts = 0;
        for pod in pods {
            let found = pod.uids.iter().find_map(|uid| reported.get(&**uid));
            let containers = found.and_then(|found| found.containers.as_deref()).unwrap_or_default();
            restarts += add_pod(round, pod, containers, (before.as_ref(), &mut now), elapsed);
            for volume in found.iter().flat_map(|found| &found.volume) {
                let claim =
                    volume.pvc_ref.as_ref().and_then(|it| find(Kind::Claim, &pod.key.namespace, &it.name));
                // Each pod that mounts a claim reports it.
                round.values.extend(claim.zip(volume_values(volume, &node.name)));
            }
        }
        let measured = before.as_ref().zip(elapsed);
        match measured.and_then(|(before, elapsed)| compute(&summary.node, counter, before.node, elapsed)) {
            Some(mut values) => {
                values[RESTARTS] = restarts;
                [node, &Key::total(Shape::Compute)].iter().for_each(|key| round.add(key, &values));
            }
            None => round.miss(&Key::total(Shape::Compute)),
        }
        match (before.and_then(|before| before.routes), &now.routes) {
            (Some(before), Some(now)) if elapsed.is_some() => add_routes(round, &before, now, find),
            (None, None) => {}
            _ => round.miss(&Key::total(Shape::Route)),
        }
        self.baselines.insert(node.name.clone(), now);
    }
}

/// Returns the pod's new restarts.
fn add_pod(
    round: &mut Round,
    pod: &PodFacts,
    reported: &[Usage],
    (before, now): (Option<&Baseline>, &mut Baseline),
    elapsed: Option<f64>,
) -> i64 {
    let (mut all_restarts, mut is_complete) = (0, elapsed.is_some() || !pod.is_running);
    for container in &pod.containers {
        let id = (pod.uids.first().cloned().unwrap_or_default(), container.name.clone());
        let usage = reported.iter().find(|usage| *usage.name == *container.name);
        let counter = usage.and_then(CpuCounter::of);
        let counted =
            before.map_or(container.restarts, |it| it.restarts.get(&id).copied().unwrap_or_default());
        let restarts = container.restarts.saturating_sub(counted).max(0);
        let measured = before.zip(elapsed).and_then(|(before, elapsed)| match usage {
            Some(usage) => {
                let measured = compute(usage, counter, before.containers.get(&id).copied(), elapsed);
                is_complete &= measured.is_some();
                measured
            }
            // Between its crashes, a container uses nothing.
            None => (restarts > 0 || container.is_waiting && container.restarts > 0).then(Values::default),
        });
        now.containers.extend(counter.map(|counter| (id.clone(), counter)));
        let recorded = if measured.is_some() { container.restarts } else { counted };
        now.restarts.extend((recorded > 0).then_some((id, recorded)));
        let Some(mut values) = measured else { continue };
        values[RESTARTS] = restarts;
        all_restarts += restarts;
        pod.sums.iter().for_each(|key| round.add(key, &values));
        // It is only needed to compare with the limit.
        if container.memory_limit_bytes > 0 {
            let memory = usage.and_then(|usage| usage.memory.as_ref());
            values[UNRECLAIMABLE] =
                memory.and_then(|it| it.unreclaimable_bytes.or(it.rss_bytes)).map_or(0, kib);
            values[MEMORY_LIMIT] = kib(container.memory_limit_bytes);
        }
        round.add(&Key { container: container.name.clone(), ..pod.key.clone() }, &values);
    }
    if !is_complete {
        round.miss_pod(pod);
    }
    all_restarts
}

fn volume_values(volume: &Volume, node: &str) -> Option<Values> {
    let capacity = kib(volume.capacity_bytes?);
    let disk = crc32fast::hash(format!("{node} {capacity}").as_bytes()) | 1;
    Some(values(&[
        (USED, volume.used_bytes.map_or(0, |bytes| kib(bytes).max(1))),
        (AVAILABLE, kib(volume.available_bytes?)),
        (CAPACITY, capacity),
        (DISK, if volume.shares_disk { disk.into() } else { 0 }),
    ]))
}

fn add_routes(
    round: &mut Round,
    before: &RouteCounters,
    now: &RouteCounters,
    find: impl Fn(Kind, &str, &str) -> Option<Key>,
) {
    round.add(&Key::total(Shape::Route), &Values::default());
    for (route, counters) in now {
        let Some(key) = find(route.0, &route.1, &route.2) else { continue };
        // A route has no counters before its first request, and they start again with the traffic process.
        let has_grown = |before: &&Values| before.iter().zip(counters).all(|(before, now)| before <= now);
        let before = before.get(route).filter(has_grown).copied().unwrap_or_default();
        let increase = |field: usize| counters[field] - before[field];
        let below = |field: usize| if field > FIRST_DURATION { increase(field - 1) } else { 0 };
        round.add(&key, &std::array::from_fn(|field| (increase(field) - below(field)).max(0)));
    }
}
