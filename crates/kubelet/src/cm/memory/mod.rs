//! The memory manager. With the policy `Static`, each container of a Guaranteed pod gets its memory and huge pages
//! from the fewest NUMA nodes that have room, from its pod's admission until the pod has terminated.
//!
//! **Invariant.** An assignment is in the checkpoint before a container uses it.

mod checkpoint;
pub mod policy;
pub mod settings;

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use api::core::v1::Pod;

use self::policy::{Assignments, Block, MemoryDraft, MemoryPolicy};
use super::CgroupManager;
use super::cpus::AssignmentError;
use super::numa::machine::{self, NumaMachine};
use super::numa::{self, Affinities};
use crate::config::Config;
use crate::pod::{resources, spec};

/// Upstream's message.
const INFEASIBLE_RESIZE: &str =
    "Resize is infeasible for Guaranteed Pods alongside Memory Manager policy \"Static\"";

pub struct MemoryManager {
    policy: MemoryPolicy,
    checkpoint: PathBuf,
    assignments: Mutex<Assignments>,
}

impl MemoryManager {
    /// `None` with the policy `None`. `withheld` is the memory in bytes that the node does not offer to pods.
    pub fn new(
        config: &Config,
        cgroups: &CgroupManager,
        withheld: i64,
    ) -> Result<Option<MemoryManager>, String> {
        if !config.memory_manager.is_static {
            return Ok(None);
        }
        if !cgroups.has_controller("cpuset") {
            return Err(
                "memoryManagerPolicy Static needs the cgroup controller cpuset, which this node lacks".into(),
            );
        }
        let machine = NumaMachine::read(Path::new(machine::NODES), numa::settings::MOST_NODES)?;
        let policy = MemoryPolicy::new(&machine, &config.memory_manager.reserved, withheld)?;
        let checkpoint = config.root_dir.join(checkpoint::FILE);
        let mut assignments = checkpoint::read(&checkpoint)?;
        assignments.retain(|uid, pod| {
            let is_valid = pod.values().flatten().all(|block| machine.all().contains(block.nodes));
            if !is_valid {
                tracing::warn!(uid, "a pod's NUMA node is now offline, so it will get others");
            }
            is_valid
        });
        Ok(Some(MemoryManager { policy, checkpoint, assignments: Mutex::new(assignments) }))
    }

    fn assignments(&self) -> MutexGuard<'_, Assignments> {
        self.assignments.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes nothing if the checkpoint cannot be written.
    fn commit(&self, current: &mut Assignments, change: impl FnOnce(&mut Assignments)) -> Result<(), String> {
        let mut next = current.clone();
        change(&mut next);
        if next != *current {
            checkpoint::write(&self.checkpoint, &self.policy, &next)?;
            *current = next;
        }
        Ok(())
    }

    /// As if the pods whose UIDs are `ignored` had released their memory.
    pub fn draft<'a>(&'a self, pod: &'a Pod, ignored: impl Fn(&str) -> bool) -> MemoryDraft<'a> {
        self.policy.draft(pod, self.assignments().iter().filter(|(uid, _)| !ignored(uid)).map(|(_, pod)| pod))
    }

    /// Gives a pod its memory, unless it already has it. `is_leaving` says whether the pod with a UID is about to
    /// release its own.
    pub fn admit(
        &self,
        pod: &Pod,
        affinities: &Affinities,
        is_leaving: impl Fn(&str) -> bool,
    ) -> Result<(), AssignmentError> {
        let (uid, mut all) = (spec::uid(pod), self.assignments());
        if all.contains_key(uid) {
            return Ok(());
        }
        let Ok(blocks) = self.policy.plan(pod, all.values(), affinities) else {
            let staying = all.iter().filter(|(uid, _)| !is_leaving(uid)).map(|(_, blocks)| blocks);
            let without = self.policy.plan(pod, staying, affinities);
            return Err(without.map_or_else(AssignmentError::Rejected, |_| AssignmentError::Busy));
        };
        let own = (!blocks.is_empty()).then(|| (uid.to_owned(), blocks));
        self.commit(&mut all, |next| next.extend(own)).map_err(AssignmentError::Checkpoint)
    }

    /// Frees the memory of the pods with these UIDs, whose containers have exited for good.
    pub fn release(&self, has_ended: impl Fn(&str) -> bool) -> Result<(), String> {
        self.commit(&mut self.assignments(), |next| next.retain(|uid, _| !has_ended(uid)))
    }

    /// Frees the memory of the init containers that have exited by the time that this container is created.
    pub fn release_before(&self, pod: &Pod, container: &str) -> Result<(), String> {
        let earlier = spec::in_start_order(pod).take_while(|it| it.name != container);
        self.commit(&mut self.assignments(), |next| {
            let Some(own) = next.get_mut(spec::uid(pod)).filter(|own| own.contains_key(container)) else {
                return;
            };
            earlier.filter(|it| spec::is_plain_init(pod, &it.name)).for_each(|it| drop(own.remove(&it.name)));
        })
    }

    pub fn blocks(&self, pod_uid: &str, container: &str) -> Vec<Block> {
        self.assignments().get(pod_uid).and_then(|pod| pod.get(container)).cloned().unwrap_or_default()
    }

    /// The nodes that a container's memory must come from, in the kernel's format; `None` if it is not confined.
    pub fn cpuset(&self, pod_uid: &str, container: &str) -> Option<String> {
        let nodes = self.blocks(pod_uid, container).first()?.nodes;
        Some(Vec::from_iter(nodes.ids().map(|id| id.to_string())).join(","))
    }

    pub fn allocatable(&self) -> Vec<Block> {
        self.policy.allocatable_blocks()
    }

    /// Why the policy forbids a resize, if it does.
    pub fn forbids_resize(&self, allocated: &Pod, desired: &Pod) -> Option<&'static str> {
        resources::resizes_guaranteed(allocated, desired, "memory").then_some(INFEASIBLE_RESIZE)
    }
}
