//! Splits a file into objects: YAML documents, JSON streams and Lists, in UTF-8 or UTF-16.
//!
//! As upstream, a syntax error ends the file, and the documents before it count. A document that is valid YAML
//! but not an object only fails itself.

pub use apimachinery::codec::documents::parse;
use apimachinery::codec::normal_form::kind_of;
use go_compat::quote;
use tree::Value;

use crate::object::{ValueExt as _, to_json};
use crate::rest::complete_items;
use crate::{Result, error};

/// The objects of a file, with Lists flattened. `source` names the file in errors.
pub fn objects(bytes: &[u8], source: &str, validate: bool) -> Vec<Result<Value>> {
    let (documents, syntax_error) = parse(bytes);
    let mut objects = Vec::new();
    for document in documents {
        if let Some(problem) = type_problem(&document).filter(|_| validate) {
            objects.push(Err(error!(
                "error validating {}: error validating data: {problem}; if you choose to ignore these errors, turn \
                 validation off with --validate=false",
                quote(source)
            )));
            return objects;
        }
        flatten(document, source, &mut objects);
    }
    objects.extend(syntax_error.map(|error| Err(error!("error parsing {source}: {error}"))));
    objects
}

/// Why a document fails the client-side part of `--validate`.
pub fn type_problem(document: &Value) -> Option<String> {
    if !document.is_object() {
        return Some("invalid object to validate".to_owned());
    }
    let problem = |field: &&str| match &document[*field] {
        Value::Null => Some(error!("{field} not set")),
        Value::String(_) => None,
        _ => Some(error!("{field} isn't string type")),
    };
    crate::Error::aggregate(["apiVersion", "kind"].iter().filter_map(problem))
        .err()
        .map(|error| error.to_string())
}

fn flatten(mut document: Value, source: &str, objects: &mut Vec<Result<Value>>) {
    if let Some(problem) = decoding_problem(&document) {
        objects.push(Err(error!("unable to decode {}: {problem}", quote(source))));
    } else if document["items"].is_array()
        || (document.get("items").is_some() && document.kind().ends_with("List"))
    {
        complete_items(&mut document).into_iter().for_each(|item| flatten(item, source, objects));
    } else {
        objects.push(Ok(document));
    }
}

/// A label such as `enabled: true` must be refused here: a client-side patch would drop it in silence.
fn decoding_problem(document: &Value) -> Option<String> {
    let mismatch = |value: &Value, place: &str, expected: &str| {
        Some(format!("json: cannot unmarshal {} into Go {place} of type {expected}", kind_of(value)))
    };
    if !document.is_object() {
        return mismatch(document, "value", "unstructured.detector");
    }
    if document.kind().is_empty() {
        return Some(format!("Object 'Kind' is missing in '{}'", to_json(document)));
    }
    let metadata = &document["metadata"];
    if !metadata.is_object() && !metadata.is_null() {
        return mismatch(metadata, "struct field metadataOnlyObject.metadata", "v1.ObjectMeta");
    }
    let is_not_text = |value: &&Value| !value.is_string() && !value.is_null();
    metadata.entries().find_map(|(field, value)| {
        let place = format!("struct field ObjectMeta.metadata.{field}");
        match (field, value) {
            ("labels" | "annotations", Value::Object(map)) => {
                mismatch(map.values().find(is_not_text)?, &place, "string")
            }
            ("labels" | "annotations", _) if !value.is_null() => mismatch(value, &place, "map[string]string"),
            ("name" | "generateName" | "namespace" | "resourceVersion", _) if is_not_text(&value) => {
                mismatch(value, &place, "string")
            }
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(bytes: &[u8]) -> Vec<String> {
        let describe = |object: Result<Value>| {
            object.map_or_else(|error| error.to_string(), |object| object.kind().to_owned())
        };
        objects(bytes, "f", false).into_iter().map(describe).collect()
    }

    #[test]
    fn files_are_read_as_editors_save_them() {
        let yaml = "# comment\n---\nkind: A\n--- # next\n\n---\nkind: B\n";
        let json = "{\"kind\": \"A\"}\n{\"kind\": \"B\"}\n";
        let list = "kind: List\nitems:\n- kind: A\n- {kind: BList, items: [{}]}\n";
        for text in [yaml, json, list, "{kind: A}\n---\n{kind: B}", "{\"kind\": \"A\"}\n---\nkind: B"] {
            let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let little: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = windows.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.as_bytes(), windows.as_bytes(), &little, &big] {
                assert_eq!(summary(bytes), ["A", "B"], "{text}");
            }
        }
    }

    #[test]
    fn a_syntax_error_names_its_place_in_the_file_and_ends_it() {
        for (text, expected) in [
            (
                "kind: A\n---\nkind: B\na: b: c\n---\nkind: C\n",
                "error parsing f: error converting YAML to JSON: yaml: line 4, column 5: ",
            ),
            (
                "{\"kind\": \"A\"}\n{\"kind\": \"B\",\n  \"a\" 1]}",
                "error parsing f: json: line 3, column 7: ",
            ),
        ] {
            let found = summary(text.as_bytes());
            assert_eq!((found.len(), found[0].as_str()), (2, "A"), "{found:?}");
            assert!(found[1].starts_with(expected), "{found:?}");
        }
    }

    #[test]
    fn a_document_that_is_not_an_object_fails_only_itself() {
        let found = summary(b"a: 1\n---\nkind: A\nmetadata: {labels: {on: true}}\n---\nkind: B\n");
        assert_eq!(found[0], "unable to decode \"f\": Object 'Kind' is missing in '{\"a\":1}'");
        assert!(found[1].contains("cannot unmarshal bool"), "{found:?}");
        assert_eq!(found[2], "B");
    }

    #[test]
    fn a_list_may_be_larger_than_a_request() {
        let list = format!(
            "kind: List\nitems:\n{}",
            "- {kind: A, data: [1, 2, 3, 4, 5, 6, 7, 8, 9]}\n".repeat(20_000)
        );
        assert_eq!(summary(list.as_bytes()).len(), 20_000);
    }
}
