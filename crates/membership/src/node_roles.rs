//! Grants RBAC roles to nodes, and to the machines that are joining.

use anyhow::{Context, Result};
use client::{Client, Gvr, Patch};
use tree::{Value, json};

/// Applies a role with one rule, and binds it to all nodes. With an empty `namespace` it is a ClusterRole.
pub async fn grant_to_nodes(client: &Client, namespace: &str, name: &str, rule: Value) -> Result<()> {
    grant(client, namespace, name, &["system:nodes"], json!([rule])).await
}

/// Applies a role, and binds it to these groups.
pub async fn grant(
    client: &Client,
    namespace: &str,
    name: &str,
    groups: &[&str],
    rules: Value,
) -> Result<()> {
    let (group, version) = ("rbac.authorization.k8s.io", "rbac.authorization.k8s.io/v1");
    let kind = if namespace.is_empty() { "ClusterRole" } else { "Role" };
    let role = json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "rules": rules});
    let subjects: tree::List =
        groups.iter().map(|name| json!({"apiGroup": group, "kind": "Group", "name": name})).collect();
    let binding = json!({"apiVersion": version, "kind": format!("{kind}Binding"), "metadata": {"name": name},
        "roleRef": {"apiGroup": group, "kind": kind, "name": name},
        "subjects": subjects});
    for (suffix, object) in [("s", role), ("bindings", binding)] {
        let resource = kind.to_lowercase() + suffix;
        let patch = Patch::Apply { object, field_manager: "corten".to_owned(), force: true };
        let applied =
            client.dynamic(&Gvr::new(group, "v1", &resource)).patch(namespace, name, &patch, "").await;
        applied.with_context(|| format!("applying {resource}/{name}"))?;
    }
    Ok(())
}
