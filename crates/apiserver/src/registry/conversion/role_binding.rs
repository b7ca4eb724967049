//! In `rbac.authorization.k8s.io/v1alpha1` a subject has an API version where `v1` has a group, and `*` is a user.

use apimachinery::gvk;
use tree::Value;

/// A binding that is stored in that version, as `v1` says it. Users and groups get their API group by its defaults.
pub fn to_v1(binding: &mut Value) {
    let subjects = binding.get_mut("subjects").and_then(Value::as_array_mut);
    for subject in subjects.into_iter().flatten() {
        let Some(fields) = subject.as_object_mut() else { continue };
        // Protobuf knows no names: read from there, the version is where `v1` has the group.
        let version = fields.remove("apiGroup").or(fields.remove("apiVersion")).unwrap_or_default();
        if subject["kind"] == "User" && subject["name"] == "*" {
            subject["kind"] = "Group".into();
            subject["name"] = "system:authenticated".into();
        }
        if !matches!(subject["kind"].as_str(), Some("User" | "Group" | "ServiceAccount"))
            && let Ok((group, _)) = gvk::split(version.as_str().unwrap_or_default())
        {
            subject["apiGroup"] = group.into();
        }
    }
}
