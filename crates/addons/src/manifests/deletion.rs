//! Decides whether an object that has left the folder may be deleted.
//!
//! **Invariant.** Nothing is deleted that holds data which its manifest cannot bring back, or whose deletion
//! takes such data along.

use std::collections::{BTreeMap, BTreeSet};

use api::meta::v1::ObjectMeta;
use client::ApiResource;
use ordered::CollectOrdered;
use tree::Value;

use super::record::ObjectId;
use super::requests::FIELD_MANAGER;

/// The API groups whose objects are only configuration, apart from [`DATA_KINDS`]. What the controller of any
/// other kind does at a deletion is unknown: it may drop a database.
const CONFIGURATION_GROUPS: [&str; 16] = [
    "",
    "admissionregistration.k8s.io",
    "apiregistration.k8s.io",
    "apps",
    "autoscaling",
    "batch",
    "discovery.k8s.io",
    "flowcontrol.apiserver.k8s.io",
    "gateway.networking.k8s.io",
    "networking.k8s.io",
    "node.k8s.io",
    "policy",
    "rbac.authorization.k8s.io",
    "resource.k8s.io",
    "scheduling.k8s.io",
    "storage.k8s.io",
];

/// The core kinds that hold data, or take it along. A Node takes its pods.
const DATA_KINDS: [&str; 5] = ["Namespace", "Node", "PersistentVolume", "PersistentVolumeClaim", "Secret"];

const SERVICE_ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

/// Whether objects of this kind are never deleted.
pub fn may_hold_data(id: &ObjectId) -> bool {
    !CONFIGURATION_GROUPS.contains(&id.group.as_str())
        || (id.group.is_empty() && DATA_KINDS.contains(&id.kind.as_str()))
}

/// Whether deleting an object of a chart may lose data. A list of objects counts, whatever is in it.
pub fn deletion_may_lose_data(object: &Value) -> bool {
    let text = |field: &str| object[field].as_str().unwrap_or_default();
    let group = text("apiVersion").rsplit_once('/').unwrap_or_default().0.to_owned();
    let id = ObjectId { group, kind: text("kind").to_owned(), namespace: String::new(), name: String::new() };
    // What other clients have added to a ConfigMap shows only in the cluster.
    may_hold_data(&id)
        || id.kind.ends_with("List")
        || (id.kind != "ConfigMap" && reason_to_keep(&id, object).is_some())
}

/// An object that the garbage collector deletes along with its owners.
pub struct Dependent {
    pub uid: String,
    pub owners: Vec<String>,
    pub holds_data: bool,
}

impl Dependent {
    /// `None` for an object without owners. The token controller deletes a token's Secret along with its
    /// ServiceAccount, which thus counts as an owner.
    pub fn of(metadata: ObjectMeta, holds_data: bool) -> Option<Dependent> {
        let account = metadata.annotations.as_ref().and_then(|all| all.get(SERVICE_ACCOUNT_UID)).cloned();
        let owners = metadata.owner_references.into_iter().flatten().map(|owner| owner.uid);
        let owners = Vec::from_iter(owners.chain(account));
        (!owners.is_empty()).then_some(Dependent { uid: metadata.uid?, owners, holds_data })
    }
}

/// Whether the garbage collector must not delete such objects along with their owner. Other custom resources may go:
/// operators give them to ordinary objects, such as a Certificate to an Ingress.
pub fn holds_data(resource: &ApiResource) -> bool {
    match (&*resource.gvr.group, resource.kind.as_str()) {
        ("", kind) => kind == "ConfigMap" || DATA_KINDS.contains(&kind),
        kind => kind == super::plan::CRD || kind.0 == "snapshot.storage.k8s.io",
    }
}

/// Whether such objects can lie between an owner and its data. What a pod owns is ephemeral by definition.
pub fn may_lead_to_data(resource: &ApiResource) -> bool {
    let is_transient = matches!(
        (&*resource.gvr.group, resource.kind.as_str()),
        ("", "Pod" | "Event") | ("events.k8s.io", _)
    );
    resource.preferred && resource.can("list") && resource.can("delete") && !is_transient
}

