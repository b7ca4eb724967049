//! Pure planning for a DaemonSet: the nodes that need a pod, the pods to delete, and the status.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::apps::v1::{DaemonSet, DaemonSetStatus};
use api::core::v1::Node;
use api::intstr::IntOrString;
use apimachinery::intstr;
use client::EventType;
use jiff::Timestamp;
use ordered::StableSort;

use super::failures::Failures;
use super::placement::{ByNode, Daemon, Verdict, is_updated, target};
use crate::cached_pod::Pod;
use crate::context::{name, namespace, uid, unless_zero};
use crate::pods;

/// The observed state that a plan is computed from.
pub(super) struct SyncInput<'a> {
    pub(super) ds: &'a DaemonSet,
    pub(super) daemon: &'a Daemon,
    /// By name.
    pub(super) nodes: &'a BTreeMap<String, Arc<Node>>,
    pub(super) by_node: &'a ByNode,
    /// The hash of the current revision.
    pub(super) hash: &'a str,
    pub(super) now: Timestamp,
}

/// The actions of one sync.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Nodes that get a pod.
    pub(super) create: Vec<String>,
    pub(super) delete: Vec<Arc<Pod>>,
    /// Type, reason and message.
    pub(super) events: Vec<(EventType, &'static str, String)>,
    /// When to sync again, for failed pods that are in back-off.
    pub(super) again: Option<Duration>,
}

impl Plan {
    /// Whether there is nothing to do.
    pub(super) fn is_empty(&self) -> bool {
        self.create.is_empty() && self.delete.is_empty()
    }
}

/// Groups pods by the node that they are bound to or target. Terminal pods that are already being deleted are
/// skipped.
pub(super) fn by_node(pods: &[Arc<Pod>]) -> ByNode {
    let mut by_node = ByNode::new();
    for pod in pods {
        if let Some(node) = target(pod)
            && !(pods::is_terminal(pod) && leaves(pod))
        {
            by_node.entry(node.into()).or_default().push(pod.clone());
        }
    }
    // Bound pods first, then oldest first.
    for pods in by_node.values_mut() {
        pods.stable_sort_by_key(|pod| {
            let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
            (Reverse(!pods::node_name(pod).is_empty()), created, name(&**pod).to_owned())
        });
    }
    by_node
}

fn leaves(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

impl SyncInput<'_> {
    fn is_available(&self, pod: &Pod) -> bool {
        pods::is_available(pod, min_ready(self.ds), self.now)
    }

    fn updated(&self, pod: &Pod) -> bool {
        is_updated(self.ds, pod, self.hash)
    }

    /// The node's pods that are not being deleted: the new one and the old one. `None` if there are more.
    fn pair<'p>(&self, pods: &'p [Arc<Pod>]) -> Option<[Option<&'p Arc<Pod>>; 2]> {
        let (mut new, mut old) = (None, None);
        for pod in pods.iter().filter(|pod| !leaves(pod)) {
            let place = if self.updated(pod) { &mut new } else { &mut old };
            if place.replace(pod).is_some() {
                return None;
            }
        }
        Some([new, old])
    }
}

/// `spec.minReadySeconds`.
pub(super) fn min_ready(ds: &DaemonSet) -> i32 {
    ds.spec.min_ready_seconds.unwrap_or_default()
}

/// Plans for exactly one pod on each eligible node, and none elsewhere.
pub(super) fn manage(seen: &SyncInput, failures: &mut Failures) -> Plan {
    let mut plan = Plan::default();
    for (at, node) in seen.nodes {
        let there = seen.by_node.get(at);
        let pods = there.map(Vec::as_slice).unwrap_or_default();
        match seen.daemon.verdict(node) {
            Verdict::Run if there.is_none() => plan.create.push(at.clone()),
            Verdict::Leave => plan.delete.extend(pods.iter().filter(|pod| !leaves(pod)).cloned()),
            verdict => keep(seen, at, pods, verdict, failures, &mut plan),
        }
    }
    // The scheduler will never bind these, and the pod garbage collector handles only bound pods.
    for (_, pods) in seen.by_node.iter().filter(|(node, _)| !seen.nodes.contains_key(*node)) {
        plan.delete.extend(pods.iter().filter(|pod| pods::node_name(pod).is_empty()).cloned());
    }
    plan
}

