//! Decides when the node status is written, and builds the patch.

use std::collections::BTreeMap;

use api::Read as _;
use api::core::v1::{Node, NodeCondition, NodeStatus};
use api::resource::Quantity;
use client::Patch;
use jiff::{SignedDuration, Timestamp};
use kinds::core::resources::is_extended;
use ordered::CollectOrdered;
use tree::{Value, json};

use super::heartbeat;
use super::status::{self, Identity};
use crate::context::Context;

/// After this time, a status that was changed in the API is written again, however rare the reports are.
const REPAIR_INTERVAL: SignedDuration = SignedDuration::from_mins(5);

/// The status that this kubelet last wrote, and when.
pub type LastReport = (NodeStatus, Timestamp);

/// A pending status update.
struct StatusUpdate {
    /// The previous status, from which events are derived.
    old: NodeStatus,
    new: NodeStatus,
    rebooted: bool,
}

/// Plans an update if the status changed, locally or in the API (`there`), or has not been written for
/// `longest`. `status` computes the current status from the previous one.
fn plan(
    there: &NodeStatus,
    reported: Option<&LastReport>,
    status: impl FnOnce(&NodeStatus) -> NodeStatus,
    longest: SignedDuration,
    now: Timestamp,
) -> Option<StatusUpdate> {
    let standing = reported.filter(|(last_reported, _)| !is_contradicted(last_reported, there));
    let old = standing.map_or(there, |(last_reported, _)| last_reported);
    let new = status(old);
    let age = standing.map(|(_, at)| now.duration_since(*at));
    let recent = age.is_some_and(|age| age < longest && (age < REPAIR_INTERVAL || is_stored(old, there)));
    if recent && !differs(old, &new) && extended_changes(there, &new).is_empty() {
        return None;
    }
    let rebooted = standing.is_none() && !boot_id(old).is_empty() && boot_id(old) != boot_id(&new);
    Some(StatusUpdate { old: old.clone(), new, rebooted })
}

fn boot_id(status: &NodeStatus) -> &str {
    status.node_info.as_ref().map(|info| info.boot_id.as_str()).unwrap_or_default()
}

/// Whether two statuses differ in more than their heartbeats.
fn differs(a: &NodeStatus, b: &NodeStatus) -> bool {
    let still = |s: &NodeStatus| {
        let mut s = s.clone();
        for c in s.conditions.iter_mut().flatten() {
            c.last_heartbeat_time = None;
        }
        s
    };
    still(a) != still(b)
}

/// Whether the API has all of `own`. Other clients add conditions and resources.
fn is_stored(own: &NodeStatus, there: &NodeStatus) -> bool {
    fn contains(whole: &Value, part: &Value) -> bool {
        match (whole, part) {
            (Value::Object(_), Value::Object(part)) => {
                part.iter().all(|(key, value)| match (&**key, value) {
                    ("conditions", Value::Array(own)) => whole["conditions"]
                        .as_array()
                        .is_some_and(|all| own.iter().all(|one| all.contains(one))),
                    (key, _) => contains(&whole[key], value),
                })
            }
            // The API drops what is empty.
            (Value::Null, Value::Array(list)) => list.is_empty(),
            _ => whole == part,
        }
    }
    let (Ok(there), Ok(mut own)) = (there.to_tree(), own.to_tree()) else { return false };
    // An API server without the gate KubeletInUserNamespace drops this field.
    if there["nodeInfo"]["runningInUserNamespace"].is_null()
        && let Some(info) = own.pointer_mut("/nodeInfo").and_then(Value::as_object_mut)
    {
        info.remove("runningInUserNamespace");
    }
    contains(&there, &own)
}

/// A resource's capacity and allocatable.
fn amounts<'a>(status: &'a NodeStatus, name: &str) -> [Option<&'a Quantity>; 2] {
    [&status.capacity, &status.allocatable].map(|all| all.as_ref()?.get(name))
}

/// Whether a condition was overwritten, as the node controller does when heartbeats stop, or the addresses, the
/// port or the devices differ, as after a restore from an older snapshot.
fn is_contradicted(reported: &NodeStatus, there: &NodeStatus) -> bool {
    if reported.addresses != there.addresses || reported.daemon_endpoints != there.daemon_endpoints {
        return true;
    }
    let mut devices = reported.capacity.iter().flat_map(BTreeMap::keys).filter(|name| is_extended(name));
    if devices.any(|name| amounts(reported, name) != amounts(there, name)) {
        return true;
    }
    let there = there.conditions.as_deref().unwrap_or_default();
    let stands = |own: &NodeCondition| there.iter().any(|c| c.type_ == own.type_ && c.status == own.status);
    !reported.conditions.iter().flatten().all(stands)
}