/// The UIDs of the objects that own data, directly or through other objects.
pub fn data_owners(dependents: &[Dependent]) -> BTreeSet<String> {
    let owners_by_uid: BTreeMap<_, _> = dependents.iter().map(|it| (&it.uid, &it.owners)).collect_map();
    let mut pending = Vec::from_iter(dependents.iter().filter(|it| it.holds_data).flat_map(|it| &it.owners));
    let mut found = BTreeSet::new();
    while let Some(uid) = pending.pop() {
        if found.insert(uid.clone()) {
            pending.extend(owners_by_uid.get(uid).copied().into_iter().flatten());
        }
    }
    found
}

/// Why this object stays, although others of its kind are deleted.
pub fn reason_to_keep(id: &ObjectId, object: &Value) -> Option<&'static str> {
    match id.group_kind() {
        ("apps", "StatefulSet") => {
            let policy = &object["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"];
            (*policy == "Delete").then_some("its claims would be deleted with it")
        }
        ("", "ConfigMap") => has_foreign_keys(object).then_some("it has keys that are not from its manifest"),
        _ => None,
    }
}

fn has_foreign_keys(config_map: &Value) -> bool {
    let mut managers = config_map["metadata"]["managedFields"].as_array().into_iter().flatten();
    let own = managers.find(|entry| entry["manager"] == FIELD_MANAGER).map(|entry| &entry["fieldsV1"]);
    ["data", "binaryData"].into_iter().any(|field| {
        let applied = own.and_then(|own| own[format!("f:{field}").as_str()].as_object());
        let mut keys = config_map[field].as_object().into_iter().flat_map(|data| data.keys());
        keys.any(|key| !applied.is_some_and(|applied| applied.contains_key(&format!("f:{key}"))))
    })
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    fn id(group: &str, kind: &str) -> ObjectId {
        ObjectId { group: group.into(), kind: kind.into(), namespace: String::new(), name: "a".into() }
    }

    #[test]
    fn kinds_with_data_and_unknown_kinds_stay() {
        for (group, kind, stays) in [
            ("", "Secret", true),
            ("", "Namespace", true),
            ("", "PersistentVolume", true),
            ("", "PersistentVolumeClaim", true),
            ("apiextensions.k8s.io", "CustomResourceDefinition", true),
            ("snapshot.storage.k8s.io", "VolumeSnapshot", true),
            ("postgresql.cnpg.io", "Cluster", true),
            ("", "Service", false),
            ("apps", "Deployment", false),
            ("gateway.networking.k8s.io", "HTTPRoute", false),
        ] {
            assert_eq!(may_hold_data(&id(group, kind)), stays, "{kind}");
        }
    }

    #[test]
    fn the_owners_of_data_are_found_through_other_objects_and_cycles() {
        let dependents = [
            ("claim", "database", true),
            ("database", "operator", false),
            ("operator", "database", false),
            ("replica-set", "web", false),
        ]
        .map(|(uid, owner, holds_data)| Dependent {
            uid: uid.into(),
            owners: vec![owner.into()],
            holds_data,
        });
        assert_eq!(Vec::from_iter(data_owners(&dependents)), ["database", "operator"]);
    }

    #[test]
    fn a_stateful_set_stays_if_it_would_take_its_claims() {
        for (policy, stays) in
            [(json!({"whenDeleted": "Delete"}), true), (json!({"whenScaled": "Delete"}), false)]
        {
            let set = json!({"spec": {"persistentVolumeClaimRetentionPolicy": policy}});
            assert_eq!(reason_to_keep(&id("apps", "StatefulSet"), &set).is_some(), stays);
        }
    }

    #[test]
    fn a_config_map_stays_if_another_client_has_written_to_it() {
        for (manager, field, key, stays) in [
            (FIELD_MANAGER, "data", "a", false),
            (FIELD_MANAGER, "data", "b", true),
            (FIELD_MANAGER, "binaryData", "a", true),
            ("kubectl-edit", "data", "a", true),
        ] {
            let managed = json!([{"manager": manager, "fieldsV1": {"f:data": {"f:a": {}}}}]);
            let mut object = json!({"metadata": {"managedFields": managed}});
            object[field][key] = "text".into();
            assert_eq!(reason_to_keep(&id("", "ConfigMap"), &object).is_some(), stays, "{object}");
        }
    }

    #[test]
    fn a_service_account_owns_the_secret_of_its_token() {
        let secret = json!({"uid": "token", "annotations": {"kubernetes.io/service-account.uid": "account"}});
        let dependent = Dependent::of(tree::from_value(secret).unwrap(), true).unwrap();
        assert_eq!(Vec::from_iter(data_owners(&[dependent])), ["account"]);
    }
}
