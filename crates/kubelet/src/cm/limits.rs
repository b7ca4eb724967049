//! Which limits a node can enforce, and the PID limit of its pods.
//!
//! **Invariant.** No container starts with a limit that the node cannot enforce.

use api::core::v1::{Container, Pod};

use crate::pod::resources;

/// The largest value that the kernel accepts in `pids.max`.
const PID_MAX_LIMIT: i64 = 1 << 22;

/// The `pids.max` of each pod; -1 for none. By default a pod may use half of the machine's processes and
/// threads. A fixed number would be too low for a large database, or too high for a small machine.
pub fn pod_pids_limit(configured: Option<i64>, machine_tasks: Option<u64>) -> i64 {
    let half = machine_tasks.and_then(|tasks| i64::try_from(tasks / 2).ok());
    configured.or(half).filter(|limit| *limit > 0).map_or(-1, |limit| limit.min(PID_MAX_LIMIT))
}

/// The cgroup controllers that the limits in a container's spec need.
pub fn needed_controllers(pod: &Pod, container: &Container, enforce_cpu_limits: bool) -> Vec<&'static str> {
    let has_limit = |name: &str| resources::limit_in(pod, container, name) > 0;
    let of_pod = crate::pod::spec::spec(pod).resources.as_ref();
    let limits = container.resources.iter().chain(of_pod).filter_map(|resources| resources.limits.as_ref());
    let has_huge_pages = limits.flatten().any(|(name, _)| name.starts_with("hugepages-") && has_limit(name));
    let needs = [
        ("memory", has_limit("memory")),
        ("cpu", enforce_cpu_limits && has_limit("cpu")),
        ("hugetlb", has_huge_pages),
    ];
    needs.into_iter().filter(|(_, is_needed)| *is_needed).map(|(name, _)| name).collect()
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn a_pod_gets_half_of_the_machines_pids_unless_a_limit_is_set() {
        for (configured, machine, expect) in [
            (None, Some(32_768), 16_384),
            (None, None, -1),
            (Some(100), Some(32_768), 100),
            (Some(0), Some(32_768), -1),
            (Some(-1), Some(32_768), -1),
            (Some(i64::MAX), Some(32_768), PID_MAX_LIMIT),
        ] {
            assert_eq!(pod_pids_limit(configured, machine), expect, "{configured:?} {machine:?}");
        }
    }

    #[test]
    fn each_limit_needs_its_controller() {
        for (own, of_pod, enforce_cpu_limits, expect) in [
            (json!({"requests": {"memory": "1Gi", "cpu": "1"}}), json!({}), true, ""),
            (json!({"limits": {"memory": "1Gi", "cpu": "1"}}), json!({}), true, "memory cpu"),
            (json!({"limits": {"cpu": "1"}}), json!({}), false, ""),
            (json!({}), json!({"limits": {"memory": "1Gi"}}), true, "memory"),
            (json!({"limits": {"hugepages-2Mi": "2Mi"}}), json!({}), true, "hugetlb"),
            (json!({"limits": {"hugepages-2Mi": "0"}}), json!({}), true, ""),
        ] {
            let pod = json!({"spec": {"resources": of_pod, "containers": [{"name": "c", "resources": own}]}});
            let pod: Pod = tree::from_value(pod).expect("a pod");
            let container = &crate::pod::spec::spec(&pod).containers[0];
            assert_eq!(needed_controllers(&pod, container, enforce_cpu_limits).join(" "), expect);
        }
    }
}
