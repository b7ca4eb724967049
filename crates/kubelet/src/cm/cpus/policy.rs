//! The static policy's pure plan: which containers get CPUs to themselves, and which CPUs.

use std::collections::BTreeMap;

use api::core::v1::{Container, Pod};
use ordered::CollectOrdered;

use super::set::{self, CpuSet};
use super::settings::CpuManagerSettings;
use super::topology::Topology;
use crate::cm::numa::hints::{Hint, Nodes, Units};
use crate::cm::numa::{self, Affinities, Draft, Scope};
use crate::pod::status::Verdict;
use crate::pod::{admission, resources, spec};

/// The exclusive CPUs of one pod, by container name.
pub type PodCpus = BTreeMap<String, CpuSet>;
/// The exclusive CPUs of all pods, by UID.
pub type Assignments = BTreeMap<String, PodCpus>;

const SMT_ALIGNMENT_ERROR: &str = "SMTAlignmentError";

#[derive(Debug, Clone)]
pub struct StaticPolicy {
    topology: Topology,
    reserved: CpuSet,
    full_cores_only: bool,
    is_strict: bool,
}

fn union<'a>(pods: impl IntoIterator<Item = &'a PodCpus>) -> CpuSet {
    pods.into_iter().flat_map(BTreeMap::values).flatten().copied().collect_set()
}

impl StaticPolicy {
    /// `reserved_count` applies if the settings name no reserved CPUs.
    pub fn new(topology: Topology, settings: &CpuManagerSettings, reserved_count: usize) -> StaticPolicy {
        let mut reserved = settings.reserved.clone();
        if reserved.is_empty() {
            reserved = topology.take(&topology.all(), reserved_count);
        }
        let (full_cores_only, is_strict) = (settings.full_pcpus_only, settings.strict_cpu_reservation);
        StaticPolicy { topology, reserved, full_cores_only, is_strict }
    }

    /// The CPUs that containers can get to themselves.
    pub fn allocatable(&self) -> CpuSet {
        &self.topology.all() - &self.reserved
    }

    pub fn numa_node(&self, cpu: u32) -> Nodes {
        self.topology.numa_node(cpu)
    }

    /// The CPUs that no container has to itself, without the reserved ones if the reservation is strict.
    pub fn pool(&self, assignments: &Assignments) -> CpuSet {
        let all = if self.is_strict { self.allocatable() } else { self.topology.all() };
        &all - &union(assignments.values())
    }

    /// The cpuset of a container. An empty pool gives way to the reserved CPUs, because a container without
    /// a cpuset would run on the exclusive ones.
    pub fn cpuset(&self, assignments: &Assignments, uid: &str, container: &str) -> String {
        let own = assignments.get(uid).and_then(|pod| pod.get(container));
        let cpus = own.cloned().unwrap_or_else(|| self.pool(assignments));
        set::format(if cpus.is_empty() { &self.reserved } else { &cpus })
    }

    /// Removes the pods that have a CPU that is now offline or reserved, or is another pod's. Returns their
    /// UIDs.
    pub fn remove_invalid(&self, assignments: &mut Assignments) -> Vec<String> {
        let (mut free, mut removed) = (self.allocatable(), Vec::new());
        assignments.retain(|uid, pod| {
            let cpus = union([&*pod]);
            let is_valid = cpus.is_subset(&free) && !pod.values().any(CpuSet::is_empty);
            if is_valid {
                free = &free - &cpus
            } else {
                removed.push(uid.clone())
            }
            is_valid
        });
        removed
    }

