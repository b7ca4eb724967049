//! What a part of an object was before: for `oldSelf`, and for letting pass what was wrong before and has not changed
//! (KEP-4008).

use std::cell::OnceCell;

use tree::Value;

use crate::structural::Structural;
use crate::structural::items::unchanged;

/// A part of an object and what it was.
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

/// How the faults of a node may be excused.
#[derive(Clone, Copy, Default)]
pub(super) struct Ratchet<'a> {
    /// The node, if it is known what it was.
    pub current: Option<&'a Pair<'a>>,
    /// Else the closest node above for which it is.
    pub parent: Option<&'a Pair<'a>>,
}

impl<'a> Ratchet<'a> {
    pub fn excuses(self) -> bool {
        self.current.or(self.parent).is_some_and(Pair::is_same)
    }

    /// The same for a field: the field's own pair, and the parent to go with it.
    pub fn field(self, name: &str) -> (Option<Pair<'a>>, Option<&'a Pair<'a>>) {
        let Some(current) = self.current else { return (None, self.parent) };
        // What kind and apiVersion were is not seen: both objects were converted.
        if self.parent.is_none() && matches!(name, "apiVersion" | "kind") {
            return (None, None);
        }
        let field = || {
            let (new, old) = (current.new.get(name)?, current.old.get(name)?);
            Some(Pair::new(new, old, current.schema.field(name)?))
        };
        (field(), Some(current))
    }

    /// The same for an item of a list, whose old value is `old`.
    pub fn item(self, item: &'a Value, old: Option<&'a Value>) -> (Option<Pair<'a>>, Option<&'a Pair<'a>>) {
        let Some(current) = self.current else { return (None, self.parent) };
        let pair = || Some(Pair::new(item, old?, current.schema.items.as_deref()?));
        (pair(), Some(current))
    }
}
