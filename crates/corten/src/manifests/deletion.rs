//! Decides whether an object that has left the folder may be deleted.
//!
//! **Invariant.** Nothing is deleted that holds data which its manifest cannot bring back, or whose deletion
//! takes such data along.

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

/// The core resources that the garbage collector must not delete along with their owner.
pub const DATA_RESOURCES: [&str; 5] =
    ["configmaps", "namespaces", "persistentvolumeclaims", "persistentvolumes", "secrets"];

/// Whether objects of this kind are never deleted.
pub fn may_hold_data(id: &ObjectId) -> bool {
    !CONFIGURATION_GROUPS.contains(&id.group.as_str())
        || (id.group.is_empty() && DATA_KINDS.contains(&id.kind.as_str()))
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
}
