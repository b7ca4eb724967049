//! Rewrites protobuf messages of versions whose types no longer exist, so that a current type decodes them.

use apimachinery::codec::protobuf::put_bytes;

use super::scan;

pub const CORRUPT: &str = "a corrupt protobuf message";

/// Returns the new form of a message; `None` if it is corrupt.
pub type Rewrite = fn(&[u8]) -> Option<Vec<u8>>;

/// One field of a message.
pub struct Field<'a> {
    pub number: u64,
    /// The whole field, with its key.
    pub bytes: &'a [u8],
    /// Empty unless the field is length-delimited.
    pub payload: &'a [u8],
}

impl Field<'_> {
    /// Appends the field under another number. Both are below 16, so they fit into the first byte.
    pub fn put_as(&self, number: u8, out: &mut Vec<u8>) {
        const WIRE_TYPE: u8 = 0b111;
        if let Some((key, rest)) = self.bytes.split_first() {
            out.push(number << 3 | key & WIRE_TYPE);
            out.extend_from_slice(rest);
        }
    }
}

/// The fields of a message; `None` if it is corrupt.
pub fn fields(mut message: &[u8]) -> Option<Vec<Field<'_>>> {
    let mut fields = Vec::new();
    while !message.is_empty() {
        let (range, payload) = scan::place(message, |_| true)?;
        let (bytes, rest) = message.split_at(range.end);
        fields.push(Field { number: scan::tag(bytes)?, bytes, payload });
        message = rest;
    }
    Some(fields)
}

/// Rewrites every message that the field numbers in `path` lead to.
pub fn at(message: &[u8], path: &[u16], rewrite: Rewrite) -> Option<Vec<u8>> {
    let Some((&number, rest)) = path.split_first() else { return rewrite(message) };
    let mut out = Vec::with_capacity(message.len());
    for field in fields(message)? {
        if field.number == u64::from(number) {
            put_bytes(number, &at(field.payload, rest, rewrite)?, &mut out);
        } else {
            out.extend_from_slice(field.bytes);
        }
    }
    Some(out)
}
