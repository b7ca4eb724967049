//! A compact, copy-on-write JSON value: the in-memory form of objects in the API server, the controllers and
//! the scheduler.
//!
//! [`Value`] replaces `serde_json::Value` with the same interface, including [`json!`], [`from_value`] and
//! [`to_value`]. `serde_json` still parses and writes the text. Only the costs differ:
//!
//! - **Short strings are inline.** Strings of up to 23 bytes need no allocation. That covers nearly every
//!   field name, and most values.
//! - **Objects are sorted vectors.** An object with two fields takes 112 bytes, where a `BTreeMap` node
//!   takes 632.
//! - **Clones share.** Cloning increments a reference count. Changing a part copies only the lists and
//!   objects on the path to it, and shared parts compare equal by pointer.
//!
//! [`Map::update`] and [`List::update`] copy a shared value only if something changes, and [`Value::is`]
//! tests identity. The API server's write path relies on this to skip the unchanged parts of an object.
//!
//! ```
//! use tree::{Value, json};
//!
//! let stored: Value = serde_json::from_str(r#"{"metadata": {"name": "web"}, "spec": {"replicas": 2}}"#)?;
//! assert_eq!(stored.pointer("/metadata/name").and_then(Value::as_str), Some("web"));
//! assert!(stored["status"]["replicas"].is_null());
//!
//! let mut scaled = stored.clone();
//! scaled["spec"]["replicas"] = json!(3);
//! assert_eq!(stored["spec"]["replicas"], json!(2));
//! // Only the objects on the path to the change were copied.
//! assert!(scaled["metadata"].is(&stored["metadata"]));
//! assert!(!scaled["spec"].is(&stored["spec"]));
//! # Ok::<(), tree::Error>(())
//! ```

use std::fmt;

pub use serde_json::{Error, Number};
pub use smol_str::SmolStr as Text;

mod convert;
mod de;
mod index;
mod list;
mod macros;
pub mod map;
mod ser;

pub use de::{Name, from_value};
pub use index::Index;
pub use list::List;
#[doc(hidden)]
pub use macros::{MacroOperand, SerializeOperand};
pub use map::Map;
pub use ser::to_value;

/// Any JSON value.
#[derive(Clone, Default, Eq, Hash)]
#[expect(clippy::derived_hash_with_manual_eq, reason = "it is the equality that would be derived")]
pub enum Value {
    #[default]
    Null,
    Bool(bool),
    Number(Number),
    String(Text),
    Array(List),
    Object(Map),
}

const _: () = assert!(size_of::<Value>() == 24);

static NULL: Value = Value::Null;

/// The magic name with which `serde_json::value::RawValue` requests and supplies the text of a value.
const RAW: &str = "$serde_json::private::RawValue";

impl Value {
    /// The field of an object or the element of a list.
    pub fn get(&self, index: impl Index) -> Option<&Value> {
        index.of(self)
    }

    pub fn get_mut(&mut self, index: impl Index) -> Option<&mut Value> {
        index.of_mut(self)
    }

    /// The value at a JSON pointer (RFC 6901): `/spec/containers/0/name`.
    pub fn pointer(&self, pointer: &str) -> Option<&Value> {
        index::steps(pointer)?.try_fold(self, |value, step| match value {
            Value::Object(map) => map.get(&step),
            Value::Array(list) => list.get(index::number(&step)?),
            _ => None,
        })
    }

    pub fn pointer_mut(&mut self, pointer: &str) -> Option<&mut Value> {
        index::steps(pointer)?.try_fold(self, |value, step| match value {
            Value::Object(map) => map.get_mut(&step),
            Value::Array(list) => list.get_mut(index::number(&step)?),
            _ => None,
        })
    }

    /// Whether both are identical: clones that neither side has changed. This is always fast. Values that are
    /// not identical may still be equal.
    #[inline]
    pub fn is(&self, other: &Value) -> bool {
        match (self, other) {
            (Value::Array(one), Value::Array(other)) => one.is(other),
            (Value::Object(one), Value::Object(other)) => one.is(other),
            (Value::Array(_) | Value::Object(_), _) | (_, Value::Array(_) | Value::Object(_)) => false,
            _ => self == other,
        }
    }

