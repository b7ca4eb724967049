//! `memory_manager_state`, in upstream's format. Only the entries are read, since the rest follows from them.

use std::collections::BTreeMap;
use std::path::Path;

use ordered::CollectOrdered;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::policy::{Assignments, Block, MemoryPolicy, Pool};
use crate::cm::numa::hints::Nodes;
use crate::cm::state_file;

pub const FILE: &str = "memory_manager_state";

/// The format has no version field. A later version has more fields, which are refused.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Checkpoint {
    policy_name: String,
    machine_state: BTreeMap<String, Value>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    entries: Entries<StoredBlock>,
    /// Upstream does not verify 0.
    checksum: u32,
}

/// By UID and container name.
type Entries<T> = BTreeMap<String, BTreeMap<String, Vec<T>>>;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredBlock {
    numa_affinity: Vec<i64>,
    r#type: String,
    size: i64,
}

fn convert<A, B>(entries: &Entries<A>, block: impl Fn(&A) -> B) -> Entries<B> {
    let container = |(name, blocks): (&String, &Vec<A>)| (name.clone(), blocks.iter().map(&block).collect());
    entries.iter().map(|(uid, pod)| (uid.clone(), pod.iter().map(container).collect_map())).collect_map()
}

pub fn read(path: &Path) -> Result<Assignments, String> {
    let block = |it: &StoredBlock| Block {
        nodes: Nodes::of(it.numa_affinity.clone()),
        resource: it.r#type.clone(),
        bytes: it.size,
    };
    let stored = match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Assignments::new()),
        bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice::<Checkpoint>(&bytes)?)),
    };
    let assignments = stored.map(|stored| convert(&stored.entries, block));
    assignments.map_err(|why| {
        format!("reading {}: {why}; remove it to have all memory assigned anew", path.display())
    })
}

pub fn write(path: &Path, policy: &MemoryPolicy, assignments: &Assignments) -> Result<(), String> {
    let block = |it: &Block| StoredBlock {
        numa_affinity: it.nodes.ids().collect(),
        r#type: it.resource.clone(),
        size: it.bytes,
    };
    let (machine_state, entries) = (machine_state(policy, assignments), convert(assignments, block));
    state_file::write(path, &Checkpoint { policy_name: "Static".into(), machine_state, entries, checksum: 0 })
}

/// As upstream, a block fills its nodes in the order of their IDs.
fn machine_state(policy: &MemoryPolicy, assignments: &Assignments) -> BTreeMap<String, Value> {
    let mut blocks = Vec::from_iter(assignments.values().flat_map(BTreeMap::values).flatten().cloned());
    let mut state = BTreeMap::new();
    for (id, pools) in &policy.pools {
        let (own, mut tables) = (Nodes::of([*id]), BTreeMap::new());
        let mut blocks = Vec::from_iter(blocks.iter_mut().filter(|block| block.nodes.contains(own)));
        for (name, &Pool { total, reserved, allocatable }) in pools {
            let mut free = allocatable;
            for block in blocks.iter_mut().filter(|block| block.resource == *name) {
                let taken = free.min(block.bytes);
                (free, block.bytes) = (free - taken, block.bytes - taken);
            }
            let table = json!({"total": total, "systemReserved": reserved, "allocatable": allocatable,
                "reserved": allocatable - free, "free": free});
            tables.insert(name, table);
        }
        let cells = Vec::from_iter(blocks.first().map_or(own, |block| block.nodes).ids());
        state.insert(
            id.to_string(),
            json!({"numberOfAssignments": blocks.len(), "memoryMap": tables, "cells": cells}),
        );
    }
    state
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cm::numa::tests::machine;

    const SAMPLE: &str = r#"{"policyName": "Static", "machineState": {
        "0": {"numberOfAssignments": 1, "cells": [0, 1], "memoryMap": {"memory":
            {"total": 10, "systemReserved": 2, "allocatable": 8, "reserved": 8, "free": 0}}},
        "1": {"numberOfAssignments": 1, "cells": [0, 1], "memoryMap": {"memory":
            {"total": 10, "systemReserved": 0, "allocatable": 10, "reserved": 3, "free": 7}}}},
        "entries": {"uid": {"c": [{"numaAffinity": [0, 1], "type": "memory", "size": 11}]}}, "checksum": 0}"#;

    #[test]
    fn the_sample_is_read_and_written() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        assert_eq!(read(&path), Ok(Assignments::new()));
        std::fs::write(&path, SAMPLE).unwrap();
        let assignments = read(&path).unwrap();
        assert_eq!(
            assignments["uid"]["c"],
            [Block { nodes: Nodes::of([0, 1]), resource: "memory".into(), bytes: 11 }]
        );

        write(&path, &MemoryPolicy::new(&machine(2), &BTreeMap::new(), 2).unwrap(), &assignments).unwrap();
        let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap();
        assert_eq!(parse(&std::fs::read_to_string(&path).unwrap()), parse(SAMPLE));

        std::fs::write(&path, SAMPLE.replace("entries", "podEntries")).unwrap();
        assert!(read(&path).unwrap_err().contains("remove it"));
    }
}
