//! `node.k8s.io/v1alpha1` has the fields of a runtime class in a spec.

use tree::Value;

/// A class that is stored in that version, as `v1` says it. One in protobuf has been read so already.
pub fn to_v1(class: &mut Value) {
    let Some(fields) = class.as_object_mut() else { return };
    let Some(spec) = fields.remove("spec") else { return };
    for (old, new) in [("runtimeHandler", "handler"), ("overhead", "overhead"), ("scheduling", "scheduling")]
    {
        fields.insert(new.into(), spec[old].clone());
    }
}
