//! Swap limits of containers (KEP-2400).

use api::core::v1::{Container, Pod};
use cri::v1::LinuxContainerResources;
use linux::cgroup::Version;

use crate::pod::{resources, spec};

/// `memorySwap.swapBehavior`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SwapBehavior {
    #[default]
    NoSwap,
    /// A container of a Burstable pod gets the same fraction of the node's swap as it requests of the node's
    /// memory.
    LimitedSwap,
}

fn may_swap(behavior: SwapBehavior, pod: &Pod, container: &Container) -> bool {
    behavior == SwapBehavior::LimitedSwap
        && resources::qos_class(pod) == "Burstable"
        && !spec::is_critical(pod)
        && resources::request(container, "memory") != resources::limit(container, "memory")
}

/// Upstream's reason to refuse a resize: it changes the memory request, and with it the swap limit, of a
/// container that is not restarted for that.
pub fn forbids_resize(behavior: SwapBehavior, allocated: &Pod, desired: &Pod) -> Option<&'static str> {
    let containers = |pod| spec::init_containers(pod).iter().chain(&spec::spec(pod).containers);
    let is_forbidden = |(old, new): (&Container, &Container)| {
        let mut policies = old.resize_policy.iter().flatten();
        resources::request(old, "memory") != resources::request(new, "memory")
            && !policies.any(|p| p.resource_name == "memory" && p.restart_policy == "RestartContainer")
            && (may_swap(behavior, allocated, old) || may_swap(behavior, desired, new))
    };
    let mut pairs = containers(allocated).zip(containers(desired));
    pairs.any(is_forbidden).then_some("In-place resize of containers with swap is not supported.")
}

/// Bytes of swap for a container, on a node with `memory` and `swap` bytes.
pub fn allowance(behavior: SwapBehavior, pod: &Pod, container: &Container, memory: i64, swap: u64) -> u64 {
    let request = resources::request(container, "memory");
    if !may_swap(behavior, pod, container) || !(1..=memory).contains(&request) {
        return 0;
    }
    u64::try_from(i128::from(swap) * i128::from(request) / i128::from(memory)).unwrap_or_default()
}

/// Applies the swap limit. cgroup v1 limits only memory and swap together, so there a container without a
/// memory limit may swap.
pub fn restrict(resources: &mut LinuxContainerResources, version: Version, allowance: u64) {
    match version {
        Version::V1 => resources.memory_swap_limit_in_bytes = resources.memory_limit_in_bytes,
        Version::V2 => drop(resources.unified.insert("memory.swap.max".into(), allowance.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    #[test]
    fn only_burstable_containers_with_headroom_swap() {
        use SwapBehavior::{LimitedSwap, NoSwap};
        for (behavior, priority, resources, expect) in [
            (LimitedSwap, 0, json!({"requests": {"memory": "250"}}), 100),
            (LimitedSwap, 0, json!({"requests": {"memory": "250"}, "limits": {"memory": "500"}}), 100),
            (NoSwap, 0, json!({"requests": {"memory": "250"}}), 0),
            (LimitedSwap, spec::CRITICAL, json!({"requests": {"memory": "250"}}), 0),
            (LimitedSwap, 0, json!({"requests": {"memory": "250"}, "limits": {"memory": "250"}}), 0),
            (LimitedSwap, 0, json!({"requests": {"memory": "1001"}}), 0),
            (LimitedSwap, 0, json!({"requests": {"cpu": "1"}}), 0),
            (LimitedSwap, 0, json!({}), 0),
        ] {
            let spec = json!({"priority": priority, "containers": [{"name": "c", "resources": resources}]});
            let pod: Pod = tree::from_value(json!({"metadata": {}, "spec": spec})).expect("a pod");
            let container = &spec::spec(&pod).containers[0];
            assert_eq!(allowance(behavior, &pod, container, 1000, 400), expect, "{container:?}");
        }
    }

    #[test]
    fn a_swap_limit_changes_only_with_a_restart() {
        use SwapBehavior::{LimitedSwap, NoSwap};
        let pod = |[request, limit]: [&str; 2], policy: &str| -> Pod {
            let container = json!({"name": "c", "resizePolicy": [{"resourceName": "memory", "restartPolicy": policy}],
                "resources": {"requests": {"memory": request}, "limits": {"memory": limit}}});
            tree::from_value(json!({"spec": {"containers": [container]}})).expect("a pod")
        };
        for (behavior, policy, old, new, expect) in [
            (LimitedSwap, "NotRequired", ["1", "3"], ["2", "3"], true),
            (LimitedSwap, "NotRequired", ["3", "3"], ["2", "3"], true),
            (LimitedSwap, "NotRequired", ["1", "3"], ["1", "4"], false),
            (LimitedSwap, "NotRequired", ["3", "3"], ["4", "4"], false),
            (LimitedSwap, "RestartContainer", ["1", "3"], ["2", "3"], false),
            (NoSwap, "NotRequired", ["1", "3"], ["2", "3"], false),
        ] {
            let why = forbids_resize(behavior, &pod(old, policy), &pod(new, policy));
            assert_eq!(why.is_some(), expect, "{behavior:?} {policy} {old:?} {new:?}");
        }
    }

    #[test]
    fn each_version_has_its_setting() {
        let mut limits = LinuxContainerResources { memory_limit_in_bytes: 9, ..Default::default() };
        restrict(&mut limits, Version::V2, 0);
        assert_eq!((limits.unified["memory.swap.max"].as_str(), limits.memory_swap_limit_in_bytes), ("0", 0));
        restrict(&mut limits, Version::V1, 5);
        assert_eq!(limits.memory_swap_limit_in_bytes, 9);
    }
}
