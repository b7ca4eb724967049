//! Pod admission: decides whether the node accepts a pod that is bound to it. This is needed because no
//! scheduler has checked a pod that sets `nodeName` itself, and two schedulers do not coordinate.
//!
//! [`state`] says whether a pod needs admission at all, and [`decide`] admits or rejects it, once in its
//! lifetime. `cm::allocations` tracks the resources of admitted pods, and `worker/admit.rs` is the caller.
//! The checks that are repeated for each sandbox are in [`super::refusal`].

use std::collections::BTreeMap;
use std::sync::Arc;

use api::core::v1::{Pod, Taint};
use kinds::pod::resources::{self as sums, Amounts};
use kinds::pod::scheduling::{self, Labels};
use ordered::CollectOrdered;

use super::preemption::{self, Importance};
use super::resize::{self, ResizeState};
use super::spec;
use super::status::Verdict;
use crate::cm::hugepages;
use crate::eviction::{self, Pressure};

/// The reason for a rejection that no scheduler could have foreseen.
pub const UNEXPECTED_ERROR: &str = "UnexpectedAdmissionError";

/// The order in which insufficient resources are reported.
const ORDER: [&str; 4] = ["pods", "cpu", "memory", "ephemeral-storage"];

/// Amounts by resource name: millicores for CPU, whole units for the rest.
pub type Counts = BTreeMap<String, i64>;

/// A host port: protocol, host IP and port number.
pub type HostPort = (String, String, i32);

fn counts(amounts: Amounts) -> Counts {
    let mut out = Counts::new();
    for (name, amount) in amounts {
        let count = if name == "cpu" { amount.milli_value() } else { amount.value() };
        out.insert(name, count);
    }
    out
}

/// The properties of the node that admission checks.
#[derive(Debug, Clone, Default)]
pub struct Node {
    pub name: String,
    pub labels: Labels,
    pub taints: Vec<Taint>,
    /// Resources that are not listed here are not checked by the kubelet, except for huge pages.
    pub allocatable: Counts,
}

impl Node {
    pub fn of(node: api::core::v1::Node) -> Node {
        let allocatable = node.status.and_then(|status| status.allocatable).unwrap_or_default();
        Node {
            name: node.metadata.name.unwrap_or_default(),
            labels: node.metadata.labels.unwrap_or_default(),
            taints: node.spec.and_then(|spec| spec.taints).unwrap_or_default(),
            allocatable: counts(sums::parsed(&allocatable)),
        }
    }

    fn capacity(&self, name: &str) -> Option<i64> {
        self.allocatable.get(name).copied().or(name.starts_with(hugepages::RESOURCE_PREFIX).then_some(0))
    }
}

/// The resources and host ports allocated to a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Allocation {
    pub uid: String,
    pub importance: Importance,
    /// Includes one unit of `pods`.
    pub requests: Counts,
    pub ports: Vec<HostPort>,
}

impl Allocation {
    /// The allocation of a pod that the kubelet sees for the first time. With a pending resize, it is the
    /// amount granted before.
    pub fn of(pod: &Arc<Pod>) -> Allocation {
        let pod = &resize::with(pod, &ResizeState::of(pod).allocated);
        let mut requests = counts(sums::requests(spec::spec(pod)));
        if spec::status(pod).extended_resource_claim_status.is_some() {
            // The scheduler has allocated DRA devices for the extended resources.
            requests.retain(|name, _| !kinds::core::resources::is_extended(name));
        }
        requests.insert("pods".into(), 1);
        let sidecars = spec::init_containers(pod).iter().filter(|c| spec::is_sidecar(c));
        let ports = sidecars.chain(&spec::spec(pod).containers).flat_map(|c| c.ports.iter().flatten());
        let ports = ports.filter_map(|port| {
            let number = port.host_port.filter(|number| *number != 0)?;
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".into());
            Some((protocol, port.host_ip.clone().unwrap_or_default(), number))
        });
        let ports: Vec<HostPort> = ports.collect();
        Allocation { uid: spec::uid(pod).to_owned(), importance: Importance::of(pod), requests, ports }
    }
}

/// A pod's admission state when the kubelet first sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdmissionState {
    /// The pod needs admission.
    New,
    /// An earlier kubelet admitted the pod. It keeps its resources, even if the node has changed.
    Admitted,
    /// The pod needs no resources: it is terminal, or a mirror pod.
    Exempt,
}

/// A pod gets its start time when it is admitted. A static pod has no stored status, so its sandboxes are the
/// evidence.
pub fn state(pod: &Pod, has_had_sandbox: bool) -> AdmissionState {
    let status = spec::status(pod);
    if spec::is_terminal(status.phase.as_deref()) || spec::is_mirror(pod) {
        AdmissionState::Exempt
    } else if status.start_time.is_some() || has_had_sandbox {
        AdmissionState::Admitted
    } else {
        AdmissionState::New
    }
}

