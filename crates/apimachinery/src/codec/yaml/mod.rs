//! The YAML codec. Like `sigs.k8s.io/yaml`, it treats YAML as another syntax for JSON.
//!
//! Decoding goes through JSON values (`yes` and `on` are true, as in YAML 1.1). Encoding sorts keys, and
//! quotes strings that another parser could read as a different type.

use std::borrow::Cow;

use tree::Value;

use super::{DecodedObject, Error, normal_form};
use crate::schema::{Schema, TypeId};

mod cursor;
mod document;
mod line_parser;
mod plain_scalar;
mod scalar_text;
mod stream;
mod tokens;
mod write;

use document::Options;
pub use document::{Document, Scalars, is_folded, styled};
pub use stream::documents;
pub use write::{is_timestamp, to_string};

/// The first line of the message about duplicate keys. One line per key follows.
const DUPLICATES: &str = "yaml: unmarshal errors:";

/// Decodes one document of this type into normal form. Duplicate keys are listed with upstream's message
/// (`yaml: unmarshal errors:\n  line 3: key "a" already set in map`).
pub fn decode(schema: &Schema, ty: TypeId, bytes: &[u8]) -> Result<DecodedObject, Error> {
    let (value, duplicate) = parse(bytes)?;
    let mut decoded = normal_form::conform(schema, ty, value)?;
    if let Some(text) = duplicate {
        decoded.duplicates.push(text.clone());
        decoded.strict.insert(0, text);
    }
    Ok(decoded)
}

/// Splits a strict decoding error into warnings: one per key for YAML duplicates.
pub fn as_warnings(warning: &str) -> Vec<&str> {
    match warning.strip_prefix(DUPLICATES) {
        Some(keys) => keys.lines().skip(1).map(str::trim_start).collect(),
        None => vec![warning],
    }
}

/// Parses the first document into a JSON value and a message about its duplicate keys. The last duplicate wins.
pub fn parse(bytes: &[u8]) -> Result<(Value, Option<String>), Error> {
    let text = text_of(bytes)?;
    if let Some(value) = line_parser::read(&text) {
        return Ok((value, None));
    }
    let document = document::read(&text, Options::default())?;
    Ok((document.value, document.duplicates))
}

/// Parses one document of a user's file, which has `lines_before` lines before it. The document may be larger
/// than a request, and an error names the line and column. The last duplicate key wins.
pub fn parse_file(text: &str, lines_before: usize) -> Result<Value, Error> {
    match line_parser::read(text) {
        Some(value) => Ok(value),
        None => {
            let options = Options { lines_before, is_file: true, ..Options::default() };
            Ok(document::read(text, options)?.value)
        }
    }
}

/// The value of an unquoted scalar, unless that is a string.
pub fn resolve_plain(text: &str) -> Option<Result<Value, String>> {
    plain_scalar::resolve(text).map(|plain| plain_scalar::value(Some(plain), text))
}

/// Ends the last line, as upstream does when it cuts a file into documents. A `|` scalar there gains a line break.
pub fn with_last_break(text: &str) -> Cow<'_, str> {
    if text.is_empty() || text.ends_with('\n') { text.into() } else { format!("{text}\n").into() }
}

/// Whether a document contains this word literally, in any supported encoding. This is much cheaper than
/// parsing it.
pub fn mentions(bytes: &[u8], word: &str) -> bool {
    text_of(bytes).is_ok_and(|text| text.contains(word))
}

/// The text of a YAML file, without its byte order mark.
pub fn text_of(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    super::text::decode(bytes).map_err(|error| Error::Syntax(format!("yaml: {error}")))
}

/// Parses a configuration file in YAML or JSON. A null field counts as absent, as in Go, because templates
/// leave keys without a value.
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

#[cfg(test)]
mod tests;
