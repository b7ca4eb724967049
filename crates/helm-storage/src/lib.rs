//! The records in which Helm 3 and 4 store a release: one Secret or ConfigMap for each revision.
//!
//! Such an object has the labels `owner=helm`, `name`, `version` and `status`. [`decode`] reads the record in it, and
//! [`computed_values`] merges the record's values. Helm's side is in its `pkg/storage/driver`.

mod record;
mod values;

pub use record::{Driver, Error, decode, encode};
pub use values::computed_values;
