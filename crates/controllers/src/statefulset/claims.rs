//! The PersistentVolumeClaims of a StatefulSet's pods: which are missing, and which owner references they
//! need for the set's retention policy (KEP-1847).

use std::sync::Arc;

use api::apps::v1::StatefulSet;
use api::core::v1::PersistentVolumeClaim;
use api::meta::v1::OwnerReference;
use client::Kind;

use super::identity::{claim_name, range};
use crate::context::{name, uid};
use crate::owners;

/// The changes needed for the claims of one pod.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Claims {
    /// Claims to create, after [`labelled`].
    pub(super) missing: Vec<PersistentVolumeClaim>,
    /// Names of claims that are being deleted. The pod cannot use them, and they cannot be recreated yet.
    pub(super) leaving: Vec<String>,
    /// Claims to update, with their new owner references.
    pub(super) owned: Vec<PersistentVolumeClaim>,
    /// Names of claims that have another controller, which conflicts with the retention policy.
    pub(super) foreign: Vec<String>,
}

/// Checks the claims of the pod with this ordinal. `find` looks up a claim in the set's namespace.
pub(super) fn inspect(
    set: &StatefulSet,
    pod: &impl Kind,
    ordinal: i32,
    find: impl Fn(&str) -> Option<Arc<PersistentVolumeClaim>>,
) -> Claims {
    let mut claims = Claims::default();
    for template in templates(set) {
        let claim = claim_name(set, name(template), ordinal);
        let Some(found) = find(&claim) else {
            claims.missing.push(new(set, template, claim));
            continue;
        };
        if is_foreign(&found, set, pod) {
            claims.foreign.push(claim.clone());
        }
        if let Some(owners) = other_owners(&found, set, pod) {
            let mut changed = PersistentVolumeClaim::clone(&found);
            changed.metadata.owner_references = (!owners.is_empty()).then_some(owners);
            claims.owned.push(changed);
        }
        if found.metadata.deletion_timestamp.is_some() {
            claims.leaving.push(claim);
        }
    }
    claims
}

/// Whether a claim is still owned by the previous pod with this name. The pod may be recreated only once that
/// claim has been deleted.
pub(super) fn owned_by_previous_pod(
    set: &StatefulSet,
    pod: &impl Kind,
    ordinal: i32,
    find: impl Fn(&str) -> Option<Arc<PersistentVolumeClaim>>,
) -> bool {
    let mut found = templates(set).filter_map(|template| find(&claim_name(set, name(template), ordinal)));
    policy(set).1 && found.any(|claim| is_stale(&claim, pod))
}

fn templates(set: &StatefulSet) -> impl Iterator<Item = &PersistentVolumeClaim> {
    set.spec.volume_claim_templates.iter().flatten()
}

fn new(set: &StatefulSet, template: &PersistentVolumeClaim, name: String) -> PersistentVolumeClaim {
    let mut claim = template.clone();
    claim.metadata.name = Some(name);
    claim.metadata.namespace = set.metadata.namespace.clone();
    claim
}

/// Adds the set's selector labels to a missing claim. This is done per claim, because there may be thousands
/// of both.
pub(super) fn labelled(set: &StatefulSet, claim: &PersistentVolumeClaim) -> PersistentVolumeClaim {
    let mut claim = claim.clone();
    let selected = set.spec.selector.match_labels.clone();
    if let Some(selected) = selected {
        claim.metadata.labels.get_or_insert_default().extend(selected);
    }
    claim
}

/// Whether claims are deleted with the set, and whether they are deleted on scale-down.
fn policy(set: &StatefulSet) -> (bool, bool) {
    let policy = set.spec.persistent_volume_claim_retention_policy.as_ref();
    let deletes = |when: Option<&String>| when.is_some_and(|when| when == "Delete");
    policy.map_or((false, false), |policy| {
        (deletes(policy.when_deleted.as_ref()), deletes(policy.when_scaled.as_ref()))
    })
}

