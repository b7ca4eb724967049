//! Pure planning for node lifecycle: a node's health, its conditions, and the taints that follow from them.

use std::collections::BTreeMap;

use api::coordination::v1::Lease;
use api::core::v1::{Node, NodeCondition, NodeStatus, Taint};
use api::meta::v1::Time;
use jiff::{SignedDuration, Timestamp};
use ordered::CollectOrdered;

pub(super) const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub(super) const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// A condition type, its unhealthy status, and the corresponding taint.
const CONDITION_TAINTS: [(&str, &str, &str); 6] = [
    ("Ready", "False", NOT_READY),
    ("Ready", "Unknown", UNREACHABLE),
    ("MemoryPressure", "True", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "True", "node.kubernetes.io/disk-pressure"),
    ("NetworkUnavailable", "True", "node.kubernetes.io/network-unavailable"),
    ("PIDPressure", "True", "node.kubernetes.io/pid-pressure"),
];

/// The conditions that only the kubelet reports.
const KUBELET_CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// A node's last heartbeat, timed by this process's clock. The nodes' clocks are not trusted.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Health {
    heartbeat: Option<Time>,
    renewed: Option<Timestamp>,
    /// A renewal that was read from the API server but not yet observed by the informer.
    unseen: Option<Timestamp>,
    /// When any of them changed.
    pub(super) at: Timestamp,
}

impl Health {
    /// Records the Lease's renew time as the informer has it. Returns whether it is a new heartbeat.
    pub(super) fn renew(&mut self, renewed: Option<Timestamp>, now: Timestamp) -> bool {
        // An earlier time is a renewal too: the node's clock was set back.
        let is_news = renewed.is_some() && renewed != self.renewed;
        if is_news {
            (self.renewed, self.unseen, self.at) = (renewed, None, now);
        }
        is_news
    }

    /// Records the Lease's renew time as read from the API server. Returns whether it is a new heartbeat.
    pub(super) fn is_revived_by(&mut self, renewed: Option<Timestamp>, now: Timestamp) -> bool {
        let is_news = ![None, self.renewed, self.unseen].contains(&renewed);
        if is_news {
            (self.unseen, self.at) = (renewed, now);
        }
        is_news
    }
}

/// A condition of a node.
pub(super) fn condition<'a>(status: Option<&'a NodeStatus>, kind: &str) -> Option<&'a NodeCondition> {
    status?.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

/// The status of condition Ready; `None` if there is no such condition.
pub(super) fn ready(node: &Node) -> Option<&str> {
    condition(node.status.as_ref(), "Ready").map(|condition| condition.status.as_str())
}

/// Updates the health record from the node and its Lease.
pub(super) fn observe(
    before: Option<&Health>,
    node: &Node,
    renewed: Option<Timestamp>,
    now: Timestamp,
) -> Health {
    let heartbeat =
        condition(node.status.as_ref(), "Ready").and_then(|ready| ready.last_heartbeat_time.clone());
    match before {
        Some(before) if before.heartbeat == heartbeat => {
            let mut health = before.clone();
            health.renew(renewed, now);
            health
        }
        // For a node that has never reported, the startup grace period counts from its creation.
        None if heartbeat.is_none() && renewed.is_none() => {
            let created = node.metadata.creation_timestamp.as_ref().map_or(now, |time| time.0);
            Health { heartbeat, renewed, unseen: None, at: created }
        }
        _ => Health { heartbeat, renewed, unseen: None, at: now },
    }
}

pub(super) fn renewed(lease: &Lease) -> Option<Timestamp> {
    Some(lease.spec.as_ref()?.renew_time.as_ref()?.0)
}

/// Whether the last heartbeat is older than the grace period.
pub(super) fn is_unresponsive(health: &Health, grace: SignedDuration, now: Timestamp) -> bool {
    now.duration_since(health.at) > grace
}

