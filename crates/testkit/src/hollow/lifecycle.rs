//! The lifecycle of a pod on a hollow node: its next step, and the status to report. Pure.
//!
//! Containers run nothing. One whose command is `false` fails as soon as it starts. If the restart policy is
//! not `Always`, all others succeed after a moment. The rest run until the pod is deleted. `sleep 5` delays a
//! pod's readiness and its success by five seconds each. A pod that sets a sysctl is rejected.

use std::time::Duration;

use api::core::v1::{Container, Pod};
use jiff::Timestamp;
use tree::{Value, json};

/// A pod's steps, in order. Some may be skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// From Pending to Failed, at once.
    Reject,
    /// From Pending to Running and Ready.
    Start,
    /// Its containers exit.
    Finish,
    /// The pod was deleted: its containers stop, and the object is removed.
    Stop,
}

/// Exit codes of a container that got SIGTERM, and of `false`.
const EXIT_TERMINATED: i32 = 143;
const EXIT_FAILED: i32 = 1;

/// The next step; none if only an event can change something.
pub fn next(pod: &Pod) -> Option<Step> {
    if pod.metadata.deletion_timestamp.is_some() {
        return Some(Step::Stop);
    }
    let ends = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref()) != Some("Always");
    match phase(pod) {
        "" | "Pending" if is_rejected(pod) => Some(Step::Reject),
        "" | "Pending" => Some(Step::Start),
        "Running" if ends => Some(Step::Finish),
        // The node was considered unreachable, and a controller marked its pods as not ready.
        "Running" if !is_ready(pod) => Some(Step::Start),
        _ => None,
    }
}

/// Whether the pod sets a sysctl, of which a hollow node allows none.
pub fn is_rejected(pod: &Pod) -> bool {
    let sysctls = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.sysctls.as_ref());
    sysctls.is_some_and(|sysctls| !sysctls.is_empty())
}

/// How long a step takes, with jitter from the pod's UID so that a node's pods do not all change at once.
pub fn duration_of(step: Step, pod: &Pod) -> Duration {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let spread = uid.bytes().fold(0u64, |sum, byte| (sum * 31 + u64::from(byte)) % 1000);
    let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0).max(0).unsigned_abs();
    match step {
        Step::Reject => Duration::from_millis(10),
        Step::Start => Duration::from_millis(300 + spread) + pause(pod),
        Step::Finish => Duration::from_millis(1500 + spread) + pause(pod),
        Step::Stop => Duration::from_millis((200 + spread / 2).min(grace * 1000)),
    }
}

/// The `sleep` duration of the pod's first container.
fn pause(pod: &Pod) -> Duration {
    let command = pod.spec.iter().flat_map(|spec| &spec.containers).find_map(|c| c.command.as_deref());
    match command {
        Some([program, seconds]) if program == "sleep" => {
            Duration::from_secs(seconds.parse().unwrap_or_default())
        }
        _ => Duration::ZERO,
    }
}

/// Whether a step is reported to the API server. A stop is not, if the containers never started or have
/// already exited.
pub fn is_reported(step: Step, pod: &Pod) -> bool {
    step != Step::Stop || phase(pod) == "Running"
}

/// A strategic merge patch of the pod's status after a step.
///
/// # Parameters
/// - `host`, `address`: the node IP and the pod IP
pub fn status(pod: &Pod, step: Step, now: Timestamp, host: &str, address: &str) -> Value {
    if step == Step::Reject {
        let status = json!({"phase": "Failed", "reason": "SysctlForbidden", "message": "Pod was rejected"});
        return json!({"metadata": {"uid": pod.metadata.uid}, "status": status});
    }
    let now = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let failed = step == Step::Stop || containers.clone().any(fails);
    let phase = match (step, failed) {
        (Step::Start, _) => "Running",
        (_, true) => "Failed",
        (_, false) => "Succeeded",
    };
    let running = step == Step::Start;
    let condition = |kind: &str, holds: bool| {
        let mut condition = json!({
            "type": kind,
            "status": if holds { "True" } else { "False" },
            "lastProbeTime": null,
            "lastTransitionTime": now,
            "observedGeneration": pod.metadata.generation,
        });
        if !running && kind != "PodReadyToStartContainers" && kind != "PodScheduled" {
            condition["reason"] = (if failed { "PodFailed" } else { "PodCompleted" }).into();
        }
        condition
    };
    let mut status = json!({
        "observedGeneration": pod.metadata.generation,
        "phase": phase,
        "hostIP": host,
        "hostIPs": [{"ip": host}],
        "podIP": address,
        "podIPs": [{"ip": address}],
        "conditions": [
            condition("PodReadyToStartContainers", running),
            condition("Initialized", true),
            condition("Ready", running),
            condition("ContainersReady", running),
            condition("PodScheduled", true),
        ],
        "containerStatuses":
            containers.map(|container| container_status(pod, container, step, &now)).collect::<Vec<_>>(),
    });
    if running {
        status["startTime"] = now.into();
    }
    json!({"metadata": {"uid": pod.metadata.uid}, "status": status})
}