    /// Takes the value, and leaves null in its place.
    pub fn take(&mut self) -> Value {
        std::mem::take(self)
    }

    #[inline]
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    pub fn is_boolean(&self) -> bool {
        matches!(self, Value::Bool(_))
    }

    pub fn is_number(&self) -> bool {
        matches!(self, Value::Number(_))
    }

    #[inline]
    pub fn is_string(&self) -> bool {
        matches!(self, Value::String(_))
    }

    #[inline]
    pub fn is_array(&self) -> bool {
        matches!(self, Value::Array(_))
    }

    #[inline]
    pub fn is_object(&self) -> bool {
        matches!(self, Value::Object(_))
    }

    pub fn is_i64(&self) -> bool {
        matches!(self, Value::Number(number) if number.is_i64())
    }

    pub fn is_u64(&self) -> bool {
        matches!(self, Value::Number(number) if number.is_u64())
    }

    pub fn is_f64(&self) -> bool {
        matches!(self, Value::Number(number) if number.is_f64())
    }

    #[inline]
    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Value::Bool(value) => Some(*value),
            _ => None,
        }
    }

    #[inline]
    pub fn as_i64(&self) -> Option<i64> {
        self.as_number()?.as_i64()
    }

    pub fn as_u64(&self) -> Option<u64> {
        self.as_number()?.as_u64()
    }

    pub fn as_f64(&self) -> Option<f64> {
        self.as_number()?.as_f64()
    }

    #[inline]
    pub fn as_number(&self) -> Option<&Number> {
        match self {
            Value::Number(number) => Some(number),
            _ => None,
        }
    }

    #[inline]
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    #[inline]
    pub fn as_array(&self) -> Option<&List> {
        match self {
            Value::Array(list) => Some(list),
            _ => None,
        }
    }

    pub fn as_array_mut(&mut self) -> Option<&mut List> {
        match self {
            Value::Array(list) => Some(list),
            _ => None,
        }
    }

    #[inline]
    pub fn as_object(&self) -> Option<&Map> {
        match self {
            Value::Object(map) => Some(map),
            _ => None,
        }
    }

    pub fn as_object_mut(&mut self) -> Option<&mut Map> {
        match self {
            Value::Object(map) => Some(map),
            _ => None,
        }
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        match (self, other) {
            // A shared long string need not be compared either.
            (Value::String(one), Value::String(other)) => {
                std::ptr::eq(&**one, &**other) || same_name(one, other)
            }
            (Value::Object(one), Value::Object(other)) => one == other,
            (Value::Array(one), Value::Array(other)) => one == other,
            (Value::Number(one), Value::Number(other)) => one == other,
            (Value::Bool(one), Value::Bool(other)) => one == other,
            _ => self.is_null() && other.is_null(),
        }
    }
}

/// Compact JSON; `{:#}` prints one field per line.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let written =
            if f.alternate() { serde_json::to_string_pretty(self) } else { serde_json::to_string(self) };
        f.write_str(&written.map_err(|_| fmt::Error)?)
    }
}

/// The same as `Display`, so that failed assertions are readable.
impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// `one == other` for names: most are so short that calling `memcmp` takes longer than comparing them.
#[inline]
pub fn same_name(one: &str, other: &str) -> bool {
    same_bytes(one.as_bytes(), other.as_bytes())
}

/// [`same_name`] for bytes that may not be UTF-8.
#[inline]
pub fn same_bytes(one: &[u8], other: &[u8]) -> bool {
    #[inline]
    fn ends<const N: usize>(one: &[u8], other: &[u8]) -> bool {
        one.first_chunk::<N>() == other.first_chunk() && one.last_chunk::<N>() == other.last_chunk()
    }
    one.len() == other.len()
        && match one.len() {
            2..4 => ends::<2>(one, other),
            4..8 => ends::<4>(one, other),
            8..16 => ends::<8>(one, other),
            16..=32 => ends::<16>(one, other),
            _ => one == other,
        }
}
