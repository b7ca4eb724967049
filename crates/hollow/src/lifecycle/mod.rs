//! The lifecycle of a pod on a hollow node: the next status to report. Pure.
//!
//! All state is in the pod's status, so a restart or a restored snapshot continues where it was.

use std::net::IpAddr;
use std::time::Duration;

use api::core::v1::{Container, ContainerStatus, HostIP, Pod, PodIP, PodStatus};
use api::meta::v1::Time;
use jiff::Timestamp;
use kinds::pod::resources::is_sidecar;

use crate::conditions::conditions;
use crate::containers::{EXIT_TERMINATED, SimulatedContainer, later};
use crate::script::{Behaviour, Script, restart_policy};

/// The kinds of change that a node makes to a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// From Pending to Failed.
    Reject,
    /// From Pending to Running, and every change while it runs.
    Run,
    /// Its containers exit for good.
    Finish,
    /// The pod was deleted: its containers stop, and the object is removed.
    Stop,
}

#[derive(Debug, Default)]
pub struct Plan {
    /// `None` if nothing is to be done now.
    pub step: Option<Step>,
    /// The status to write, if it differs.
    pub status: Option<PodStatus>,
    /// When the pod next changes by itself.
    pub wake: Option<Timestamp>,
}

/// Where a pod runs. Each list has one address for each IP family.
pub struct Placement<'a> {
    pub node_ips: &'a [IpAddr],
    pub pod_ips: &'a [IpAddr],
}

fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

fn has_ended(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Whether [`plan`] uses the pod's addresses.
pub(crate) fn needs_addresses(pod: &Pod) -> bool {
    !has_ended(pod) && pod.metadata.deletion_timestamp.is_none()
}

/// The plan for a pod on a node that is up. `now` is in whole seconds.
pub fn plan(pod: &Pod, script: &Script, placement: &Placement<'_>, now: Timestamp) -> Plan {
    let old = pod.status.clone().unwrap_or_default();
    let change = |step, status| Plan { step: Some(step), status: Some(status), wake: None };
    if pod.metadata.deletion_timestamp.is_some() {
        return match (has_ended(pod), pod.metadata.deletion_grace_period_seconds) {
            (false, _) => change(Step::Stop, killed(pod, old, now)),
            // Without finalizers, its deletion was cut off between the mark and the removal.
            (true, Some(0)) if pod.metadata.finalizers.as_ref().is_some_and(|all| !all.is_empty()) => {
                Plan::default()
            }
            (true, _) => Plan { step: Some(Step::Stop), ..Plan::default() },
        };
    }
    if has_ended(pod) {
        return Plan::default();
    }
    if let Behaviour::Reject(reason) = script.behaviour {
        let (phase, message) = (Some("Failed".into()), Some("Pod was rejected".into()));
        return change(Step::Reject, PodStatus { phase, reason: Some(reason.into()), message, ..old });
    }
    let deadline = deadline(pod);
    if deadline.is_some_and(|deadline| deadline <= now) {
        let message = Some("Pod was active on the node longer than the specified deadline".into());
        let status = PodStatus { reason: Some("DeadlineExceeded".into()), message, ..killed(pod, old, now) };
        return change(Step::Finish, status);
    }
    let (status, wake) = running(pod, old.clone(), script, placement, now);
    let wake = wake.into_iter().chain(deadline).min();
    match status.phase.as_deref() {
        _ if status == old => Plan { wake, ..Plan::default() },
        Some("Running") => change(Step::Run, status),
        _ => change(Step::Finish, status),
    }
}

/// The plan for a pod on a node that is down: it is marked as not ready, and nothing else happens to it.
pub(crate) fn plan_without_node(pod: &Pod, now: Timestamp) -> Plan {
    let mut status = pod.status.clone().unwrap_or_default();
    let mut all = status.conditions.iter_mut().flatten();
    let Some(ready) = all.find(|condition| condition.type_ == "Ready" && condition.status == "True") else {
        return Plan::default();
    };
    (ready.status, ready.last_transition_time) = ("False".into(), Some(Time(now)));
    Plan { step: Some(Step::Run), status: Some(status), wake: None }
}

fn deadline(pod: &Pod) -> Option<Timestamp> {
    let seconds = u64::try_from(pod.spec.as_ref()?.active_deadline_seconds?).ok()?;
    Some(later(pod.status.as_ref()?.start_time.as_ref()?.0, Duration::from_secs(seconds)))
}

fn container<'a>(pod: &'a Pod, spec: &'a Container, now: Timestamp) -> SimulatedContainer<'a> {
    SimulatedContainer { pod, spec, now }
}

fn find<'a>(statuses: &'a Option<Vec<ContainerStatus>>, name: &str) -> Option<&'a ContainerStatus> {
    statuses.iter().flatten().find(|status| status.name == name)
}

