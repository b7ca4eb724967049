//! The back-off before a Job replaces failed pods.

use std::time::Duration;

use apimachinery::clock::Backoff;
use jiff::{SignedDuration, Timestamp};

use super::facts;
use crate::cached_pod::{Container, Pod};
use crate::pods;

/// The delay after the first failure. Each further failure doubles it, up to the maximum.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(10 * 60));

/// The failures of a Job since a pod last succeeded. They are kept only in memory, so a restart resets the
/// back-off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Failures {
    pub(crate) count: i32,
    pub(crate) last: Option<Timestamp>,
}

impl Failures {
    /// Adds the pods that have finished since.
    pub(crate) fn and(self, succeeded: &[&Pod], failed: &[&Pod]) -> Failures {
        let success = succeeded.iter().map(|pod| ended_at(pod)).max();
        let before = if success.is_some() { Failures::default() } else { self };
        let ends = failed.iter().map(|pod| ended_at(pod));
        let since: Vec<Timestamp> = ends.filter(|at| success.is_none_or(|success| *at > success)).collect();
        let count = before.count.saturating_add(i32::try_from(since.len()).unwrap_or(i32::MAX));
        Failures { count, last: since.into_iter().max().or(before.last) }
    }

    /// The remaining back-off.
    pub(crate) fn wait(self, now: Timestamp) -> Duration {
        let (Some(last), 1..) = (self.last, self.count) else { return Duration::ZERO };
        let delay = BACKOFF.delay(u32::try_from(self.count - 1).unwrap_or_default());
        let due = SignedDuration::try_from(delay).unwrap_or_default() - now.duration_since(last);
        Duration::try_from(due).unwrap_or_default()
    }
}

/// The remaining back-off of an index whose last pod failed (KEP-3850).
pub(crate) fn wait_of_index(last_failed: &Pod, now: Timestamp) -> Duration {
    let (counted, ignored) = facts::earlier_failures(last_failed);
    let count = counted.saturating_add(ignored).saturating_add(1);
    Failures { count, last: Some(ended_at(last_failed)) }.wait(now)
}

/// When a pod finished: the time its last container terminated, or else when it stopped being ready, when its
/// deletion was requested, or when it was created.
pub(crate) fn ended_at(pod: &Pod) -> Timestamp {
    let ready = pods::condition(pod.status.as_ref(), "Ready").filter(|ready| ready.is("False"));
    let unready = || ready?.last_transition_time.as_ref().map(|time| time.0);
    let deleted = || {
        let grace = SignedDuration::from_secs(pod.metadata.deletion_grace_period_seconds.unwrap_or_default());
        pod.metadata.deletion_timestamp.as_ref().map(|time| time.0.saturating_sub(grace).unwrap_or(time.0))
    };
    let created = || pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
    containers_ended(pod).or_else(unready).or_else(deleted).or_else(created).unwrap_or(Timestamp::UNIX_EPOCH)
}

