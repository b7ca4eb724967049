//! Tracks the resources allocated to the node's pods, and the pods that wait for a resize. Upstream's
//! counterpart is the allocation manager.
//!
//! A pod has an entry from when the kubelet first sees it until the scheduler may consider it gone, and no
//! longer. Otherwise the next pod would be rejected. Only [`Allocations::register`] creates entries, so a
//! worker that lags cannot bring one back.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::core::v1::Pod;
use jiff::Timestamp;
use tokio::sync::Notify;

use crate::eviction::Pressure;
use crate::pod::admission::{self, AdmissionState, Allocation, Decision, Node};
use crate::pod::spec;

/// A pod's requests: CPU in millicores, and memory in bytes.
pub type Requests = [i64; 2];

const RESOURCE_NAMES: [&str; 2] = ["cpu", "memory"];

/// A pod's place in the admission order: its creation time, then its arrival number.
type AdmissionOrder = (Option<Timestamp>, u64);

struct Entry {
    holds: Allocation,
    /// `None` once the pod is admitted.
    turn: Option<AdmissionOrder>,
}

#[derive(Default)]
struct Table {
    entries: BTreeMap<String, Entry>,
    arrivals: u64,
    waiting: BTreeMap<String, Arc<Notify>>,
}

impl Table {
    /// The allocations of the pods other than `uid` whose place in the admission order matches `predicate`.
    fn others(&self, uid: &str, predicate: impl Fn(Option<AdmissionOrder>) -> bool) -> Vec<&Allocation> {
        let others = self.entries.iter().filter(|(u, entry)| u.as_str() != uid && predicate(entry.turn));
        others.map(|(_, entry)| &entry.holds).collect()
    }

    fn judge(&self, pod: &Pod, wants: &Allocation, node: &Node, pressure: Pressure) -> Decision {
        let uid = spec::uid(pod);
        let own = self.entries.get(uid).and_then(|entry| entry.turn);
        let taken = self.others(uid, |turn| turn.is_none());
        let ahead = self.others(uid, |turn| turn.is_some() && turn < own);
        admission::decide(pod, wants, node, pressure, &taken, &ahead)
    }

    /// The victims of a preemption lose their requests at once, so that they are not chosen twice. They keep
    /// their entries, with their host ports, until they have terminated.
    fn apply(&mut self, wants: Allocation, decision: &Decision) {
        let uid = wants.uid.clone();
        match decision {
            Decision::Admit => self.take(&uid, wants),
            Decision::Preempt(victims) => {
                let entries = self.entries.iter_mut().filter(|(uid, _)| victims.contains(uid));
                entries.for_each(|(_, victim)| victim.holds.requests.clear());
                self.take(&uid, wants);
            }
            Decision::Later => {}
            Decision::Reject(_) => self.free(&uid),
        }
    }

    fn take(&mut self, uid: &str, holds: Allocation) {
        if let Some(entry) = self.entries.get_mut(uid) {
            *entry = Entry { holds, turn: None };
        }
    }

    fn free(&mut self, uid: &str) {
        self.waiting.remove(uid);
        if self.entries.remove(uid).is_some() {
            self.waiting.values().for_each(|wake| wake.notify_one());
        }
    }
}

#[derive(Default)]
pub struct Allocations {
    table: Mutex<Table>,
}

impl Allocations {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a pod before its worker runs, so that admission does not depend on the order in which
    /// workers run.
    pub fn register(&self, pod: &Arc<Pod>) {
        let standing = admission::state(pod, false);
        if standing == AdmissionState::Exempt {
            return;
        }
        let (holds, made) =
            (Allocation::of(pod), pod.metadata.creation_timestamp.as_ref().map(|time| time.0));
        let mut table = self.table();
        table.arrivals += 1;
        let turn = (standing == AdmissionState::New).then_some((made, table.arrivals));
        table.entries.entry(spec::uid(pod).to_owned()).or_insert(Entry { holds, turn });
    }

    /// Decides on a new pod's admission, and allocates its requests if it is admitted.
    pub fn admit(&self, pod: &Arc<Pod>, node: &Node, pressure: Pressure) -> Decision {
        let wants = Allocation::of(pod);
        let mut table = self.table();
        let decision = table.judge(pod, &wants, node, pressure);
        table.apply(wants, &decision);
        decision
    }

