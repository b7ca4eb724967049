//! The static policy's pure plan: from which NUMA nodes each container gets its memory.
//!
//! **Invariant.** Two containers have either the same nodes or none in common. The kernel may take a container's pages
//! from any of its nodes, so only then is the room on them known.

use std::collections::BTreeMap;

use api::core::v1::{Container, Pod};
use ordered::CollectOrdered;

use crate::cm::hugepages::RESOURCE_PREFIX;
use crate::cm::numa::hints::{self, Hint, Nodes};
use crate::cm::numa::machine::NumaMachine;
use crate::cm::numa::{self, Affinities, Draft, Scope};
use crate::pod::status::Verdict;
use crate::pod::{admission, resources, spec};

/// Bytes of `memory` or of one size of huge pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    pub nodes: Nodes,
    pub resource: String,
    /// An init container's has only what no later container reuses.
    pub bytes: i64,
}

/// By container name.
pub type PodMemory = BTreeMap<String, Vec<Block>>;
/// By UID.
pub type Assignments = BTreeMap<String, PodMemory>;

/// One resource of one node, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Pool {
    pub total: i64,
    pub reserved: i64,
    pub allocatable: i64,
}

#[derive(Debug)]
pub struct MemoryPolicy {
    /// By node and resource.
    pub pools: BTreeMap<i64, BTreeMap<String, Pool>>,
}

impl MemoryPolicy {
    /// `reserved` says on which nodes the `withheld` bytes are. If it is empty, they are on the first.
    pub fn new(
        machine: &NumaMachine,
        reserved: &BTreeMap<i64, i64>,
        withheld: i64,
    ) -> Result<MemoryPolicy, String> {
        let mut reserved = reserved.clone();
        if reserved.is_empty() {
            reserved.extend(machine.0.keys().take(1).map(|id| (*id, withheld)));
        }
        if let Some(id) = reserved.keys().find(|id| !machine.0.contains_key(id)) {
            return Err(format!("reservedMemory names the NUMA node {id}, which this machine does not have"));
        }
        let sum = reserved.values().copied().fold(0, i64::saturating_add);
        if sum != withheld {
            return Err(format!(
                "reservedMemory adds up to {sum} bytes, but must equal the {withheld} of kubeReserved, systemReserved \
                 and the hard eviction threshold"
            ));
        }
        let pools = machine.0.iter().map(|(id, node)| {
            let huge: i64 =
                node.capacity.iter().filter(|(name, _)| *name != "memory").map(|(_, bytes)| bytes).sum();
            let pool = |(name, &total): (&String, &i64)| {
                let (reserved, huge) =
                    if name == "memory" { (*reserved.get(id).unwrap_or(&0), huge) } else { (0, 0) };
                (name.clone(), Pool { total, reserved, allocatable: (total - reserved - huge).max(0) })
            };
            (*id, node.capacity.iter().map(pool).collect_map())
        });
        Ok(MemoryPolicy { pools: pools.collect_map() })
    }

    fn allocatable(&self, nodes: Nodes, resource: &str) -> i64 {
        nodes.ids().filter_map(|id| self.pools.get(&id)?.get(resource)).map(|pool| pool.allocatable).sum()
    }

    pub fn allocatable_blocks(&self) -> Vec<Block> {
        let pools =
            self.pools.iter().flat_map(|(id, pools)| pools.iter().map(move |(name, pool)| (*id, name, pool)));
        let blocks = pools.map(|(id, name, pool)| Block {
            nodes: Nodes::of([id]),
            resource: name.clone(),
            bytes: pool.allocatable,
        });
        blocks.filter(|block| block.bytes > 0).collect()
    }

