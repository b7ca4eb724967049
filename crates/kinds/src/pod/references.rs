//! The objects that a pod references by name, all of them in its namespace.

use std::collections::BTreeSet;

use tree::Value;

/// A kind of object that pods reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// Secret
    Secret,
    /// ConfigMap
    ConfigMap,
    /// PersistentVolumeClaim
    Claim,
    /// ServiceAccount
    ServiceAccount,
    /// ResourceClaim
    ResourceClaim,
}

fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

fn items<'a>(value: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> {
    value.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

/// Every object that the pod refers to. `pod_name` is part of the names of its ephemeral volumes' claims.
pub fn references(pod: &Value, pod_name: &str) -> BTreeSet<(Kind, String)> {
    let mut out = BTreeSet::new();
    let mut add = |kind, name: &str| {
        if !name.is_empty() {
            out.insert((kind, name.to_owned()));
        }
    };
    add(Kind::ServiceAccount, text(pod, "/spec/serviceAccountName"));
    for secret in items(pod, "/spec/imagePullSecrets") {
        add(Kind::Secret, text(secret, "/name"));
    }
    for list in ["/spec/containers", "/spec/initContainers", "/spec/ephemeralContainers"] {
        for container in items(pod, list) {
            for env in items(container, "/env") {
                add(Kind::Secret, text(env, "/valueFrom/secretKeyRef/name"));
                add(Kind::ConfigMap, text(env, "/valueFrom/configMapKeyRef/name"));
            }
            for source in items(container, "/envFrom") {
                add(Kind::Secret, text(source, "/secretRef/name"));
                add(Kind::ConfigMap, text(source, "/configMapRef/name"));
            }
        }
    }
    for volume in items(pod, "/spec/volumes") {
        add(Kind::Claim, text(volume, "/persistentVolumeClaim/claimName"));
        if volume.get("ephemeral").is_some_and(|e| !e.is_null()) {
            add(Kind::Claim, &format!("{pod_name}-{}", text(volume, "/name")));
        }
        add(Kind::ConfigMap, text(volume, "/configMap/name"));
        for source in items(volume, "/projected/sources") {
            add(Kind::Secret, text(source, "/secret/name"));
            add(Kind::ConfigMap, text(source, "/configMap/name"));
        }
        // The other volume sources name their secret in one of three ways.
        for source in volume.as_object().into_iter().flat_map(|v| v.values()) {
            add(Kind::Secret, text(source, "/secretName"));
            add(Kind::Secret, text(source, "/secretRef/name"));
            add(Kind::Secret, text(source, "/nodePublishSecretRef/name"));
        }
    }
    for claim in items(pod, "/spec/resourceClaims") {
        add(Kind::ResourceClaim, text(claim, "/resourceClaimName"));
    }
    for claim in items(pod, "/status/resourceClaimStatuses") {
        add(Kind::ResourceClaim, text(claim, "/resourceClaimName"));
    }
    add(Kind::ResourceClaim, text(pod, "/status/extendedResourceClaimStatus/resourceClaimName"));
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    #[test]
    fn what_pods_name() {
        let pod = json!({"spec": {
            "serviceAccountName": "a",
            "imagePullSecrets": [{"name": "pull"}],
            "initContainers": [{"env": [{"name": "x", "valueFrom": {"secretKeyRef": {"name": "env"}}}]}],
            "containers": [{"envFrom": [{"secretRef": {"name": "from"}}, {"configMapRef": {"name": "map"}}]}],
            "volumes": [
                {"name": "v", "secret": {"secretName": "volume"}},
                {"name": "p", "projected": {"sources": [{"secret": {"name": "projected"}}]}},
                {"name": "c", "csi": {"nodePublishSecretRef": {"name": "csi"}}},
                {"name": "e", "ephemeral": {}},
            ],
        }, "status": {"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "p-gpu-x"}]}});
        let all = references(&pod, "p");
        let of = |kind| -> Vec<&str> { all.iter().filter(|r| r.0 == kind).map(|r| &*r.1).collect() };
        assert_eq!(of(Kind::Secret), ["csi", "env", "from", "projected", "pull", "volume"]);
        assert_eq!((of(Kind::ConfigMap), of(Kind::Claim)), (vec!["map"], vec!["p-e"]));
        assert_eq!((of(Kind::ServiceAccount), of(Kind::ResourceClaim)), (vec!["a"], vec!["p-gpu-x"]));
    }
}
