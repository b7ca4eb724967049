//! Compares errors and costs, for objects and for rules, with tables recorded from upstream v1.36 (the cases
//! of `schema/cel`'s own tests). The costs of `startsWith` and `endsWith` were edited to follow v1.37.

use std::fmt::Write;

use apimachinery::field::{Error, Path};
use tree::{Value, json};

use super::*;
use crate::structural;

fn schema(line: &Value, rules: Value) -> Structural {
    let mut schema = line["schema"].clone();
    let full = |rule: &Value| if rule.is_string() { json!({ "rule": rule }) } else { rule.clone() };
    let rules: tree::List = rules.as_array().into_iter().flatten().map(full).collect();
    schema["x-kubernetes-validations"] = rules.into();
    structural::compile(&schema).expect("a schema")
}

fn sorted(errors: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut errors: Vec<String> = errors.into_iter().collect();
    errors.sort();
    errors
}

fn texts(value: &Value) -> Vec<String> {
    sorted(value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned))
}

#[test]
fn a_list_with_duplicates_equals_no_set_or_map() {
    let strings = json!({"type": "array", "items": {"type": "string"}});
    let entries =
        json!({"type": "array", "items": {"type": "object", "properties": {"k": {"type": "string"}}}});
    let with = |mut list: Value, list_type: &str| {
        list["x-kubernetes-list-type"] = list_type.into();
        list
    };
    let mut map = with(entries.clone(), "map");
    map["x-kubernetes-list-map-keys"] = json!(["k"]);
    let line = json!({"schema": {"type": "object",
        "properties": {"set": with(strings, "set"), "map": map, "objects": with(entries, "set")}}});
    let object = json!({"set": ["a", "b"], "map": [{"k": "a"}, {"k": "b"}], "objects": [{"k": "a"}]});
    for (rule, expected) in [
        ("self.set == ['b', 'a'] && self.set != ['a', 'a']", ""),
        ("self.map == [self.map[1], self.map[0]] && self.map != [self.map[0], self.map[0]]", ""),
        ("self.objects == self.objects", "listSet operations are only supported on lists of scalar values"),
    ] {
        let (schema, mut budget) = (schema(&line, json!([rule])), Rules::BUDGET);
        let errors =
            Rules::at(&schema, false).validate_strictly(&schema, &object, None, &Path::NIL, &mut budget);
        let message: String = errors.iter().map(Error::to_string).collect();
        assert!(message.contains(expected) && message.is_empty() == expected.is_empty(), "{rule}: {message}");
    }
}

#[test]
fn objects() {
    let (mut wrong, mut count) = (String::new(), 0);
    for line in include_str!("tables/objects.jsonl").lines() {
        let line: Value = serde_json::from_str(line).expect("JSON");
        for case in line["cases"].as_array().into_iter().flatten() {
            count += 1;
            let rules = if case["rule"].is_string() { json!([case["rule"]]) } else { case["rules"].clone() };
            let schema = schema(&line, rules);
            let at_root = Rules::at(&schema, line["root"] == true);
            let old = line.get("old");
            let started = line["budget"].as_i64().unwrap_or(Rules::BUDGET);
            let mut budget = started;
            let path = Path::new("root");
            let errors = match line["ratchet"] == true {
                true => at_root.validate(&schema, &line["obj"], old, &path, &mut budget).errors,
                false => at_root.validate_strictly(&schema, &line["obj"], old, &path, &mut budget),
            };
            let messages = sorted(errors.iter().map(Error::to_string));
            let cost = (budget >= 0).then_some(started - budget);
            let expected = texts(&case["errors"]);
            if messages != expected || cost != case["cost"].as_i64() {
                let _ = writeln!(
                    wrong,
                    "{case}\n  told {messages:#?}\n  {cost:?}\n  obj {}\n  schema {}",
                    line["obj"], line["schema"]
                );
            }
        }
    }
    assert!(count > 1000);
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn rules() {
    let (mut wrong, mut count) = (String::new(), 0);
    for line in include_str!("tables/rules.jsonl").lines() {
        let line: Value = serde_json::from_str(line).expect("JSON");
        for case in line["cases"].as_array().into_iter().flatten() {
            count += 1;
            let schema = schema(&line, json!([case["rule"]]));
            let Some(declared) = compile::declare(&schema, case["root"] == true) else {
                panic!("{line}");
            };
            let mut environments = compile::Environments::new(cel::Environment::new(), &declared);
            let compiled = compile::compile(&schema.rules[0], &schema, &mut environments, true);
            let mut rule = json!({ "rule": case["rule"] });
            if case["root"] == true {
                rule["root"] = true.into();
            }
            if let Some(error) = compiled.error {
                rule["error"] = error.into();
            } else {
                rule["cost"] = compiled.cost.into();
                rule["times"] = declared.max_cardinality().into();
            }
            if let Some(error) = compiled.message_error {
                rule["merror"] = error.into();
            }
            if compiled.message_cost > 0 {
                rule["mcost"] = compiled.message_cost.into();
            }
            if compiled.uses_old {
                rule["uses"] = true.into();
            }
            if !compiled.field_path.is_empty() {
                rule["path"] = (*compiled.field_path).into();
            }
            if rule != *case {
                let _ = writeln!(wrong, "{case}\n  told {rule}\n  schema {}", line["schema"]);
            }
        }
    }
    assert!(count > 400);
    assert!(wrong.is_empty(), "{wrong}");
}