    pub fn draft<'a, 'b>(
        &'a self,
        pod: &'a Pod,
        others: impl IntoIterator<Item = &'b PodMemory>,
    ) -> MemoryDraft<'a> {
        let mut used: BTreeMap<(Nodes, String), i64> = BTreeMap::new();
        for block in others.into_iter().flat_map(BTreeMap::values).flatten() {
            *used.entry((block.nodes, block.resource.clone())).or_default() += block.bytes;
        }
        let others =
            used.into_iter().map(|((nodes, resource), bytes)| Block { nodes, resource, bytes }).collect();
        MemoryDraft { policy: self, pod, others, planned: PodMemory::new() }
    }

    pub fn plan<'a>(
        &self,
        pod: &Pod,
        others: impl IntoIterator<Item = &'a PodMemory>,
        affinities: &Affinities,
    ) -> Result<PodMemory, Verdict> {
        let mut draft = self.draft(pod, others);
        numa::allocate_all(&mut draft, pod, affinities).map(|()| draft.planned)
    }
}

pub struct MemoryDraft<'a> {
    policy: &'a MemoryPolicy,
    pod: &'a Pod,
    others: Vec<Block>,
    planned: PodMemory,
}

impl MemoryDraft<'_> {
    /// Bytes by resource.
    fn requests(&self, scope: Scope) -> BTreeMap<String, i64> {
        if !resources::has_exclusive_resources(self.pod) {
            return BTreeMap::new();
        }
        let limits = spec::in_start_order(self.pod).filter_map(|it| it.resources.as_ref()?.limits.as_ref());
        let names = limits
            .flat_map(BTreeMap::keys)
            .filter(|name| *name == "memory" || name.starts_with(RESOURCE_PREFIX));
        let amounts = names.map(|name| (name.clone(), scope.amount(&|it| resources::request(it, name))));
        amounts.filter(|(_, bytes)| *bytes > 0).collect_map()
    }

    /// All blocks, each with whether a later container of this pod can reuse it.
    fn blocks(&self) -> impl Iterator<Item = (&Block, bool)> {
        let own = self.planned.iter().flat_map(move |(name, blocks)| {
            blocks.iter().map(move |block| (block, spec::is_plain_init(self.pod, name)))
        });
        self.others.iter().map(|block| (block, false)).chain(own)
    }

    fn hints_for(&self, requests: &BTreeMap<String, i64>) -> Vec<Hint> {
        let fit = |room: &dyn Fn(&str) -> i64| requests.iter().all(|(name, bytes)| room(name) >= *bytes);
        let used = |nodes: Nodes, name: &str| -> i64 {
            let lasting = self
                .blocks()
                .filter(|(it, is_reusable)| !is_reusable && it.nodes == nodes && it.resource == name);
            lasting.map(|(block, _)| block.bytes).sum()
        };
        hints::generate(
            Nodes::of(self.policy.pools.keys().copied()),
            |nodes| fit(&|name| self.policy.allocatable(nodes, name)),
            |nodes| {
                self.blocks().all(|(block, _)| block.nodes == nodes || !block.nodes.overlaps(nodes))
                    && fit(&|name| self.policy.allocatable(nodes, name) - used(nodes, name))
            },
        )
    }

    /// Takes what the block can reuse out of the init containers' blocks.
    fn reuse_for(&mut self, block: &Block) {
        let (pod, mut missing) = (self.pod, block.bytes);
        let of_init =
            self.planned.iter_mut().filter(|(name, _)| spec::is_plain_init(pod, name)).flat_map(|(_, it)| it);
        for earlier in of_init.filter(|it| it.nodes == block.nodes && it.resource == block.resource) {
            let reused = missing.min(earlier.bytes);
            (earlier.bytes, missing) = (earlier.bytes - reused, missing - reused);
        }
    }
}

