//! Computes when a pod must be evicted because of its devices' taints.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::dynamic_resources::v1::{
    DeviceRequestAllocationResult, DeviceTaint, DeviceToleration, ResourceClaim, ResourceSlice,
};
use jiff::{SignedDuration, Timestamp};
use kinds::pod::claims::{self, Name};

use super::rule::Rule;
use crate::cached_pod::Pod;
use crate::context::name;
use crate::pods;

pub(super) const NO_EXECUTE: &str = "NoExecute";

/// The index key of a device pool.
pub(super) fn pool(driver: &str, name: &str) -> String {
    format!("{driver}/{name}")
}

/// The devices that are allocated to a claim.
pub(super) fn allocated(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    let allocation = claim.status.as_ref().and_then(|status| status.allocation.as_ref());
    allocation.and_then(|allocation| allocation.devices.as_ref()?.results.as_deref()).unwrap_or_default()
}

/// The slices of a pool's newest generation. The driver is about to delete the others.
pub(super) fn newest(mut slices: Vec<Arc<ResourceSlice>>) -> Vec<Arc<ResourceSlice>> {
    let newest = slices.iter().map(|slice| slice.spec.pool.generation).max();
    slices.retain(|slice| Some(slice.spec.pool.generation) == newest);
    slices
}

/// The pools from which a claim has devices.
pub(super) fn pools(claim: &ResourceClaim) -> Vec<String> {
    let mut pools: Vec<String> =
        allocated(claim).iter().map(|device| pool(&device.driver, &device.pool)).collect();
    pools.sort();
    pools.dedup();
    pools
}

/// Whether the slice has a device with a taint that can evict pods.
pub(super) fn is_tainted(slice: &ResourceSlice) -> bool {
    let devices = slice.spec.devices.iter().flatten();
    devices.flat_map(|device| device.taints.iter().flatten()).any(|taint| taint.effect == NO_EXECUTE)
}

fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    let key = text(&toleration.key);
    // Only tolerations with an explicit NoExecute effect apply to eviction.
    let about = toleration.effect.as_deref() == Some(NO_EXECUTE) && (key.is_empty() || key == taint.key);
    about
        && match toleration.operator.as_deref().unwrap_or_default() {
            "" | "Equal" => text(&toleration.value) == text(&taint.value),
            "Exists" => true,
            _ => false,
        }
}

/// When a taint evicts the users of a device. `None` if it has another effect, or is tolerated forever.
fn ends(taint: &DeviceTaint, tolerations: &[DeviceToleration]) -> Option<Timestamp> {
    let added = taint.time_added.as_ref().filter(|_| taint.effect == NO_EXECUTE)?.0;
    let mut shortest = None;
    for toleration in tolerations.iter().filter(|toleration| tolerates(toleration, taint)) {
        let seconds = toleration.toleration_seconds?.max(0);
        shortest = Some(shortest.map_or(seconds, |before: i64| before.min(seconds)));
    }
    let more = SignedDuration::from_secs(shortest.unwrap_or_default());
    Some(added.saturating_add(more).unwrap_or(Timestamp::MAX))
}

/// When a pod must be evicted, and the names of the rules whose taints it does not tolerate for ever.
pub(super) struct Eviction {
    pub(super) at: Timestamp,
    pub(super) rules: BTreeSet<String>,
}

