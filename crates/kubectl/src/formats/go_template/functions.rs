//! The functions of Go templates, and kubectl's `exists` and `base64decode`.

use std::cmp::Ordering;

use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use base64::{DecodeError, Engine};
use tree::Value;

use super::data::Data;
use super::printf;

/// The number of arguments that a function requires, and whether it takes more. `None` if it does not exist.
pub(super) fn arity(name: &str) -> Option<(usize, bool)> {
    Some(match name {
        "print" | "println" | "html" | "js" | "urlquery" => (0, true),
        "and" | "or" | "call" | "eq" | "exists" | "index" | "slice" | "printf" => (1, true),
        "not" | "len" | "base64decode" => (1, false),
        "ne" | "lt" | "le" | "gt" | "ge" => (2, false),
        _ => return None,
    })
}

/// The error, if the function's first parameter is a string and the argument is not.
pub(super) fn check_string_argument(name: &str, arguments: &[Data]) -> Option<String> {
    match arguments.first().filter(|_| matches!(name, "printf" | "base64decode"))? {
        Data::Missing => Some("invalid value; expected string".into()),
        first if first.as_bytes().is_some() => None,
        first => Some(format!("wrong type for value; expected string; got {}", first.type_name())),
    }
}

pub(super) fn call(name: &str, arguments: &[Data]) -> Result<Data, String> {
    let (first, rest) = arguments.split_first().unwrap_or((&Data::Missing, &[]));
    let last = rest.last().unwrap_or(first);
    Ok(match name {
        // The caller has stopped at the first argument that decides.
        "and" | "or" => last.clone(),
        "not" => (!first.is_true()).into(),
        "len" => match (first, first.length()) {
            (_, Some(length)) => Data::Int(length as i64),
            (Data::Missing, _) => return Err("reflect: call of reflect.Value.Type on zero Value".into()),
            (Data::Json(Value::Null), _) => return Err("len of nil pointer".into()),
            _ => return Err(format!("len of type {}", first.type_name())),
        },
        "index" | "slice" if first.is_nil() => return Err(format!("{name} of untyped nil")),
        "index" => rest.iter().try_fold(first.clone(), index)?,
        "slice" => slice(first, rest)?,
        // As upstream, only the keys are tested, and not the first argument itself.
        "exists" if rest.is_empty() => true.into(),
        "exists" => rest.iter().try_fold(first.clone(), index).is_ok_and(|found| !found.is_nil()).into(),
        "eq" if rest.is_empty() => return Err("missing argument for comparison".into()),
        "eq" => rest
            .iter()
            .try_fold(false, |found, other| Ok::<_, String>(found || equals(first, other)?))?
            .into(),
        "ne" => (!equals(first, last)?).into(),
        "lt" => order(first, last)?.is_lt().into(),
        "le" => order(first, last)?.is_le().into(),
        "gt" => order(first, last)?.is_gt().into(),
        "ge" => order(first, last)?.is_ge().into(),
        "print" => print(arguments).into(),
        "println" => {
            let mut line = arguments.iter().map(Data::printed).collect::<Vec<_>>().join(&b' ');
            line.push(b'\n');
            line.into()
        }
        "printf" => printf::format(&first.to_text(), rest).into(),
        "html" => escape(arguments, escape_html),
        "js" => escape(arguments, escape_javascript),
        "urlquery" => escape(arguments, escape_query),
        "base64decode" => decode_base64(&first.to_text())?.into(),
        _ => return Err(format!("non-function of type {}", first.type_name())),
    })
}

fn position(index: &Data, limit: usize) -> Result<usize, String> {
    match index.as_integer() {
        Some(at) => {
            usize::try_from(at).ok().filter(|at| *at <= limit).ok_or(format!("index out of range: {at}"))
        }
        None if index.is_nil() => Err("cannot index slice/array with nil".into()),
        None => Err(format!("cannot index slice/array with type {}", index.type_name())),
    }
}

fn index(collection: Data, key: &Data) -> Result<Data, String> {
    if let Some(bytes) = collection.as_bytes() {
        let byte = bytes.get(position(key, bytes.len())?).ok_or("reflect: string index out of range")?;
        return Ok(Data::Int((*byte).into()));
    }
    let element = match &collection {
        Data::Json(Value::Array(items)) => {
            Some(items.get(position(key, items.len())?).ok_or("reflect: slice index out of range")?)
        }
        Data::Json(Value::Object(fields)) if key.as_bytes().is_some() => fields.get(&key.to_text()),
        Data::Json(Value::Object(_)) if key.is_nil() => {
            return Err("value is nil; should be of type string".into());
        }
        Data::Json(Value::Object(_)) => {
            return Err(format!("value has type {}; should be string", key.type_name()));
        }
        _ if collection.is_nil() => return Err("index of nil pointer".into()),
        _ => return Err(format!("can't index item of type {}", collection.type_name())),
    };
    Ok(Data::Json(element.cloned().unwrap_or_default()))
}

