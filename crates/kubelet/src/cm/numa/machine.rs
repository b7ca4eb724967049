//! The machine's NUMA nodes, as the kernel describes them.

use std::collections::BTreeMap;
use std::path::Path;

use ordered::CollectOrdered;

use super::hints::Nodes;
use crate::cm::cpus::set;
use crate::cm::hugepages::HugePages;

pub const NODES: &str = "/sys/devices/system/node";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NumaNode {
    /// Bytes by resource name. `memory` includes the huge pages.
    pub capacity: BTreeMap<String, i64>,
    /// To each node, by ID.
    pub distances: BTreeMap<i64, u32>,
}

/// The nodes by ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NumaMachine(pub BTreeMap<i64, NumaNode>);

impl NumaMachine {
    /// The hints of `max_nodes` nodes take a time that doubles with each.
    pub fn read(directory: &Path, max_nodes: usize) -> Result<NumaMachine, String> {
        let read = |path: &Path| {
            std::fs::read_to_string(path).map_err(|e| format!("reading {}: {e}", path.display()))
        };
        let node = |memory: i64, pools: &Path, distances| {
            let capacity =
                HugePages::read(pools).capacity().chain([("memory".to_owned(), memory)]).collect_map();
            NumaNode { capacity, distances }
        };
        // A kernel without NUMA has one node.
        if !directory.exists() {
            let memory = linux::sysinfo::memory().map_err(|error| error.chain())?.total.cast_signed();
            let only = node(memory, Path::new(crate::cm::hugepages::POOLS), BTreeMap::new());
            return Ok(NumaMachine(ordered::btree_map([(0, only)])));
        }
        let ids = Vec::from_iter(set::parse(&read(&directory.join("online"))?)?.into_iter().map(i64::from));
        if ids.len() > max_nodes || Nodes::of(ids.clone()).ids().count() < ids.len() {
            return Err(format!(
                "this machine has {} NUMA nodes, but max-allowable-numa-nodes is {max_nodes}, and their IDs must be below 64",
                ids.len()
            ));
        }
        let mut nodes = BTreeMap::new();
        for id in &ids {
            let own = directory.join(format!("node{id}"));
            let (memory, distances) = (read(&own.join("meminfo"))?, read(&own.join("distance"))?);
            let kib = memory.split_whitespace().skip_while(|word| *word != "MemTotal:").nth(1);
            let kib: i64 =
                kib.and_then(|it| it.parse().ok()).ok_or(format!("{} has no MemTotal", own.display()))?;
            let distances = ids.iter().copied().zip(distances.split_whitespace().flat_map(str::parse));
            nodes.insert(*id, node(kib * 1024, &own.join("hugepages"), distances.collect_map()));
        }
        Ok(NumaMachine(nodes))
    }

    pub fn all(&self) -> Nodes {
        Nodes::of(self.0.keys().copied())
    }

    /// The sum over all pairs of these nodes.
    pub fn distance(&self, nodes: Nodes) -> u32 {
        let from = nodes.ids().filter_map(|id| self.0.get(&id));
        from.flat_map(|node| nodes.ids().filter_map(|to| node.distances.get(&to))).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_describes_the_online_nodes() {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("online", "0,2\n"),
            ("node0/meminfo", "Node 0 MemTotal:       4096 kB\nNode 0 MemFree: 1 kB\n"),
            ("node0/distance", "10 21\n"),
            ("node0/hugepages/hugepages-2048kB/nr_hugepages", "1\n"),
            ("node2/meminfo", "Node 2 MemTotal: 0 kB\n"),
            ("node2/distance", "21 10\n"),
        ] {
            let path = directory.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let machine = NumaMachine::read(directory.path(), 2).unwrap();
        assert_eq!((machine.all(), machine.distance(machine.all())), (Nodes::of([0, 2]), 62));
        let expected = [("hugepages-2Mi".to_owned(), 2 << 20), ("memory".to_owned(), 4 << 20)];
        assert_eq!(machine.0[&0].capacity, expected.into());
        assert!(NumaMachine::read(directory.path(), 1).unwrap_err().contains("has 2 NUMA nodes"));
        assert_eq!(NumaMachine::read(&directory.path().join("none"), 1).unwrap().all(), Nodes::of([0]));
    }
}