/// Deletes the terminal and the surplus pods on a node.
fn keep(
    seen: &SyncInput,
    node: &str,
    pods: &[Arc<Pod>],
    verdict: Verdict,
    failures: &mut Failures,
    plan: &mut Plan,
) {
    let mut run = Vec::new();
    for pod in pods.iter().filter(|pod| !leaves(pod)) {
        let which = || format!("daemon pod {}/{} on node {node}", namespace(&**pod), name(&**pod));
        match pods::phase(pod) {
            "Failed" => {
                let generation = seen.ds.status.as_ref().and_then(|status| status.observed_generation);
                let key = format!("{}/{}/{node}", uid(seen.ds), generation.unwrap_or_default());
                if let Some(pause) = failures.pause(key, seen.now) {
                    plan.again = Some(plan.again.map_or(pause, |again| again.min(pause)));
                    continue;
                }
                let message = format!("Found failed {}, will try to kill it", which());
                plan.events.push((EventType::Warning, "FailedDaemonPod", message));
                plan.delete.push(pod.clone());
            }
            "Succeeded" => {
                let message = format!("Found succeeded {}, will try to delete it", which());
                plan.events.push((EventType::Normal, "SucceededDaemonPod", message));
                plan.delete.push(pod.clone());
            }
            _ => run.push(pod),
        }
    }
    if surge(seen.ds, 1) == 0 {
        plan.delete.extend(run.into_iter().skip(1).cloned());
        return;
    }
    if run.is_empty() && verdict == Verdict::Run {
        plan.create.push(node.into());
    }
    if run.len() < 2 {
        return;
    }
    // Two pods may coexist while the old one is ready and the new one is not yet available.
    let is_new = |pod: &Arc<Pod>| super::revision::label(pod).unwrap_or_default() == seen.hash;
    let (mut new, mut old) = (None, None);
    for pod in run {
        let place = if is_new(pod) { &mut new } else { &mut old };
        match place {
            None => *place = Some(pod),
            Some(_) => plan.delete.push(pod.clone()),
        }
    }
    if let (Some(new), Some(old)) = (new, old)
        && (!pods::is_ready(old) || seen.is_available(new))
    {
        plan.delete.push(old.clone());
    }
}

fn scaled(value: Option<&IntOrString>, nodes: usize) -> usize {
    let nodes = i32::try_from(nodes).unwrap_or(i32::MAX);
    let number = match value {
        None => 0,
        Some(IntOrString::Int(number)) => *number,
        Some(IntOrString::String(text)) => {
            intstr::IntOrString::parse(text).scaled(nodes, true).unwrap_or_default()
        }
    };
    usize::try_from(number).unwrap_or_default()
}

fn rolling(ds: &DaemonSet) -> Option<&api::apps::v1::RollingUpdateDaemonSet> {
    let strategy = ds.spec.update_strategy.as_ref()?;
    strategy.rolling_update.as_ref().filter(|_| strategy.type_.as_deref() == Some("RollingUpdate"))
}

/// The number of nodes that may have two pods.
fn surge(ds: &DaemonSet, nodes: usize) -> usize {
    scaled(rolling(ds).and_then(|rolling| rolling.max_surge.as_ref()), nodes)
}

/// Whether the update strategy replaces pods automatically.
pub(super) fn is_rolling(ds: &DaemonSet) -> bool {
    let strategy = ds.spec.update_strategy.as_ref();
    strategy.and_then(|strategy| strategy.type_.as_deref()) == Some("RollingUpdate")
}

