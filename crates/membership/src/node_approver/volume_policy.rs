//! Limits a joined node to the PersistentVolumes that its provisioner creates. RBAC cannot, and with any other
//! volume a node could mount a server's `pki` into a pod there, or name a Secret that the Node authorizer
//! would then let it read.

use anyhow::{Context, Result};
use client::{Client, Gvr, Patch};
use tree::json;

const NAME: &str = "corten-node-volumes";

/// A volume has only one source, so `local` excludes all that name Secrets.
const IS_OWN: &str = "[object, oldObject].all(v, v == null || (\
    has(v.spec.local) && v.metadata.name.startsWith('pvc-') && v.spec.local.path.endsWith('/' + v.metadata.name) && \
    v.spec.nodeAffinity.required.nodeSelectorTerms.all(term, has(term.matchExpressions) && term.matchExpressions.exists(e, \
    e.key == 'kubernetes.io/hostname' && e.operator == 'In' && \
    e.values.all(host, 'system:node:' + host == request.userInfo.username)))))";

/// Applies the ValidatingAdmissionPolicy and its binding.
pub async fn apply(client: &Client) -> Result<()> {
    let policy = json!({
        "matchConstraints": {"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"],
            "operations": ["CREATE", "UPDATE", "DELETE"], "resources": ["persistentvolumes"]}]},
        "matchConditions": [{"name": "nodes", "expression": "'system:nodes' in request.userInfo.groups"}],
        "validations": [{"expression": IS_OWN, "reason": "Forbidden",
            "message": "a node may only change the local-path volumes on itself"}],
    });
    let binding = json!({"policyName": NAME, "validationActions": ["Deny"]});
    for (kind, resource, spec) in [
        ("ValidatingAdmissionPolicy", "validatingadmissionpolicies", policy),
        ("ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings", binding),
    ] {
        let object = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind,
            "metadata": {"name": NAME}, "spec": spec});
        let patch = Patch::Apply { object, field_manager: "corten".to_owned(), force: true };
        let objects = client.dynamic(&Gvr::new("admissionregistration.k8s.io", "v1", resource));
        objects.patch("", NAME, &patch, "").await.with_context(|| format!("applying the {kind} {NAME}"))?;
    }
    Ok(())
}