fn slice(sequence: &Data, bounds: &[Data]) -> Result<Data, String> {
    if bounds.len() > 3 {
        return Err(format!("too many slice indexes: {}", bounds.len()));
    }
    let range = |length: usize| {
        let bound = |at: usize, default| bounds.get(at).map_or(Ok(default), |index| position(index, length));
        match (bound(0, 0)?, bound(1, length)?) {
            (start, end) if start > end => Err(format!("invalid slice index: {start} > {end}")),
            (start, end) => Ok(start..end),
        }
    };
    match (sequence, sequence.as_bytes()) {
        (_, Some(_)) if bounds.len() == 3 => Err("cannot 3-index slice a string".into()),
        (_, Some(bytes)) => Ok(bytes[range(bytes.len())?].to_vec().into()),
        (Data::Json(Value::Array(items)), _) => {
            Ok(Data::Json(items.as_slice()[range(items.len())?].to_vec().into()))
        }
        _ => Err(format!("can't slice item of type {}", sequence.type_name())),
    }
}

fn scalar_order(left: &Data, right: &Data) -> Option<Ordering> {
    let integers = left.as_integer().zip(right.as_integer()).map(|(left, right)| left.cmp(&right));
    integers
        .or_else(|| Some(left.as_bytes()?.cmp(right.as_bytes()?)))
        .or_else(|| left.as_float()?.partial_cmp(&right.as_float()?))
}

fn incompatible(left: &Data, right: &Data) -> String {
    format!("incompatible types for comparison: {} and {}", left.type_name(), right.type_name())
}

fn equals(left: &Data, right: &Data) -> Result<bool, String> {
    match (left, right) {
        _ if left.is_nil() || right.is_nil() => Ok(left.is_nil() && right.is_nil()),
        (Data::Json(Value::Bool(left)), Data::Json(Value::Bool(right))) => Ok(left == right),
        (Data::Json(Value::Array(_)), Data::Json(Value::Array(_)))
        | (Data::Json(Value::Object(_)), Data::Json(Value::Object(_))) => {
            Err(format!("non-comparable type {}: {}", right.to_text(), right.type_name()))
        }
        _ => scalar_order(left, right).map(Ordering::is_eq).ok_or_else(|| incompatible(left, right)),
    }
}

fn order(left: &Data, right: &Data) -> Result<Ordering, String> {
    let is_scalar =
        |data: &Data| !data.is_nil() && !matches!(data, Data::Json(Value::Array(_) | Value::Object(_)));
    scalar_order(left, right).ok_or_else(|| {
        match is_scalar(left) && is_scalar(right) && left.type_name() != right.type_name() {
            true => incompatible(left, right),
            false => "invalid type for comparison".into(),
        }
    })
}

/// Go's `Sprint` puts a space between two operands only if neither is a string.
fn print(arguments: &[Data]) -> Vec<u8> {
    let (mut out, mut follows_string) = (Vec::new(), true);
    for argument in arguments {
        let is_string = argument.as_bytes().is_some();
        out.extend((!is_string && !follows_string).then_some(b' '));
        out.extend_from_slice(&argument.printed());
        follows_string = is_string;
    }
    out
}

fn escape(arguments: &[Data], replacement: fn(char) -> Option<String>) -> Data {
    let shown =
        |argument: &Data| if argument.is_nil() { "<no value>".to_owned().into() } else { argument.clone() };
    let text = print(&arguments.iter().map(shown).collect::<Vec<_>>());
    let escaped = |character| replacement(character).unwrap_or_else(|| character.into());
    String::from_utf8_lossy(&text).chars().map(escaped).collect::<String>().into()
}

fn escape_html(character: char) -> Option<String> {
    let entity = match character {
        '\0' => "\u{fffd}",
        '"' => "&#34;",
        '\'' => "&#39;",
        '&' => "&amp;",
        '<' => "&lt;",
        '>' => "&gt;",
        _ => return None,
    };
    Some(entity.into())
}

fn escape_javascript(character: char) -> Option<String> {
    match character {
        '\\' | '\'' | '"' => Some(format!("\\{character}")),
        _ if "<>&=".contains(character) || !go_compat::is_print(character) => {
            Some(format!("\\u{:04X}", u32::from(character)))
        }
        _ => None,
    }
}

fn escape_query(character: char) -> Option<String> {
    match character {
        ' ' => Some("+".into()),
        _ if character.is_ascii_alphanumeric() || "-_.~".contains(character) => None,
        _ => Some(character.to_string().bytes().map(|byte| format!("%{byte:02X}")).collect()),
    }
}

fn decode_base64(text: &str) -> Result<Vec<u8>, String> {
    let settings = GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true);
    let text = text.replace(['\r', '\n'], "");
    GeneralPurpose::new(&base64::alphabet::STANDARD, settings).decode(&text).map_err(|cause| {
        let is_foreign = |character: char| !character.is_ascii_alphanumeric() && !"+/=".contains(character);
        let offset = text.find(is_foreign).unwrap_or(match cause {
            DecodeError::InvalidByte(offset, _) => offset,
            _ => text.len() / 4 * 4,
        });
        format!("base64 decode failed: illegal base64 data at input byte {offset}")
    })
}
