//! KYAML: the subset of YAML with braces, brackets and quoted strings that `-o kyaml` prints.

use apimachinery::codec::json;
use tree::Value;

/// One document, with its leading `---` and a final newline.
pub fn to_string(value: &Value) -> String {
    let mut out = String::from("---\n");
    write_value(value, 0, &mut out);
    out.push('\n');
    out
}

fn indent(level: usize, out: &mut String) {
    out.extend(std::iter::repeat_n("  ", level));
}

fn write_value(value: &Value, level: usize, out: &mut String) {
    match value {
        Value::String(text) if text.contains('\n') => write_lines(text, level + 1, out),
        Value::String(text) => {
            out.push('"');
            text.chars().for_each(|character| write_character(character, out));
            out.push('"');
        }
        // Collections in a list share their lines with its brackets.
        Value::Array(items) if items.iter().all(|item| item.is_array() || item.is_object()) => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                out.push_str(if index > 0 { ", " } else { "" });
                write_value(item, level, out);
            }
            out.push(']');
        }
        Value::Array(items) => {
            out.push_str("[\n");
            for item in items.iter() {
                indent(level + 1, out);
                write_value(item, level + 1, out);
                out.push_str(",\n");
            }
            indent(level, out);
            out.push(']');
        }
        Value::Object(fields) if !fields.is_empty() => {
            out.push_str("{\n");
            for (name, field) in fields.iter() {
                indent(level + 1, out);
                write_key(name, out);
                out.push_str(": ");
                write_value(field, level + 1, out);
                out.push_str(",\n");
            }
            indent(level, out);
            out.push('}');
        }
        _ => {
            let mut text = Vec::new();
            json::write_value(value, &mut text);
            out.push_str(&String::from_utf8_lossy(&text));
        }
    }
}

/// Folds the string after each newline. YAML drops a folded line's leading space unless it is escaped.
fn write_lines(text: &str, level: usize, out: &mut String) {
    out.push_str("\"\\\n");
    for line in text.split_inclusive('\n') {
        indent(level, out);
        out.push(if line.starts_with(|first: char| first.is_whitespace() && first != '\n') {
            '\\'
        } else {
            ' '
        });
        line.chars().for_each(|character| write_character(character, out));
        out.push_str("\\\n");
    }
    indent(level, out);
    out.push('"');
}

fn write_key(name: &str, out: &mut String) {
    if !needs_quotes(name) {
        return out.push_str(name);
    }
    out.push('"');
    for character in name.chars() {
        match character {
            '\t' => out.push_str("\\t"),
            _ => write_character(character, out),
        }
    }
    out.push('"');
}

fn write_character(character: char, out: &mut String) {
    match character {
        '\0' => out.push_str("\\0"),
        '\x1b' => out.push_str("\\e"),
        '\u{85}' => out.push_str("\\N"),
        '\u{a0}' => out.push_str("\\_"),
        '\u{2028}' => out.push_str("\\L"),
        '\u{2029}' => out.push_str("\\P"),
        '"' | '\\' => out.extend(['\\', character]),
        _ if character == '\t' || go_compat::is_print(character) => out.push(character),
        _ => out.push_str(go_compat::quote(character.encode_utf8(&mut [0; 4])).trim_matches('"')),
    }
}

fn needs_quotes(name: &str) -> bool {
    let is_word = |character: char| character.is_alphanumeric() || character == '_';
    let is_plain = name.starts_with(is_word)
        && name.ends_with(is_word)
        && name.chars().all(|character| is_word(character) || matches!(character, '-' | '.' | '/'));
    !is_plain || resembles_another_type(&name.to_ascii_lowercase())
}

/// Whether some YAML parser would read the unquoted word as a null, boolean, number or date.
fn resembles_another_type(word: &str) -> bool {
    let digits = word.replace('_', "");
    let is_integer = |(prefix, radix)| {
        digits.strip_prefix(prefix).is_some_and(|rest| i64::from_str_radix(rest, radix).is_ok())
    };
    let date: Vec<&str> = word.split('-').collect();
    let is_within =
        |part: &str, limit: u8| part.len() <= 2 && part.parse().is_ok_and(|n| (1..=limit).contains(&n));
    matches!(word, "null" | "true" | "false" | "t" | "f" | "y" | "n" | "yes" | "no" | "on" | "off")
        || digits.parse::<f64>().is_ok()
        || [("0x", 16), ("0o", 8), ("0b", 2)].into_iter().any(is_integer)
        || matches!(date[..], [year, month, day]
            if year.len() == 4 && year.parse::<u16>().is_ok() && is_within(month, 12) && is_within(day, 31))
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn collections_and_lines() {
        let value = json!({"a": [{"b": 1}, {}], "c": ["x\n  y"], "d": []});
        let expected = "---\n{\n  a: [{\n    b: 1,\n  }, {}],\n  c: [\n    \"\\\n       x\\n\\\n      \\  y\\\n      \",\n  ],\n  d: [],\n}\n";
        assert_eq!(to_string(&value), expected);
    }

    #[test]
    fn ambiguous_keys_are_quoted() {
        for key in ["", "No", "1_000", "0x1f", "2020-1-2", ".hidden", "f:spec", "1e3"] {
            assert!(needs_quotes(key), "{key}");
        }
        for key in ["name", "app.kubernetes.io/name", "2020-13-1", "_x"] {
            assert!(!needs_quotes(key), "{key}");
        }
    }
}