/// The next step of a rolling update.
pub(super) fn roll(seen: &SyncInput) -> Plan {
    let mut by_node = seen.by_node.clone();
    let mut desired_count = 0;
    for (at, _) in seen.nodes.iter().filter(|(_, node)| seen.daemon.verdict(node) == Verdict::Run) {
        desired_count += 1;
        by_node.entry(at.clone()).or_default();
    }
    let most = surge(seen.ds, desired_count);
    if most > 0 {
        return roll_over(seen, &by_node, desired_count, most);
    }
    let unavailable = rolling(seen.ds).and_then(|rolling| rolling.max_unavailable.as_ref());
    // With zero surge and zero unavailability, the update would never progress.
    let most = scaled(unavailable, desired_count).max(usize::from(desired_count > 0));
    let (mut missing, mut candidates) = (0, Vec::new());
    let mut plan = Plan::default();
    for pods in by_node.values() {
        match seen.pair(pods) {
            Some([None, Some(old)]) if seen.is_available(old) => candidates.push(old.clone()),
            // This pod is unavailable, so replacing it costs no availability.
            Some([None, Some(old)]) => {
                plan.delete.push(old.clone());
                missing += 1;
            }
            Some([Some(new), None]) if seen.is_available(new) => {}
            // Surplus or missing pods are not the update's concern.
            _ => missing += 1,
        }
    }
    plan.delete.extend(candidates.into_iter().take(most.saturating_sub(missing)));
    plan
}

/// A rolling update with surge: the new pod is created first, and the old one is deleted once the new one is
/// available.
fn roll_over(seen: &SyncInput, by_node: &ByNode, desired_count: usize, most: usize) -> Plan {
    let mut plan = Plan::default();
    let (mut surging, mut available) = (0, 0);
    let (mut candidates, mut misplaced) = (Vec::new(), Vec::new());
    for (node, pods) in by_node {
        let Some([new, old]) = seen.pair(pods) else {
            surging += 1;
            continue;
        };
        available += usize::from(old.or(new).is_some_and(|pod| seen.is_available(pod)));
        let Some(old) = old else { continue };
        if let Some(new) = new {
            if seen.is_available(new) {
                plan.delete.push(old.clone());
            } else {
                surging += 1;
            }
            continue;
        }
        let Some(known) = seen.nodes.get(node) else { continue };
        match (seen.daemon.verdict(known) == Verdict::Run, seen.is_available(old)) {
            (true, true) => candidates.push(node.clone()),
            (true, false) => plan.create.push(node.clone()),
            (false, true) => misplaced.push(old.clone()),
            (false, false) => plan.delete.push(old.clone()),
        }
    }
    plan.create.extend(candidates.into_iter().take(most.saturating_sub(surging)));
    // When pods move to other nodes, the old ones are deleted only once the desired number is available.
    plan.delete.extend(misplaced.into_iter().take(available.saturating_sub(desired_count)));
    plan
}

/// Computes the status. `observed` means that the current generation has been processed.
pub(super) fn status(seen: &SyncInput, observed: bool) -> DaemonSetStatus {
    let old = seen.ds.status.clone().unwrap_or_default();
    let (mut desired_count, mut there, mut misplaced, mut ready, mut available, mut updated) =
        (0, 0, 0, 0, 0, 0);
    for (at, node) in seen.nodes {
        let pod = seen.by_node.get(at).and_then(|pods| pods.first());
        if seen.daemon.verdict(node) != Verdict::Run {
            misplaced += i32::from(pod.is_some());
            continue;
        }
        desired_count += 1;
        let Some(pod) = pod else { continue };
        there += 1;
        ready += i32::from(pods::is_ready(pod));
        available += i32::from(seen.is_available(pod));
        updated += i32::from(seen.updated(pod));
    }
    DaemonSetStatus {
        desired_number_scheduled: desired_count,
        current_number_scheduled: there,
        number_misscheduled: misplaced,
        number_ready: ready,
        number_available: unless_zero(available),
        number_unavailable: unless_zero(desired_count - available),
        updated_number_scheduled: unless_zero(updated),
        observed_generation: if observed { seen.ds.metadata.generation } else { old.observed_generation },
        ..old
    }
}

#[cfg(test)]
mod tests;
