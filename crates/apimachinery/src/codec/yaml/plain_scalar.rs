//! Resolves unquoted scalars like go-yaml v2: by the rules of YAML 1.1, with Go's number syntax.

use tree::Value;

use crate::codec::whole_numbers;

/// A scalar that is not a string.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum PlainScalar {
    Null,
    Bool(bool),
    /// Within `i64` or `u64`.
    Integer(i128),
    Float(f64),
}

/// `None` if the scalar is a string. That includes dates, and numbers too large for a double, like the hash
/// `1234e567`.
pub(super) fn resolve(text: &str) -> Option<PlainScalar> {
    Some(match text {
        "" | "~" | "null" | "Null" | "NULL" => PlainScalar::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            PlainScalar::Bool(true)
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            PlainScalar::Bool(false)
        }
        ".nan" | ".NaN" | ".NAN" => PlainScalar::Float(f64::NAN),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => PlainScalar::Float(f64::INFINITY),
        "-.inf" | "-.Inf" | "-.INF" => PlainScalar::Float(f64::NEG_INFINITY),
        _ => {
            let is_number = match text.as_bytes() {
                [b'+' | b'-' | b'0'..=b'9', ..] => true,
                [b'.', ..] => text.match_indices('_').all(|(at, _)| is_between_digits(text, at)),
                _ => false,
            };
            let digits = is_number.then(|| text.replace('_', ""))?;
            return integer(&digits)
                .map(PlainScalar::Integer)
                .or_else(|| float(&digits).map(PlainScalar::Float));
        }
    })
}

/// Resolves a scalar that has the tag `!!null`, `!!bool`, `!!int` or `!!float`. `None` if it is not of that type.
pub(super) fn resolve_as(tag: &str, text: &str) -> Option<PlainScalar> {
    match (tag, resolve(text)?) {
        ("float", PlainScalar::Integer(number)) => Some(PlainScalar::Float(number as f64)),
        ("null", plain @ PlainScalar::Null)
        | ("bool", plain @ PlainScalar::Bool(_))
        | ("int", plain @ PlainScalar::Integer(_))
        | ("float", plain @ PlainScalar::Float(_)) => Some(plain),
        _ => None,
    }
}

/// The string for `!!binary`. Go's JSON encoder replaces each byte that is not UTF-8.
pub(super) fn binary(bytes: &[u8]) -> String {
    bytes
        .utf8_chunks()
        .map(|chunk| chunk.valid().to_owned() + &"\u{fffd}".repeat(chunk.invalid().len()))
        .collect()
}

/// A float as a key: upstream prints it with single precision, in Go's format `g`.
pub(super) fn float_key(number: f64) -> String {
    let number = number as f32;
    match format!("{number:e}")
        .split_once('e')
        .and_then(|(digits, power)| Some((digits, power.parse().ok()?)))
    {
        Some((_, -4..6i32)) => number.to_string(),
        Some((digits, power)) => format!("{digits}e{power:+03}"),
        None => number.to_string().to_lowercase().replace("inf", ".inf").replace("nan", ".nan"),
    }
}

/// The JSON value of `text`, which was resolved to `plain`.
pub(super) fn value(plain: Option<PlainScalar>, text: &str) -> Result<Value, String> {
    Ok(match plain {
        None => text.into(),
        Some(PlainScalar::Null) => Value::Null,
        Some(PlainScalar::Bool(flag)) => flag.into(),
        Some(PlainScalar::Integer(number)) => {
            i64::try_from(number).map_or((number as u64).into(), Value::from)
        }
        Some(PlainScalar::Float(number)) if !number.is_finite() => {
            return Err(format!("{text} cannot be represented in JSON"));
        }
        // Upstream converts through JSON, where `1.0` is written as `1`.
        Some(PlainScalar::Float(number)) => whole_numbers::number(number),
    })
}

fn is_between_digits(text: &str, at: usize) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    text[..at].ends_with(is_digit) && text[at + 1..].starts_with(is_digit)
}

/// A leading zero makes it octal: `0644`.
fn integer(text: &str) -> Option<i128> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', ..] => (8, unsigned),
        _ => (10, unsigned),
    };
    let amount = i128::from(u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?);
    let number = if text.starts_with('-') { -amount } else { amount };
    (unsigned == text || i64::try_from(number).is_ok()).then_some(number)
}

/// Rust's grammar matches, except for `inf` and `nan`.
fn float(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}