/// The status of an unresponsive node, with the kubelet's conditions set to Unknown. `None` if they already
/// are.
pub(super) fn unknown(node: &Node, now: &Time) -> Option<NodeStatus> {
    let mut status = node.status.clone().unwrap_or_default();
    let conditions = status.conditions.get_or_insert_default();
    let mut changed = false;
    for kind in KUBELET_CONDITIONS {
        match conditions.iter_mut().find(|condition| condition.type_ == kind) {
            None => {
                conditions.push(NodeCondition {
                    type_: kind.into(),
                    status: "Unknown".into(),
                    reason: Some("NodeStatusNeverUpdated".into()),
                    message: Some("Kubelet never posted node status.".into()),
                    last_heartbeat_time: node.metadata.creation_timestamp.clone(),
                    last_transition_time: Some(now.clone()),
                });
                changed = true;
            }
            Some(condition) if condition.status != "Unknown" => {
                condition.status = "Unknown".into();
                condition.reason = Some("NodeStatusUnknown".into());
                condition.message = Some("Kubelet stopped posting node status.".into());
                condition.last_transition_time = Some(now.clone());
                changed = true;
            }
            Some(_) => {}
        }
    }
    changed.then_some(status)
}

/// Which NoExecute taints a pass may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoExecuteAction {
    /// Leave them as they are.
    Leave,
    /// Remove them. The node is healthy, or so many are unhealthy that a network problem is more likely.
    Remove,
    /// Make them match the Ready condition. A new taint costs a token of the zone's rate limiter.
    Follow {
        /// Whether a new taint may be added.
        may_add: bool,
    },
}

/// The desired taints, leaving unrelated ones untouched. `None` if they are up to date.
pub(super) fn taints(
    node: &Node,
    schedule: bool,
    execute: NoExecuteAction,
    now: &Time,
) -> Option<Vec<Taint>> {
    let current = node.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default();
    let mut updated = current.clone();
    if schedule {
        let mut keys: Vec<&str> = CONDITION_TAINTS
            .iter()
            .filter(|(kind, bad, _)| condition(node.status.as_ref(), kind).is_some_and(|c| c.status == *bad))
            .map(|(_, _, key)| *key)
            .collect();
        if node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true)) {
            keys.push(UNSCHEDULABLE);
        }
        let managed = |key: &str| key == UNSCHEDULABLE || CONDITION_TAINTS.iter().any(|(_, _, k)| *k == key);
        updated.retain(|t| t.effect != "NoSchedule" || !managed(&t.key) || keys.contains(&t.key.as_str()));
        for key in keys {
            add(&mut updated, key, "NoSchedule", now);
        }
    }
    let is_lost =
        |taint: &Taint| taint.effect == "NoExecute" && matches!(taint.key.as_str(), NOT_READY | UNREACHABLE);
    let ready_status = match ready(node) {
        Some("False") => Some(NOT_READY),
        Some("Unknown") => Some(UNREACHABLE),
        _ => None,
    };
    match (execute, ready_status) {
        (NoExecuteAction::Leave, _) => {}
        (NoExecuteAction::Remove, _) | (NoExecuteAction::Follow { .. }, None) => {
            updated.retain(|taint| !is_lost(taint))
        }
        (NoExecuteAction::Follow { may_add }, Some(key)) => {
            if may_add || updated.iter().any(is_lost) {
                updated.retain(|taint| !is_lost(taint) || taint.key == key);
                add(&mut updated, key, "NoExecute", now);
            }
        }
    }
    (updated != current).then_some(updated)
}

fn add(taints: &mut Vec<Taint>, key: &str, effect: &str, now: &Time) {
    if !taints.iter().any(|taint| taint.key == key && taint.effect == effect) {
        taints.push(Taint {
            key: key.into(),
            effect: effect.into(),
            time_added: Some(now.clone()),
            value: None,
        });
    }
}

/// Whether a node needs a NoExecute taint and has neither the not-ready nor the unreachable one.
pub(super) fn wants_new_taint(node: &Node) -> bool {
    let lost = matches!(ready(node), Some("False" | "Unknown"));
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    lost && !taints
        .into_iter()
        .any(|taint| taint.effect == "NoExecute" && matches!(taint.key.as_str(), NOT_READY | UNREACHABLE))
}

/// The disruption state of a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Zone {
    /// Most nodes are ready.
    Normal,
    /// More than two nodes are not ready, and their share reaches the threshold.
    Partial,
    /// No node is ready.
    Full,
}

