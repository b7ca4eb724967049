//! Pure planning for a StatefulSet: the next actions on its pods, and its status.
//!
//! By default, pods are handled in order, and each must be available before the next is created or deleted.
//! With `podManagementPolicy: Parallel`, pods do not wait for each other. An update replaces up to
//! `maxUnavailable` pods at a time, or one if the feature gate MaxUnavailableStatefulSet is off.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use api::apps::v1::{StatefulSet, StatefulSetStatus};
use api::core::v1::{self, PersistentVolumeClaim};
use api::intstr::IntOrString;
use apimachinery::intstr;
use jiff::Timestamp;

use super::claims::{self, Claims};
use super::identity::{self, has_storage, is_labelled, ordinal, range, replicas, revision};
use crate::cached_pod::Pod;
use crate::context::unless_zero;
use crate::pods;

/// The observed state that a plan is computed from.
pub(super) struct SyncInput<'a> {
    pub(super) set: &'a StatefulSet,
    /// The set at its current revision, and that revision's name.
    pub(super) current: (&'a StatefulSet, &'a str),
    /// The set at its update revision, and that revision's name.
    pub(super) update: (&'a StatefulSet, &'a str),
    /// The set's own pods.
    pub(super) pods: &'a [Arc<Pod>],
    pub(super) now: Timestamp,
    /// The feature gate MaxUnavailableStatefulSet: an update may continue while some pods are unavailable.
    pub(super) several: bool,
}

impl SyncInput<'_> {
    fn is_available(&self, pod: &Pod) -> bool {
        is_available(self.set, pod, self.now)
    }
}

/// An action on one pod.
#[derive(Debug)]
pub(super) enum PodAction {
    /// Create its claims, then the pod.
    Create(Box<v1::Pod>, Claims),
    /// Create the missing claims of a pending pod.
    Complete(Arc<Pod>, Claims),
    /// Update the pod to its correct identity and storage.
    Correct(Arc<Pod>, Claims),
    /// Update the owners of a condemned pod's claims, which decide whether they are deleted with it.
    Bequeath(Claims),
    /// Delete the pod. It may be recreated later.
    Delete(Arc<Pod>),
}

/// The actions and the status of one sync.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Each stage starts once the previous one has succeeded. The actions for one pod run in order.
    pub(super) stages: Vec<Vec<Vec<PodAction>>>,
    /// Pods of an old revision, which are deleted last.
    pub(super) outdated: Vec<Arc<Pod>>,
    /// The status before any of these actions.
    pub(super) status: StatefulSetStatus,
}

/// Whether a set's pods do not wait for each other.
pub(super) fn is_parallel(set: &StatefulSet) -> bool {
    set.spec.pod_management_policy.as_deref() == Some("Parallel")
}

/// `spec.minReadySeconds`.
pub(super) fn min_ready(set: &StatefulSet) -> i32 {
    set.spec.min_ready_seconds.unwrap_or_default()
}

/// Plans one sync. `find` looks up a claim in the set's namespace.
pub(super) fn plan(seen: &SyncInput, find: impl Fn(&str) -> Option<Arc<PersistentVolumeClaim>>) -> Plan {
    let mut plan = Plan { status: status(seen), ..Plan::default() };
    let (mut desired, mut condemned) = (BTreeMap::new(), BTreeMap::new());
    for pod in seen.pods {
        if let Some(ordinal) = ordinal(&**pod) {
            let place = if range(seen.set).contains(&ordinal) { &mut desired } else { &mut condemned };
            place.insert(ordinal, pod);
        }
    }
    if seen.set.metadata.deletion_timestamp.is_some() {
        return plan;
    }
    let parallel = is_parallel(seen.set);
    let (mut stage, mut missing, most) =
        (Vec::new(), 0, LazyCell::new(|| most_at_once(seen.update.0).min(most_at_once(seen.current.0))));
    for ordinal in range(seen.set) {
        let pod = desired.get(&ordinal).copied();
        let (acts, goes_on) = replica(seen, ordinal, pod, &find);
        stage.push(acts);
        missing += usize::from(pod.is_none());
        if !goes_on && !parallel || missing > 0 && missing == *most {
            plan.stages.push(stage);
            return plan;
        }
    }
    plan.stages.push(stage);
    let heirs = condemned.iter().rev().map(|(ordinal, pod)| {
        let claims = claims::inspect(seen.set, &***pod, *ordinal, &find);
        if claims.owned.is_empty() { vec![] } else { vec![PodAction::Bequeath(claims)] }
    });
    plan.stages.push(heirs.collect());
    if !condemned.is_empty() {
        plan.stages.push(vec![superfluous(seen, &condemned, parallel)]);
        if !parallel {
            return plan;
        }
    }
    plan.outdated = outdated(seen, &desired);
    plan
}

