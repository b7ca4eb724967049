//! The worker's part of in-place resize: allocates resources and applies them to running containers.

use std::sync::Arc;

use api::core::v1::Pod;

use super::Worker;
use crate::cm::{cgroups, memory_qos, swap};
use crate::images::describe;
use crate::pod::resize::{self, PendingResize, ResizeState, Update};
use crate::pod::runtime_state::PodRuntimeState;
use crate::pod::{container, resources, spec};

impl Worker {
    /// Tries to allocate the desired resources, and returns the pod with its allocated resources.
    pub(super) fn allocate(&mut self, pod: &Arc<Pod>) -> Arc<Pod> {
        let (context, uid) = (self.context.clone(), spec::uid(pod));
        let requests = |pod: &Pod| {
            let total = resources::total(pod);
            [total.cpu_request, total.memory_request]
        };
        let resizing = self.resizing.get_or_insert_with(|| ResizeState::of(pod));
        let desired = resize::desired(pod);
        if resizing.allocated == desired {
            resizing.pending = None;
            return pod.clone();
        }
        let generation = pod.metadata.generation;
        let [cpu, memory, _] = context.allocatable;
        let before = resize::with(pod, &resizing.allocated);
        let forbidden = swap::forbids_resize(context.swap_behavior(), &before, pod)
            .or_else(|| context.cpus.forbids_resize(&before, pod))
            .or_else(|| context.memory.as_ref()?.forbids_resize(&before, pod))
            .map(str::to_owned)
            .or_else(|| {
                let mut containers = spec::init_containers(pod).iter().chain(&spec::spec(pod).containers);
                containers.find_map(|container| context.unenforceable_limit(pod, container))
            });
        let granted = match forbidden {
            Some(why) => Err(("Infeasible", why)),
            None => {
                let fits = context.allocations.resize(uid, requests(pod), [cpu, memory], &self.wake);
                fits.map_err(|short| ("Deferred", short))
            }
        };
        match granted {
            Ok(()) => {
                resizing.allocated = desired;
                resizing.pending = None;
                resizing.in_progress = Some((generation, None));
                let message = resize::message("started", pod, generation, None);
                context.events.pod(pod, false, "ResizeStarted", &message);
                pod.clone()
            }
            Err((reason, message)) => {
                if resizing.pending.as_ref().is_none_or(|condition| condition.generation != generation) {
                    let summary = resize::message(reason, pod, generation, Some(&message));
                    context.events.pod(pod, true, &format!("Resize{reason}"), &summary);
                }
                resizing.pending = Some(PendingResize { reason, message, generation });
                before
            }
        }
    }

    /// Updates whether a resize is in progress, and records an event when it completes.
    pub(super) fn track_resize(&mut self, pod: &Pod, observed: &PodRuntimeState) {
        let Some(resizing) = &mut self.resizing else { return };
        resizing.adopt(pod, observed);
        if resizing.differs(pod, observed) {
            resizing.in_progress.get_or_insert((pod.metadata.generation, None));
        } else if let Some((generation, _)) = resizing.in_progress.take() {
            let message = resize::message("completed", pod, generation, None);
            self.context.events.pod(pod, false, "ResizeCompleted", &message);
        }
    }

    /// Applies the allocated resources to running containers and to the pod's cgroup.
    pub(super) async fn resize(&mut self, pod: &Arc<Pod>, updates: &[Update]) -> Result<(), String> {
        let resized = self.try_resize(pod, updates).await;
        if let (Err(error), Some(resizing)) = (&resized, &mut self.resizing) {
            let (generation, condition) = resizing.in_progress.get_or_insert((pod.metadata.generation, None));
            if condition.as_ref().is_none_or(|condition| resize::is_other_error(condition, error)) {
                *condition = Some(error.clone());
                let message = resize::message("error", pod, *generation, Some(error));
                self.context.events.pod(pod, true, "ResizeError", &message);
            }
        }
        resized
    }

    async fn try_resize(&mut self, pod: &Arc<Pod>, updates: &[Update]) -> Result<(), String> {
        let context = self.context.clone();
        let Some(resizing) = &mut self.resizing else { return Ok(()) };
        let (cpu_period, pod_cpu_period) = (context.config.cpu_period(), context.pod_cpu_period(pod));
        let manager = &context.cgroups;
        let group = manager.tree().pod(pod);
        let check = |whose: &str, group: &str, limit: Option<i64>| {
            let usage = limit.and_then(|_| manager.stats(group));
            limit
                .zip(usage)
                .map_or(Ok(()), |(limit, stats)| resize::check_memory(whose, limit, stats.memory_usage))
        };
        let to = resources::total(pod);
        let from = resizing.group.unwrap_or(to);
        let meanwhile = cgroups::widest(from, to);
        manager.set(&group, &cgroups::resized(meanwhile, pod_cpu_period)).await?;
        resizing.group = Some(meanwhile);
        let less =
            resize::lowered(from.memory_limit.unwrap_or_default(), to.memory_limit.unwrap_or_default());
        check("pod", &group, less)?;
        for update in updates {
            let whose = format!("container {:?}", update.name);
            check(&whose, &manager.container(&group, &update.id), update.less_memory)?;
        }
        for update in updates {
            let Some(container) = spec::container(pod, &update.name) else { continue };
            let mut limits = container::linux_resources(pod, &container, cpu_period, context.machine.memory);
            context.fit_resources(pod, &container, &mut limits);
            if manager.has_memory_thresholds {
                // An earlier size or configuration may have set one.
                limits.unified.entry(memory_qos::HIGH.into()).or_insert_with(|| memory_qos::UNLIMITED.into());
            }
            let client = &context.runtime.client;
            client.update_container_resources(&update.id, limits).await.map_err(|e| describe(&e))?;
            resizing.note(pod, &container);
        }
        manager.set(&group, &cgroups::resized(to, pod_cpu_period)).await?;
        manager.set_memory_thresholds(&group, manager.memory_thresholds(pod).after_resize()).await?;
        resizing.note_pod(pod);
        Ok(())
    }
}
