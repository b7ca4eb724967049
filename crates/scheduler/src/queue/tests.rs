use tree::json;

use super::*;
use crate::framework::{
    Action, ClusterEvent, EnabledPlugin, Plugin, Point, Profile, Profiles, Rejection, Resource,
};

const SECOND: Duration = Duration::from_secs(1);

/// Refuses pods with gates, and orders by priority.
struct Gate;

impl Plugin for Gate {
    fn name(&self) -> &'static str {
        "Gate"
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreEnqueue, Point::QueueSort]
    }

    fn events(&self) -> Vec<ClusterEvent> {
        vec![ClusterEvent::new(Resource::Pod, Action::UPDATE_POD_SCHEDULING_GATES_ELIMINATED)]
    }

    fn pre_enqueue(&self, pod: &PodInfo) -> Result<(), Rejection> {
        if pod.template.gates.is_empty() { Ok(()) } else { Err(Rejection::unresolvable("Gate", "gated")) }
    }

    fn sort_key(&self, pod: &PodInfo, queued: Duration) -> (i64, Duration) {
        (-i64::from(pod.template.priority), queued)
    }
}

/// Registers for new nodes and deleted pods. Its hint is false for pods named `picky`.
struct Fit;

impl Plugin for Fit {
    fn name(&self) -> &'static str {
        "Fit"
    }

    fn points(&self) -> &'static [Point] {
        &[]
    }

    fn events(&self) -> Vec<ClusterEvent> {
        vec![ClusterEvent::new(Resource::Node, Action::ADD), ClusterEvent::ASSIGNED_POD_DELETE]
    }

    fn hint(&self, pod: &PodInfo, _change: &Change) -> bool {
        pod.name() != "picky"
    }
}

fn pod(name: &str, priority: i32, gates: &[&str]) -> Arc<PodInfo> {
    let gates: Vec<_> = gates.iter().map(|gate| json!({ "name": gate })).collect();
    let object = json!({"metadata": {"name": name, "uid": name},
        "spec": {"containers": [], "priority": priority, "schedulingGates": gates}});
    Arc::new(tree::from_value(object).unwrap())
}

fn queue() -> Queue {
    let plugins: [Arc<dyn Plugin>; 2] = [Arc::new(Gate), Arc::new(Fit)];
    let plugins = plugins.map(|plugin| EnabledPlugin { plugin, weight: 0 });
    let profiles = Profiles::new(vec![Profile::new("default-scheduler", plugins.into())]);
    Queue::new(Backoff::new(SECOND, 10 * SECOND), Arc::new(profiles))
}

fn uid(name: &str) -> Uid {
    Uid::of(name)
}

fn pop(queue: &mut Queue, seconds: u32) -> String {
    queue.pop(seconds * SECOND).map_or_else(String::new, |pod| pod.name().to_owned())
}