    /// Like [`Allocations::admit`], but with a cached Node that may be stale, so it never rejects or
    /// preempts. On `None` the pod keeps its place until the Node has been read again.
    pub fn admit_by_cached(&self, pod: &Arc<Pod>, node: &Node, pressure: Pressure) -> Option<Decision> {
        let wants = Allocation::of(pod);
        let mut table = self.table();
        let decision = Some(table.judge(pod, &wants, node, pressure));
        let decision = decision.filter(|decision| matches!(decision, Decision::Admit | Decision::Later))?;
        table.apply(wants, &decision);
        Some(decision)
    }

    /// Whether a pod has not yet terminated or been removed.
    pub fn contains(&self, uid: &str) -> bool {
        self.table().entries.contains_key(uid)
    }

    /// Whether a pod's requests no longer count, though its containers may still be stopping.
    pub fn is_leaving(&self, uid: &str) -> bool {
        self.table().entries.get(uid).is_none_or(|entry| entry.holds.requests.is_empty())
    }

    /// Allocates the requests of a pod that an earlier kubelet admitted, whether they fit or not.
    pub fn restore(&self, pod: &Arc<Pod>) {
        let holds = Allocation::of(pod);
        self.table().take(spec::uid(pod), holds);
    }

    /// Changes a pod's allocation to `requests`. If that does not fit into `capacity` beside the other pods,
    /// nothing changes, the error is upstream's message, and `wake` is notified when resources are freed.
    pub fn resize(
        &self,
        uid: &str,
        requests: Requests,
        capacity: Requests,
        wake: &Arc<Notify>,
    ) -> Result<(), String> {
        let mut table = self.table();
        // Pods that await admission count too: a resize can wait, but a rejection is final.
        let others = table.others(uid, |_| true);
        let fits = (0..RESOURCE_NAMES.len())
            .try_for_each(|at| admission::check_fit(RESOURCE_NAMES[at], requests[at], capacity[at], &others));
        if fits.is_err() {
            table.waiting.insert(uid.to_owned(), wake.clone());
            return fits;
        }
        table.waiting.remove(uid);
        let mut shrinks = false;
        if let Some(entry) = table.entries.get_mut(uid) {
            for (name, now) in RESOURCE_NAMES.into_iter().zip(requests) {
                shrinks |= entry.holds.requests.insert(name.into(), now).is_some_and(|before| now < before);
            }
        }
        if shrinks {
            table.waiting.values().for_each(|wake| wake.notify_one());
        }
        Ok(())
    }

