//! The conditions of a pod, in the kubelet's order and words. Pure.

use api::core::v1::{Pod, PodCondition, PodStatus};
use api::meta::v1::Time;
use jiff::Timestamp;
use kinds::pod::resources::is_sidecar;

/// Why a condition does not hold: its reason and message.
type Obstacle = Option<(&'static str, Option<String>)>;

/// The conditions for a status whose phase and containers are up to date. Those of other writers are kept.
pub(crate) fn conditions(pod: &Pod, status: &PodStatus, now: Timestamp) -> Vec<PodCondition> {
    let old = status.conditions.as_deref().unwrap_or_default();
    let ended: Obstacle = match status.phase.as_deref() {
        Some("Succeeded") => Some(("PodCompleted", None)),
        Some("Failed") => Some(("PodFailed", None)),
        _ => None,
    };
    let containers = ended.clone().or_else(|| unready_containers(pod, status));
    let own: [(&str, Obstacle); 5] = [
        (
            "PodReadyToStartContainers",
            ended.map(|_| ("PodSandboxNotReady", Some("pod sandbox is not ready".into()))),
        ),
        ("Initialized", None),
        ("Ready", containers.clone().or_else(|| closed_gates(pod, old))),
        ("ContainersReady", containers),
        ("PodScheduled", None),
    ];
    let is_own = |condition: &&PodCondition| own.iter().any(|(kind, _)| *kind == condition.type_);
    let mut all: Vec<PodCondition> = old.iter().filter(|condition| !is_own(condition)).cloned().collect();
    for (kind, obstacle) in own {
        let value = if obstacle.is_none() { "True" } else { "False" };
        let unchanged = old.iter().find(|condition| condition.type_ == kind && condition.status == value);
        let has_completed = kind == "Initialized" && status.phase.as_deref() == Some("Succeeded");
        let (reason, message) = obstacle.unwrap_or((if has_completed { "PodCompleted" } else { "" }, None));
        all.push(PodCondition {
            type_: kind.into(),
            status: value.into(),
            reason: (!reason.is_empty()).then(|| reason.into()),
            message,
            last_probe_time: None,
            last_transition_time: unchanged
                .and_then(|old| old.last_transition_time.clone())
                .or(Some(Time(now))),
            observed_generation: pod.metadata.generation,
        });
    }
    all
}

fn unready_containers(pod: &Pod, status: &PodStatus) -> Obstacle {
    let init = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    let sidecars = init.zip(status.init_container_statuses.iter().flatten());
    let sidecars = sidecars.filter(|(container, _)| is_sidecar(container)).map(|(_, status)| status);
    let all = sidecars.chain(status.container_statuses.iter().flatten());
    let names: Vec<&str> = all.filter(|status| !status.ready).map(|status| status.name.as_str()).collect();
    let message = format!("containers with unready status: [{}]", names.join(" "));
    (!names.is_empty()).then_some(("ContainersNotReady", Some(message)))
}

fn closed_gates(pod: &Pod, conditions: &[PodCondition]) -> Obstacle {
    let gates = pod.spec.iter().flat_map(|spec| spec.readiness_gates.iter().flatten());
    let message = |name: &String| match conditions.iter().find(|condition| condition.type_ == *name) {
        None => Some(format!("corresponding condition of pod readiness gate {name:?} does not exist.")),
        Some(gate) if gate.status == "True" => None,
        Some(gate) => {
            Some(format!("the status of pod readiness gate {name:?} is not \"True\", but {}", gate.status))
        }
    };
    let messages: Vec<String> = gates.filter_map(|gate| message(&gate.condition_type)).collect();
    (!messages.is_empty()).then(|| ("ReadinessGatesNotReady", Some(messages.join(", "))))
}
