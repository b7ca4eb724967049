//! The last step of admission: a pod's exclusive CPUs, its memory's NUMA nodes and its devices.

use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{Container, Pod};

use super::{Handle, RETRY, Step, Worker};
use crate::cm::cpus::AssignmentError;
use crate::cm::memory::MemoryManager;
use crate::cm::numa::hints::Nodes;
use crate::cm::numa::{Affinities, Draft, TopologyManager};
use crate::devices::{WAITING, device_plugin};
use crate::pod::resize::{self, ResizeState};
use crate::pod::runtime_state::PodRuntimeState;
use crate::pod::status::Verdict;
use crate::pod::{resources, spec};

/// How often a pod checks whether the pods that it replaces have terminated.
pub const TERMINATION_POLL: Duration = Duration::from_millis(250);

impl Worker {
    pub(super) async fn assign(
        &mut self,
        pod: &Arc<Pod>,
        observed: &PodRuntimeState,
        is_new: bool,
    ) -> Result<(), Step> {
        let context = self.context.clone();
        if !context.config.cpu_manager.is_static && context.memory.is_none() && context.topology.is_none() {
            return self.admit_devices(pod, observed, &Affinities::new()).await;
        }
        let allocated = resize::with(pod, &ResizeState::of(pod).allocated);
        let has_needs = resources::has_exclusive_resources(pod) || !device_plugin::requests(pod).is_empty();
        let assigned = async {
            let (_turn, affinities) = match context.topology.as_ref().filter(|_| has_needs) {
                Some(it) if is_new => (Some(it.turn.lock().await), self.align(it, &allocated).await?),
                Some(it) => (Some(it.turn.lock().await), self.realign(it, &allocated)),
                None => (None, Affinities::new()),
            };
            let cpus = context.cpus.admit(&allocated, &affinities, |uid| self.is_leaving(uid));
            self.check_assignment(pod, is_new, cpus, ("FailedToAssignCPUs", "on shared CPUs"))?;
            let admit =
                |memory: &MemoryManager| memory.admit(&allocated, &affinities, |uid| self.is_leaving(uid));
            let memory = context.memory.as_ref().map_or(Ok(()), admit);
            self.check_assignment(pod, is_new, memory, ("FailedToAssignMemory", "on any NUMA node"))?;
            self.admit_devices(pod, observed, &affinities).await
        };
        let assigned = Box::pin(assigned).await;
        if matches!(assigned, Err(Step::Wait(_))) {
            self.release_absent().await;
        }
        assigned
    }

    /// Whether the pod with this UID is about to release what it has.
    fn is_leaving(&self, uid: &str) -> bool {
        let is_deleted = |handle: Handle| handle.pod().metadata.deletion_timestamp.is_some();
        self.context.allocations.is_leaving(uid) || self.pods.get(uid).is_some_and(is_deleted)
    }

    /// Frees what pods without a worker or a running container have. Housekeeping does that only once the API server
    /// has listed the pods, and the pod that waits may be that server.
    async fn release_absent(&self) {
        let Ok(overview) = self.context.runtime.overview().await else { return };
        let running = cri::v1::ContainerState::ContainerRunning as i32;
        let runs =
            |uid: &str| overview.get(uid).is_some_and(|pod| pod.containers.values().any(|it| *it == running));
        if let Err(error) = self.context.release_assignments(|uid| self.pods.get(uid).is_none() && !runs(uid))
        {
            tracing::warn!("releasing the CPUs and the memory of pods that are gone: {error}");
        }
    }

    /// A pod that an earlier kubelet admitted is not rejected.
    fn check_assignment(
        &mut self,
        pod: &Pod,
        is_new: bool,
        result: Result<(), AssignmentError>,
        (reason, consequence): (&str, &str),
    ) -> Result<(), Step> {
        match result {
            Ok(()) => Ok(()),
            Err(AssignmentError::Busy) => Err(Step::Wait(TERMINATION_POLL)),
            Err(AssignmentError::Checkpoint(error)) => {
                self.context.events.pod(pod, true, reason, &error);
                Err(Step::Failed)
            }
            Err(AssignmentError::Rejected(verdict)) if is_new => {
                self.reject(pod, &verdict.reason, &verdict.message);
                Err(Step::Again)
            }
            Err(AssignmentError::Rejected(verdict)) => {
                let message = format!("The pod keeps running, but {consequence}: {}", verdict.message);
                self.context.events.pod(pod, true, reason, &message);
                Ok(())
            }
        }
    }

    async fn align(&mut self, topology: &TopologyManager, pod: &Pod) -> Result<Affinities, Step> {
        let (context, uid) = (self.context.clone(), spec::uid(pod));
        // An attempt that was cut off may have left a part, which need not fit what is free now.
        let released =
            context.release_assignments(|it| it == uid).and(device_plugin::release(&context, uid).await);
        if let Err(error) = released {
            context.events.pod(pod, true, "FailedToAlign", &error);
            return Err(Step::Failed);
        }
        if let Some(why) = device_plugin::reason_to_wait(&context, pod) {
            context.events.pod(pod, true, WAITING, &format!("Waiting for devices: {why}"));
            return Err(Step::Wait(RETRY));
        }
        self.place(topology, pod, false).map_err(|_| match self.place(topology, pod, true) {
            Ok(_) => Step::Wait(TERMINATION_POLL),
            Err(verdict) => {
                self.reject(pod, &verdict.reason, &verdict.message);
                Step::Again
            }
        })
    }

    /// For a pod that an earlier kubelet admitted, perhaps with other policies. What it lacks joins what it has.
    fn realign(&self, topology: &TopologyManager, pod: &Pod) -> Affinities {
        let (context, uid) = (&self.context, spec::uid(pod));
        let held = |container: &Container| {
            let name = &container.name;
            let blocks = context.memory.iter().flat_map(|memory| memory.blocks(uid, name));
            let devices =
                context.devices.plugins.container_devices(uid, name).into_iter().map(|it| it.numa_node);
            let nodes = Nodes::of(
                blocks.flat_map(|it| it.nodes.ids()).chain(devices).chain(context.cpus.numa_nodes(uid, name)),
            );
            (nodes.count() > 0).then(|| (name.clone(), nodes))
        };
        let affinities = ordered::btree_map(spec::in_start_order(pod).filter_map(held));
        if !affinities.is_empty() || !resources::has_exclusive_resources(pod) {
            return affinities;
        }
        self.place(topology, pod, false).unwrap_or_else(|verdict| {
            let message = format!("The pod keeps running, but is not aligned: {}", verdict.message);
            context.events.pod(pod, true, "FailedToAlign", &message);
            affinities
        })
    }

    /// With `ignores_leaving`, as if the pods that are terminating were gone.
    fn place(
        &self,
        topology: &TopologyManager,
        pod: &Pod,
        ignores_leaving: bool,
    ) -> Result<Affinities, Verdict> {
        let (context, ignored) = (&self.context, |uid: &str| ignores_leaving && self.is_leaving(uid));
        let mut cpus = context.cpus.draft(pod, ignored);
        let mut memory = context.memory.as_ref().map(|memory| memory.draft(pod, ignored));
        let mut devices = device_plugin::draft(context, pod, ignores_leaving);
        let mut drafts: Vec<&mut dyn Draft> = vec![&mut devices];
        drafts.extend(cpus.as_mut().map(|it| it as &mut dyn Draft));
        drafts.extend(memory.as_mut().map(|it| it as &mut dyn Draft));
        topology.place(pod, &mut drafts)
    }
}
