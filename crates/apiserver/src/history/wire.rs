//! Walks the fields of stored objects, in protobuf or compact JSON, without decoding them.

use apimachinery::codec::json::skim::skip;

use crate::store_format::scan;

/// The protobuf tags of an object's metadata, and of some of its fields.
pub const METADATA: u64 = 1;
pub const GENERATION: u64 = 7;
pub const ANNOTATIONS: u64 = 12;
pub const MANAGED_FIELDS: u64 = 17;

/// A protobuf field, or a member of a JSON object.
pub struct Field<'a, Key> {
    pub key: Key,
    /// The field with its key.
    pub whole: &'a [u8],
    pub value: &'a [u8],
}

/// Stops at the first corrupt field.
pub fn fields(mut message: &[u8]) -> impl Iterator<Item = Field<'_, u64>> {
    std::iter::from_fn(move || {
        let (range, value) = scan::place(message, |_| true)?;
        let whole = message.split_off(..range.end)?;
        Some(Field { key: scan::tag(whole)?, whole, value })
    })
}

pub fn field(message: &[u8], tag: u64) -> Option<&[u8]> {
    scan::place(message, |found| found == tag).map(|(_, value)| value)
}

/// `None` unless this is a JSON object without whitespace between its members.
pub fn members(object: &[u8]) -> Option<Vec<Field<'_, &[u8]>>> {
    sequence(object, *b"{}", |start| {
        let colon =
            skip(object, start).filter(|at| object[start] == b'"' && object.get(*at) == Some(&b':'))?;
        let end = skip(object, colon + 1)?;
        let (key, value) = (&object[start + 1..colon - 1], &object[colon + 1..end]);
        Some((Field { key, whole: &object[start..end], value }, end))
    })
}

/// Like [`members`], for a list.
pub fn items(list: &[u8]) -> Option<Vec<&[u8]>> {
    sequence(list, *b"[]", |start| skip(list, start).map(|end| (&list[start..end], end)))
}

pub fn member<'a>(members: &[Field<'a, &'a [u8]>], name: &str) -> Option<&'a [u8]> {
    members.iter().find(|member| member.key == name.as_bytes()).map(|member| member.value)
}

/// `element` reads the element at an offset, and returns its end too.
fn sequence<T>(
    json: &[u8],
    [open, close]: [u8; 2],
    element: impl Fn(usize) -> Option<(T, usize)>,
) -> Option<Vec<T>> {
    let (mut all, mut at) = (Vec::new(), 1);
    if *json.first()? != open {
        return None;
    }
    while *json.get(at)? != close {
        let (next, end) = element(at)?;
        all.push(next);
        at = match *json.get(end)? {
            b',' => end + 1,
            byte if byte == close => end,
            _ => return None,
        };
    }
    Some(all)
}
