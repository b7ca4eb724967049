//! The final steps that all four patch types share.

use apimachinery::status::Status;
use tree::Value;

use super::{Call, body::ExpectedKind};
use crate::crd::CustomResource;
use crate::{conversion, meta};

/// Applies defaults to a patched object. For `done`, see [`kinds::defaults::apply_after`].
pub(super) fn apply_defaults(
    custom: Option<&CustomResource>,
    expected: ExpectedKind<'_>,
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

/// Checks that the patched object still has the name and namespace of the request.
pub(super) fn check_name(call: &Call<'_>, mut object: Value) -> Result<Value, Status> {
    meta::match_namespace(&mut object, call.namespace())?;
    meta::match_name(&object, &call.info.name)?;
    Ok(object)
}
