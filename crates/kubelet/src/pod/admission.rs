//! Whether the node takes a pod that is bound to it. No scheduler has looked at one that names its node itself, and two
//! schedulers do not know of each other.
//!
//! [`standing`] says whether a pod is judged at all, and [`decide`] judges it, once in its life. `allocations` keeps what
//! the pods hold, and `worker/admit.rs` asks. What is asked again for each sandbox is in [`super::refusal`].

use std::collections::BTreeMap;
use std::sync::Arc;

use api::core::v1::{Pod, Taint};
use kinds::pod::resources::{self as sums, Amounts};
use kinds::pod::scheduling::{self, Labels};

use super::resize::{self, Resizing};
use super::spec;
use super::status::Verdict;
use crate::eviction::{self, Pressure};

/// What is told first when several resources are short.
const ORDER: [&str; 4] = ["pods", "cpu", "memory", "ephemeral-storage"];

/// By resource: thousandths of processors, whole units of all else.
pub type Counts = BTreeMap<String, i64>;

/// Protocol, address and number of a port of the node.
pub type HostPort = (String, String, i32);

fn counts(amounts: Amounts) -> Counts {
    let mut out = Counts::new();
    for (name, amount) in amounts {
        let count = if name == "cpu" { amount.milli_value() } else { amount.value() };
        out.insert(name, count);
    }
    out
}

/// What the node has.
#[derive(Debug, Clone, Default)]
pub struct Node {
    pub name: String,
    pub labels: Labels,
    pub taints: Vec<Taint>,
    /// A resource that is not named here is somebody else's to count.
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
}

/// What a pod holds of its node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Holding {
    /// With one of `pods`.
    pub requests: Counts,
    pub ports: Vec<HostPort>,
}

impl Holding {
    /// Of a pod that is seen for the first time: with a resize that waits, it holds what it was granted.
    pub fn of(pod: &Arc<Pod>) -> Holding {
        let pod = &resize::with(pod, &Resizing::of(pod).allocated);
        let mut requests = counts(sums::requests(spec::spec(pod)));
        if spec::status(pod).extended_resource_claim_status.is_some() {
            // The scheduler has found devices for them.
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
        Holding { requests, ports }
    }
}

/// Where a pod stands when a kubelet first sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It is to be judged.
    New,
    /// An earlier kubelet has taken it. It keeps what it has, whatever has become of the node.
    Taken,
    /// It holds nothing: it has ended, or only stands for a static pod.
    Apart,
}

/// A pod gets its start time when it is taken. A static one has no status to tell that by, only its sandboxes.
pub fn standing(pod: &Pod, has_had_sandbox: bool) -> Standing {
    let status = spec::status(pod);
    if spec::is_terminal(status.phase.as_deref()) || spec::is_mirror(pod) {
        Standing::Apart
    } else if status.start_time.is_some() || has_had_sandbox {
        Standing::Taken
    } else {
        Standing::New
    }
}

/// Whether the Node has to be read to judge the pod. A static pod does not wait for the API without need.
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
    Take,
    /// It depends on what becomes of pods that came before it.
    Later,
    Reject(Verdict),
}

/// `taken` is what the node's pods hold, `ahead` what older ones want that have not been judged yet.
pub fn decide(
    pod: &Pod,
    wants: &Holding,
    node: &Node,
    pressure: Pressure,
    taken: &[&Holding],
    ahead: &[&Holding],
) -> Decision {
    if let Some(message) = eviction::refusal(pod, pressure) {
        return Decision::Reject(Verdict { reason: eviction::REASON.into(), message });
    }
    match judge(pod, wants, node, taken) {
        Err(verdict) => Decision::Reject(verdict),
        Ok(()) if judge(pod, wants, node, &[taken, ahead].concat()).is_err() => Decision::Later,
        Ok(()) => Decision::Take,
    }
}

/// The first reason against a pod, in upstream's order and words.
fn judge(pod: &Pod, wants: &Holding, node: &Node, others: &[&Holding]) -> Result<(), Verdict> {
    let pod_spec = spec::spec(pod);
    let failed = |reason: &str, why: &str| -> Result<(), Verdict> {
        Err(Verdict { reason: reason.into(), message: format!("Predicate {reason} failed: node(s) {why}") })
    };
    // Upstream ends other pods to make room for a critical one. Here it runs beside them.
    if !spec::is_critical(pod) {
        let rest = wants.requests.keys().map(String::as_str).filter(|name| !ORDER.contains(name));
        for name in ORDER.into_iter().chain(rest) {
            let Some(&capacity) = node.allocatable.get(name) else { continue };
            let requested = wants.requests.get(name).copied().unwrap_or_default();
            room(name, requested, capacity, others)
                .map_err(|message| Verdict { reason: format!("OutOf{name}"), message })?;
        }
    }
    if !scheduling::accepts_node(pod_spec, Some(&node.labels), &node.name) {
        return failed("NodeAffinity", "didn't match Pod's node affinity/selector");
    }
    let mut used = others.iter().flat_map(|other| &other.ports);
    if used.any(|used| wants.ports.iter().any(|wanted| clash(wanted, used))) {
        return failed("NodePorts", "didn't have free ports for the requested pod ports");
    }
    let tolerations = pod_spec.tolerations.as_deref().unwrap_or_default();
    if !spec::is_static(pod) && scheduling::untolerated(&node.taints, tolerations, &["NoExecute"]).is_some() {
        return failed("TaintToleration", "had taints that the pod didn't tolerate");
    }
    Ok(())
}

/// Whether `others` leave enough of a resource; else upstream's text says what is short.
pub fn room(name: &str, requested: i64, capacity: i64, others: &[&Holding]) -> Result<(), String> {
    let used =
        others.iter().filter_map(|other| other.requests.get(name).copied()).fold(0, i64::saturating_add);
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
