//! Server-side apply tests for every stored kind: a full object is split between two managers, and each
//! applies its half.

use apimachinery::codec::normal_form;
use apimachinery::managed_fields::{Reset, Writer};
use apimachinery::schema::{ListType, Resource, Shape};
use tree::{Value, json};

use crate::{difference, generator};

const MANAGERS: [&str; 2] = ["one", "two"];

/// Generated lists contain the same element twice, which cannot be applied, so each element gets a unique
/// name.
fn name_elements(shape: &Shape, value: &mut Value) {
    let name = |shape: &Shape, at: usize| match shape {
        Shape::String => json!(format!("e{at}")),
        _ => json!(at + 1),
    };
    match (shape, value) {
        (Shape::Message(id), Value::Object(fields)) => {
            for (key, value) in fields {
                name_elements(&api::schema()[*id].field(key).unwrap().shape, value);
            }
        }
        (Shape::Map(map), Value::Object(entries)) => {
            entries.values_mut().for_each(|value| name_elements(&map.value, value));
        }
        (Shape::List(list), Value::Array(values)) => {
            for (at, value) in values.iter_mut().enumerate() {
                name_elements(&list.element, value);
                if list.kind == ListType::Set {
                    *value = name(&list.element, at);
                }
                for key in &list.keys {
                    let element = &api::schema()[list.element.message().unwrap()];
                    value[key] = name(&element.field(key).unwrap().shape, at);
                }
            }
        }
        _ => {}
    }
}

fn typed(resource: &Resource, mut object: Value) -> Value {
    object["apiVersion"] = Value::from(resource.api_version());
    object["kind"] = Value::from(&resource.kind);
    object
}

/// An object with every field, in normal form.
fn full(resource: &Resource) -> Value {
    let shape = Shape::Message(resource.object);
    let mut object = typed(resource, generator::object(api::schema(), &shape, generator::Fullness::Full, 0));
    name_elements(&shape, &mut object);
    object["metadata"].as_object_mut().unwrap().remove("managedFields");
    normal_form::normalize(api::schema(), resource.object, &mut object).unwrap();
    object
}

/// Splits objects at random. The number is the seed.
struct Splitter(u64);

impl Splitter {
    fn toss(&mut self) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 63) as usize
    }

    /// Splits a value into two halves that share only the keys of list elements; null stands for an absent
    /// half. Atomic values are not split, nor is an empty struct, which is a value of its own.
    fn deal(&mut self, shape: &Shape, atomic: Option<bool>, value: &Value) -> [Value; 2] {
        let schema = api::schema();
        let mut halves = [Value::Null, Value::Null];
        match (shape, value) {
            (Shape::Message(id), Value::Object(fields))
                if !atomic.unwrap_or(schema[*id].atomic) && !fields.is_empty() =>
            {
                for (key, value) in fields {
                    let field = schema[*id].field(key).unwrap();
                    for (half, part) in halves.iter_mut().zip(self.deal(&field.shape, field.atomic, value)) {
                        if !part.is_null() {
                            half[key] = part;
                        }
                    }
                }
            }
            // Alternate, so that each manager has a label: an object without owners counts as untracked.
            (Shape::Map(_), Value::Object(entries)) if atomic != Some(true) => {
                let first = self.toss();
                for (at, (key, value)) in entries.iter().enumerate() {
                    halves[(first + at) % 2][key] = value.clone();
                }
            }
            (Shape::List(list), Value::Array(values)) if list.kind != ListType::Atomic => {
                let mut lists: [Vec<Value>; 2] = Default::default();
                for value in values {
                    for (half, mut part) in lists.iter_mut().zip(self.deal(&list.element, None, value)) {
                        if !part.is_null() {
                            for key in &list.keys {
                                part[key] = value[key].clone();
                            }
                            half.push(part);
                        }
                    }
                }
                halves = lists.map(|half| if half.is_empty() { Value::Null } else { Value::from(half) });
            }
            _ => halves[self.toss()] = value.clone(),
        }
        halves
    }
}

/// Applies without force. Returns the stored object, and whether it changed.
fn apply(resource: &Resource, live: Option<&Value>, manager: &str, config: &Value) -> (Value, bool) {
    let (api_version, reset) = (resource.api_version(), Reset::of_fields(&[]));
    let writer = Writer {
        schema: api::schema(),
        ty: resource.object,
        api_version: &api_version,
        manager,
        subresource: "",
        now: Default::default(),
        reset: &reset,
        convert: &|_: &Value, _: &str, _: &str| None,
    };
    let applied = writer.apply(live, config, &resource.kind, false);
    let applied = applied.unwrap_or_else(|e| panic!("{api_version} {}: {e:?}", &*resource.kind));
    let mut object = applied.object;
    normal_form::normalize(api::schema(), resource.object, &mut object).unwrap();
    object["metadata"]["managedFields"] = applied.managed.unwrap();
    (object, applied.changed)
}

/// Sorts lists, because in a merged list the first applier's elements come first.
fn sort(value: &mut Value) {
    match value {
        Value::Array(list) => {
            list.iter_mut().for_each(sort);
            list.sort_by_cached_key(Value::to_string);
        }
        Value::Object(map) => map.values_mut().for_each(sort),
        _ => {}
    }
}

/// In either order the halves produce the whole object with the same owners, and a second apply changes
/// nothing. Then the object is split differently: a field that one manager gives up and the other applies is
/// not lost, in either order.
#[test]
fn applies_of_every_kind_commute_and_are_idempotent() {
    let mut dealer = Splitter(1);
    let mut seen = 0;
    for resource in api::resources().iter().filter(|resource| resource.storage.is_some()) {
        let whole = full(resource);
        let mut expect = whole.clone();
        sort(&mut expect);
        // Indexed by the manager that applies first.
        let mut lives: [Option<Value>; 2] = [None, None];
        for round in ["dealt", "dealt anew"] {
            let what = format!("{} {}, {round}", resource.api_version(), &*resource.kind);
            let halves = dealer.deal(&Shape::Message(resource.object), None, &whole);
            let halves = halves.map(|half| typed(resource, half));
            let mut owners = Vec::new();
            for (first, live) in lives.iter_mut().enumerate() {
                for at in [first, 1 - first] {
                    *live = Some(apply(resource, live.as_ref(), MANAGERS[at], &halves[at]).0);
                }
                let mut object = live.clone().unwrap();
                let (again, changed) = apply(resource, Some(&object), MANAGERS[first], &halves[first]);
                assert!(!changed && again == object, "{what}: applying again changes something");

                owners.push(object["metadata"].as_object_mut().unwrap().remove("managedFields").unwrap());
                sort(&mut object);
                assert!(object == expect, "{what}: {}", difference(&object, &expect, String::new()));
            }
            assert_eq!(owners[0], owners[1], "{what}");
            assert_eq!(owners[0].as_array().unwrap().len(), 2, "{what}");
        }
        seen += 1;
    }
    assert!(seen > 50, "{seen}");
}
