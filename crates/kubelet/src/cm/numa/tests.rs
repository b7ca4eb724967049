use tree::{Value, json};

use super::machine::NumaNode;
use super::*;
use crate::cm::cpus::policy::{PodCpus, StaticPolicy};
use crate::cm::cpus::set;
use crate::cm::memory::policy::MemoryPolicy;
use crate::devices::device_plugin::plan::{Connection, Device, Resource, State};

const GPU: &str = "example.com/gpu";

/// Nodes of 10 bytes each, in a line.
pub fn machine(count: u8) -> NumaMachine {
    let node = |id: u8| {
        let distances = (0..count).map(|to| (to.into(), 10 + u32::from(id.abs_diff(to)))).collect();
        (id.into(), NumaNode { capacity: [("memory".to_owned(), 10)].into(), distances })
    };
    NumaMachine((0..count).map(node).collect())
}

/// A Guaranteed pod from words `NAME=CPUS/MEMORY/GPUS`. Names that begin with `i` are init containers.
pub fn pod(words: &str) -> Pod {
    let (mut inits, mut regular) = (Vec::<Value>::new(), Vec::<Value>::new());
    for (name, amounts) in words.split(' ').filter_map(|word| word.split_once('=')) {
        let amounts = Value::Object(
            ["cpu", "memory", GPU]
                .into_iter()
                .zip(amounts.split('/'))
                .map(|(k, v)| (k.to_owned(), Value::from(v)))
                .collect(),
        );
        let container = json!({"name": name, "resources": {"requests": amounts, "limits": amounts}});
        if name.starts_with('i') { inits.push(container) } else { regular.push(container) }
    }
    let spec = json!({"initContainers": inits, "containers": regular});
    tree::from_value(json!({"metadata": {"uid": "p"}, "spec": spec})).expect("a pod")
}

fn settings(policy: &str, scope: &str) -> TopologySettings {
    let mut settings = TopologySettings::default();
    settings.set_policy(policy).and(settings.set_scope(scope)).unwrap();
    settings
}

fn digits(nodes: Nodes) -> String {
    nodes.ids().map(|id| id.to_string()).collect()
}

/// Two nodes. The even CPUs are on the first, and CPU 0 is reserved. One GPU is on the second.
#[test]
fn cpus_memory_and_devices_come_from_the_same_nodes() {
    const REFUSED: &str = "TopologyAffinityError";
    for (policy, scope, words, used_cpus, expect) in [
        ("single-numa-node", "", "a=2/1", "", "a=0:2,8"),
        ("single-numa-node", "", "a=2/1/1", "", "a=1:1,7"),
        ("single-numa-node", "", "a=2/1", "2,4,6,8", "a=1:1,7"),
        ("single-numa-node", "", "a=2/1/1", "1,3,5,7,9", REFUSED),
        ("best-effort", "", "a=2/1/1", "1,3,5,7,9", "a=0:2,8"),
        ("single-numa-node", "", "a=500m/6 b=1/6", "", "a=0: b=1:1"),
        ("single-numa-node", "pod", "a=500m/6 b=1/6", "", REFUSED),
        ("single-numa-node", "pod", "a=1/1 b=1/1/1", "", "a=1:1 b=1:7"),
        // An init container's CPUs and memory are reused, so they decide.
        ("single-numa-node", "", "i=2/9/1 a=1/9", "", "a=1:1 i=1:1,7"),
        ("single-numa-node", "", "i=2/1 a=1/1/1", "", REFUSED),
        ("single-numa-node", "", "a=7/11", "", REFUSED),
        ("restricted", "", "a=7/11", "", "a=01:1,3,5-7,9,11"),
        // The memory would fit on one node, and the CPUs would not.
        ("restricted", "", "a=7/1", "", REFUSED),
        ("best-effort", "", "a=1/1/1 b=1/1/1", "", "UnexpectedAdmissionError"),
        ("best-effort", "", "a=1/21", "", "UnexpectedAdmissionError"),
    ] {
        let (pod, machine) = (pod(words), machine(2));
        let cpu_policy =
            StaticPolicy::new(crate::cm::cpus::topology::tests::two_sockets(), &Default::default(), 1);
        let used = PodCpus::from([("c".to_owned(), set::parse(used_cpus).unwrap())]);
        let devices = [("a".to_owned(), Device { is_healthy: true, numa_nodes: vec![1] })].into();
        let gpus = Resource { devices, connection: Connection::Open, skips_pre_start: false };
        let devices = State { resources: [(GPU.to_owned(), gpus)].into(), allocations: Vec::new() };
        let memory = MemoryPolicy::new(&machine, &BTreeMap::new(), 0).unwrap();
        let drafts: &mut [&mut dyn Draft] = &mut [
            &mut cpu_policy.draft(&pod, [&used]),
            &mut memory.draft(&pod, []),
            &mut devices.draft(&pod),
        ];
        let outcome = place(&settings(policy, scope), &machine, &pod, drafts).map(|affinities| {
            let cpus = cpu_policy.plan(&pod, [&used], &affinities).unwrap();
            let cpus = |name| cpus.get(name).map(set::format).unwrap_or_default();
            Vec::from_iter(
                affinities.iter().map(|(name, nodes)| format!("{name}={}:{}", digits(*nodes), cpus(name))),
            )
        });
        assert_eq!(
            outcome.map_or_else(|it| it.reason, |it| it.join(" ")),
            expect,
            "{policy} {scope} {words}"
        );
    }
}

/// Resources are separated by `/`. A hint is its nodes' IDs, with `!` if it is preferred.
#[test]
fn hints_are_merged_as_upstream_does() {
    for (policy, prefers_closest, text, expect) in [
        ("restricted", false, "0! 1! 01/1! 01", Some("1")),
        ("restricted", false, "0! 01/1! 01", None),
        ("restricted", false, "0!/", None),
        ("best-effort", false, "0! 01/1! 01", Some("0")),
        ("best-effort", false, "0!/1!", Some("0123")),
        ("best-effort", false, "1!/", Some("1")),
        // As many nodes as the larger request needs.
        ("best-effort", false, "0! 01 012/12! 012", Some("01")),
        ("restricted", false, "02! 23!", Some("02")),
        ("restricted", true, "02! 23!", Some("23")),
        ("single-numa-node", true, "02! 23!", None),
    ] {
        let hint = |word: &str| {
            let nodes = Nodes::of(word.chars().filter_map(|it| it.to_digit(10)).map(i64::from));
            Hint { nodes, is_preferred: word.ends_with('!') }
        };
        let resources = text.split('/').map(|hints| hints.split_whitespace().map(hint).collect()).collect();
        let merged = hints::merge(
            &TopologySettings { prefers_closest, ..settings(policy, "") },
            &machine(4),
            resources,
        );
        assert_eq!(merged.map(digits).as_deref(), expect, "{policy} {text}");
    }
}
