//! Tests of the public interface of values.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use tree::{List, Map, Value, from_value, json, to_value};

#[derive(Serialize, Deserialize, PartialEq, Debug)]
#[serde(rename_all = "camelCase")]
enum Shape {
    Point,
    Circle(f64),
    Line(i32, i32),
    Box { width: u8 },
}

#[derive(Serialize, Deserialize, PartialEq, Debug, Default)]
#[serde(rename_all = "camelCase", default)]
struct AllTypes {
    number: i64,
    letter: char,
    texts: Vec<String>,
    maybe: Option<u32>,
    by_name: BTreeMap<String, (bool, f32)>,
    any: Value,
    shapes: Vec<Shape>,
}

/// Round trips through a value, through text, and through `serde_json`'s value all agree.
#[test]
fn types_of_rust_and_back() {
    let all = AllTypes {
        number: -3,
        letter: 'ß',
        texts: vec!["".into(), "a text that does not lie in place".into()],
        maybe: Some(7),
        by_name: BTreeMap::from([("x".into(), (true, 1.5))]),
        any: json!({"deep": [null, {"er": 1.0}]}),
        shapes: vec![Shape::Point, Shape::Circle(2.0), Shape::Line(1, -1), Shape::Box { width: 3 }],
    };
    let value = to_value(&all).unwrap();
    let theirs = serde_json::to_value(&all).unwrap();
    assert_eq!(value.to_string(), theirs.to_string());
    assert_eq!(format!("{value:#}"), format!("{theirs:#}"));
    assert_eq!(value, value.to_string().parse::<Value>().unwrap());
    assert_eq!(from_value::<AllTypes>(&value).unwrap(), all);
    assert_eq!(AllTypes::deserialize(value).unwrap(), all);
}

