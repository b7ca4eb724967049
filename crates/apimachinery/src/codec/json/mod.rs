//! JSON over a field plan: strict reading with the words of `sigs.k8s.io/json`, writing in Go's field order.

use tree::{Number, Value};

use super::budget::Budget;
use super::{Decoded, Error};
use crate::schema::{Schema, TypeId};

mod any;
mod decode;
mod encode;
mod lex;
mod parts;
pub mod skim;

use any::Any;
pub use encode::{to_vec, write, write_string, write_value};
pub(super) use encode::{write_double, write_int, write_plain};
use lex::{Lexer, Token};
use parts::Noted;
pub use parts::Parts;

/// Reads one object of this type into normal form.
///
/// Wrong syntax goes before wrong types; of wrong types the first is reported. What is unknown or given twice
/// is no error: it is listed, and of two values the last one counts. Names are case-sensitive.
pub fn decode(schema: &Schema, ty: TypeId, bytes: &[u8]) -> Result<Decoded, Error> {
    decode::decode(schema, ty, bytes)
}

/// Reads any JSON, as upstream reads unstructured content: a number without a point that fits is an int64, any
/// other a double. The second part lists duplicate fields (`duplicate field "spec.x"`).
pub fn parse(bytes: &[u8]) -> Result<(Value, Vec<String>), Error> {
    let mut any = Any::default();
    Ok((any.document(bytes, None)?, any.duplicates))
}

/// [`parse`] for a long text of somebody who is not trusted: its maps and lists may take so many bytes of `memory`.
pub fn parse_within(bytes: &[u8], memory: usize) -> Result<Value, Error> {
    let mut lexer = Lexer::new(bytes)?;
    lexer.budget = Budget::of(memory);
    let token = lexer.value()?;
    let value = Any::quiet().value(&mut lexer, token)?;
    lexer.end().map(|()| value)
}

/// What [`parse_like`] has read.
#[derive(Debug)]
pub struct Parsed {
    pub value: Value,
    pub duplicates: Vec<String>,
    /// Whether a number in it is a double.
    pub has_doubles: bool,
    /// What the next text may be read after.
    pub parts: Parts,
}

/// [`parse`] with the same result, of which all that equals what `like` has in its place is shared with that. Such parts
/// take no memory, and are seen to be equal at a glance. Nothing with a double in it is shared.
///
/// What was in an `earlier` text is not read again. With `None` nothing is noted for the next text either.
pub fn parse_like(bytes: &[u8], like: Option<&Value>, earlier: Option<&Parts>) -> Result<Parsed, Error> {
    let mut any = Any::default();
    any.noted = earlier.and_then(|earlier| Noted::new(bytes, earlier));
    let value = any.document(bytes, like)?;
    let Any { duplicates, has_doubles, noted, .. } = any;
    // Who passes over a part sees neither.
    let parts = noted.filter(|_| duplicates.is_empty() && !has_doubles).map(Noted::finish);
    Ok(Parsed { value, duplicates, has_doubles, parts: parts.unwrap_or_default() })
}

/// Appends JSON without its spaces, escaped as Go does; its keys keep their order, and a number that no double holds
/// becomes a text. Errors otherwise as [`parse`].
pub fn compact(bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
    if lex::settled(bytes) == Some(bytes.len()) {
        out.extend_from_slice(bytes);
        return Ok(());
    }
    let mut lexer = Lexer::new(bytes)?;
    let token = lexer.value()?;
    compact_value(&mut lexer, token, out)?;
    lexer.end()
}

/// [`compact`] into a text of its own.
pub fn compacted(bytes: &[u8]) -> Result<String, Error> {
    let mut out = Vec::with_capacity(bytes.len());
    compact(bytes, &mut out)?;
    into_text(out)
}

/// The value that begins with `token`, as [`compact`] writes it.
fn compact_rest(lexer: &mut Lexer, token: Token) -> Result<String, Error> {
    if let Token::Object = token
        && let Some(text) = lexer.settled_object()
    {
        return Ok(text.to_owned());
    }
    let mut out = Vec::new();
    compact_value(lexer, token, &mut out)?;
    into_text(out)
}