/// The extended resources whose `allocatable` differs from their `capacity`, except those of device plugins,
/// which are in `own`. They are advertised by writing `capacity`, and are fully allocatable. `None` means that
/// the resource was removed.
fn extended_changes<'a>(there: &'a NodeStatus, own: &NodeStatus) -> BTreeMap<&'a str, Option<&'a Quantity>> {
    let (capacity, allocatable) = (there.capacity.as_ref(), there.allocatable.as_ref());
    let names = capacity.into_iter().chain(allocatable).flat_map(BTreeMap::keys);
    names
        .filter(|name| is_extended(name) && amounts(own, name) == [None, None])
        .map(|name| (name.as_str(), capacity.and_then(|all| all.get(name))))
        .filter(|(name, desired)| allocatable.and_then(|all| all.get(*name)) != *desired)
        .collect_map()
}

/// Builds the patch with the parts of `new` that the API lacks.
fn patch(there: &NodeStatus, new: &NodeStatus) -> Result<Value, String> {
    let mut patch = new.to_tree().map_err(|e| e.to_string())?;
    if let (Some(patch), Ok(Value::Object(has))) = (patch.as_object_mut(), there.to_tree()) {
        patch.retain(|key, value| has.get(key) != Some(value));
        // The list is merged by default, which would keep stale addresses.
        if let Some(Value::Array(list)) = patch.get_mut("addresses") {
            list.push(json!({"$patch": "replace"}));
        }
    }
    for (name, amount) in extended_changes(there, new) {
        patch["allocatable"][name] = json!(amount.map(|amount| amount.0.as_str()));
    }
    Ok(json!({"status": patch}))
}

/// Writes the status if an update is due. The patch is based on a fresh read of the Node, which is skipped if
/// the cached Node shows that nothing is due.
pub async fn report(
    context: &Context,
    identity: &Identity,
    reported: &mut Option<LastReport>,
) -> Result<(), String> {
    if let Some((last_reported, _)) = reported {
        context.devices.plugins.forget_expired(last_reported).await;
    }
    let name = &context.config.node_name;
    let longest = SignedDuration::try_from(context.config.node_status_report_frequency).unwrap_or_default();
    let current = |old: &NodeStatus| status::status(context, identity, old);
    let now = context.clock.now();
    if let Some(node) = context.node.trusted(now)
        && let Some(there) = &node.status
        && plan(there, reported.as_ref(), current, longest, now).is_none()
    {
        return Ok(());
    }
    let node: Node = heartbeat(context.client.get::<Node>("", name)).await.map_err(|e| e.chain())?;
    node.metadata.uid.iter().for_each(|uid| context.events.set_node_uid(uid));
    let (there, now) = (node.status.unwrap_or_default(), context.clock.now());
    let Some(StatusUpdate { old, new, rebooted }) = plan(&there, reported.as_ref(), current, longest, now)
    else {
        return Ok(());
    };
    if rebooted {
        let message = format!("Node {name} has been rebooted, boot id: {}", boot_id(&new));
        context.events.node(true, "Rebooted", &message);
    }
    record_condition_events(context, &old, &new);
    // After a failure, the status in the API is unknown.
    *reported = None;
    let patch = Patch::Strategic(patch(&there, &new)?);
    heartbeat(context.client.patch_status::<Node>("", name, &patch)).await.map_err(|e| e.chain())?;
    *reported = Some((new, now));
    Ok(())
}

/// Records events for the conditions that changed.
fn record_condition_events(context: &Context, old: &NodeStatus, new: &NodeStatus) {
    let before = old.conditions.as_deref().unwrap_or_default();
    for c in new.conditions.iter().flatten() {
        if before.iter().any(|b| b.type_ == c.type_ && b.status == c.status) {
            continue;
        }
        let reason = match (c.type_.as_str(), c.status.as_str()) {
            ("MemoryPressure", "True") => "NodeHasInsufficientMemory",
            ("MemoryPressure", _) => "NodeHasSufficientMemory",
            ("DiskPressure", "True") => "NodeHasDiskPressure",
            ("DiskPressure", _) => "NodeHasNoDiskPressure",
            ("PIDPressure", "True") => "NodeHasInsufficientPID",
            ("PIDPressure", _) => "NodeHasSufficientPID",
            ("Ready", "True") => "NodeReady",
            _ => "NodeNotReady",
        };
        let name = &context.config.node_name;
        context.events.node(false, reason, &format!("Node {name} status is now: {reason}"));
    }
}

