//! Object count quotas.

/// The quota names that count objects of a resource: `count/deployments.apps`, plus a legacy name for four
/// kinds.
pub fn names(group: &str, resource: &str) -> impl Iterator<Item = String> {
    let older = match (group, resource) {
        ("", "configmaps" | "resourcequotas" | "replicationcontrollers" | "secrets") => {
            Some(resource.to_owned())
        }
        _ => None,
    };
    let dot = if group.is_empty() { "" } else { "." };
    [format!("count/{resource}{dot}{group}")].into_iter().chain(older)
}