#[test]
fn texts_of_parts() {
    #[derive(Serialize, Deserialize)]
    struct Parts {
        a: Box<serde_json::value::RawValue>,
    }
    let value = json!({"a": {"b": [1, "x"]}});
    assert_eq!(from_value::<Parts>(&value).unwrap().a.get(), r#"{"b":[1,"x"]}"#);
    let parts = Parts::deserialize(value.clone()).unwrap();
    assert_eq!(parts.a.get(), r#"{"b":[1,"x"]}"#);
    assert_eq!(to_value(parts).unwrap(), value);
}

#[test]
fn what_does_not_fit() {
    let check = |value: Value| {
        let theirs: serde_json::Value = value.to_string().parse().unwrap();
        let theirs = serde_json::from_value::<AllTypes>(theirs).unwrap_err().to_string();
        assert_eq!(from_value::<AllTypes>(value).unwrap_err().to_string(), theirs);
    };
    check(json!({"number": "1"}));
    check(json!({"number": null}));
    check(json!({"number": 1.5}));
    check(json!({"maybe": -1}));
    check(json!({"texts": {}}));
    check(json!({"shapes": ["round"]}));
    check(json!({"shapes": [3]}));
    check(json!({"shapes": [{"line": [1, 2, 3]}]}));
    check(json!({"shapes": [{"box": {"width": 3}, "circle": 1}]}));
    check(json!("all"));
}

/// Small and large maps both behave like a `BTreeMap` under any sequence of operations.
#[test]
fn maps() {
    for size in [5, 63, 64, 65, 200] {
        let (mut map, mut expect) = (Map::new(), BTreeMap::new());
        let mut random: u32 = size;
        for step in 0..2_000 {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let name = format!("key-{}", (random >> 16) % size);
            let before = map.clone();
            match step % 5 {
                0 | 1 => assert_eq!(
                    map.insert(name.clone().into(), step.into()),
                    expect.insert(name, Value::from(step))
                ),
                2 => assert_eq!(map.remove(&name), expect.remove(&name)),
                3 => {
                    let entry = map.entry(name.as_str()).and_modify(|value| *value = Value::Null);
                    let entry = entry.or_insert(step.into());
                    assert_eq!(
                        entry,
                        expect.entry(name).and_modify(|value| *value = Value::Null).or_insert(step.into())
                    );
                }
                _ if step % 500 == 4 => {
                    map.retain(|name, _| !name.ends_with('1'));
                    expect.retain(|name, _| !name.ends_with('1'));
                }
                _ => assert_eq!(map.get(&name), expect.get(&name)),
            }
            assert!(
                map.iter().eq(before.iter()) || map != before,
                "a copy changed with it, or they only seem equal"
            );
            assert_eq!(map.len(), expect.len());
        }
        assert!(map.iter().map(|(name, value)| (name.to_string(), value.clone())).eq(expect.clone()));
        assert!(map.iter().rev().map(|(name, _)| name.as_str()).eq(expect.keys().rev()));
        assert!(map.into_iter().map(|(name, value)| (name.to_string(), value)).eq(expect));
    }
}

#[test]
fn a_copy_is_changed_alone() {
    let before = json!({"a": {"b": [1, 2]}, "c": {"d": null}});
    let mut after = before.clone();
    after["a"]["b"][0] = json!(3);
    after["c"]["d"]["e"] = json!(true);
    assert_eq!(before, json!({"a": {"b": [1, 2]}, "c": {"d": null}}));
    assert_eq!(after, json!({"a": {"b": [3, 2]}, "c": {"d": {"e": true}}}));
    assert_eq!(after["nothing"]["at"][7]["all"], Value::Null);
}

#[test]
fn what_changes_nothing_stays_shared() {
    let before = json!({"a": {"b": [{"c": 1}, {"c": 2}]}, "d": {}});
    let count = |value: &mut Value, by: i64| {
        let Value::Object(map) = value else { return };
        map.update("a", |a| {
            let Value::Object(a) = a else { return };
            a.update("b", |list| {
                let Value::Array(list) = list else { return };
                list.update(|each| {
                    if each["c"] == 2 && by != 0 {
                        each["c"] = (2 + by).into();
                    }
                });
            });
        });
    };
    let mut after = before.clone();
    count(&mut after, 0);
    assert!(after.is(&before) && after["a"].is(&before["a"]));
    count(&mut after, 1);
    assert!(!after.is(&before) && !after["a"].is(&before["a"]));
    assert!(after["d"].is(&before["d"]) && after["a"]["b"][0].is(&before["a"]["b"][0]));
    assert_eq!(after, json!({"a": {"b": [{"c": 1}, {"c": 3}]}, "d": {}}));
    assert_eq!(before["a"]["b"][1]["c"], 2);
}

#[test]
fn lists() {
    let mut list: List = (0..6).map(Value::from).collect();
    let before = list.clone();
    list.retain(|value| value != 2);
    assert_eq!(list.drain(1..3).collect::<Vec<_>>(), [json!(1), json!(3)]);
    list.insert(1, json!("x"));
    assert_eq!(Value::from(list), json!([0, "x", 4, 5]));
    assert_eq!(before.len(), 6);
}

#[test]
fn pointers() {
    let mut value = json!({"a/b": [{"m~n": 8}], "": 1});
    assert_eq!(value.pointer("/a~1b/0/m~0n"), Some(&json!(8)));
    assert_eq!(value.pointer("/"), Some(&json!(1)));
    assert_eq!(value.pointer("").unwrap(), &value);
    for none in ["a", "/a~1b/00", "/a~1b/+0", "/a~1b/1", "/x/y"] {
        assert_eq!(value.pointer(none), None, "{none}");
    }
    *value.pointer_mut("/a~1b/0").unwrap() = Value::Null;
    assert_eq!(value, json!({"a/b": [null], "": 1}));
}

#[test]
fn names_differ_in_any_place() {
    for length in 0..40 {
        let name = "a".repeat(length);
        assert!(tree::same_name(&name, &name) && !tree::same_name(&name, &format!("{name}a")));
        for at in 0..length {
            assert!(!tree::same_name(&name, &format!("{}b{}", &name[..at], &name[at + 1..])));
        }
    }
}
