//! How much memory one object may take while it is decoded.
//!
//! A few bytes can stand for much: an empty container is two in protobuf and several hundred as a value, an object with
//! one key is eight in JSON and more than two hundred. What a client sends (3 MiB at most) has to stay
//! below 64 MiB all the same. Go has no such limit; no object of use comes near it.

use tree::{Text, Value};

use super::MAX_DEPTH;

/// For a text or message of up to [`SMALL`] bytes.
const MEMORY: usize = 48 << 20;
/// The limit of a request's body.
const SMALL: usize = 3 << 20;
/// What is larger is a list or was stored, and comes from a server: so many bytes for each of its own.
const RATIO: usize = 64;

/// Of a map. Its key is not counted: what does not fit into it is as long where it comes from.
const ENTRY: usize = size_of::<(Text, Value)>();
/// Of a list.
const ELEMENT: usize = size_of::<Value>();

/// So many entries or elements a map or list may have room for when it gets its first.
pub(super) const FIRST_ROOM: usize = 4;

/// How an object is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Json,
    Protobuf,
}

/// Whether an object can be read again once it is written, also in a list and with a deletion's marks. A patch can make one
/// that no body could bring, and managed fields lie five levels deeper than what they tell of.
pub fn is_readable(value: &Value, encoding: Encoding) -> bool {
    /// `fields`: what is left of [`room`] by all that is around it.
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

/// How many fields of a message of so many bytes may be open at once: a field that says anything takes more than
/// these few bytes, and what an empty one costs here is many times its two.
pub(super) fn room(length: usize) -> usize {
    (1 << 18).max(length / 8)
}

/// There is not so much memory for one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("takes too much memory")]
pub(super) struct Exhausted;

/// What is left for an object.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    left: usize,
}

impl Budget {
    /// For an object that is so many bytes long on the wire.
    pub(super) fn new(length: usize) -> Budget {
        Budget { left: if length <= SMALL { MEMORY } else { length.saturating_mul(RATIO) } }
    }

    /// So many bytes, however long the object is.
    pub(super) fn of(left: usize) -> Budget {
        Budget { left }
    }

    fn spend(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.left = self.left.checked_sub(bytes).ok_or(Exhausted)?;
        Ok(())
    }

    /// One more entry of a map that has `before`.
    pub(super) fn entry(&mut self, before: usize) -> Result<(), Exhausted> {
        self.grow(before, ENTRY)
    }

    /// One more element of a list that has `before`.
    pub(super) fn element(&mut self, before: usize) -> Result<(), Exhausted> {
        self.grow(before, ELEMENT)
    }

    /// While it grows, each is there in the old place, and twice in the new.
    fn grow(&mut self, before: usize, size: usize) -> Result<(), Exhausted> {
        self.spend(if before == 0 { FIRST_ROOM * size } else { 3 * size })
    }

    /// All that is inside a value which is there already.
    pub(super) fn within(&mut self, value: &Value) -> Result<(), Exhausted> {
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
