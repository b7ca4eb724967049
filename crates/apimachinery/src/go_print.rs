//! JSON values as Go's `fmt` prints upstream's unstructured content.

use std::fmt::Write;

use tree::{Number, Value};

/// `%v`: `map[a:1 b:[x y]]`.
pub fn to_string(value: &Value) -> String {
    let mut out = String::new();
    write_plain(value, &mut out);
    out
}

fn write_plain(value: &Value, out: &mut String) {
    match value {
        Value::Null => out.push_str("<nil>"),
        Value::Bool(flag) => out.push_str(if *flag { "true" } else { "false" }),
        Value::Number(number) => out.push_str(&number_text(number)),
        Value::String(text) => out.push_str(text),
        Value::Array(items) => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                out.push_str(if index > 0 { " " } else { "" });
                write_plain(item, out);
            }
            out.push(']');
        }
        Value::Object(fields) => {
            out.push_str("map[");
            for (index, (name, field)) in fields.iter().enumerate() {
                let _ = write!(out, "{}{name}:", if index > 0 { " " } else { "" });
                write_plain(field, out);
            }
            out.push(']');
        }
    }
}

/// `%#v`: `map[string]interface {}{"a":1}`.
pub fn to_go_syntax(value: &Value) -> String {
    let members: Vec<String> = match value {
        Value::Null => return "interface {}(nil)".into(),
        Value::String(text) => return go_compat::quote(text),
        Value::Bool(_) | Value::Number(_) => return to_string(value),
        Value::Array(items) => items.iter().map(to_go_syntax).collect(),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, field)| format!("{}:{}", go_compat::quote(name), to_go_syntax(field)))
            .collect(),
    };
    format!("{}{{{}}}", type_name(value), members.join(", "))
}

/// `%T`.
pub fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}

fn number_text(number: &Number) -> String {
    match number.as_i64() {
        Some(integer) => integer.to_string(),
        None => general_float(number.as_f64().unwrap_or_default(), None),
    }
}

/// `%e`. Without a precision, the fewest digits that identify the number.
pub fn scientific_float(number: f64, precision: Option<usize>) -> String {
    let (mantissa, exponent) = split_exponent(number, precision);
    format!("{mantissa}e{exponent:+03}")
}

/// `%g`, which is also a float's `%v`.
pub fn general_float(number: f64, significant_digits: Option<usize>) -> String {
    let (mantissa, exponent) = split_exponent(number, significant_digits.map(|digits| digits.max(1) - 1));
    let rounded: f64 = format!("{mantissa}e{exponent}").parse().unwrap_or(number);
    let threshold = significant_digits.map_or(6, |digits| digits.max(1) as i64);
    if (-4..threshold).contains(&exponent) { rounded.to_string() } else { scientific_float(rounded, None) }
}

fn split_exponent(number: f64, precision: Option<usize>) -> (String, i64) {
    let text = precision.map_or_else(|| format!("{number:e}"), |digits| format!("{number:.digits$e}"));
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    (mantissa.to_owned(), exponent.parse().unwrap_or_default())
}

/// `%#U`: `U+007D '}'`.
pub fn code_point(character: char) -> String {
    let code = format!("U+{:04X}", u32::from(character));
    if go_compat::is_print(character) { format!("{code} '{character}'") } else { code }
}

/// The value of a string literal's inside, in which `quote` is escaped.
pub fn unescape(inside: &str, quote: char) -> Option<Vec<u8>> {
    let mut literal = String::from('"');
    let mut characters = inside.chars();
    while let Some(character) = characters.next() {
        match (character, quote) {
            ('\\', _) => match characters.next()? {
                '\'' if quote == '\'' => literal.push('\''),
                '"' if quote == '\'' => return None,
                escaped => literal.extend(['\\', escaped]),
            },
            ('"', '\'') => literal.push_str("\\\""),
            _ => literal.push(character),
        }
    }
    literal.push('"');
    go_compat::unquote(literal.as_bytes()).filter(|(_, rest)| rest.is_empty()).map(|(value, _)| value)
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn values_print_as_in_go() {
        let value = json!({"b": [1, "x y", null], "a": {"t": true}});
        assert_eq!(to_string(&value), "map[a:map[t:true] b:[1 x y <nil>]]");
        assert_eq!(
            to_go_syntax(&json!({"b": [1, null]})),
            r#"map[string]interface {}{"b":[]interface {}{1, interface {}(nil)}}"#
        );
    }

    #[test]
    fn floats_switch_to_an_exponent() {
        for (number, digits, expected) in [
            (0.5, None, "0.5"),
            (0.00001, None, "1e-05"),
            (1234567.5, None, "1.2345675e+06"),
            (1234.5678, Some(3), "1.23e+03"),
            (12.5678, Some(3), "12.6"),
        ] {
            assert_eq!(general_float(number, digits), expected);
        }
    }
}
