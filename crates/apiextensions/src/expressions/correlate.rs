//! Correlates parts of an object with their old values, for `oldSelf` and for validation ratcheting
//! (KEP-4008).

use std::cell::OnceCell;

use tree::Value;

use crate::structural::Structural;
use crate::structural::items::unchanged;

/// A part of an object and its old value.
pub(super) struct Pair<'a> {
    new: &'a Value,
    old: &'a Value,
    schema: &'a Structural,
    same: OnceCell<bool>,
}

impl<'a> Pair<'a> {
    pub fn new(new: &'a Value, old: &'a Value, schema: &'a Structural) -> Pair<'a> {
        Pair { new, old, schema, same: OnceCell::new() }
    }

    fn is_same(&self) -> bool {
        *self.same.get_or_init(|| unchanged(self.new, self.old, Some(self.schema)))
    }
}

/// The values that decide whether a node's errors are ratcheted.
#[derive(Clone, Copy, Default)]
pub(super) struct Ratchet<'a> {
    /// The node, if its old value is known.
    pub current: Option<&'a Pair<'a>>,
    /// Otherwise, the nearest ancestor whose old value is known.
    pub parent: Option<&'a Pair<'a>>,
}

impl<'a> Ratchet<'a> {
    pub fn excuses(self) -> bool {
        self.current.or(self.parent).is_some_and(Pair::is_same)
    }

    /// Descends to a field. Returns the field's own pair and its parent pair.
    pub fn field(self, name: &str) -> (Option<Pair<'a>>, Option<&'a Pair<'a>>) {
        let Some(current) = self.current else { return (None, self.parent) };
        // The old kind and apiVersion are unknown, because both objects were converted.
        if self.parent.is_none() && matches!(name, "apiVersion" | "kind") {
            return (None, None);
        }
        let field = || {
            let (new, old) = (current.new.get(name)?, current.old.get(name)?);
            Some(Pair::new(new, old, current.schema.field(name)?))
        };
        (field(), Some(current))
    }

    /// Descends to a list item whose old value is `old`.
    pub fn item(self, item: &'a Value, old: Option<&'a Value>) -> (Option<Pair<'a>>, Option<&'a Pair<'a>>) {
        let Some(current) = self.current else { return (None, self.parent) };
        let pair = || Some(Pair::new(item, old?, current.schema.items.as_deref()?));
        (pair(), Some(current))
    }
}
