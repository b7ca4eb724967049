//! Tests that decoding reverses encoding, for any kind and any subset of its fields.

use apimachinery::codec::{json, protobuf};
use apimachinery::schema::Shape;
use proptest::prelude::*;
use tree::Value;

use crate::{difference, generator, kinds, without_type};

/// The random choices for one object.
struct RandomChoices<'a> {
    dice: std::iter::Cycle<std::slice::Iter<'a, u8>>,
    text: &'a str,
    number: i64,
}

impl RandomChoices<'_> {
    /// One time in four.
    fn seldom(&mut self) -> bool {
        self.dice.next().is_some_and(|die| *die >= 192)
    }

    /// Removes fields from a full object, and sets scalar fields to zero or another value.
    fn vary(&mut self, shape: &Shape, value: &mut Value) {
        match (shape, value) {
            (Shape::Message(id), Value::Object(fields)) => {
                fields.retain(|_, _| !self.seldom());
                for field in api::schema()[*id].fields.iter() {
                    if let Some(value) = fields.get_mut(&*field.name) {
                        self.vary(&field.shape, value);
                    }
                }
            }
            (Shape::List(list), Value::Array(values)) => {
                values.iter_mut().for_each(|value| self.vary(&list.element, value));
            }
            (Shape::Map(map), Value::Object(values)) => {
                values.values_mut().for_each(|value| self.vary(&map.value, value));
            }
            (Shape::String, value) => *value = Value::from(if self.seldom() { "" } else { self.text }),
            (Shape::Bool, value) => *value = Value::from(!self.seldom()),
            (Shape::Int32, value) => *value = Value::from(if self.seldom() { 0 } else { self.number >> 32 }),
            (Shape::Int64, value) => *value = Value::from(if self.seldom() { 0 } else { self.number }),
            _ => {}
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..Default::default() })]

    #[test]
    fn decoding_undoes_encoding(
        kind in 0..kinds().count(),
        dice in proptest::collection::vec(any::<u8>(), 61),
        text in any::<String>(),
        number in any::<i64>(),
    ) {
        let (schema, (id, ty)) = (api::schema(), kinds().nth(kind).unwrap());
        let shape = Shape::Message(id);
        let mut object = generator::object(schema, &shape, generator::Fullness::Full, 0);
        RandomChoices { dice: dice.iter().cycle(), text: &text, number }.vary(&shape, &mut object);
        let read = |bytes: &[u8]| without_type(json::decode(schema, id, bytes).unwrap().value);
        let normal = read(&serde_json::to_vec(&object).unwrap());

        let raw = protobuf::encode(schema, id, &normal).unwrap();
        for (how, back) in [
            ("JSON", read(&json::to_vec(schema, id, &normal))),
            ("protobuf", protobuf::decode(schema, id, &raw).unwrap()),
        ] {
            prop_assert!(back == normal, "{} in {}: {}", ty.name, how, difference(&back, &normal, String::new()));
        }
    }
}