    pub fn draft<'a, 'b>(
        &'a self,
        pod: &'a Pod,
        others: impl IntoIterator<Item = &'b PodCpus>,
    ) -> CpuDraft<'a> {
        let mut free = &self.allocatable() - &union(others);
        if self.full_cores_only {
            free = self.topology.whole_cores(&free);
        }
        CpuDraft { policy: self, pod, free, reusable: CpuSet::new(), planned: PodCpus::new() }
    }

    /// Chooses CPUs for the containers of a Guaranteed pod that request whole ones. The error is upstream's.
    pub fn plan<'a>(
        &self,
        pod: &Pod,
        others: impl IntoIterator<Item = &'a PodCpus>,
        affinities: &Affinities,
    ) -> Result<PodCpus, Verdict> {
        let mut draft = self.draft(pod, others);
        numa::allocate_all(&mut draft, pod, affinities).map(|()| draft.planned)
    }

    fn check(&self, count: usize, available: usize) -> Result<(), Verdict> {
        let threads = self.topology.threads_per_core();
        let (reason, message) = if self.full_cores_only && !count.is_multiple_of(threads) {
            let why = format!("requested {count} cpus not multiple cpus per core = {threads}");
            (SMT_ALIGNMENT_ERROR, format!("SMT Alignment Error: {why}"))
        } else if count <= available {
            return Ok(());
        } else if self.full_cores_only {
            let numbers = format!(
                "available physical CPUs = {available}, requested CPUs = {count}, CPUs per core = {threads}"
            );
            (SMT_ALIGNMENT_ERROR, format!("SMT Alignment Error: not enough free physical CPUs: {numbers}"))
        } else {
            let numbers = format!("requested={count}, available={available}");
            (admission::UNEXPECTED_ERROR, format!("not enough cpus available to satisfy request: {numbers}"))
        };
        Err(Verdict { reason: reason.into(), message })
    }
}

pub struct CpuDraft<'a> {
    policy: &'a StaticPolicy,
    pod: &'a Pod,
    free: CpuSet,
    /// The CPUs of an init container are reused by those that start after it has exited.
    reusable: CpuSet,
    planned: PodCpus,
}

impl CpuDraft<'_> {
    /// How many exclusive CPUs are requested, if any.
    fn count(&self, scope: Scope) -> Option<usize> {
        let whole = |container: &Container| match resources::request(container, "cpu") {
            milli if milli % 1000 == 0 => milli / 1000,
            _ => 0,
        };
        let count = usize::try_from(scope.amount(&whole)).ok();
        count.filter(|count| *count > 0 && resources::has_exclusive_resources(self.pod))
    }
}

