//! Tests that decoding an object of any kind drops the fields that its type does not declare, and no others.

use apimachinery::codec::{json, normal_form};
use apimachinery::schema::Shape;
use tree::Value;

use crate::{difference, generator, kinds, unfolded};

/// Adds an undeclared field to every struct.
fn add_unknown(shape: &Shape, value: &mut Value) {
    match (shape, value) {
        (Shape::Message(id), Value::Object(fields)) => {
            for (key, value) in fields.iter_mut() {
                add_unknown(&api::schema()[*id].field(key).unwrap().shape, value);
            }
            fields.insert("undeclared".into(), Value::Bool(true));
        }
        (Shape::List(list), Value::Array(values)) => {
            values.iter_mut().for_each(|value| add_unknown(&list.element, value));
        }
        (Shape::Map(map), Value::Object(entries)) => {
            entries.values_mut().for_each(|value| add_unknown(&map.value, value));
        }
        _ => {}
    }
}

/// The path of a field that is in the input but not in the output. The output may have extra fields: zero
/// values where the generator stopped.
fn lost(given: &Value, read: &Value) -> Option<String> {
    match (given, read) {
        (Value::Object(given), Value::Object(_)) => {
            given.iter().find_map(|(key, value)| Some(format!(".{key}{}", lost(value, &read[key])?)))
        }
        (Value::Array(given), Value::Array(read)) if given.len() == read.len() => {
            given.iter().zip(read).find_map(|(given, read)| lost(given, read))
        }
        _ => (given != read).then(String::new),
    }
}

#[test]
fn pruning_removes_no_declared_field_of_any_kind() {
    let schema = api::schema();
    for (id, ty) in kinds() {
        let shape = Shape::Message(id);
        let full = generator::object(schema, &shape, generator::Fullness::Full, 0);
        let mut more = full.clone();
        add_unknown(&shape, &mut more);
        let mut expect = full.clone();
        normal_form::normalize(schema, id, &mut expect).unwrap();
        assert_eq!(lost(&full, &unfolded(&expect)), None, "{}", ty.name);

        let read = json::decode(schema, id, &serde_json::to_vec(&more).unwrap()).unwrap().value;
        normal_form::normalize(schema, id, &mut more).unwrap();
        for (how, got) in [("as bytes", read), ("as a value", more)] {
            assert!(got == expect, "{} {how}: {}", ty.name, difference(&got, &expect, String::new()));
        }
    }
}
