//! YAML as `sigs.k8s.io/yaml` has it: another spelling of JSON.
//!
//! Reading goes through the values of JSON (`yes` and `on` are true, as in YAML 1.1); writing sorts keys and
//! quotes what another reader could take for something else.

use std::borrow::Cow;

use tree::Value;

use super::{Decoded, Error, normal};
use crate::schema::{Schema, TypeId};

mod document;
mod everyday;
mod plain;
mod write;

pub use write::to_string;

/// The first line of what is said of keys that are given twice. A line for each follows.
const DUPLICATES: &str = "yaml: unmarshal errors:";

/// Reads one document of this type into normal form. A key that is given twice is listed among the
/// duplicates in upstream's words (`yaml: unmarshal errors:\n  line 3: key "a" already set in map`).
pub fn decode(schema: &Schema, ty: TypeId, bytes: &[u8]) -> Result<Decoded, Error> {
    let (value, duplicate) = parse(bytes)?;
    let mut decoded = normal::conform(schema, ty, value)?;
    if let Some(text) = duplicate {
        decoded.duplicates.push(text.clone());
        decoded.strict.insert(0, text);
    }
    Ok(decoded)
}

/// What a strict reader would refuse, as warnings: one for each key where it is about YAML's duplicates.
pub fn as_warnings(said: &str) -> Vec<&str> {
    match said.strip_prefix(DUPLICATES) {
        Some(keys) => keys.lines().skip(1).map(str::trim_start).collect(),
        None => vec![said],
    }
}

/// Reads one document as JSON, and what is to be said of the keys that are given twice; their last values count.
pub fn parse(bytes: &[u8]) -> Result<(Value, Option<String>), Error> {
    let text = text_of(bytes)?;
    if let Some(value) = everyday::read(&text) {
        return Ok((value, None));
    }
    document::read(first_document(&text))
}

/// Whether a document has this word as it is spelt, in whichever encoding. That is much cheaper than to read it.
pub fn mentions(bytes: &[u8], word: &str) -> bool {
    text_of(bytes).is_ok_and(|text| text.contains(word))
}

/// UTF-8, or UTF-16 after its byte order mark, which is what Windows PowerShell writes into files.
fn text_of(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, odd) = rest.as_chunks::<2>();
        let text: Option<String> =
            char::decode_utf16(pairs.iter().copied().map(unit)).map(Result::ok).collect();
        text.filter(|_| odd.is_empty()).ok_or_else(|| Error::Syntax("yaml: invalid UTF-16".to_owned()))
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes).map(Cow::Owned),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes).map(Cow::Owned),
        _ => std::str::from_utf8(bytes)
            .map(Cow::Borrowed)
            .map_err(|e| Error::Syntax(format!("yaml: invalid UTF-8 at byte {}", e.valid_up_to()))),
    }
}

/// Reads a file of settings, in YAML or JSON. A field that is null is absent, as it is to Go: templates leave keys without a value.
pub fn settings(text: &str) -> Result<Value, Error> {
    let (mut value, _) = parse(text.as_bytes())?;
    drop_nulls(&mut value);
    Ok(value)
}

fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

/// What follows the first document is not looked at.
fn first_document(text: &str) -> &str {
    let (mut length, mut begun) = (0, false);
    for line in text.split_inclusive('\n') {
        let marker = line
            .strip_prefix("---")
            .is_some_and(|rest| rest.bytes().next().is_none_or(|next| next.is_ascii_whitespace()));
        if marker && begun {
            break;
        }
        let content = line.trim_start_matches('\u{feff}').trim_start();
        begun |= !content.is_empty() && !content.starts_with(['#', '%']);
        length += line.len();
    }
    &text[..length]
}

#[cfg(test)]
mod tests;