/// The maximum number of pods that one plan creates. The plan holds them in memory, and a set may ask for
/// billions. Their creation triggers the next sync.
fn most_at_once(set: &StatefulSet) -> usize {
    const BYTES: usize = 4 << 20;
    let length = serde_json::to_vec(&set.spec).map_or(BYTES, |json| json.len());
    // These structs take far more memory than their JSON.
    let pod = set.spec.template.spec.iter();
    let structs = pod.map(|pod| {
        size_of_val(pod.volumes.as_deref().unwrap_or_default())
            + size_of_val(pod.init_containers.as_deref().unwrap_or_default())
            + size_of_val(pod.containers.as_slice())
    });
    (BYTES / (length + structs.sum::<usize>())).clamp(1, 500)
}

/// The actions for one desired pod, and whether the next pod may be processed.
fn replica(
    seen: &SyncInput,
    ordinal: i32,
    pod: Option<&Arc<Pod>>,
    find: impl Fn(&str) -> Option<Arc<PersistentVolumeClaim>>,
) -> (Vec<PodAction>, bool) {
    let set = seen.set;
    let Some(pod) = pod else {
        let pod = new(seen, ordinal);
        if claims::owned_by_previous_pod(set, &pod, ordinal, &find) {
            return (vec![], false);
        }
        let claims = claims::inspect(set, &pod, ordinal, find);
        return (vec![PodAction::Create(Box::new(pod), claims)], false);
    };
    let leaves = pod.metadata.deletion_timestamp.is_some();
    // Recreate a succeeded pod too: the phase after a node shutdown depends on the containers' exit codes.
    if pods::is_terminal(pod) {
        return (if leaves { vec![] } else { vec![PodAction::Delete(pod.clone())] }, false);
    }
    let mut acts = Vec::new();
    let mut claims = claims::inspect(set, &**pod, ordinal, find);
    if matches!(pods::phase(pod), "" | "Pending") && claims != Claims::default() {
        acts.push(PodAction::Complete(pod.clone(), std::mem::take(&mut claims)));
    }
    if !is_parallel(set) && (leaves || !seen.is_available(pod)) {
        return (acts, false);
    }
    let volumes = pod.volumes().iter().map(|one| (one.name.as_str(), one.persistent_volume_claim.as_ref()));
    let mounted = has_storage(set, volumes, ordinal);
    if mounted {
        // A claim that a running pod has lost cannot be recreated for it.
        claims.missing.clear();
        claims.leaving.clear();
    }
    if !mounted || !is_labelled(&**pod) || !claims.owned.is_empty() {
        acts.push(PodAction::Correct(pod.clone(), claims));
    }
    (acts, true)
}

/// Builds a desired pod. Below the partition, it uses the current revision.
fn new(seen: &SyncInput, ordinal: i32) -> v1::Pod {
    let strategy = seen.set.spec.update_strategy.as_ref();
    let keeps = match strategy.and_then(|strategy| strategy.rolling_update.as_ref()) {
        Some(rolling) => rolling.partition.unwrap_or_default(),
        None if is_rolling(seen.set) => {
            seen.set.status.as_ref().and_then(|status| status.current_replicas).unwrap_or_default()
        }
        None => 0,
    };
    let is_old = ordinal < range(seen.set).start.saturating_add(keeps);
    let (set, revision) = if is_old { seen.current } else { seen.update };
    identity::pod(set, revision, ordinal)
}

fn is_rolling(set: &StatefulSet) -> bool {
    strategy_type(set) == "RollingUpdate"
}

pub(super) fn strategy_type(set: &StatefulSet) -> &str {
    let strategy = set.spec.update_strategy.as_ref();
    strategy.and_then(|strategy| strategy.type_.as_deref()).unwrap_or_default()
}

fn is_available(set: &StatefulSet, pod: &Pod, now: Timestamp) -> bool {
    pods::phase(pod) == "Running" && pods::is_available(pod, min_ready(set), now)
}

/// Deletes pods beyond the set's size: the last one, or all of them in parallel mode. An unavailable pod must
/// become available first, unless it is the first unavailable one.
fn superfluous(seen: &SyncInput, condemned: &BTreeMap<i32, &Arc<Pod>>, parallel: bool) -> Vec<PodAction> {
    let stays = |pod: &Arc<Pod>| pod.metadata.deletion_timestamp.is_none();
    let delete = |pod: &Arc<Pod>| PodAction::Delete(pod.clone());
    if parallel {
        return condemned.values().rev().copied().filter(|pod| stays(pod)).map(delete).collect();
    }
    let first_ill = condemned.values().find(|pod| !stays(pod) || !seen.is_available(pod));
    let last = condemned.values().next_back().copied().filter(|pod| stays(pod));
    last.filter(|last| seen.is_available(last) || first_ill.is_some_and(|first| Arc::ptr_eq(first, last)))
        .map(delete)
        .into_iter()
        .collect()
}