fn into_text(json: Vec<u8>) -> Result<String, Error> {
    String::from_utf8(json).map_err(|why| Error::Syntax(why.to_string()))
}

fn compact_value(lexer: &mut Lexer, token: Token, out: &mut Vec<u8>) -> Result<(), Error> {
    match token {
        Token::Object => {
            let mut first = true;
            out.push(b'{');
            while let Some(key) = lexer.key(first)? {
                if !std::mem::take(&mut first) {
                    out.push(b',');
                }
                write_string(&key, out);
                out.push(b':');
                let token = lexer.value()?;
                compact_value(lexer, token, out)?;
            }
            out.push(b'}');
        }
        Token::Array => {
            let mut first = true;
            out.push(b'[');
            while lexer.element(first)? {
                if !std::mem::take(&mut first) {
                    out.push(b',');
                }
                let token = lexer.value()?;
                compact_value(lexer, token, out)?;
            }
            out.push(b']');
        }
        Token::String(text) => write_string(&text, out),
        // It would fail a whole list for every client that reads without types. To refuse it would fail what is stored already.
        Token::Number(text) if number(text).is_err() => write_string(text, out),
        Token::Number(text) => out.extend_from_slice(text.as_bytes()),
        Token::Bool(flag) => out.extend_from_slice(if flag { b"true" } else { b"false" }),
        Token::Null => out.extend_from_slice(b"null"),
    }
    Ok(())
}

/// `apiVersion` and `kind` of an object, empty where absent, without looking at the rest beyond its syntax.
/// Errors are those that follow upstream's `couldn't get version/kind; json parse error: `.
pub fn type_meta(bytes: &[u8]) -> Result<(String, String), Error> {
    let mut lexer = Lexer::new(bytes)?;
    let (mut api_version, mut kind) = (String::new(), String::new());
    let mut problem = None;
    let token = lexer.value()?;
    match token {
        Token::Object => {
            let mut first = true;
            while let Some(key) = lexer.key(first)? {
                first = false;
                let value = lexer.value()?;
                lexer.skip(&value)?;
                let target = match &*key {
                    "apiVersion" => &mut api_version,
                    "kind" => &mut kind,
                    _ => continue,
                };
                match value {
                    Token::String(text) => *target = text.into_owned(),
                    Token::Null => {}
                    other => {
                        let text = format!(
                            "json: cannot unmarshal {} into Go struct field .{key} of type string",
                            name_of(&other)
                        );
                        problem.get_or_insert(Error::Type(text));
                    }
                }
            }
        }
        Token::Null => {}
        other => {
            lexer.skip(&other)?;
            let found = name_of(&other);
            let target = "struct { APIVersion string \"json:\\\"apiVersion,omitempty\\\"\"; Kind string \"json:\\\"kind,omitempty\\\"\" }";
            problem =
                Some(Error::Type(format!("json: cannot unmarshal {found} into Go value of type {target}")));
        }
    }
    lexer.end()?;
    problem.map_or(Ok((api_version, kind)), Err)
}

/// What Go calls a value that begins so.
fn name_of(token: &Token) -> &'static str {
    match token {
        Token::Object => "object",
        Token::Array => "array",
        Token::String(_) => "string",
        Token::Number(_) => "number",
        Token::Bool(_) => "bool",
        Token::Null => "null",
    }
}

/// A number that nothing is known about.
fn number(text: &str) -> Result<Value, Error> {
    if !text.contains('.')
        && let Ok(n) = text.parse::<i64>()
    {
        return Ok(n.into());
    }
    let double = text.parse::<f64>().ok().filter(|n| n.is_finite()).and_then(Number::from_f64);
    double.map(Value::Number).ok_or_else(|| {
        Error::Type(format!("json: cannot unmarshal number {text} into Go value of type float64"))
    })
}

#[cfg(test)]
mod tests;