fn by(plugins: &[&'static str]) -> RequeueReason {
    RequeueReason { plugins: plugins.iter().copied().collect(), ..RequeueReason::default() }
}

fn node(action: Action) -> Change {
    Change::new::<()>(ClusterEvent::new(Resource::Node, action), None, None)
}

#[test]
fn priority_then_age() {
    let mut queue = queue();
    for (name, priority) in [("low", 0), ("high", 10), ("later", 10)] {
        queue.set(pod(name, priority, &[]), &[], Duration::ZERO);
    }
    queue.set(pod("low", 20, &[]), &[], Duration::ZERO);
    let order: Vec<String> = (0..4).map(|_| pop(&mut queue, 0)).collect();
    assert_eq!(order, ["low", "high", "later", ""]);
}

#[test]
fn what_does_not_fit_waits_for_an_event() {
    let mut queue = queue();
    for name in ["p", "picky"] {
        queue.set(pod(name, 0, &[]), &[], Duration::ZERO);
        assert_eq!(pop(&mut queue, 0), name);
        queue.failed(uid(name), by(&["Fit"]), Duration::ZERO);
    }
    queue.event(&node(Action::UPDATE_NODE_LABEL), Duration::ZERO);
    assert_eq!(queue.lengths(), [0, 0, 2, 0], "no event for them");
    queue.event(&node(Action::ADD), Duration::ZERO);
    assert_eq!(queue.lengths(), [0, 1, 1, 0], "it backs off");
    // Other pods come first. It may be popped early if the active queue is empty.
    queue.set(pod("q", 0, &[]), &[], Duration::ZERO);
    assert_eq!(pop(&mut queue, 0), "q");
    assert_eq!(pop(&mut queue, 0), "p");
    queue.failed(uid("p"), by(&["Fit"]), Duration::ZERO);
    queue.event(&node(Action::ADD), 100 * SECOND);
    assert_eq!(queue.lengths(), [1, 0, 1, 0], "the time of its back-off is over");
}

#[test]
fn errors_back_off() {
    let mut queue = queue();
    queue.set(pod("p", 0, &[]), &[], Duration::ZERO);
    // Expiry times are rounded to the next whole second.
    for (attempt, wait) in [(1, 2), (2, 3), (3, 5), (4, 9), (5, 11), (6, 11)] {
        let now = attempt * 100;
        assert_eq!(pop(&mut queue, now), "p");
        queue.failed(uid("p"), RequeueReason::default(), now * SECOND);
        assert_eq!(queue.next(), Some((now + wait) * SECOND));
        assert_eq!(pop(&mut queue, now + wait - 1), "", "errors wait to the end");
    }
}

#[test]
fn an_event_during_the_attempt_is_not_missed() {
    let mut queue = queue();
    queue.set(pod("p", 0, &[]), &[], Duration::ZERO);
    assert_eq!(pop(&mut queue, 0), "p");
    queue.event(&node(Action::ADD), Duration::ZERO);
    queue.failed(uid("p"), by(&["Fit"]), Duration::ZERO);
    assert_eq!(pop(&mut queue, 0), "p");
    queue.failed(uid("p"), by(&["Fit"]), 3 * SECOND);
    assert_eq!(queue.lengths(), [0, 0, 1, 0], "that was before this attempt");
}

#[test]
fn unschedulable_pods_are_retried_after_a_timeout() {
    let mut queue = queue();
    queue.set(pod("p", 0, &[]), &[], Duration::ZERO);
    assert_eq!(pop(&mut queue, 0), "p");
    queue.failed(uid("p"), by(&["Fit"]), 3 * SECOND);
    assert_eq!(pop(&mut queue, 303), "");
    let again = queue.next().unwrap();
    assert!(again > 303 * SECOND && again <= 333 * SECOND, "{again:?}");
    assert_eq!(queue.pop(again).map(|pod| pod.uid), Some(uid("p")));
    assert!(queue.get(uid("p")).unwrap().flushed);
}

#[test]
fn gates_keep_out() {
    let mut queue = queue();
    let (gated, free) = (pod("p", 0, &["a"]), pod("p", 0, &[]));
    queue.set(gated.clone(), &[], Duration::ZERO);
    assert_eq!((pop(&mut queue, 1000), queue.lengths()), (String::new(), [0, 0, 0, 1]));
    let event = ClusterEvent::new(Resource::UnscheduledPod, Action::UPDATE_POD_SCHEDULING_GATES_ELIMINATED);
    queue.set(free.clone(), &[Change::new(event, Some(gated), Some(free))], Duration::ZERO);
    assert_eq!(pop(&mut queue, 1000), "p");
    queue.remove(uid("p"));
    queue.failed(uid("p"), RequeueReason::default(), Duration::ZERO);
    assert_eq!(queue.lengths(), [0, 0, 0, 0]);
}

#[test]
fn pending_plugins_need_no_backoff() {
    let mut queue = queue();
    queue.set(pod("p", 0, &[]), &[], Duration::ZERO);
    assert_eq!(pop(&mut queue, 0), "p");
    queue.failed(
        uid("p"),
        RequeueReason { pending: ["Fit"].into(), ..RequeueReason::default() },
        Duration::ZERO,
    );
    queue.event(&node(Action::ADD), Duration::ZERO);
    assert_eq!(queue.lengths(), [1, 0, 0, 0]);
}

#[test]
fn a_preemption_that_fails_backs_off() {
    let mut queue = queue();
    queue.set(pod("p", 0, &[]), &[], Duration::ZERO);
    for (now, again) in [(0, 2), (2, 5), (5, 10)] {
        assert_eq!(pop(&mut queue, now), "p");
        queue.failed(uid("p"), by(&["Fit"]), now * SECOND);
        queue.retry(uid("p"), now * SECOND);
        assert_eq!(pop(&mut queue, again - 1), "");
        assert_eq!(queue.next(), Some(again * SECOND));
    }
}

#[test]
fn a_pod_is_held_back_while_room_is_made() {
    let mut queue = queue();
    let refuse = |queue: &mut Queue| {
        queue.hold(uid("p"));
        queue.failed(uid("p"), by(&["Fit"]), Duration::ZERO);
    };
    queue.set(pod("p", 0, &[]), &[], Duration::ZERO);
    assert_eq!(pop(&mut queue, 0), "p");
    refuse(&mut queue);
    queue.event(&node(Action::ADD), Duration::ZERO);
    assert_eq!(pop(&mut queue, 0), "");
    queue.release(uid("p"), Duration::ZERO);
    assert_eq!(pop(&mut queue, 0), "p", "the event is not lost");
    refuse(&mut queue);
    queue.release(uid("p"), Duration::ZERO);
    assert_eq!(pop(&mut queue, 0), "", "nothing has happened yet");
    queue.event(&node(Action::ADD), Duration::ZERO);
    assert_eq!(pop(&mut queue, 0), "p");
    refuse(&mut queue);
    assert_eq!(pop(&mut queue, 400), "p", "not for ever");
}

#[test]
fn the_place_that_its_own_attempt_gives_up_does_not_wake_a_pod() {
    for (gone, expect) in [("p", ""), ("other", "p")] {
        let mut queue = queue();
        queue.set(pod("p", 0, &[]), &[], Duration::ZERO);
        assert_eq!(pop(&mut queue, 0), "p");
        queue.event(&Change::new(ClusterEvent::ASSIGNED_POD_DELETE, Some(pod(gone, 0, &[])), None), SECOND);
        queue.hold(uid("p"));
        queue.failed(uid("p"), by(&["Fit"]), SECOND);
        queue.release(uid("p"), SECOND);
        assert_eq!(pop(&mut queue, 20), expect);
    }
}