#[cfg(test)]
mod tests {
    use api::core::v1::NodeSystemInfo;

    use super::*;

    fn status_of(ready: &str, boot: &str) -> NodeStatus {
        let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
        let info = NodeSystemInfo { boot_id: boot.into(), ..NodeSystemInfo::default() };
        let status: NodeStatus = tree::from_value(status).expect("a status");
        NodeStatus { node_info: Some(info), ..status }
    }

    #[test]
    fn with_rare_reports_a_status_that_was_overwritten_is_still_repaired() {
        let (own, start) = (status_of("True", "a"), Timestamp::UNIX_EPOCH);
        let reported = (own.clone(), start);
        let mut extended = own.clone();
        let foreign = NodeCondition { type_: "NetworkUnavailable".into(), ..NodeCondition::default() };
        extended.conditions.get_or_insert_default().insert(0, foreign);
        for (there, first_write) in [(&own, 60), (&extended, 60), (&status_of("True", "restored"), 5)] {
            let is_written = |minutes: &i64| {
                let now = start + SignedDuration::from_mins(*minutes);
                plan(there, Some(&reported), |_| own.clone(), SignedDuration::from_hours(1), now).is_some()
            };
            assert_eq!((0..).find(is_written), Some(first_write));
        }
    }

    #[test]
    fn a_field_that_an_older_server_drops_is_not_repaired() {
        let with = |value: Option<bool>| {
            let mut status = status_of("True", "a");
            status.node_info.get_or_insert_default().running_in_user_namespace = value;
            status
        };
        let stored = [None, Some(true), Some(false)].map(|there| is_stored(&with(Some(true)), &with(there)));
        assert_eq!(stored, [true, true, false]);
    }

    #[test]
    fn a_status_is_written_when_it_is_news_or_old() {
        let at = |s: i64| Timestamp::from_second(s).expect("in range");
        let last_reported = status_of("True", "a");
        let reported = (last_reported.clone(), at(0));
        // If the status is written, returns whether it reports a reboot.
        let written = |there: &NodeStatus, reported: Option<&LastReport>, new: &NodeStatus, now: i64| {
            let longest = SignedDuration::from_secs(300);
            plan(there, reported, |_| new.clone(), longest, at(now)).map(|write| write.rebooted)
        };
        assert_eq!(written(&last_reported, Some(&reported), &last_reported, 299), None);
        assert_eq!(written(&last_reported, Some(&reported), &last_reported, 300), Some(false));
        assert_eq!(written(&last_reported, Some(&reported), &status_of("False", "a"), 1), Some(false));
        assert_eq!(written(&status_of("Unknown", "a"), Some(&reported), &last_reported, 1), Some(false));
        assert_eq!(written(&last_reported, None, &last_reported, 1), Some(false));
        assert_eq!(written(&last_reported, None, &status_of("True", "b"), 1), Some(true));

        let dongles = BTreeMap::from([("example.com/dongle".to_owned(), Quantity("4".into()))]);
        let there = NodeStatus { capacity: Some(dongles), ..last_reported.clone() };
        assert_eq!(written(&there, Some(&reported), &last_reported, 1), Some(false));
        assert_eq!(
            patch(&there, &last_reported),
            Ok(json!({"status": {"allocatable": {"example.com/dongle": "4"}}}))
        );

        // A device plugin's resource is not fully allocatable while a device is unhealthy.
        let healthy = BTreeMap::from([("example.com/dongle".to_owned(), Quantity("3".into()))]);
        let own = NodeStatus { allocatable: Some(healthy), ..there.clone() };
        let reported = (own.clone(), at(0));
        assert_eq!(written(&own, Some(&reported), &own, 1), None);
        assert_eq!(written(&last_reported, Some(&reported), &own, 1), Some(false));
        assert_eq!(patch(&there, &own), Ok(json!({"status": {"allocatable": {"example.com/dongle": "3"}}})));
    }
}