fn leaves(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// The pods to delete so that they are recreated at the update revision.
fn outdated(seen: &SyncInput, desired: &BTreeMap<i32, &Arc<Pod>>) -> Vec<Arc<Pod>> {
    if strategy_type(seen.set) == "OnDelete" {
        return Vec::new();
    }
    let strategy = seen.set.spec.update_strategy.as_ref();
    let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
    let partition = rolling.and_then(|rolling| rolling.partition).unwrap_or_default();
    if !seen.several {
        return last_outdated(seen, desired, partition).into_iter().collect();
    }
    let range = range(seen.set);
    let left = max_unavailable(seen.set).saturating_sub(unavailable(seen.set, seen.pods, seen.now));
    let pods = (range.start.saturating_add(partition)..range.end).rev();
    let pods = pods.filter_map(|ordinal| desired.get(&ordinal).copied());
    let old = pods.filter(|pod| revision(*pod) != seen.update.1 && !leaves(pod));
    if !is_parallel(seen.set) {
        return old.take(left).cloned().collect();
    }
    // Replacing an unavailable pod costs no availability, and may be what repairs it. An earlier stage has
    // deleted the terminal ones.
    let (available, broken): (Vec<_>, Vec<_>) =
        old.filter(|pod| !pods::is_terminal(pod)).partition(|pod| seen.is_available(pod));
    broken.into_iter().chain(available.into_iter().take(left)).cloned().collect()
}

/// How many of a set's pods may be unavailable during an update.
pub(super) fn max_unavailable(set: &StatefulSet) -> usize {
    let strategy = set.spec.update_strategy.as_ref();
    let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
    let number = match rolling.and_then(|rolling| rolling.max_unavailable.as_ref()) {
        None => 1,
        Some(IntOrString::Int(number)) => *number,
        Some(IntOrString::String(text)) => {
            intstr::IntOrString::parse(text).scaled(replicas(set), false).unwrap_or_default()
        }
    };
    usize::try_from(number).unwrap_or_default().max(1)
}

/// The number of unavailable pods, including missing ones.
pub(super) fn unavailable(set: &StatefulSet, pods: &[Arc<Pod>], now: Timestamp) -> usize {
    let fine = |pod: &&Arc<Pod>| is_available(set, pod, now) && !leaves(pod);
    let range = range(set);
    let there = pods.iter().filter(|pod| ordinal(&***pod).is_some_and(|ordinal| range.contains(&ordinal)));
    range.len().saturating_sub(there.filter(fine).count())
}

/// The last pod of an old revision, if all pods after it are updated and available.
fn last_outdated(seen: &SyncInput, desired: &BTreeMap<i32, &Arc<Pod>>, partition: i32) -> Option<Arc<Pod>> {
    let range = range(seen.set);
    for ordinal in (range.start.saturating_add(partition)..range.end).rev() {
        let pod = *desired.get(&ordinal)?;
        if revision(pod) != seen.update.1 && !leaves(pod) {
            return Some(pod.clone());
        }
        if leaves(pod) || !seen.is_available(pod) {
            return None;
        }
    }
    None
}

/// Computes the status, and marks the update as complete if it is.
fn status(seen: &SyncInput) -> StatefulSetStatus {
    let count = |which: &dyn Fn(&Pod) -> bool| {
        i32::try_from(seen.pods.iter().filter(|pod| which(pod)).count()).unwrap_or(i32::MAX)
    };
    let of = |name: &str| count(&|pod| pod.metadata.deletion_timestamp.is_none() && revision(pod) == name);
    let ready = count(&|pod| pods::phase(pod) == "Running" && pods::is_ready(pod));
    let (all, updated) = (count(&|_| true), of(seen.update.1));
    let mut current = (seen.current.1, of(seen.current.1));
    let size = replicas(seen.set);
    if [updated, ready, all].iter().all(|count| *count == size) {
        current = (seen.update.1, updated);
    }
    StatefulSetStatus {
        observed_generation: seen.set.metadata.generation,
        replicas: all,
        ready_replicas: unless_zero(ready),
        available_replicas: Some(count(&|pod| seen.is_available(pod))),
        current_replicas: unless_zero(current.1),
        updated_replicas: unless_zero(updated),
        current_revision: Some(current.0.into()),
        update_revision: Some(seen.update.1.into()),
        collision_count: None,
        conditions: seen.set.status.as_ref().and_then(|status| status.conditions.clone()),
    }
}

/// Whether a status differs from the set's current one.
pub(super) fn is_changed(set: &StatefulSet, status: &StatefulSetStatus) -> bool {
    let old = set.status.clone().unwrap_or_default();
    let numbers = |s: &StatefulSetStatus| {
        let counts = [s.ready_replicas, s.available_replicas, s.current_replicas, s.updated_replicas];
        (s.replicas, counts.map(Option::unwrap_or_default))
    };
    let revisions = |s: &StatefulSetStatus| {
        [&s.current_revision, &s.update_revision].map(|r| r.clone().unwrap_or_default())
    };
    status.observed_generation > old.observed_generation
        || numbers(status) != numbers(&old)
        || revisions(status) != revisions(&old)
}

#[cfg(test)]
mod tests;
