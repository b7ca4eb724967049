//! How the machine's CPUs form cores, sockets and NUMA nodes, and the choice of CPUs that are close together.

use std::collections::BTreeMap;
use std::path::Path;

use ordered::{CollectOrdered, StableSort};

use super::set::{self, CpuSet};
use crate::cm::numa::hints::Nodes;

pub const DEVICES: &str = "/sys/devices/system/cpu";

/// The groups of a CPU, from the largest to its core. The first two are its socket and its NUMA node, in the
/// order in which they nest. A core is named by its first CPU.
type Groups = [i64; 3];
const CORE: usize = 2;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topology {
    cpus: BTreeMap<u32, Groups>,
    /// Which of the groups is the NUMA node.
    numa_level: usize,
}

fn line(path: &Path) -> Result<String, String> {
    let text = std::fs::read_to_string(path).map_err(|e| format!("reading {}: {e}", path.display()))?;
    Ok(text.trim().to_owned())
}

pub fn online(devices: &Path) -> Result<CpuSet, String> {
    set::parse(&line(&devices.join("online"))?)
}

impl Topology {
    /// `cpus` has each CPU's socket, NUMA node and core.
    pub fn new(mut cpus: BTreeMap<u32, Groups>) -> Topology {
        let count = |level: usize| sizes(cpus.values(), level).len();
        let numa_level = usize::from(count(0) < count(1));
        if numa_level == 0 {
            cpus.values_mut().for_each(|groups| groups.swap(0, 1));
        }
        Topology { cpus, numa_level }
    }

    pub fn read(devices: &Path) -> Result<Topology, String> {
        let groups = |cpu: u32| -> Result<(u32, Groups), String> {
            let directory = devices.join(format!("cpu{cpu}"));
            let socket = line(&directory.join("topology/physical_package_id"))?.parse().unwrap_or_default();
            let siblings = set::parse(&line(&directory.join("topology/thread_siblings_list"))?)?;
            // A kernel without NUMA has no such link.
            let mut entries = std::fs::read_dir(&directory).into_iter().flatten().flatten();
            let node =
                entries.find_map(|entry| entry.file_name().to_str()?.strip_prefix("node")?.parse().ok());
            Ok((cpu, [socket, node.unwrap_or_default(), siblings.first().copied().unwrap_or(cpu).into()]))
        };
        online(devices)?.into_iter().map(groups).try_collect_map().map(Topology::new)
    }

    pub fn all(&self) -> CpuSet {
        self.cpus.keys().copied().collect_set()
    }

    pub fn numa_node(&self, cpu: u32) -> Nodes {
        Nodes::of(self.cpus.get(&cpu).map(|groups| groups[self.numa_level]))
    }

    pub fn threads_per_core(&self) -> usize {
        (self.cpus.len() / sizes(self.cpus.values(), CORE).len().max(1)).max(1)
    }

    fn group_of(&self, cpu: u32, level: usize) -> CpuSet {
        let group = self.cpus.get(&cpu).map(|groups| groups[level]);
        self.cpus.iter().filter(|(_, groups)| Some(groups[level]) == group).map(|(cpu, _)| *cpu).collect_set()
    }

    /// The CPUs of the cores that are entirely in `free`.
    pub fn whole_cores(&self, free: &CpuSet) -> CpuSet {
        free.iter().copied().filter(|cpu| self.group_of(*cpu, CORE).is_subset(free)).collect_set()
    }

    /// The fullest groups come first at every level, so that the empty ones stay whole for larger requests.
    fn packing_order(&self, free: &CpuSet) -> Vec<u32> {
        let groups = || free.iter().filter_map(|cpu| self.cpus.get(cpu));
        let free_in = [0, 1, CORE].map(|level| sizes(groups(), level));
        let mut order: Vec<u32> = free.iter().copied().collect();
        order.stable_sort_by_key(|cpu| {
            self.cpus.get(cpu).map(|of| [0, 1, CORE].map(|level| (free_in[level][&of[level]], of[level])))
        });
        order
    }

    /// Chooses up to `count` of the `free` CPUs: whole sockets and NUMA nodes, then whole cores, then single
    /// threads. This is upstream's `takeByTopologyNUMAPacked`.
    pub fn take(&self, free: &CpuSet, count: usize) -> CpuSet {
        let mut taken = CpuSet::new();
        for level in 0..=CORE {
            for cpu in self.packing_order(&(free - &taken)) {
                let group = self.group_of(cpu, level);
                if taken.len() + group.len() <= count && group.is_subset(free) && group.is_disjoint(&taken) {
                    taken.extend(group);
                }
            }
        }
        let threads = self.packing_order(&(free - &taken));
        let missing = count - taken.len();
        taken.extend(threads.into_iter().take(missing));
        taken
    }
}

/// How many of the CPUs each group of a level has.
fn sizes<'a>(cpus: impl Iterator<Item = &'a Groups>, level: usize) -> BTreeMap<i64, usize> {
    let mut sizes = BTreeMap::new();
    cpus.for_each(|groups| *sizes.entry(groups[level]).or_default() += 1);
    sizes
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Two sockets of three cores with two threads. The even CPUs are in the first, and N shares a core with
    /// N + 6.
    pub fn two_sockets() -> Topology {
        Topology::new((0..12).map(|cpu| (cpu, [cpu % 2, cpu % 2, cpu % 6].map(i64::from))).collect())
    }

    #[test]
    fn cpus_are_packed() {
        // One socket with two NUMA nodes, without threads.
        let split = Topology::new((0..8).map(|cpu| (cpu, [0, cpu / 4, cpu].map(i64::from))).collect());
        for (topology, free, count, expect) in [
            (&two_sockets(), "0-11", 1, "0"),
            (&two_sockets(), "0-11", 2, "0,6"),
            (&two_sockets(), "0-11", 3, "0,2,6"),
            (&two_sockets(), "0-11", 6, "0,2,4,6,8,10"),
            (&two_sockets(), "0-11", 8, "0-2,4,6-8,10"),
            (&two_sockets(), "1-11", 1, "6"),
            (&two_sockets(), "1-11", 2, "2,8"),
            (&two_sockets(), "1-11", 6, "1,3,5,7,9,11"),
            (&two_sockets(), "0-10", 2, "1,7"),
            (&two_sockets(), "0-2", 4, "0-2"),
            (&two_sockets(), "0-11", 0, ""),
            (&split, "1-7", 4, "4-7"),
            (&split, "0-6", 2, "4-5"),
        ] {
            let taken = topology.take(&set::parse(free).expect("a set"), count);
            assert_eq!(set::format(&taken), expect, "{count} of {free}");
        }
    }

    #[test]
    fn the_kernel_describes_the_online_cpus() {
        let dir = tempfile::tempdir().expect("tempdir");
        std::fs::write(dir.path().join("online"), "0-11\n").expect("write");
        for cpu in 0..13 {
            let at = |name: &str| dir.path().join(format!("cpu{cpu}")).join(name);
            for name in ["topology", &format!("node{}", cpu % 2)] {
                std::fs::create_dir_all(at(name)).expect("a directory");
            }
            std::fs::write(at("topology/physical_package_id"), format!("{}\n", cpu % 2)).expect("write");
            let siblings = format!("{},{}\n", cpu % 6, cpu % 6 + 6);
            std::fs::write(at("topology/thread_siblings_list"), siblings).expect("write");
        }
        assert_eq!(Topology::read(dir.path()), Ok(two_sockets()));
        assert_eq!(two_sockets().threads_per_core(), 2);
    }
}
