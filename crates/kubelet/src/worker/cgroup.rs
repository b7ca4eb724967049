//! The worker's cgroup settings: the pod's cgroup, and the limits of a new container.

use api::core::v1::{Container, Pod};
use cri::v1;
use linux::cgroup::{Cgroups, Resources};

use super::Worker;
use crate::cm::cgroups;
use crate::cm::memory_qos::MemoryThresholds;
use crate::pod::spec;

impl Worker {
    /// Creates the pod's cgroup with its limits, unless it exists.
    pub(super) async fn ensure_cgroup(&self, pod: &Pod) -> Result<(), String> {
        let context = &self.context;
        let group = context.cgroups.tree().pod(pod);
        let Some(files) = context.cgroups.files() else { return Ok(()) };
        if files.exists(&group) {
            self.update_pids_limit(files, &group).await;
            return Ok(());
        }
        let limits = Resources {
            pids_limit: Some(context.cgroups.pod_pids_limit),
            ..cgroups::pod_resources(pod, context.pod_cpu_period(pod))
        };
        let created = async {
            context.cgroups.create(&group, &limits).await?;
            let thresholds = context.cgroups.memory_thresholds(pod);
            if thresholds != MemoryThresholds::default() {
                context.cgroups.set_memory_thresholds(&group, thresholds).await?;
            }
            context.huge_pages.limit_pod(files, &group, pod)
        };
        let Err(error) = created.await else { return Ok(()) };
        // The next sync would take it for complete. This fails if it has processes.
        let _ = files.remove(&group);
        let message = format!("unable to ensure pod container exists: {error}");
        context.events.pod(pod, true, "FailedCreatePodContainer", &message);
        Err(message)
    }

    /// A pod that was started under another setting gets the current PID limit, without a restart.
    async fn update_pids_limit(&self, files: &Cgroups, group: &str) {
        let manager = &self.context.cgroups;
        let Ok(directory) = files.directory("pids", group) else { return };
        let Ok(current) = std::fs::read_to_string(directory.join("pids.max")) else { return };
        // No limit reads as `max`.
        if current.trim().parse().unwrap_or(-1) == manager.pod_pids_limit {
            return;
        }
        let limits = Resources { pids_limit: Some(manager.pod_pids_limit), ..Resources::default() };
        if let Err(error) = manager.set(group, &limits).await {
            tracing::warn!(group, "setting the PID limit: {error}");
        }
    }

    /// Adapts a new container's limits to the node.
    pub(super) fn fit_new_container(
        &self,
        pod: &Pod,
        container: &Container,
        config: &mut v1::ContainerConfig,
    ) {
        let context = &self.context;
        if let Some(limits) = config.linux.as_mut().and_then(|linux| linux.resources.as_mut()) {
            context.fit_resources(pod, container, limits);
            // From here on, only `cpus::reconcile` changes the cpuset.
            limits.cpuset_cpus = context.cpus.cpuset(spec::uid(pod), &container.name).unwrap_or_default();
            if let Some(memory) = &context.memory {
                limits.cpuset_mems = memory.cpuset(spec::uid(pod), &container.name).unwrap_or_default();
                if let Err(error) = memory.release_before(pod, &container.name) {
                    tracing::warn!("releasing the memory of init containers: {error}");
                }
            }
        }
    }
}
