//! The CPU manager. With the static policy, a container of a Guaranteed pod that requests whole CPUs gets them
//! to itself, from its pod's admission until the pod has terminated. All other containers share the rest.
//!
//! [`policy`] and [`topology`] choose the CPUs, and [`reconcile`] moves running containers.
//!
//! **Invariant.** An assignment is in the checkpoint before a container uses it.

mod checkpoint;
pub mod policy;
pub mod reconcile;
pub mod set;
pub mod settings;
pub mod topology;

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use api::core::v1::Pod;
use tokio::sync::Notify;

use super::CgroupManager;
use super::numa::Affinities;
use crate::config::Config;
use crate::pod::status::Verdict;
use crate::pod::{resources, spec};
use policy::{Assignments, CpuDraft, StaticPolicy};
use topology::Topology;

/// Upstream's message for a resize that the static policy forbids.
const INFEASIBLE_RESIZE: &str =
    "Resize is infeasible for Guaranteed Pods alongside CPU Manager policy \"static\"";

pub struct CpuManager {
    /// `None` with the policy `none`.
    state: Option<Box<State>>,
}

struct State {
    policy: StaticPolicy,
    checkpoint: PathBuf,
    assignments: Mutex<Assignments>,
    /// Starts a reconcile.
    changed: Notify,
}

/// Why a pod got no CPUs, or no memory.
#[derive(Debug)]
pub enum AssignmentError {
    /// Pods that are terminating still have them.
    Busy,
    Rejected(Verdict),
    Checkpoint(String),
}

impl State {
    fn assignments(&self) -> MutexGuard<'_, Assignments> {
        self.assignments.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes nothing if the checkpoint cannot be written.
    fn commit(&self, current: &mut Assignments, change: impl FnOnce(&mut Assignments)) -> Result<(), String> {
        let mut next = current.clone();
        change(&mut next);
        checkpoint::write(&self.checkpoint, &self.policy.pool(&next), &next)?;
        *current = next;
        self.changed.notify_one();
        Ok(())
    }
}

impl CpuManager {
    pub fn new(config: &Config, cgroups: &CgroupManager) -> Result<CpuManager, String> {
        let (settings, devices) = (&config.cpu_manager, Path::new(topology::DEVICES));
        settings.check(&config.reserved)?;
        if !settings.reserved.is_empty() {
            let online = topology::online(devices)?;
            if !settings.reserved.is_subset(&online) {
                let (reserved, online) = (set::format(&settings.reserved), set::format(&online));
                return Err(format!(
                    "reservedSystemCPUs is {reserved}, but only the CPUs {online} are online"
                ));
            }
        }
        if !settings.is_static {
            return Ok(CpuManager { state: None });
        }
        if !cgroups.has_controller("cpuset") {
            return Err(
                "cpuManagerPolicy static needs the cgroup controller cpuset, which this node lacks".into()
            );
        }
        let reserved_count = settings::reserved_count(&config.reserved);
        let policy = StaticPolicy::new(Topology::read(devices)?, settings, reserved_count);
        let checkpoint = config.root_dir.join(checkpoint::FILE);
        let mut assignments = checkpoint::read(&checkpoint)?;
        for uid in policy.remove_invalid(&mut assignments) {
            tracing::warn!(uid, "a pod's exclusive CPUs are now offline or reserved, so it will get others");
        }
        checkpoint::write(&checkpoint, &policy.pool(&assignments), &assignments)?;
        let state =
            State { policy, checkpoint, assignments: Mutex::new(assignments), changed: Notify::new() };
        Ok(CpuManager { state: Some(Box::new(state)) })
    }

    /// As if the pods whose UIDs are `ignored` had released their CPUs.
    pub fn draft<'a>(&'a self, pod: &'a Pod, ignored: impl Fn(&str) -> bool) -> Option<CpuDraft<'a>> {
        let state = self.state.as_ref()?;
        let all = state.assignments();
        Some(state.policy.draft(pod, all.iter().filter(|(uid, _)| !ignored(uid)).map(|(_, cpus)| cpus)))
    }

    /// Gives a pod its exclusive CPUs, unless it already has them. `is_leaving` says whether the pod with a
    /// UID is about to release its own.
    pub fn admit(
        &self,
        pod: &Pod,
        affinities: &Affinities,
        is_leaving: impl Fn(&str) -> bool,
    ) -> Result<(), AssignmentError> {
        let Some(state) = &self.state else { return Ok(()) };
        // After a restart, the pod's running containers may not be where they belong.
        state.changed.notify_one();
        let (uid, mut all) = (spec::uid(pod), state.assignments());
        if all.contains_key(uid) {
            return Ok(());
        }
        let Ok(cpus) = state.policy.plan(pod, all.values(), affinities) else {
            let staying = all.iter().filter(|(uid, _)| !is_leaving(uid)).map(|(_, cpus)| cpus);
            return Err(state
                .policy
                .plan(pod, staying, affinities)
                .map_or_else(AssignmentError::Rejected, |_| AssignmentError::Busy));
        };
        if cpus.is_empty() {
            return Ok(());
        }
        state
            .commit(&mut all, |next| drop(next.insert(uid.to_owned(), cpus)))
            .map_err(AssignmentError::Checkpoint)
    }

    /// Returns the CPUs of the pods with these UIDs, whose containers have exited for good, to the shared pool.
    /// `has_ended` is called under the lock that [`CpuManager::admit`] takes.
    pub fn release(&self, has_ended: impl Fn(&str) -> bool) -> Result<(), String> {
        let Some(state) = &self.state else { return Ok(()) };
        let mut all = state.assignments();
        if !all.keys().any(|uid| has_ended(uid)) {
            return Ok(());
        }
        state.commit(&mut all, |next| next.retain(|uid, _| !has_ended(uid)))
    }

    /// The NUMA nodes of the CPUs that a container has to itself.
    pub fn numa_nodes(&self, pod_uid: &str, container: &str) -> Vec<i64> {
        let cpus = self.exclusive(pod_uid, container);
        self.state
            .iter()
            .flat_map(|state| cpus.iter().flat_map(|cpu| state.policy.numa_node(*cpu).ids()))
            .collect()
    }

    pub fn has_exclusive(&self, pod_uid: &str) -> bool {
        self.state.as_ref().is_some_and(|state| state.assignments().contains_key(pod_uid))
    }

    /// The CPUs that a container has to itself.
    pub fn exclusive(&self, pod_uid: &str, container: &str) -> Vec<u32> {
        let of = |state: &State| state.assignments().get(pod_uid)?.get(container).cloned();
        self.state.as_deref().and_then(of).into_iter().flatten().collect()
    }

    /// The CPUs that containers can get to themselves.
    pub fn allocatable(&self) -> Vec<u32> {
        self.state.iter().flat_map(|state| state.policy.allocatable()).collect()
    }

    /// The CPUs that a container may run on, in the kernel's format; `None` if it is not confined.
    pub fn cpuset(&self, pod_uid: &str, container: &str) -> Option<String> {
        self.state.as_ref().map(|state| state.policy.cpuset(&state.assignments(), pod_uid, container))
    }

    /// Called when a container has started, because the shared pool may have changed since it was configured.
    pub fn reconcile_soon(&self) {
        self.state.iter().for_each(|state| state.changed.notify_one());
    }

    /// Why the policy forbids a resize, if it does.
    pub fn forbids_resize(&self, allocated: &Pod, desired: &Pod) -> Option<&'static str> {
        (self.state.is_some() && resources::resizes_guaranteed(allocated, desired, "cpu"))
            .then_some(INFEASIBLE_RESIZE)
    }
}
