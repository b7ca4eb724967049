//! The write cache: results that one write of an object computes, and the next write can reuse.

use std::sync::Arc;

use apimachinery::{codec::json, managed_fields::ConfigurationFields};
use tree::Value;

/// Reusable results of recent writes. They pass from each revision to the next, and expire with the object
/// that `Storage::note_written` caches. They stay valid whatever happens to the object, so they save work but
/// never change a response.
///
/// Only built-in kinds have them (`uses_write_cache`): [`ConfigurationFields`] is valid for one schema, and a CRD's
/// schema can change.
#[derive(Clone, Default)]
pub struct WriteCache {
    /// See [`apimachinery::field::ErrorList::unless_passed`].
    pub passed: Option<Value>,
    pub warned: Option<Arc<CachedWarnings>>,
    pub applied: Option<Arc<LastApply>>,
}

impl WriteCache {
    /// Fills the missing entries from `before`.
    pub(super) fn or(self, before: WriteCache) -> WriteCache {
        WriteCache {
            passed: self.passed.or(before.passed),
            warned: self.warned.or(before.warned),
            applied: self.applied.or(before.applied),
        }
    }
}

/// An update's warnings, and the part of the object that they depend on: see
/// [`kinds::strategy::Strategy::warned_of`].
pub struct CachedWarnings {
    pub of: Value,
    pub texts: Vec<String>,
}

/// The last applied configuration, from any field manager.
#[derive(Default)]
pub struct LastApply {
    pub text: json::Parts,
    pub fields: Option<ConfigurationFields>,
    /// The pod spec after defaulting; null if there was none.
    pub defaulted: Value,
}

/// An object that was just written, and to which `Scope::old` would add nothing.
pub(crate) struct DefaultedObject(Value);

impl DefaultedObject {
    /// Only `registry::existing_object` may call this, since it applies the defaults.
    pub(crate) fn new_unchecked(object: Value) -> Self {
        Self(object)
    }

    pub(crate) fn into_value(self) -> Value {
        self.0
    }
}
