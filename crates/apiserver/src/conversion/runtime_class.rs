//! Conversion of RuntimeClasses from `node.k8s.io/v1alpha1`, which has the fields under `spec`.

use tree::Value;

/// Converts a stored RuntimeClass to `v1`. For protobuf, the decoder has already done so.
pub fn to_v1(class: &mut Value) {
    let Some(fields) = class.as_object_mut() else { return };
    let Some(spec) = fields.remove("spec") else { return };
    for (old, new) in [("runtimeHandler", "handler"), ("overhead", "overhead"), ("scheduling", "scheduling")]
    {
        fields.insert(new.into(), spec[old].clone());
    }
}