/// Computes a zone's state. `threshold` is the share of not-ready nodes at which it is partially disrupted.
pub(super) fn zone(ready: usize, not_ready: usize, threshold: f64) -> Zone {
    if ready == 0 && not_ready > 0 {
        return Zone::Full;
    }
    let share = not_ready as f64 / (ready + not_ready).max(1) as f64;
    if not_ready > 2 && share >= threshold { Zone::Partial } else { Zone::Normal }
}

/// A node's region and zone as one key. The deprecated labels take precedence, as everywhere upstream.
pub(super) fn zone_of(node: &Node) -> String {
    let label = |keys: [&str; 2]| {
        let labels = node.metadata.labels.as_ref()?;
        keys.into_iter().find_map(|key| labels.get(key)).cloned()
    };
    let region = label(["failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"]);
    let zone = label(["failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"]);
    let (region, zone) = (region.unwrap_or_default(), zone.unwrap_or_default());
    if region.is_empty() && zone.is_empty() { String::new() } else { format!("{region}:\0:{zone}") }
}

/// The deprecated labels for old clients, where they differ from the current ones.
pub(super) fn labels(node: &Node) -> BTreeMap<&'static str, String> {
    const NAMES: [(&str, &str); 2] =
        [("kubernetes.io/os", "beta.kubernetes.io/os"), ("kubernetes.io/arch", "beta.kubernetes.io/arch")];
    let Some(labels) = &node.metadata.labels else { return BTreeMap::new() };
    let desired = NAMES.into_iter().filter_map(|(now, before)| Some((before, labels.get(now)?)));
    desired
        .filter(|(key, value)| labels.get(*key) != Some(value))
        .map(|(key, v)| (key, v.clone()))
        .collect_map()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    fn time(second: i64) -> Time {
        Time(Timestamp::from_second(second).unwrap())
    }

    fn node(ready: &str, heartbeat: i64, extra: Value) -> Node {
        let beat = time(heartbeat).0.to_string();
        let mut value = json!({"metadata": {"name": "n", "creationTimestamp": "1970-01-01T00:00:10Z"}, "spec": {},
            "status": {"conditions": [
                {"type": "Ready", "status": ready, "lastHeartbeatTime": beat},
                {"type": "MemoryPressure", "status": "False", "lastHeartbeatTime": beat}]}});
        for (key, entry) in extra.as_object().unwrap() {
            value["spec"][key] = entry.clone();
        }
        tree::from_value(value).unwrap()
    }

    #[test]
    fn silence() {
        let grace = SignedDuration::from_secs(40);
        let at = |second| time(second).0;
        let first = observe(None, &node("True", 5, json!({})), None, at(100));
        assert_eq!(first.at, at(100));
        let same = observe(Some(&first), &node("True", 5, json!({})), None, at(140));
        assert!(!is_unresponsive(&same, grace, at(140)));
        assert!(is_unresponsive(&same, grace, at(141)));
        let leased = observe(Some(&same), &node("True", 5, json!({})), Some(at(130)), at(141));
        assert_eq!(leased.at, at(141));
        let older = observe(Some(&leased), &node("True", 5, json!({})), Some(at(129)), at(150));
        assert_eq!(older.at, at(150));
        assert_eq!(observe(Some(&older), &node("True", 5, json!({})), Some(at(129)), at(155)), older);
        assert_eq!(observe(Some(&older), &node("True", 5, json!({})), None, at(155)), older);
        let beat = observe(Some(&leased), &node("True", 6, json!({})), Some(at(130)), at(160));
        assert_eq!(beat.at, at(160));
        let bare: Node =
            tree::from_value(json!({"metadata": {"creationTimestamp": "1970-01-01T00:00:10Z"}})).unwrap();
        assert_eq!(observe(None, &bare, None, at(100)).at, at(10));
    }

    /// Cases from upstream's `TestMonitorNodeHealthUpdateStatus`.
    #[test]
    fn silent_nodes_are_unknown() {
        let status = unknown(&node("True", 5, json!({})), &time(99)).unwrap();
        let text: Vec<_> = status
            .conditions
            .iter()
            .flatten()
            .map(|c| format!("{} {} {}", c.type_, c.status, c.reason.as_deref().unwrap()))
            .collect();
        assert_eq!(
            text,
            [
                "Ready Unknown NodeStatusUnknown",
                "MemoryPressure Unknown NodeStatusUnknown",
                "DiskPressure Unknown NodeStatusNeverUpdated",
                "PIDPressure Unknown NodeStatusNeverUpdated",
            ]
        );
        let again = Node { status: Some(status), ..node("True", 5, json!({})) };
        assert!(unknown(&again, &time(100)).is_none());
    }

    /// Cases from upstream's `TestTaintsNodeByCondition`.
    #[test]
    fn taints_follow_conditions() {
        let check = |node: &Node, execute: NoExecuteAction, expect: Option<&[&str]>| {
            let got = taints(node, true, execute, &time(9));
            let got = got.map(|taints| {
                let short = |key: &str| key.trim_start_matches("node.kubernetes.io/").to_owned();
                taints.iter().map(|t| format!("{}:{}", short(&t.key), t.effect)).collect::<Vec<_>>()
            });
            let expect = expect.map(|list| list.iter().map(ToString::to_string).collect::<Vec<_>>());
            assert_eq!(got, expect);
        };
        let follow = NoExecuteAction::Follow { may_add: true };
        let tainted = |key: &str, effect: &str| json!({"taints": [{"key": key, "effect": effect}]});
        check(&node("True", 1, json!({})), follow, None);
        check(&node("False", 1, json!({})), follow, Some(&["not-ready:NoSchedule", "not-ready:NoExecute"]));
        check(
            &node("Unknown", 1, json!({})),
            follow,
            Some(&["unreachable:NoSchedule", "unreachable:NoExecute"]),
        );
        check(
            &node("False", 1, json!({})),
            NoExecuteAction::Follow { may_add: false },
            Some(&["not-ready:NoSchedule"]),
        );
        // One NoExecute taint is swapped for the other at once, without rate limiting.
        check(
            &node("Unknown", 1, tainted(NOT_READY, "NoExecute")),
            NoExecuteAction::Follow { may_add: false },
            Some(&["unreachable:NoSchedule", "unreachable:NoExecute"]),
        );
        check(&node("True", 1, tainted(UNREACHABLE, "NoExecute")), follow, Some(&[]));
        check(
            &node("Unknown", 1, tainted(UNREACHABLE, "NoExecute")),
            NoExecuteAction::Remove,
            Some(&["unreachable:NoSchedule"]),
        );
        check(&node("True", 1, tainted("mine", "NoSchedule")), follow, None);
        check(&node("True", 1, json!({"unschedulable": true})), follow, Some(&["unschedulable:NoSchedule"]));
        check(&node("True", 1, tainted(UNSCHEDULABLE, "NoSchedule")), NoExecuteAction::Leave, Some(&[]));
    }

    #[test]
    fn zones() {
        let check = |ready: usize, not_ready: usize, expect: Zone| {
            assert_eq!(zone(ready, not_ready, 0.55), expect, "{ready} {not_ready}");
        };
        check(0, 0, Zone::Normal);
        check(0, 1, Zone::Full);
        check(1, 2, Zone::Normal);
        check(2, 3, Zone::Partial);
        check(3, 3, Zone::Normal);
        assert_eq!(zone(3, 3, 0.5), Zone::Partial);
    }

    /// Cases from upstream's `TestReconcileNodeLabels`.
    #[test]
    fn labels_of_nodes() {
        let node =
            |labels: Value| -> Node { tree::from_value(json!({"metadata": {"labels": labels}})).unwrap() };
        let check = |given: Value, zone: &str, expect: Value| {
            let node = node(given);
            assert_eq!((zone_of(&node).as_str(), json!(labels(&node))), (zone, expect));
        };
        check(json!({}), "", json!({}));
        check(json!({"topology.kubernetes.io/zone": "z"}), ":\0:z", json!({}));
        let both = json!({"topology.kubernetes.io/zone": "z", "failure-domain.beta.kubernetes.io/zone": "y",
            "topology.kubernetes.io/region": "r"});
        check(both, "r:\0:y", json!({}));
        check(json!({"kubernetes.io/os": "linux"}), "", json!({"beta.kubernetes.io/os": "linux"}));
        let differs = json!({"kubernetes.io/arch": "arm64", "beta.kubernetes.io/arch": "amd64"});
        check(differs, "", json!({"beta.kubernetes.io/arch": "arm64"}));
        check(json!({"kubernetes.io/arch": "a", "beta.kubernetes.io/arch": "a"}), "", json!({}));
    }
}