fn container_status(pod: &Pod, container: &Container, step: Step, now: &str) -> Value {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let id = format!("hollow://{uid}/{}", container.name);
    let image = container.image.as_deref().unwrap_or_default();
    let running = step == Step::Start;
    let code = match step {
        Step::Stop => EXIT_TERMINATED,
        _ if fails(container) => EXIT_FAILED,
        _ => 0,
    };
    let state = if running {
        json!({"running": {"startedAt": now}})
    } else {
        let reason = if code == 0 { "Completed" } else { "Error" };
        let ended = json!({"exitCode": code, "reason": reason, "finishedAt": now, "startedAt": now, "containerID": id});
        json!({"running": null, "terminated": ended})
    };
    json!({
        "name": container.name,
        "image": image,
        "imageID": format!("hollow/{image}"),
        "containerID": id,
        "ready": running,
        "started": running,
        "restartCount": 0,
        "state": state,
        "lastState": {},
    })
}

pub(super) fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

fn fails(container: &Container) -> bool {
    container.command.as_ref().is_some_and(|words| words.iter().map(String::as_str).eq(["false"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(phase: &str, restart: &str, command: &str, deleted: bool) -> Pod {
        let (phase, ready) =
            phase.split_once(", not ready").map_or((phase, "True"), |(phase, _)| (phase, "False"));
        let deleted = deleted.then_some("2026-01-01T00:00:00Z");
        tree::from_value(json!({
            "metadata": {"name": "p", "uid": "u", "generation": 2, "deletionTimestamp": deleted},
            "spec": {"restartPolicy": restart, "containers": [{"name": "c", "command": [command]}]},
            "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]},
        }))
        .unwrap()
    }

    #[test]
    fn steps() {
        for (phase, restart, deleted, expect, expect_reported) in [
            ("Pending", "Always", false, Some(Step::Start), true),
            ("Pending", "Never", false, Some(Step::Start), true),
            ("Running", "Always", false, None, true),
            ("Running, not ready", "Always", false, Some(Step::Start), true),
            ("Running", "Never", false, Some(Step::Finish), true),
            ("Running", "OnFailure", false, Some(Step::Finish), true),
            ("Succeeded", "Never", false, None, true),
            ("Pending", "Always", true, Some(Step::Stop), false),
            ("Running", "Always", true, Some(Step::Stop), true),
            ("Failed", "Never", true, Some(Step::Stop), false),
        ] {
            let pod = pod(phase, restart, "true", deleted);
            assert_eq!(next(&pod), expect, "{phase} {restart} {deleted}");
            assert!(
                expect.is_none_or(|step| is_reported(step, &pod) == expect_reported),
                "{phase} {restart} {deleted}"
            );
        }
    }

    #[test]
    fn statuses() {
        for (step, command, phase, ready, code) in [
            (Step::Start, "false", "Running", "True", None),
            (Step::Finish, "true", "Succeeded", "False", Some(0)),
            (Step::Finish, "false", "Failed", "False", Some(1)),
            (Step::Stop, "true", "Failed", "False", Some(143)),
        ] {
            let patch = status(&pod("", "Never", command, false), step, Timestamp::UNIX_EPOCH, "h", "a");
            let at = |path: &str| patch.pointer(path).cloned().unwrap_or_default();
            assert_eq!(at("/status/phase"), phase, "{step:?} {command}");
            assert_eq!(at("/status/conditions/2/status"), ready, "{step:?} {command}");
            let ended = at("/status/containerStatuses/0/state/terminated/exitCode");
            assert_eq!(ended.as_i64(), code, "{step:?} {command}");
        }
    }
}
