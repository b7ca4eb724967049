//! The memory budget for decoding one object.
//!
//! A few bytes can expand a lot: an empty container takes two bytes in protobuf and several hundred as a
//! value, and an object with one key takes eight in JSON and over two hundred as a value. A request body (at
//! most 3 MiB) must still decode into less than 64 MiB. Go has no such limit, and no useful object comes near
//! it.

use tree::{Text, Value};

use super::MAX_DEPTH;

/// The budget for input of up to [`SMALL`] bytes.
const MEMORY: usize = 48 << 20;
/// The maximum size of a request body.
const SMALL: usize = 3 << 20;
/// Larger input is a list or a stored object from a server. It may use this many bytes per input byte.
const RATIO: usize = 64;

/// The size of a map entry. A key too long to be stored inline is not counted, because it is just as long in
/// the input.
const ENTRY: usize = size_of::<(Text, Value)>();
/// The size of a list element.
const ELEMENT: usize = size_of::<Value>();

/// The capacity that a map or list may get with its first entry.
pub(super) const INITIAL_CAPACITY: usize = 4;

/// The wire encoding of an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Json,
    Protobuf,
}

/// Whether an object can be decoded again after it is encoded, even inside a list and with deletion metadata
/// added. A patch can build an object that no request body could carry, and managed fields nest five levels
/// deeper than the fields they describe.
pub fn is_readable(value: &Value, encoding: Encoding) -> bool {
    /// `fields` is what remains of [`room`] after the enclosing messages.
    fn fits(value: &Value, fields: usize, levels: usize) -> bool {
        let inside = |length: usize| fields.checked_sub(length).zip(levels.checked_sub(1));
        match value {
            Value::Object(map) => inside(map.len())
                .is_some_and(|(fields, levels)| map.values().all(|inner| fits(inner, fields, levels))),
            Value::Array(list) => inside(list.len())
                .is_some_and(|(fields, levels)| list.iter().all(|inner| fits(inner, fields, levels))),
            _ => true,
        }
    }
    let fields = if encoding == Encoding::Protobuf { room(0) - 1024 } else { usize::MAX };
    fits(value, fields, MAX_DEPTH - 8) && Budget { left: MEMORY / 8 * 7 }.within(value).is_ok()
}

/// How many fields may be open at once in a message of this length. A field with any content takes more than
/// these few bytes, while an empty one costs many times its two bytes in memory.
pub(super) fn room(length: usize) -> usize {
    (1 << 18).max(length / 8)
}

/// The object exceeds its memory budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("takes too much memory")]
pub(super) struct BudgetError;

/// The remaining memory for one object.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    left: usize,
}

impl Budget {
    /// The budget for an object of this length on the wire.
    pub(super) fn new(length: usize) -> Budget {
        Budget { left: if length <= SMALL { MEMORY } else { length.saturating_mul(RATIO) } }
    }

    /// A fixed budget in bytes, regardless of the object's length.
    pub(super) fn of(left: usize) -> Budget {
        Budget { left }
    }

    fn spend(&mut self, bytes: usize) -> Result<(), BudgetError> {
        self.left = self.left.checked_sub(bytes).ok_or(BudgetError)?;
        Ok(())
    }

    /// Charges for one more entry in a map that has `before` entries.
    pub(super) fn entry(&mut self, before: usize) -> Result<(), BudgetError> {
        self.grow(before, ENTRY)
    }

    /// Charges for one more element in a list that has `before` elements.
    pub(super) fn element(&mut self, before: usize) -> Result<(), BudgetError> {
        self.grow(before, ELEMENT)
    }

    /// During reallocation each item counts once in the old buffer and twice in the new one.
    fn grow(&mut self, before: usize, size: usize) -> Result<(), BudgetError> {
        self.spend(if before == 0 { INITIAL_CAPACITY * size } else { 3 * size })
    }

    /// Charges for the contents of an existing value.
    pub(super) fn within(&mut self, value: &Value) -> Result<(), BudgetError> {
        match value {
            Value::Object(map) => map.values().enumerate().try_for_each(|(at, inner)| {
                self.entry(at)?;
                self.within(inner)
            }),
            Value::Array(list) => list.iter().enumerate().try_for_each(|(at, inner)| {
                self.element(at)?;
                self.within(inner)
            }),
            _ => Ok(()),
        }
    }
}