/// `None` if the pod may stay. `claim` looks up a claim in its namespace, `slices` the slices of a pool, and
/// `rules` the rules that may select a device.
pub(super) fn eviction(
    pod: &Pod,
    claim: impl Fn(&str) -> Option<Arc<ResourceClaim>>,
    slices: impl Fn(&str) -> Vec<Arc<ResourceSlice>>,
    rules: impl Fn(&DeviceRequestAllocationResult) -> Vec<Arc<Rule>>,
) -> Option<Eviction> {
    if pods::node_name(pod).is_empty() {
        return None;
    }
    let (mut earliest, mut evicting) = (None, BTreeSet::new());
    for entry in claims::entries(pod) {
        let claim_name = claims::name(pod, entry);
        let (Name::Shared(text) | Name::Own(text)) = claim_name else { continue };
        let Some(claim) = claim(text) else { continue };
        let own = matches!(claim_name, Name::Own(_));
        if (own && !claims::is_for(pod, &claim)) || !claims::is_reserved_for(pod, &claim) {
            continue;
        }
        for used in allocated(&claim) {
            let tolerations = used.tolerations.as_deref().unwrap_or_default();
            let slices = newest(slices(&pool(&used.driver, &used.pool)));
            let mut devices = slices.iter().flat_map(|slice| slice.spec.devices.iter().flatten());
            let published = devices.find(|device| device.name == used.device);
            let taints = published.into_iter().flat_map(|device| device.taints.iter().flatten());
            earliest = taints.filter_map(|taint| ends(taint, tolerations)).chain(earliest).min();
            // A rule also applies to a device that is no longer published.
            for rule in rules(used).iter().filter(|rule| rule.selects(&used.driver, &used.pool, &used.device))
            {
                let Some(at) = ends(&rule.spec.taint, tolerations) else { continue };
                earliest = Some(at.min(earliest.unwrap_or(at)));
                evicting.insert(name(&**rule).to_owned());
            }
        }
    }
    Some(Eviction { at: earliest?, rules: evicting })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    fn slice(generation: i64, taints: Value) -> Arc<ResourceSlice> {
        let spec = json!({"driver": "d", "pool": {"name": "p", "generation": generation, "resourceSliceCount": 1},
            "devices": [{"name": "one", "taints": taints}, {"name": "two"}]});
        Arc::new(tree::from_value(json!({"metadata": {}, "spec": spec})).unwrap())
    }

    fn taint(effect: &str, second: i64) -> Value {
        json!({"key": "k", "value": "v", "effect": effect,
            "timeAdded": Timestamp::from_second(second).unwrap().to_string()})
    }

    fn claim(change: Value) -> Arc<ResourceClaim> {
        let mut claim = json!({"metadata": {"name": "c"}, "spec": {}, "status": {
            "reservedFor": [{"resource": "pods", "name": "pod", "uid": "u"}],
            "allocation": {"devices": {"results": [
                {"driver": "d", "pool": "p", "device": "one", "request": "r", "tolerations": []}]}}}});
        for (pointer, value) in change.as_object().unwrap() {
            *claim.pointer_mut(pointer).unwrap() = value.clone();
        }
        Arc::new(tree::from_value(claim).unwrap())
    }

    /// Cases from upstream's `TestController`.
    #[test]
    fn evictions() {
        let pod = |node: &str| -> Pod {
            tree::from_value(json!({"metadata": {"name": "pod", "uid": "u"}, "spec": {"containers": [],
                "nodeName": node, "resourceClaims": [{"name": "x", "resourceClaimName": "c"}]}}))
            .unwrap()
        };
        let check = |node: &str, change: Value, slices: &[Arc<ResourceSlice>], expect: Option<i64>| {
            let claim = claim(change.clone());
            let found = |name: &str| (name == "c").then(|| claim.clone());
            let slices = |pool: &str| if pool == "d/p" { slices.to_vec() } else { vec![] };
            let got = eviction(&pod(node), found, slices, |_| Vec::new());
            assert_eq!(got.map(|eviction| eviction.at.as_second()), expect, "{node} {change}");
        };
        let bears = |more: Value| {
            let mut toleration = json!({"operator": "Exists", "effect": NO_EXECUTE});
            toleration.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            toleration
        };
        let tolerations = |all: tree::List| json!({"/status/allocation/devices/results/0/tolerations": all});
        let tainted = [slice(1, json!([taint(NO_EXECUTE, 100)]))];
        check("node", json!({}), &tainted, Some(100));
        check("", json!({}), &tainted, None);
        check("node", json!({}), &[slice(1, json!([taint("NoSchedule", 100)]))], None);
        check("node", json!({"/status/reservedFor": []}), &tainted, None);
        check("node", json!({"/status/allocation": null}), &tainted, None);
        check("node", json!({"/status/allocation/devices/results/0/device": "two"}), &tainted, None);
        let two = [slice(1, json!([taint(NO_EXECUTE, 100), taint(NO_EXECUTE, 50)]))];
        check("node", json!({}), &two, Some(50));
        check("node", json!({}), &[tainted[0].clone(), slice(2, json!([]))], None);
        check("node", tolerations(vec![bears(json!({}))].into()), &tainted, None);
        check("node", tolerations(vec![bears(json!({"tolerationSeconds": 60}))].into()), &tainted, Some(160));
        check("node", tolerations(vec![bears(json!({"tolerationSeconds": -5}))].into()), &tainted, Some(100));
        let both = vec![bears(json!({"tolerationSeconds": 60})), bears(json!({"tolerationSeconds": 30}))];
        check("node", tolerations(both.into()), &tainted, Some(130));
        check("node", tolerations(vec![bears(json!({"key": "other"}))].into()), &tainted, Some(100));
        check("node", tolerations(vec![bears(json!({"effect": ""}))].into()), &tainted, Some(100));
        let equal = |value: &str| bears(json!({"operator": "Equal", "key": "k", "value": value}));
        check("node", tolerations(vec![equal("v")].into()), &tainted, None);
        check("node", tolerations(vec![equal("w")].into()), &tainted, Some(100));
    }
}