    /// Frees the allocation of a pod that has terminated or is gone.
    pub fn release(&self, uid: &str) {
        self.table().free(uid);
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    const NO_PRESSURE: Pressure = Pressure { memory: false, disk: false, pids: false };

    /// A pod created in the year `made`. With a phase, it counts as already admitted.
    fn pod(uid: &str, made: i32, milli_cpu: i64, phase: Option<&str>) -> Arc<Pod> {
        let requests = json!({"cpu": format!("{milli_cpu}m"), "memory": "10"});
        let made = format!("{made}-01-01T00:00:00Z");
        let mut pod = json!({"metadata": {"uid": uid, "creationTimestamp": made.as_str()},
            "spec": {"containers": [{"name": "c", "resources": {"requests": requests}}]}});
        if let Some(phase) = phase {
            pod["status"] = json!({"phase": phase, "startTime": made.as_str()});
        }
        Arc::new(tree::from_value(pod).expect("a pod"))
    }

    fn node() -> Node {
        Node { allocatable: [("cpu".to_owned(), 1000)].into(), ..Node::default() }
    }

    #[test]
    fn the_order_of_workers_decides_nothing() {
        let all = Allocations::default();
        let (young, old) = (pod("young", 2003, 400, None), pod("old", 2002, 400, None));
        let huge = pod("huge", 2001, 9000, None);
        let (runs, ended) =
            (pod("runs", 2004, 500, Some("Running")), pod("ended", 2000, 900, Some("Failed")));
        for pod in [&young, &old, &huge, &runs, &ended] {
            all.register(pod);
        }
        assert_eq!(all.admit(&old, &node(), NO_PRESSURE), Decision::Later);
        assert!(matches!(all.admit(&huge, &node(), NO_PRESSURE), Decision::Reject(_)));
        assert_eq!(all.admit(&young, &node(), NO_PRESSURE), Decision::Later);
        assert_eq!(all.admit(&old, &node(), NO_PRESSURE), Decision::Admit);
        assert!(matches!(all.admit(&young, &node(), NO_PRESSURE), Decision::Reject(_)));
    }

    #[test]
    fn a_cached_node_costs_no_pod_its_turn() {
        let all = Allocations::default();
        let (old, young) = (pod("old", 2001, 600, None), pod("young", 2002, 600, None));
        all.register(&old);
        all.register(&young);
        let stale = Node { allocatable: [("cpu".to_owned(), 500)].into(), ..Node::default() };
        assert_eq!(all.admit_by_cached(&old, &stale, Pressure::default()), None);
        assert_eq!(all.admit(&young, &node(), Pressure::default()), Decision::Later);
        assert_eq!(all.admit(&old, &node(), Pressure::default()), Decision::Admit);
        assert!(matches!(all.admit(&young, &node(), Pressure::default()), Decision::Reject(_)));
    }

    #[test]
    fn a_victim_is_chosen_once() {
        let all = Allocations::default();
        let critical = |uid: &str, made, milli_cpu| {
            let mut pod = pod(uid, made, milli_cpu, None);
            Arc::make_mut(&mut pod).spec.get_or_insert_default().priority = Some(spec::CRITICAL);
            pod
        };
        let (first, second) = (critical("first", 2002, 500), critical("second", 2003, 500));
        let (a, b) = (pod("a", 2001, 600, Some("Running")), pod("b", 2001, 400, Some("Running")));
        for pod in [&a, &b, &first, &second] {
            all.register(pod);
        }
        assert_eq!(all.admit_by_cached(&first, &node(), NO_PRESSURE), None);
        assert!(!all.is_leaving("a"));
        assert_eq!(all.admit(&second, &node(), NO_PRESSURE), Decision::Later);
        assert_eq!(all.admit(&first, &node(), NO_PRESSURE), Decision::Preempt(vec!["a".into()]));
        assert!(all.is_leaving("a") && all.contains("a"));
        assert_eq!(all.admit(&second, &node(), NO_PRESSURE), Decision::Preempt(vec!["b".into()]));
    }

    #[test]
    fn a_worker_that_is_behind_takes_no_room_again() {
        let all = Allocations::default();
        let (gone, next) = (pod("gone", 2001, 1000, None), pod("next", 2002, 1000, None));
        all.register(&gone);
        all.release("gone");
        all.admit(&gone, &node(), NO_PRESSURE);
        all.restore(&gone);
        assert_eq!(all.resize("gone", [900, 10], [1000, 100], &Arc::default()), Ok(()));
        all.register(&next);
        assert_eq!(all.admit(&next, &node(), NO_PRESSURE), Decision::Admit);
    }

    #[test]
    fn a_resize_leaves_room_for_a_pod_that_is_yet_to_be_judged() {
        use futures::FutureExt as _;

        let (all, wake) = (Allocations::default(), Arc::new(Notify::new()));
        let (placed, huge) = (pod("placed", 2002, 500, None), pod("huge", 2003, 9000, None));
        all.register(&pod("runs", 2001, 400, Some("Running")));
        all.register(&placed);
        assert!(all.resize("runs", [600, 10], [1000, 100], &wake).is_err());
        assert_eq!(all.admit(&placed, &node(), NO_PRESSURE), Decision::Admit);

        all.register(&huge);
        assert!(all.resize("runs", [500, 10], [1000, 100], &wake).is_err());
        assert!(matches!(all.admit(&huge, &node(), NO_PRESSURE), Decision::Reject(_)));
        assert!(wake.notified().now_or_never().is_some());
        assert_eq!(all.resize("runs", [500, 10], [1000, 100], &wake), Ok(()));
    }

    #[tokio::test]
    async fn a_waiter_is_notified() {
        let all = Allocations::default();
        let wake = Arc::new(Notify::new());
        let resize = |uid: &str, requests| all.resize(uid, requests, [1000, 100], &wake);
        let woken = || async {
            tokio::time::timeout(std::time::Duration::from_millis(1), wake.notified()).await.is_ok()
        };
        all.register(&pod("a", 2001, 600, Some("Running")));
        all.register(&pod("b", 2001, 300, Some("Running")));
        assert_eq!(resize("b", [400, 90]), Ok(()));
        let short = |name: &str, requested: i64, used: i64, capacity: i64| {
            Err(format!(
                "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
            ))
        };
        assert_eq!(resize("b", [401, 90]), short("cpu", 401, 600, 1000));
        assert_eq!(resize("b", [400, 91]), short("memory", 91, 10, 100));
        assert!(!woken().await);
        assert_eq!(resize("a", [500, 10]), Ok(()));
        assert!(woken().await);
        assert_eq!(resize("b", [500, 90]), Ok(()));
        assert_eq!(resize("a", [501, 10]), short("cpu", 501, 500, 1000));
        all.release("b");
        assert!(woken().await);
        assert_eq!(resize("a", [1000, 100]), Ok(()));
    }
}