impl Draft for MemoryDraft<'_> {
    fn hints(&self, _: Nodes, scope: Scope) -> Vec<Vec<Hint>> {
        let requests = self.requests(scope);
        Vec::from_iter((!requests.is_empty()).then(|| self.hints_for(&requests)))
    }

    /// If `affinity` has no room, it is extended by more nodes.
    fn allocate(&mut self, container: &Container, affinity: Option<Nodes>) -> Result<(), Verdict> {
        let requests = self.requests(Scope::Container(container));
        if requests.is_empty() {
            return Ok(());
        }
        let hints = self.hints_for(&requests);
        let Some(Hint { nodes, .. }) =
            hints.into_iter().find(|it| it.nodes.contains(affinity.unwrap_or_default()))
        else {
            let message = "Allocate failed due to [memorymanager] no NUMA nodes with enough memory are available, which is unexpected";
            return Err(Verdict { reason: admission::UNEXPECTED_ERROR.into(), message: message.into() });
        };
        let blocks =
            Vec::from_iter(requests.into_iter().map(|(resource, bytes)| Block { nodes, resource, bytes }));
        blocks.iter().for_each(|block| self.reuse_for(block));
        self.planned.insert(container.name.clone(), blocks);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cm::numa::tests::{machine, pod};

    /// Three nodes of 10 bytes, with 2 reserved on the first. Pods are separated by `;`, and the last one counts.
    #[test]
    fn containers_get_the_fewest_nodes_that_have_room() {
        let policy = MemoryPolicy::new(&machine(3), &BTreeMap::new(), 2).unwrap();
        for (pods, expect) in [
            ("a=1/8 b=1/1", "a=[0]8 b=[1]1"),
            ("a=1/9", "a=[1]9"),
            ("a=1/11", "a=[0, 1]11"),
            ("a=1/1; a=1/11", "a=[1, 2]11"),
            // The nodes of a container that spans two are not used one by one.
            ("a=1/11; a=1/1", "a=[2]1"),
            ("a=1/11; a=1/10; a=1/7", "a=[0, 1]7"),
            ("a=1/8 b=1/1; a=1/11", "UnexpectedAdmissionError"),
            ("i=1/8 i2=1/3 a=1/2 b=1/4", "a=[0]2 b=[0]4 i=[0]0 i2=[0]2"),
            ("i=1/8 a=1/2; a=1/1", "a=[1]1"),
        ] {
            let (mut others, mut outcome) = (Vec::new(), String::new());
            for words in pods.split("; ") {
                let planned = policy.plan(&pod(words), &others, &Affinities::new());
                let show = |(name, blocks): (&String, &Vec<Block>)| {
                    format!("{name}={:?}{}", Vec::from_iter(blocks[0].nodes.ids()), blocks[0].bytes)
                };
                outcome = planned
                    .as_ref()
                    .map_or_else(|it| it.reason.clone(), |it| Vec::from_iter(it.iter().map(show)).join(" "));
                others.extend(planned);
            }
            assert_eq!(outcome, expect, "{pods}");
        }
        let mut burstable = pod("a=1/1");
        burstable.status.get_or_insert_default().qos_class = Some("Burstable".into());
        assert_eq!(policy.plan(&burstable, [], &Affinities::new()).ok(), Some(PodMemory::new()));
    }

    #[test]
    fn huge_pages_come_from_the_nodes_of_the_memory() {
        let mut machine = machine(2);
        machine.0.get_mut(&1).unwrap().capacity.insert("hugepages-2Mi".into(), 4);
        let policy = MemoryPolicy::new(&machine, &BTreeMap::new(), 0).unwrap();
        let nodes = |words| {
            let mut pod = pod(words);
            let limits =
                pod.spec.as_mut().unwrap().containers[0].resources.as_mut().unwrap().limits.as_mut().unwrap();
            limits.insert("hugepages-2Mi".into(), api::resource::Quantity("4".into()));
            Vec::from_iter(
                policy.plan(&pod, [], &Affinities::new()).unwrap()["a"].iter().map(|block| block.nodes),
            )
        };
        assert_eq!((nodes("a=1/6"), nodes("a=1/7")), (vec![Nodes::of([1]); 2], vec![Nodes::of([0, 1]); 2]));
    }

    #[test]
    fn the_reservation_must_be_the_nodes() {
        let new =
            |reserved: &[(i64, i64)]| MemoryPolicy::new(&machine(2), &reserved.iter().copied().collect(), 3);
        assert_eq!(new(&[(0, 1), (1, 2)]).unwrap().allocatable(Nodes::of([1]), "memory"), 8);
        assert!(new(&[(0, 1)]).unwrap_err().contains("adds up to 1 bytes, but must equal the 3"));
        assert!(new(&[(2, 3)]).unwrap_err().contains("NUMA node 2"));
    }
}
