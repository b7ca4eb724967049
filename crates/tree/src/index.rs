//! Indexing of values (`value["spec"]["containers"][0]`), and JSON pointer parsing.

use std::borrow::Cow;
use std::ops;

use crate::{Map, NULL, Text, Value};

/// An index into a value: a field name or an element index.
pub trait Index {
    fn of(self, value: &Value) -> Option<&Value>;
    fn of_mut(self, value: &mut Value) -> Option<&mut Value>;
    /// Returns the part, and creates it where that is possible.
    fn make(self, value: &mut Value) -> &mut Value;
}

impl Index for usize {
    fn of(self, value: &Value) -> Option<&Value> {
        value.as_array()?.get(self)
    }

    fn of_mut(self, value: &mut Value) -> Option<&mut Value> {
        // Check first, so that a shared list that is too short is not copied.
        value.as_array().filter(|list| self < list.len())?;
        value.as_array_mut()?.get_mut(self)
    }

    fn make(self, value: &mut Value) -> &mut Value {
        match self.of_mut(value) {
            Some(value) => value,
            None => panic!("there is no element {self}"),
        }
    }
}

impl Index for &str {
    #[inline]
    fn of(self, value: &Value) -> Option<&Value> {
        value.as_object()?.get(self)
    }

    fn of_mut(self, value: &mut Value) -> Option<&mut Value> {
        value.as_object_mut()?.get_mut(self)
    }

    fn make(self, value: &mut Value) -> &mut Value {
        if value.is_null() {
            *value = Value::Object(Map::new());
        }
        match value {
            Value::Object(map) => map.entry(self).or_insert(Value::Null),
            other => panic!("{other} has no field {self:?}"),
        }
    }
}

macro_rules! names {
    ($($name:ty)*) => {$(
        impl Index for $name {
            fn of(self, value: &Value) -> Option<&Value> {
                AsRef::<str>::as_ref(&self).of(value)
            }

            fn of_mut(self, value: &mut Value) -> Option<&mut Value> {
                AsRef::<str>::as_ref(&self).of_mut(value)
            }

            fn make(self, value: &mut Value) -> &mut Value {
                AsRef::<str>::as_ref(&self).make(value)
            }
        }
    )*};
}

names!(&String String &Text Text &&str);

/// Null where there is no such part.
impl<I: Index> ops::Index<I> for Value {
    type Output = Value;

    fn index(&self, index: I) -> &Value {
        index.of(self).unwrap_or(&NULL)
    }
}

/// Creates a missing field, and turns null into an object.
///
/// # Panics
/// If the part cannot exist: a field of a string, or an element past the end.
impl<I: Index> ops::IndexMut<I> for Value {
    fn index_mut(&mut self, index: I) -> &mut Value {
        index.make(self)
    }
}

/// The segments of a JSON pointer; `None` if it is invalid.
pub(crate) fn steps(pointer: &str) -> Option<impl Iterator<Item = Cow<'_, str>>> {
    if !pointer.is_empty() && !pointer.starts_with('/') {
        return None;
    }
    // Scan byte by byte, because segments are too short for a search to pay off.
    let mut rest = pointer;
    Some(std::iter::from_fn(move || {
        let (step, after) =
            rest.strip_prefix('/').map(|it| it.split_at(it.bytes().take_while(|c| *c != b'/').count()))?;
        rest = after;
        Some(match step.bytes().any(|c| c == b'~') {
            true => step.replace("~1", "/").replace("~0", "~").into(),
            false => step.into(),
        })
    }))
}

/// Parses an array index per RFC 6901: no sign and no leading zeros.
pub(crate) fn number(step: &str) -> Option<usize> {
    let plain = step.bytes().all(|c| c.is_ascii_digit()) && (step == "0" || !step.starts_with('0'));
    plain.then(|| step.parse().ok()).flatten()
}