/// Whether admitting the pod requires the Node object. A static pod waits for the API server only if
/// necessary.
pub fn needs_node(pod: &Pod) -> bool {
    let pod_spec = spec::spec(pod);
    let affinity = pod_spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    !spec::is_static(pod)
        || affinity
            .is_some_and(|affinity| affinity.required_during_scheduling_ignored_during_execution.is_some())
        || pod_spec.node_selector.as_ref().is_some_and(|selector| !selector.is_empty())
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    Admit,
    /// A critical pod is admitted in place of the pods with these UIDs.
    Preempt(Vec<String>),
    /// The result depends on the admission of older pods.
    Later,
    Reject(Verdict),
}

/// Decides on admission. `taken` has the allocations of admitted pods, and `ahead` the requests of older pods
/// that await admission.
pub fn decide(
    pod: &Pod,
    wants: &Allocation,
    node: &Node,
    pressure: Pressure,
    taken: &[&Allocation],
    ahead: &[&Allocation],
) -> Decision {
    if let Some(message) = eviction::refusal(pod, pressure) {
        return Decision::Reject(Verdict { reason: eviction::REASON.into(), message });
    }
    let all = [taken, ahead].concat();
    match judge(pod, wants, node, taken) {
        Err(verdict) => Decision::Reject(verdict),
        Ok(()) if judge(pod, wants, node, &all).is_err() => Decision::Later,
        Ok(()) if !spec::is_critical(pod) => Decision::Admit,
        Ok(()) => match shortage(wants, node, &all) {
            missing if missing.is_empty() => Decision::Admit,
            _ if !ahead.is_empty() => Decision::Later,
            missing => preemption::victims(wants.importance, &missing, taken)
                .map_or_else(|unmet| Decision::Reject(no_victims(&unmet)), Decision::Preempt),
        },
    }
}

fn no_victims(unmet: &Counts) -> Verdict {
    let list: Vec<String> = unmet.iter().map(|(name, amount)| format!("{name}: {amount}")).collect();
    let message = format!(
        "the node is too small for this critical pod; after all possible preemptions it would still lack {}",
        list.join(", ")
    );
    Verdict { reason: UNEXPECTED_ERROR.into(), message }
}

/// How much of each resource a pod lacks beside `others`.
fn shortage(wants: &Allocation, node: &Node, others: &[&Allocation]) -> Counts {
    let lacking = |(name, requested): (&String, &i64)| {
        let missing = requested.saturating_sub(node.capacity(name)?.saturating_sub(used(name, others)));
        (*requested > 0 && missing > 0).then(|| (name.clone(), missing))
    };
    wants.requests.iter().filter_map(lacking).collect_map()
}

fn used(name: &str, others: &[&Allocation]) -> i64 {
    others.iter().filter_map(|other| other.requests.get(name).copied()).fold(0, i64::saturating_add)
}

/// Returns the first reason to reject a pod, in upstream's order and wording.
fn judge(pod: &Pod, wants: &Allocation, node: &Node, others: &[&Allocation]) -> Result<(), Verdict> {
    let pod_spec = spec::spec(pod);
    let failed = |reason: &str, why: &str| -> Result<(), Verdict> {
        Err(Verdict { reason: reason.into(), message: format!("Predicate {reason} failed: node(s) {why}") })
    };
    // A critical pod preempts others instead.
    if !spec::is_critical(pod) {
        let rest = wants.requests.keys().map(String::as_str).filter(|name| !ORDER.contains(name));
        for name in ORDER.into_iter().chain(rest) {
            let Some(capacity) = node.capacity(name) else { continue };
            let requested = wants.requests.get(name).copied().unwrap_or_default();
            check_fit(name, requested, capacity, others)
                .map_err(|message| Verdict { reason: format!("OutOf{name}"), message })?;
        }
    }
    if !scheduling::accepts_node(pod_spec, Some(&node.labels), &node.name) {
        return failed("NodeAffinity", "didn't match Pod's node affinity/selector");
    }
    let mut used = others.iter().flat_map(|other| &other.ports);
    if used.any(|used| wants.ports.iter().any(|candidate| clash(candidate, used))) {
        return failed("NodePorts", "didn't have free ports for the requested pod ports");
    }
    let tolerations = pod_spec.tolerations.as_deref().unwrap_or_default();
    if !spec::is_static(pod) && scheduling::untolerated(&node.taints, tolerations, &["NoExecute"]).is_some() {
        return failed("TaintToleration", "had taints that the pod didn't tolerate");
    }
    Ok(())
}

/// Checks that `others` leave enough of a resource. The error is upstream's message.
pub fn check_fit(name: &str, requested: i64, capacity: i64, others: &[&Allocation]) -> Result<(), String> {
    let used = used(name, others);
    if requested > 0 && requested > capacity.saturating_sub(used) {
        return Err(format!(
            "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
        ));
    }
    Ok(())
}

fn clash(a: &HostPort, b: &HostPort) -> bool {
    let every = |address: &str| matches!(address, "" | "0.0.0.0" | "::");
    (&a.0, a.2) == (&b.0, b.2) && (a.1 == b.1 || every(&a.1) || every(&b.1))
}

#[cfg(test)]
#[path = "admission_tests.rs"]
mod tests;