impl Draft for CpuDraft<'_> {
    fn hints(&self, all: Nodes, scope: Scope) -> Vec<Vec<Hint>> {
        let topology = &self.policy.topology;
        let nodes = |cpus: &CpuSet| cpus.iter().map(|cpu| topology.numa_node(*cpu)).collect();
        let units =
            Units { all: nodes(&topology.all()), free: nodes(&self.free), reusable: nodes(&self.reusable) };
        Vec::from_iter(self.count(scope).map(|count| units.hints(all, count)))
    }

    fn allocate(&mut self, container: &Container, affinity: Option<Nodes>) -> Result<(), Verdict> {
        let Some(count) = self.count(Scope::Container(container)) else { return Ok(()) };
        self.policy.check(count, self.free.len() + self.reusable.len())?;
        let (topology, mut cpus) = (&self.policy.topology, CpuSet::new());
        let is_aligned = |cpu: &u32| affinity.is_none_or(|nodes| nodes.overlaps(topology.numa_node(*cpu)));
        for aligned in [true, false] {
            for pool in [&self.reusable, &self.free] {
                let candidates = pool.iter().copied().filter(|cpu| is_aligned(cpu) == aligned).collect_set();
                cpus.extend(topology.take(&candidates, count - cpus.len()));
            }
        }
        self.free = &self.free - &cpus;
        let is_init = spec::is_plain_init(self.pod, &container.name);
        self.reusable = if is_init { &self.reusable | &cpus } else { &self.reusable - &cpus };
        self.planned.insert(container.name.clone(), cpus);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::super::topology::tests::two_sockets;
    use super::*;

    /// CPU 0 is reserved.
    fn policy(full_pcpus_only: bool, strict_cpu_reservation: bool) -> StaticPolicy {
        let settings = CpuManagerSettings { full_pcpus_only, strict_cpu_reservation, ..Default::default() };
        StaticPolicy::new(two_sockets(), &settings, 1)
    }

    /// A Guaranteed pod from `NAME=CPU` words. Names that begin with `i` are init containers, and with `s`
    /// sidecars.
    fn pod(words: &str) -> Pod {
        let (mut inits, mut regular) = (Vec::<Value>::new(), Vec::<Value>::new());
        for (name, cpu) in words.split(' ').filter_map(|word| word.split_once('=')) {
            let amounts = json!({"cpu": cpu, "memory": "1Mi"});
            let mut container = json!({"name": name, "resources": {"requests": amounts, "limits": amounts}});
            if name.starts_with('s') {
                container["restartPolicy"] = json!("Always");
            }
            if name.starts_with(['i', 's']) { inits.push(container) } else { regular.push(container) }
        }
        tree::from_value(json!({"spec": {"initContainers": inits, "containers": regular}})).expect("a pod")
    }

    fn holding(list: &str) -> PodCpus {
        [("c".to_owned(), set::parse(list).expect("a set"))].into()
    }

    fn outcome(policy: &StaticPolicy, pod: &Pod, used: &str) -> String {
        match policy.plan(pod, [&holding(used)], &Affinities::new()) {
            Ok(cpus) => cpus.iter().map(|(name, cpus)| format!("{name}={} ", set::format(cpus))).collect(),
            Err(verdict) => format!("{}: {}", verdict.reason, verdict.message),
        }
    }

    #[test]
    fn whole_cpus_of_guaranteed_pods_are_exclusive() {
        for (words, used, expect) in [
            ("a=1", "", "a=6 "),
            ("a=2 b=500m c=1500m", "", "a=2,8 "),
            ("a=2 b=2", "2,8", "a=4,10 b=1,7 "),
            ("i=2 a=1 b=1", "", "a=2 b=8 i=2,8 "),
            ("i=2 s=1 i2=2 a=1", "1,3,5-7,9-11", "a=8 i=2,8 i2=4,8 s=2 "),
            (
                "s=2 a=2",
                "1-8",
                "UnexpectedAdmissionError: not enough cpus available to satisfy request: requested=2, available=1",
            ),
        ] {
            assert_eq!(outcome(&policy(false, false), &pod(words), used), expect, "{words}");
        }
        let (mut burstable, mut pod_level) = (pod("a=1"), pod("a=1"));
        burstable.status.get_or_insert_default().qos_class = Some("Burstable".into());
        let pod_spec = pod_level.spec.get_or_insert_default();
        pod_spec.resources = pod_spec.containers[0].resources.clone();
        assert_eq!([burstable, pod_level].map(|pod| outcome(&policy(false, false), &pod, "")), ["", ""]);
    }

    #[test]
    fn full_cores_are_never_split() {
        for (words, used, expect) in [
            ("a=4", "", "a=2,4,8,10 "),
            ("a=500m", "1-11", ""),
            ("a=3", "", "SMTAlignmentError: SMT Alignment Error: requested 3 cpus not multiple"),
            ("a=2", "1-5", "SMTAlignmentError: SMT Alignment Error: not enough free physical CPUs"),
        ] {
            let got = outcome(&policy(true, false), &pod(words), used);
            assert!(got.starts_with(expect) && got.is_empty() == expect.is_empty(), "{words}: {got}");
        }
    }

    #[test]
    fn other_containers_share_the_rest() {
        for (is_strict, used, expect) in
            [(false, "2-3", "0-1,4-11"), (true, "2-3", "1,4-11"), (false, "1-11", "0"), (true, "1-11", "0")]
        {
            let all = Assignments::from([("p".to_owned(), holding(used))]);
            let cpuset = |uid, container| policy(false, is_strict).cpuset(&all, uid, container);
            assert_eq!([cpuset("p", "c"), cpuset("p", "d"), cpuset("q", "c")], [used, expect, expect]);
        }
    }

    #[test]
    fn assignments_that_no_longer_fit_are_dropped() {
        let stored = [("a", "1-2"), ("b", "2-3"), ("c", "0"), ("d", "12"), ("e", "3"), ("f", "")];
        let mut all: Assignments =
            stored.into_iter().map(|(uid, list)| (uid.into(), holding(list))).collect();
        assert_eq!(policy(false, false).remove_invalid(&mut all), ["b", "c", "d", "f"]);
        assert_eq!(all.into_keys().collect::<Vec<_>>(), ["a", "e"]);
    }

    #[test]
    fn a_resize_of_cpu_is_recognized() {
        for (desired, expect) in [("s=1 a=1000m", false), ("s=1 a=2", true), ("s=500m a=1", true)] {
            assert_eq!(
                resources::resizes_guaranteed(&pod("s=1 a=1"), &pod(desired), "cpu"),
                expect,
                "{desired}"
            );
        }
    }
}