/// `None` while any container has not terminated. Sidecars terminate after the others.
fn containers_ended(pod: &Pod) -> Option<Timestamp> {
    let status = pod.status.as_ref()?;
    let inits = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    let sidecars: Vec<&str> =
        inits.filter(|c| c.restart_policy.as_deref() == Some("Always")).map(|c| c.name.as_str()).collect();
    let sidecar = |c: &&Container| sidecars.contains(&&*c.name);
    let all = status.container_statuses.iter().flatten();
    let all = all.chain(status.init_container_statuses.iter().flatten().filter(sidecar));
    let times: Option<Vec<Timestamp>> =
        all.map(|c| c.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref().map(|time| time.0)).collect();
    times?.into_iter().max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn pod(value: Value) -> Pod {
        tree::from_value(value).unwrap()
    }

    fn ended(second: i64) -> Pod {
        pod(json!({"metadata": {}, "status": {"containerStatuses": [container("c", Some(second))]}}))
    }

    fn container(name: &str, ended: Option<i64>) -> Value {
        let state = match ended {
            Some(second) => json!({"terminated": {"exitCode": 1, "finishedAt": at(second).to_string()}}),
            None => json!({"running": {}}),
        };
        json!({"name": name, "state": state, "image": "", "imageID": "", "ready": false, "restartCount": 0})
    }

    /// Cases from upstream's `TestNewBackoffRecord`.
    #[test]
    fn records() {
        let check = |before: (i32, i64), succeeded: &[i64], failed: &[i64], expect: (i32, i64)| {
            let record = |(count, last)| Failures { count, last: (last > 0).then(|| at(last)) };
            let (succeeded, failed): (Vec<Pod>, Vec<Pod>) =
                (succeeded.iter().map(|s| ended(*s)).collect(), failed.iter().map(|s| ended(*s)).collect());
            let got =
                record(before).and(&succeeded.iter().collect::<Vec<_>>(), &failed.iter().collect::<Vec<_>>());
            assert_eq!(got, record(expect));
        };
        check((0, 0), &[], &[], (0, 0));
        check((2, 50), &[], &[], (2, 50));
        check((0, 0), &[], &[70, 60], (2, 70));
        check((2, 50), &[], &[60], (3, 60));
        // A success wipes what came before it.
        check((2, 50), &[60], &[], (0, 0));
        check((2, 50), &[60], &[55, 60], (0, 0));
        check((2, 50), &[60, 62], &[61, 63, 65], (2, 65));
    }

    /// Cases from upstream's `TestGetRemainingBackoffTime`.
    #[test]
    fn waits() {
        let check = |count: i32, since: i64, expect: u64| {
            let failures = Failures { count, last: (count > 0).then(|| at(1000)) };
            assert_eq!(failures.wait(at(1000 + since)).as_secs(), expect, "{count} {since}");
        };
        check(0, 0, 0);
        check(1, 0, 10);
        check(1, 4, 6);
        check(1, 11, 0);
        check(2, 0, 20);
        check(4, 0, 80);
        check(7, 0, 600);
        check(i32::MAX, 0, 600);
        check(1, -5, 15);
        let failed = |annotations: Value| {
            let mut pod = ended(1000);
            pod.metadata.annotations = tree::from_value(annotations).unwrap();
            wait_of_index(&pod, at(1000)).as_secs()
        };
        assert_eq!(failed(json!({})), 10);
        assert_eq!(failed(json!({(facts::FAILURES): "1", (facts::IGNORED_FAILURES): "1"})), 40);
        assert_eq!(failed(json!({(facts::FAILURES): "-7", (facts::IGNORED_FAILURES): "x"})), 10);
    }

    /// Cases from upstream's `TestGetFinishedTime`.
    #[test]
    fn ends() {
        let check =
            |value: Value, expect: i64| assert_eq!(ended_at(&pod(value.clone())), at(expect), "{value}");
        let times = |deleted: Option<i64>| {
            json!({"creationTimestamp": at(5).to_string(),
                "deletionTimestamp": deleted.map(|s| at(s).to_string()), "deletionGracePeriodSeconds": 30})
        };
        check(json!({"metadata": times(None)}), 5);
        check(json!({"metadata": times(Some(90))}), 60);
        let unready = json!([{"type": "Ready", "status": "False", "lastTransitionTime": at(40).to_string()}]);
        check(json!({"metadata": times(Some(90)), "status": {"conditions": unready}}), 40);
        let both = json!([container("a", Some(20)), container("b", Some(30))]);
        check(
            json!({"metadata": times(None), "status": {"conditions": unready, "containerStatuses": both}}),
            30,
        );
        let running = json!([container("a", Some(20)), container("b", None)]);
        check(
            json!({"metadata": times(None), "status": {"conditions": unready, "containerStatuses": running}}),
            40,
        );
        let spec = json!({"containers": [], "initContainers": [
            {"name": "init"}, {"name": "sidecar", "restartPolicy": "Always"}]});
        let inits = json!([container("init", Some(99)), container("sidecar", Some(35))]);
        let status = json!({"containerStatuses": both, "initContainerStatuses": inits});
        check(json!({"metadata": times(None), "spec": spec, "status": status}), 35);
    }
}
