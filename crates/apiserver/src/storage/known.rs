//! What one write of an object has worked out and the next need not work out again.

use std::sync::Arc;

use apimachinery::{codec::json, managed_fields::Configured};
use tree::Value;

/// It goes from each lately written version to the next, and ends with [`super::Storage::note_written`]'s object. All of it
/// is true whatever has become of the object: it saves work, and changes no answer.
#[derive(Clone, Default)]
pub struct Known {
    /// See [`apimachinery::field::ErrorList::unless_passed`].
    pub passed: Option<Value>,
    pub applied: Option<Arc<LastApplied>>,
}

/// The configuration that was applied last, by whomever.
#[derive(Default)]
pub struct LastApplied {
    pub text: json::Parts,
    pub fields: Option<Configured>,
}