fn refers_to<K: Kind>(reference: &OwnerReference, owner: &K) -> bool {
    reference.api_version == K::API_VERSION && reference.kind == K::KIND && reference.name == name(owner)
}

fn references(claim: &PersistentVolumeClaim) -> &[OwnerReference] {
    claim.metadata.owner_references.as_deref().unwrap_or_default()
}

/// Whether the claim is owned by an earlier object with the same name.
fn is_stale<K: Kind>(claim: &PersistentVolumeClaim, owner: &K) -> bool {
    let reference = references(claim).iter().find(|reference| refers_to(reference, owner));
    reference.is_some_and(|reference| reference.uid != uid(owner))
}

/// Whether the retention policy needs to control the claim, but another controller does.
fn is_foreign(claim: &PersistentVolumeClaim, set: &StatefulSet, pod: &impl Kind) -> bool {
    policy(set) != (false, false)
        && references(claim).iter().any(|reference| {
            if refers_to(reference, set) {
                reference.uid != uid(set)
            } else if refers_to(reference, pod) {
                reference.uid != uid(pod)
            } else {
                reference.controller == Some(true)
            }
        })
}

/// The desired owner references of a claim. `None` if they are up to date or must not be changed.
fn other_owners(
    claim: &PersistentVolumeClaim,
    set: &StatefulSet,
    pod: &impl Kind,
) -> Option<Vec<OwnerReference>> {
    if is_stale(claim, set) || is_stale(claim, pod) {
        return None;
    }
    let is_scaled_away = super::identity::ordinal(pod).is_none_or(|ordinal| !range(set).contains(&ordinal));
    let (with_set, when_scaled) = policy(set);
    let foreign = is_foreign(claim, set, pod);
    let by_pod = !foreign && when_scaled && is_scaled_away;
    let by_set = !foreign && with_set && !by_pod;
    let has = |owner: &str| references(claim).iter().find(|reference| reference.uid == owner);
    let (has_set, has_pod) = (has(uid(set)), has(uid(pod)));
    let is_weak = |reference: Option<&OwnerReference>| reference.is_some_and(|r| r.controller != Some(true));
    let same = has_set.is_some() == by_set && has_pod.is_some() == by_pod;
    if same && !is_weak(has_set) && !is_weak(has_pod) {
        return None;
    }
    let others = references(claim).iter().filter(|r| !refers_to(r, set) && !refers_to(r, pod));
    let mut owners: Vec<OwnerReference> = others.cloned().collect();
    owners.extend(by_set.then(|| owners::controller_ref(set)));
    owners.extend(by_pod.then(|| owners::controller_ref(pod)));
    Some(owners)
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    /// `deleted,scaled`
    fn set(policy: &str) -> StatefulSet {
        let (deleted, scaled) = policy.split_once(',').unwrap();
        tree::from_value(json!({
            "metadata": {"name": "web", "namespace": "n", "uid": "set"},
            "spec": {"replicas": 2, "selector": {"matchLabels": {"a": "b"}}, "template": {},
                "persistentVolumeClaimRetentionPolicy": {"whenDeleted": deleted, "whenScaled": scaled},
                "volumeClaimTemplates": [{"metadata": {"name": "data", "labels": {"c": "d"}}}]}}))
        .unwrap()
    }

    fn pod(ordinal: i32) -> api::core::v1::Pod {
        let pod = json!({"metadata": {"name": format!("web-{ordinal}"), "namespace": "n", "uid": "pod"}});
        tree::from_value(pod).unwrap()
    }

    /// `kind/name/uid`, with a `~` before it if it is not the controller.
    fn claim(owners: &str) -> PersistentVolumeClaim {
        let reference = |text: &str| {
            let parts: Vec<&str> = text.trim_start_matches('~').split('/').collect();
            let version = if parts[0] == "Pod" { "v1" } else { "apps/v1" };
            let mut reference =
                json!({"apiVersion": version, "kind": parts[0], "name": parts[1], "uid": parts[2]});
            if !text.starts_with('~') {
                reference["controller"] = json!(true);
            }
            reference
        };
        let owners: tree::List = owners.split_whitespace().map(reference).collect();
        let claim = json!({"metadata": {"name": "data-web-0", "ownerReferences": owners}});
        tree::from_value(claim).unwrap()
    }

    /// Upstream's `TestIsClaimOwnerUpToDate`, `TestUpdateClaimOwnerRefForSetAndPod` and `TestHasUnexpectedController`.
    #[test]
    fn owners_follow_the_policy() {
        let check = |policy: &str, ordinal: i32, owners: &str, expect: Option<&str>| {
            let got = other_owners(&claim(owners), &set(policy), &pod(ordinal));
            let kinds = got.map(|got| got.iter().map(|r| r.uid.clone()).collect::<Vec<_>>().join(" "));
            assert_eq!(kinds.as_deref(), expect, "{policy} {ordinal} {owners:?}");
        };
        let (by_set, by_pod) = ("StatefulSet/web/set", "Pod/web-0/pod");
        check("Retain,Retain", 0, "", None);
        check("Retain,Retain", 0, by_set, Some(""));
        check("Retain,Retain", 0, by_pod, Some(""));
        check("Retain,Retain", 0, "Other/x/y", None);
        check("Delete,Retain", 0, "", Some("set"));
        check("Delete,Retain", 0, by_set, None);
        check("Delete,Retain", 5, "", Some("set"));
        check("Retain,Delete", 0, "", None);
        check("Retain,Delete", 0, by_set, Some(""));
        check("Retain,Delete", 5, "", Some("pod"));
        check("Retain,Delete", 5, "Pod/web-5/pod", None);
        check("Delete,Delete", 0, "", Some("set"));
        check("Delete,Delete", 0, by_pod, Some("set"));
        check("Delete,Delete", 5, by_set, Some("pod"));
        // A reference that is not marked as the controller gets marked.
        check("Delete,Retain", 0, "~StatefulSet/web/set", Some("set"));
        check("Delete,Retain", 0, "~Other/x/y", Some("y set"));
        // Another controller's claim is left alone, and an earlier set's is left to the garbage collector.
        check("Delete,Retain", 0, "Other/x/y", None);
        check("Delete,Retain", 0, "Other/x/y StatefulSet/web/set", Some("y"));
        check("Delete,Delete", 0, "StatefulSet/web/old", None);
        check("Delete,Delete", 0, "Pod/web-0/old", None);
    }

    #[test]
    fn what_there_is_to_do() {
        let set = set("Delete,Delete");
        let inspect = |found: Option<PersistentVolumeClaim>| {
            let found = found.map(Arc::new);
            let find = |name: &str| found.clone().filter(|_| name == "data-web-0");
            (inspect(&set, &pod(0), 0, find), owned_by_previous_pod(&set, &pod(0), 0, find))
        };
        let (claims, stale) = inspect(None);
        assert!(!stale);
        assert_eq!(
            tree::to_value(claims.missing.iter().map(|claim| labelled(&set, claim)).collect::<Vec<_>>())
                .unwrap(),
            json!([{"apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": {"name": "data-web-0", "namespace": "n", "labels": {"a": "b", "c": "d"}}}])
        );
        let (claims, stale) = inspect(Some(claim("Pod/web-0/old")));
        assert_eq!((claims.missing.len(), claims.owned.len(), stale), (0, 0, true));
        assert_eq!(claims.foreign, ["data-web-0"]);
        let mut leaving = claim("StatefulSet/web/set");
        leaving.metadata.deletion_timestamp = Some(api::meta::v1::Time(jiff::Timestamp::UNIX_EPOCH));
        assert_eq!(
            inspect(Some(leaving)).0,
            Claims { leaving: vec!["data-web-0".into()], ..Claims::default() }
        );
    }
}
