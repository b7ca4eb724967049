//! Reads the resource usage of the node, its pods and their containers from cgroups. Usage is read only on
//! request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::Pod;
use jiff::Timestamp;
use linux::cgroup::Stats;
use ordered::{CollectOrdered, StableSort};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::context::Context;
use crate::pod::spec;
use crate::pods::Pods;

/// The shortest interval over which a CPU rate is computed. The next constant is the longest.
const MIN_RATE_INTERVAL: Duration = Duration::from_secs(5);
const MAX_RATE_INTERVAL: Duration = Duration::from_secs(60);
/// How long the first request after a long idle time waits to measure a rate.
const FIRST_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The usage of one cgroup.
#[derive(Debug, Clone, Default)]
pub struct Usage {
    /// The cgroup's path.
    pub group: String,
    pub stats: Stats,
    /// Recent CPU usage in nanocores; `None` if it is not known yet.
    pub rate: Option<u64>,
}

pub struct ContainerUsage {
    pub name: String,
    /// The container's ID in the runtime.
    pub id: String,
    pub image: String,
    pub started: Option<Timestamp>,
    pub usage: Usage,
}

pub struct PodUsage {
    pub pod: Arc<Pod>,
    pub started: Option<Timestamp>,
    pub usage: Usage,
    /// The running containers, sorted by name.
    pub containers: Vec<ContainerUsage>,
}

/// The usage of the node and all pods at one instant.
pub struct Snapshot {
    pub at: Timestamp,
    taken: Instant,
    pub node: Usage,
    pub pods: Vec<PodUsage>,
    /// Whether some running cgroup could not be read.
    pub incomplete: bool,
}

/// The CPU time of each cgroup at the last request, and the rates since the request before it.
#[derive(Default)]
pub struct Rates {
    last: Option<(Instant, BTreeMap<String, u64>)>,
    known: BTreeMap<String, u64>,
}

/// Reads a snapshot without CPU rates.
pub fn read(context: &Context, workers: &Pods) -> Snapshot {
    let mut incomplete = false;
    let mut usage = |group: String| {
        let stats = context.cgroups.stats(&group);
        incomplete |= stats.is_none();
        Usage { group, stats: stats.unwrap_or_default(), rate: None }
    };
    let mut node = usage("/".into());
    // Older kernels do not account memory for the cgroup v2 root.
    if node.stats.memory_usage == 0
        && let Ok(memory) = linux::sysinfo::memory()
    {
        // As in a cgroup's usage, huge pages do not count.
        let unused = memory.available.saturating_add(context.huge_pages.total().unsigned_abs());
        node.stats.memory_usage = memory.total.saturating_sub(unused);
        node.stats.memory_working_set = node.stats.memory_usage;
    }
    let mut pods = Vec::new();
    for handle in workers.list() {
        let (pod, status) = (handle.pod(), handle.status());
        let parent = context.cgroups.tree().pod(&pod);
        let mut containers: Vec<ContainerUsage> = spec::running(&status)
            .filter_map(|(container, id)| {
                let running = container.state.as_ref()?.running.as_ref()?;
                Some(ContainerUsage {
                    name: container.name.clone(),
                    id: id.to_owned(),
                    image: container.image.clone(),
                    started: running.started_at.as_ref().map(|at| at.0),
                    usage: usage(context.cgroups.container(&parent, id)),
                })
            })
            .collect();
        if containers.is_empty() {
            continue;
        }
        containers.stable_sort_by(|a, b| a.name.cmp(&b.name));
        let started = status.start_time.as_ref().map(|at| at.0);
        pods.push(PodUsage { pod, started, usage: usage(parent), containers });
    }
    Snapshot { at: context.clock.now(), taken: Instant::now(), node, pods, incomplete }
}

/// Reads a snapshot with CPU rates. This takes a second if there was no recent request.
pub async fn measure(context: &Context, workers: &Pods, rates: &Mutex<Rates>) -> Snapshot {
    let mut rates = rates.lock().await;
    let mut snapshot = read(context, workers);
    if !rates.reach(snapshot.taken) {
        rates.begin(&snapshot);
        tokio::time::sleep(FIRST_SAMPLE_INTERVAL).await;
        snapshot = read(context, workers);
    }
    rates.advance(&snapshot);
    let known = |usage: &mut Usage| usage.rate = rates.known.get(&usage.group).copied();
    known(&mut snapshot.node);
    for pod in &mut snapshot.pods {
        known(&mut pod.usage);
        pod.containers.iter_mut().for_each(|container| known(&mut container.usage));
    }
    snapshot
}

fn counters(snapshot: &Snapshot) -> BTreeMap<String, u64> {
    let pods = snapshot.pods.iter().flat_map(|pod| {
        std::iter::once(&pod.usage).chain(pod.containers.iter().map(|container| &container.usage))
    });
    let all = std::iter::once(&snapshot.node).chain(pods);
    all.map(|usage| (usage.group.clone(), usage.stats.cpu_ns)).collect_map()
}

impl Rates {
    /// Whether the last sample is recent enough to compute rates from.
    fn reach(&self, now: Instant) -> bool {
        self.last.as_ref().is_some_and(|(at, _)| now.duration_since(*at) <= MAX_RATE_INTERVAL)
    }

    fn begin(&mut self, snapshot: &Snapshot) {
        self.last = Some((snapshot.taken, counters(snapshot)));
        self.known.clear();
    }

    /// Computes the rates since the last sample. If that sample is very recent, the previous rates are kept.
    fn advance(&mut self, snapshot: &Snapshot) {
        let Some((at, before)) = &self.last else { return };
        let passed = snapshot.taken.duration_since(*at);
        if !self.known.is_empty() && passed < MIN_RATE_INTERVAL {
            return;
        }
        let now = counters(snapshot);
        self.known = rates(before, &now, passed);
        self.last = Some((snapshot.taken, now));
    }
}

/// Computes rates in nanocores. A cgroup that is new, or whose counter was reset, has no rate.
fn rates(
    before: &BTreeMap<String, u64>,
    now: &BTreeMap<String, u64>,
    passed: Duration,
) -> BTreeMap<String, u64> {
    let rate = |(group, used): (&String, &u64)| {
        let used = u128::from(used.checked_sub(*before.get(group)?)?);
        let rate = (used * 1_000_000_000).checked_div(passed.as_nanos())?;
        Some((group.clone(), u64::try_from(rate).ok()?))
    };
    now.iter().filter_map(rate).collect_map()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_of_groups() {
        let map = |list: &[(&str, u64)]| list.iter().map(|(k, v)| (k.to_string(), *v)).collect();
        let before = map(&[("a", 1_000_000_000), ("again", 5), ("gone", 1)]);
        let now = map(&[("a", 4_000_000_000), ("again", 3), ("new", 7)]);
        assert_eq!(rates(&before, &now, Duration::from_secs(2)), map(&[("a", 1_500_000_000)]));
        assert_eq!(rates(&before, &now, Duration::ZERO), map(&[]));
    }
}
