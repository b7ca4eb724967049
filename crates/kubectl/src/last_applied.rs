//! The annotation in which client-side apply keeps the configuration that was last applied.

use tree::Value;

use crate::object::{ValueExt as _, to_json};

pub const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

pub fn get(object: &Value) -> Option<&str> {
    object["metadata"]["annotations"][ANNOTATION].as_str().filter(|text| !text.is_empty())
}

/// Stores the object, without this annotation, in the annotation.
pub fn set(object: &mut Value) {
    *object.at(&["metadata", "annotations", ANNOTATION]) = Value::Null;
    object.at(&["metadata", "annotations"]).remove_field(ANNOTATION);
    let configuration = to_json(object) + "\n";
    *object.at(&["metadata", "annotations", ANNOTATION]) = configuration.into();
}

/// Sets the annotation if `--save-config` is given or the object has it already.
pub fn update(object: &mut Value, save_config: bool) {
    if save_config || get(object).is_some() {
        set(object);
    }
}

/// The merge patch that stores a configuration, and changes nothing else.
pub fn patch(configuration: &Value) -> Value {
    let mut patch = Value::Null;
    *patch.at(&["metadata", "annotations", ANNOTATION]) = (to_json(configuration) + "\n").into();
    patch
}

/// [`update`] for an object that upstream holds in a Go struct, which orders the fields differently.
pub fn update_typed(object: &mut Value, save_config: bool) -> crate::Result<()> {
    if save_config || get(object).is_some() {
        object.at(&["metadata", "annotations"]).remove_field(ANNOTATION);
        let configuration = format!("{}\n", String::from_utf8_lossy(&crate::typed::to_json(object)?));
        *object.at(&["metadata", "annotations", ANNOTATION]) = configuration.into();
    }
    Ok(())
}
