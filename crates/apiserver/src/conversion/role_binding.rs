//! Conversion of role bindings from `rbac.authorization.k8s.io/v1alpha1`, where a subject has an API version
//! instead of a group, and `*` is a user.

use apimachinery::gvk;
use tree::Value;

/// Converts a stored binding to `v1`. Defaulting later gives users and groups their API group.
pub fn to_v1(binding: &mut Value) {
    let subjects = binding.get_mut("subjects").and_then(Value::as_array_mut);
    for subject in subjects.into_iter().flatten() {
        let Some(fields) = subject.as_object_mut() else { continue };
        // Protobuf has no field names, so a version decoded from it is in the field of `v1`'s group.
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
