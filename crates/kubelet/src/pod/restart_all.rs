//! The restart rule `RestartAllContainers` (KEP-5532): one container's exit restarts all containers of its
//! pod. The sandbox and the volumes are kept. The containers are removed from the runtime, so that the
//! ordinary plan sees a pod that has not started. A condition shows that the removal is in progress.

use api::core::v1::{Container, ContainerState, ContainerStateTerminated, Pod, PodCondition, PodStatus};
use ordered::StableSort;

use super::runtime_state::{Container as RuntimeContainer, PodRuntimeState, State};
use super::spec;

/// The feature that a node declares, so that such pods can be scheduled to it.
pub const FEATURE: &str = "RestartAllContainersOnContainerExits";
/// The reason in a container's waiting state and in its last termination state.
pub const REASON: &str = "RestartingAllContainers";
pub const MESSAGE: &str = "The container was removed, to be restarted with all others of its pod";
const ACTION: &str = "RestartAllContainers";
const CONDITION: &str = "AllContainersRestarting";

/// The affected containers. Ephemeral containers are excluded.
fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    spec::init_containers(pod).iter().chain(&spec::spec(pod).containers)
}

/// Whether this container has a rule that restarts all containers.
pub fn has_rule(container: &Container) -> bool {
    container.restart_policy_rules.iter().flatten().any(|rule| rule.action == ACTION)
}

fn is_cause(container: &Container, seen: &RuntimeContainer) -> bool {
    seen.state == State::Exited && spec::restart_action(container, seen.exit_code) == Some(ACTION)
}

pub fn is_under_way(status: &PodStatus) -> bool {
    status.conditions.iter().flatten().any(|c| c.type_ == CONDITION && c.status == "True")
}

/// The containers to remove. Those that triggered the restart come last, so that an interrupted kubelet finds
/// them again.
pub fn to_remove<'a>(pod: &Pod, observed: &'a PodRuntimeState) -> Vec<&'a RuntimeContainer> {
    let mut all = Vec::new();
    for container in containers(pod) {
        let lives = observed.containers.iter().filter(|seen| seen.name == container.name);
        all.extend(lives.map(|seen| (is_cause(container, seen), seen)));
    }
    all.stable_sort_by_key(|(cause, seen)| (*cause, seen.created_at));
    all.into_iter().map(|(_, seen)| seen).collect()
}

/// The condition, for a pod that has such a rule.
pub fn condition(
    pod: &Pod,
    observed: &PodRuntimeState,
    old: &PodStatus,
    phase: &str,
) -> Option<PodCondition> {
    if !containers(pod).any(has_rule) {
        return None;
    }
    let begun = is_under_way(old);
    let due = pod.metadata.deletion_timestamp.is_none()
        && containers(pod)
            .any(|c| observed.container(&c.name).is_some_and(|seen| begun || is_cause(c, seen)));
    let (holds, reason) = match phase {
        "Succeeded" => (false, Some("PodCompleted")),
        "Failed" => (false, Some("PodFailed")),
        _ => (due, due.then_some("RestartAllContainersStarted")),
    };
    Some(PodCondition {
        type_: CONDITION.into(),
        status: if holds { "True" } else { "False" }.into(),
        reason: reason.map(str::to_owned),
        message: holds.then(|| "container exited with restart policy rule".to_owned()),
        ..PodCondition::default()
    })
}

/// The last state of a container that has been removed.
pub fn removed() -> ContainerState {
    let ended = ContainerStateTerminated {
        reason: Some(REASON.into()),
        message: Some(MESSAGE.into()),
        exit_code: 137,
        ..ContainerStateTerminated::default()
    };
    ContainerState { terminated: Some(ended), ..ContainerState::default() }
}

/// Whether the container was removed for such a restart. It then runs again regardless of its restart policy.
pub fn was_removed(ended: &ContainerStateTerminated) -> bool {
    ended.reason.as_deref() == Some(REASON)
}
