//! The worker's cgroup settings: the pod's cgroup, and the limits of a new container.

use api::core::v1::{Container, Pod};
use cri::v1;

use super::Worker;
use crate::cm::cgroups;
use crate::pod::{resources, spec};

impl Worker {
    /// Creates the pod's cgroup with its limits, unless it exists.
    pub(super) async fn ensure_cgroup(&self, pod: &Pod) -> Result<(), String> {
        let context = &self.context;
        let group = context.cgroups.tree().pod(pod);
        let Some(files) = context.cgroups.files().filter(|files| !files.exists(&group)) else {
            return Ok(());
        };
        let created =
            context.cgroups.create(&group, &cgroups::pod_resources(pod, context.limits_pod_cpu(pod))).await;
        let Err(error) = created.and_then(|()| context.huge_pages.limit_pod(files, &group, pod)) else {
            return Ok(());
        };
        // The next sync would take it for complete. This fails if it has processes.
        let _ = files.remove(&group);
        let message = format!("unable to ensure pod container exists: {error}");
        context.events.pod(pod, true, "FailedCreatePodContainer", &message);
        Err(message)
    }

    /// Adapts a new container's limits to the node, and reports those that the node cannot enforce.
    pub(super) fn fit_new_container(
        &self,
        pod: &Pod,
        container: &Container,
        config: &mut v1::ContainerConfig,
    ) {
        let context = &self.context;
        let huge_pages =
            context.huge_pages.container_limits(pod, container).iter().any(|size| size.limit > 0);
        let has_limit = |name: &str| resources::limit_in(pod, container, name) > 0;
        for (name, is_set) in
            [("cpu", has_limit("cpu")), ("memory", has_limit("memory")), ("hugetlb", huge_pages)]
        {
            if is_set && !context.cgroups.has_controller(name) {
                let message =
                    format!("The {name} limit is not enforced: the node lacks that cgroup controller");
                context.events.container(pod, &container.name, true, "LimitNotEnforced", &message);
            }
        }
        if let Some(limits) = config.linux.as_mut().and_then(|linux| linux.resources.as_mut()) {
            context.fit_resources(pod, container, limits);
            // From here on, only `cpus::reconcile` changes the cpuset.
            limits.cpuset_cpus = context.cpus.cpuset(spec::uid(pod), &container.name).unwrap_or_default();
        }
    }
}
