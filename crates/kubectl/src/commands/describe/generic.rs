//! Describes an object of any kind as a tree of its fields.

use tree::Value;

use super::description::{Description, METADATA};
use super::values::{go_list, scalar};
use crate::object::ValueExt as _;

const HIDDEN_METADATA: [&str; 5] = ["annotations", "labels", "managedFields", "name", "namespace"];
const ACRONYMS: [&str; 4] = ["API", "GUID", "UID", "URL"];

pub fn describe(out: &mut Description, object: &Value) {
    out.lines(object, METADATA);
    let mut rest = object.clone();
    if let Some(metadata) = rest.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|name, _| !HIDDEN_METADATA.contains(&&**name));
    }
    fields(out, "", &rest);
}

fn fields(out: &mut Description, indent: &str, object: &Value) {
    let deeper = format!("{indent}  ");
    for (name, value) in object.entries() {
        let label = label(name);
        let children = match value {
            Value::Object(_) => std::slice::from_ref(value),
            Value::Array(list) => list.as_slice(),
            _ => {
                out.push(format_args!("{indent}{label}:\t{}", go_value(value)));
                continue;
            }
        };
        out.push(format_args!("{indent}{label}:"));
        for child in children {
            if child.is_object() {
                fields(out, &deeper, child);
            } else {
                out.push(format_args!("{deeper}{}", go_value(child)));
            }
        }
    }
}

/// Decoded JSON as Go's `%v` prints it.
fn go_value(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".to_owned(),
        Value::Number(number) if !number.is_i64() => {
            apimachinery::go_print::general_float(number.as_f64().unwrap_or_default(), None)
        }
        Value::Array(list) => go_list(list.iter().map(go_value)),
        Value::Object(_) => {
            format!(
                "map{}",
                go_list(value.entries().map(|(name, value)| format!("{name}:{}", go_value(value))))
            )
        }
        _ => scalar(value),
    }
}

/// A field name as words: `apiVersion` is `API Version`. A name with digits or punctuation stays as it is.
fn label(name: &str) -> String {
    if name.chars().any(|letter| !letter.is_alphabetic() && letter != '-') {
        return name.to_owned();
    }
    let mut words = camel_case_words(name).into_iter().peekable();
    let mut labels = Vec::new();
    while let Some(mut word) = words.next() {
        // Upstream rejoins capitals with the next word, so that `podCIDRs` does not end in `CID Rs`.
        if word.len() >= 2 && word.chars().all(|letter| letter.is_uppercase() || !letter.is_alphabetic()) {
            word.extend(words.next_if(|next| next.starts_with(char::is_uppercase)));
        }
        let upper_case = word.to_uppercase();
        labels.push(if ACRONYMS.contains(&upper_case.as_str()) {
            upper_case
        } else {
            let mut letters = word.chars();
            letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
        });
    }
    labels.join(" ")
}

/// Splits where the case changes. The last of several capitals starts the lower-case word after it.
fn camel_case_words(name: &str) -> Vec<String> {
    let case = |letter: char| (letter.is_uppercase(), letter.is_lowercase());
    let mut words: Vec<String> = Vec::new();
    let mut previous: Option<char> = None;
    let mut letters = name.chars().peekable();
    while let Some(letter) = letters.next() {
        let starts_word = letter.is_uppercase() && letters.peek().is_some_and(|next| next.is_lowercase());
        let continues =
            previous.is_some_and(|p| case(p) == case(letter) || p.is_uppercase() && letter.is_lowercase());
        match words.last_mut() {
            Some(word) if continues && !starts_word => word.push(letter),
            _ => words.push(letter.into()),
        }
        previous = Some(letter);
    }
    words
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn labels() {
        for (name, expected) in [
            ("apiVersion", "API Version"),
            ("uid", "UID"),
            ("podCIDRs", "Pod CIDRs"),
            ("openAPIV3Schema", "openAPIV3Schema"),
            ("HTTPServer", "HTTPServer"),
            ("baseUrl", "Base URL"),
            ("x-kubernetes-list", "X - Kubernetes - List"),
            ("a.b/c", "a.b/c"),
            ("", ""),
        ] {
            assert_eq!(label(name), expected);
        }
    }

    #[test]
    fn values_are_printed_as_by_go() {
        let value = json!([null, 1.5, 1234567.5, 0.00001, 12345678, {"b": [true], "a": "x"}]);
        assert_eq!(go_value(&value), "[<nil> 1.5 1.2345675e+06 1e-05 12345678 map[a:x b:[true]]]");
    }
}
