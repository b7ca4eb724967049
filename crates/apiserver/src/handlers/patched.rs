//! What all four forms of a patch have in common.

use apimachinery::status::Status;
use tree::Value;

use super::{Call, body::Expected};
use crate::{
    custom::Custom,
    registry::{conversion, meta},
};

/// What follows from the fields of a changed object. `done`: see [`kinds::defaults::apply_after`].
pub(super) fn settle(
    custom: Option<&Custom>,
    expected: Expected<'_>,
    object: &mut Value,
    done: &Value,
) -> Result<(), Status> {
    match custom {
        Some(custom) => custom.default(object),
        None => {
            conversion::agree(expected.group, expected.kind, object);
            kinds::defaults::apply_after(expected.object, object, done);
            Ok(())
        }
    }
}

/// The patched object if it is still the one that the request names.
pub(super) fn fits(call: &Call<'_>, mut object: Value) -> Result<Value, Status> {
    meta::match_namespace(&mut object, call.namespace())?;
    meta::match_name(&object, &call.info.name)?;
    Ok(object)
}
