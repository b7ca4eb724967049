//! What one write of an object has worked out and the next need not work out again.

use std::sync::Arc;

use apimachinery::{codec::json, managed_fields::Configured};
use tree::Value;

/// It goes from each lately written version to the next, and ends with `Storage::note_written`'s object. All of it
/// is true whatever has become of the object: it saves work, and changes no answer.
///
/// Only built-in kinds have it (`keeps_written`). [`Configured`] holds under one schema, and a custom kind's changes.
#[derive(Clone, Default)]
pub struct Known {
    /// See [`apimachinery::field::ErrorList::unless_passed`].
    pub passed: Option<Value>,
    pub warned: Option<Arc<Warned>>,
    pub applied: Option<Arc<LastApplied>>,
}

impl Known {
    /// With what was known `before` where nothing newer is.
    pub(super) fn or(self, before: Known) -> Known {
        Known {
            passed: self.passed.or(before.passed),
            warned: self.warned.or(before.warned),
            applied: self.applied.or(before.applied),
        }
    }
}

/// The warnings of a change, and the part that they follow from: see [`kinds::strategy::Strategy::warned_of`].
pub struct Warned {
    pub of: Value,
    pub texts: Vec<String>,
}

/// The configuration that was applied last, by whomever.
#[derive(Default)]
pub struct LastApplied {
    pub text: json::Parts,
    pub fields: Option<Configured>,
    /// The pod spec as defaults have left it; null if there was none.
    pub defaulted: Value,
}
