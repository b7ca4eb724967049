//! The AlwaysDeny plugin rejects every write (upstream `plugin/pkg/admission/deny`). Off by default.

use apimachinery::status::Status;
use tree::Value;

use super::{AdmissionAttributes, forbidden};

pub const NAME: &str = "AlwaysDeny";

/// Runs last in mutating admission, so no request reaches validation.
///
/// # Errors
/// Always 403.
pub fn refuse(a: &AdmissionAttributes<'_>, object: &Value) -> Result<(), Status> {
    Err(forbidden(a, object, "admission control is denying all modifications"))
}
