//! The JSON codec: strict decoding with the messages of `sigs.k8s.io/json`, and encoding in Go's field order.
//! Both are driven by the field plan.

use tree::{Number, Value};

use super::budget::Budget;
use super::{DecodedObject, Error};
use crate::schema::{Schema, TypeId};

mod decode;
mod encode;
mod lex;
mod parts;
pub mod skim;
mod untyped_parser;

pub use encode::{to_vec, write, write_string, write_value};
pub(super) use encode::{write_double, write_int, write_plain};
use lex::{Lexer, Token};
pub use parts::Parts;
use parts::PartsRecorder;
use untyped_parser::UntypedParser;

/// Decodes one object of this type into normal form.
///
/// Syntax errors take precedence over type errors, of which the first is reported. Unknown and duplicate
/// fields are not errors: they are listed in the result, and the last duplicate wins. Names are
/// case-sensitive.
pub fn decode(schema: &Schema, ty: TypeId, bytes: &[u8]) -> Result<DecodedObject, Error> {
    decode::decode(schema, ty, bytes)
}

/// Parses any JSON like upstream's unstructured content: a number without a decimal point is an int64 if it
/// fits, and any other is a double. Also returns the duplicate fields (`duplicate field "spec.x"`).
pub fn parse(bytes: &[u8]) -> Result<(Value, Vec<String>), Error> {
    let mut any = UntypedParser::default();
    Ok((any.document(bytes, None)?, any.duplicates))
}

/// [`parse`] for long, untrusted input. Its maps and lists may use at most `memory` bytes.
pub fn parse_within(bytes: &[u8], memory: usize) -> Result<Value, Error> {
    let mut lexer = Lexer::new(bytes)?;
    lexer.budget = Budget::of(memory);
    let token = lexer.value()?;
    let value = UntypedParser::quiet().value(&mut lexer, token)?;
    lexer.end().map(|()| value)
}

/// The result of [`parse_like`].
#[derive(Debug)]
pub struct ParsedDocument {
    pub value: Value,
    pub duplicates: Vec<String>,
    /// Whether the value contains a double.
    pub has_doubles: bool,
    /// Pass this as `earlier` when parsing the next document.
    pub parts: Parts,
}

/// Like [`parse`], but parts that equal the same part of `like` are shared with it. Shared parts take no
/// memory, and compare equal by pointer. Nothing that contains a double is shared.
///
/// Parts that appeared in an `earlier` document are not parsed again. With `None`, no parts are recorded for
/// the next document either.
pub fn parse_like(
    bytes: &[u8],
    like: Option<&Value>,
    earlier: Option<&Parts>,
) -> Result<ParsedDocument, Error> {
    let mut any = UntypedParser::default();
    any.noted = earlier.and_then(|earlier| PartsRecorder::new(bytes, earlier));
    let value = any.document(bytes, like)?;
    let UntypedParser { duplicates, has_doubles, noted, .. } = any;
    // Skipping a cached part would miss its duplicates and doubles.
    let parts = noted.filter(|_| duplicates.is_empty() && !has_doubles).map(PartsRecorder::finish);
    Ok(ParsedDocument { value, duplicates, has_doubles, parts: parts.unwrap_or_default() })
}

/// Appends JSON without whitespace, escaped as Go does. Keys keep their order, and a number that overflows a
/// double becomes a string. Otherwise the errors are those of [`parse`].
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

/// [`compact`] into a new string.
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
        // Such a number would break a whole list for every untyped client. Rejecting it would break objects
        // that are already stored.
        Token::Number(text) if number(text).is_err() => write_string(text, out),
        Token::Number(text) => out.extend_from_slice(text.as_bytes()),
        Token::Bool(flag) => out.extend_from_slice(if flag { b"true" } else { b"false" }),
        Token::Null => out.extend_from_slice(b"null"),
    }
    Ok(())
}

/// The `apiVersion` and `kind` of an object, empty if absent. The rest is only checked for syntax. Errors are
/// the text that follows upstream's `couldn't get version/kind; json parse error: `.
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

/// Go's name for the type of a value that begins with this token.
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

/// Parses an untyped number.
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
