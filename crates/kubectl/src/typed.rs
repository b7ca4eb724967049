//! Built-in objects as upstream's commands hold them in Go structs: without unknown or empty fields, and with
//! their fields in declaration order.

use apimachinery::codec::{json, normal_form};
use apimachinery::schema::TypeId;
use tree::Value;

use crate::object::{ValueExt as _, parse_json};
use crate::{Result, error};

/// The type of a built-in object, from its `apiVersion` and `kind`.
pub fn type_of(object: &Value) -> Option<TypeId> {
    let (group, version) = object.group_version();
    api::object_type(group, version, object.kind())
}

/// Compact JSON, as Go would write the object after reading it. Other kinds are written as they are.
pub fn to_json(object: &Value) -> Result<Vec<u8>> {
    let Some(ty) = type_of(object) else { return Ok(crate::object::to_json(object).into_bytes()) };
    let mut normal = object.clone();
    normal_form::normalize(api::schema(), ty, &mut normal).map_err(|error| error!("{error}"))?;
    Ok(json::to_vec(api::schema(), ty, &normal))
}

/// The object after a round trip through its Go struct. Fails if a field has the wrong type.
pub fn normalize(object: &Value) -> Result<Value> {
    parse_json(&to_json(object)?)
}