fn unless_empty<T>(items: impl Iterator<Item = T>) -> Option<Vec<T>> {
    Some(items.collect::<Vec<T>>()).filter(|items| !items.is_empty())
}

/// The next status of a pod that has not ended, and when it changes again.
fn running(
    pod: &Pod,
    mut status: PodStatus,
    script: &Script,
    placement: &Placement<'_>,
    now: Timestamp,
) -> (PodStatus, Option<Timestamp>) {
    let Some(spec) = &pod.spec else { return (status, None) };
    let script = &match script.behaviour {
        Behaviour::Crash if restart_policy(pod) == "Never" => {
            Script { behaviour: Behaviour::Fail, ..script.clone() }
        }
        _ => script.clone(),
    };
    let keeps_running = Script::new(Behaviour::Run);
    let next =
        |own: &Container| container(pod, own, now).next(find(&status.container_statuses, &own.name), script);
    let (containers, wakes): (Vec<_>, Vec<_>) = spec.containers.iter().map(next).unzip();
    let init = spec.init_containers.iter().flatten().map(|own| {
        let (container, old) = (container(pod, own, now), find(&status.init_container_statuses, &own.name));
        if is_sidecar(own) { container.next(old, &keeps_running).0 } else { container.completed(old) }
    });
    let ephemeral = spec.ephemeral_containers.iter().flatten().map(|own| {
        let own = Container { name: own.name.clone(), image: own.image.clone(), ..Container::default() };
        let old = find(&status.ephemeral_container_statuses, &own.name);
        container(pod, &own, now).next(old, &Script::new(Behaviour::Unready)).0
    });
    let (init, ephemeral) = (unless_empty(init), unless_empty(ephemeral));
    let exit_code = |status: &ContainerStatus| Some(status.state.as_ref()?.terminated.as_ref()?.exit_code);
    let exit_codes: Option<Vec<i32>> = containers.iter().map(exit_code).collect();
    let node_ips = placement.node_ips.iter().map(IpAddr::to_string);
    let pod_ips = placement.pod_ips.iter().map(IpAddr::to_string);
    status = PodStatus {
        start_time: status.start_time.or(Some(Time(now))),
        host_ip: node_ips.clone().next(),
        host_ips: unless_empty(node_ips.map(|ip| HostIP { ip })),
        pod_ip: pod_ips.clone().next(),
        pod_ips: unless_empty(pod_ips.map(|ip| PodIP { ip })),
        container_statuses: Some(containers),
        init_container_statuses: init,
        ephemeral_container_statuses: ephemeral,
        ..status
    };
    let status = match exit_codes {
        None => in_phase(pod, status, "Running", now),
        Some(codes) if codes.iter().all(|code| *code == 0) => ended(pod, status, "Succeeded", 0, now),
        Some(_) => ended(pod, status, "Failed", 0, now),
    };
    (status, wakes.into_iter().flatten().min())
}

fn killed(pod: &Pod, status: PodStatus, now: Timestamp) -> PodStatus {
    ended(pod, status, "Failed", EXIT_TERMINATED, now)
}

/// The containers that still run exit with this code.
fn ended(pod: &Pod, mut status: PodStatus, phase: &str, exit_code: i32, now: Timestamp) -> PodStatus {
    let lists = [
        &mut status.init_container_statuses,
        &mut status.container_statuses,
        &mut status.ephemeral_container_statuses,
    ];
    let has_exited =
        |own: &ContainerStatus| own.state.as_ref().is_some_and(|state| state.terminated.is_some());
    for own in lists.into_iter().flatten().flatten().filter(|own| !has_exited(own)) {
        *own = container(pod, &Container::default(), now).exited(own, exit_code);
    }
    in_phase(pod, status, phase, now)
}

fn in_phase(pod: &Pod, status: PodStatus, phase: &str, now: Timestamp) -> PodStatus {
    let status =
        PodStatus { phase: Some(phase.into()), observed_generation: pod.metadata.generation, ..status };
    PodStatus { conditions: Some(conditions(pod, &status, now)), ..status }
}

#[cfg(test)]
mod tests;
