//! Reconciliation of bootstrap objects that already exist. Pure. The rules for roles are those of upstream's
//! `component-helpers/auth/rbac/reconciliation`, and aggregation follows its `clusterroleaggregation`
//! controller.

use apimachinery::labels::Selector;
use ordered::StableSort;
use tree::{Map, Value};

use super::{flow_control, policy::AUTO_UPDATE};
use crate::authorization::rbac::{Rule, escalation};
use crate::state::loopback::Change;

/// The existing object must contain all expected fields, and may have more.
pub fn contain(existing: &Value, expected: &Value) -> Change {
    if contains(existing, expected) {
        return Change::Nothing;
    }
    let mut new = existing.clone();
    merge(&mut new, expected);
    Change::Update(new)
}

/// Reconciles only the ports of a Service.
pub fn ports(existing: &Value, expected: &Value) -> Change {
    contain(existing, &tree::json!({"spec": {"ports": expected["spec"]["ports"]}}))
}

/// Accepts any date in `data.since`.
pub fn since(existing: &Value, expected: &Value) -> Change {
    match existing["data"]["since"].as_str().map(|day| jiff::civil::Date::strptime("%Y-%m-%d", day)) {
        Some(Ok(_)) => Change::Nothing,
        _ => contain(existing, expected),
    }
}

/// A single-stack ServiceCIDR may gain a second family. Any other change is left to the administrator.
pub fn service_cidr(existing: &Value, expected: &Value) -> Change {
    let list = |object: &Value| object["spec"]["cidrs"].as_array().cloned().unwrap_or_default();
    let (own, desired) = (list(existing), list(expected));
    if own.len() != 1 || desired.len() != 2 || own.first() != desired.first() {
        return Change::Nothing;
    }
    let mut new = existing.clone();
    new["spec"]["cidrs"] = desired.into();
    Change::Update(new)
}

/// As [`contain`]; the family of an EndpointSlice cannot be changed.
pub fn endpoints(existing: &Value, expected: &Value) -> Change {
    match existing["addressType"] == expected["addressType"] {
        true => contain(existing, expected),
        false => Change::Recreate,
    }
}

/// Like [`endpoints`], but Endpoints keep their port, which a starting server may have written since
/// `expected` was computed. That write triggers another pass, which updates the slice.
pub fn addresses(existing: &Value, expected: &Value) -> Change {
    const PORT: &str = "/subsets/0/ports/0/port";
    let mut expected = expected.clone();
    if let (Some(port), Some(desired)) = (existing.pointer(PORT), expected.pointer_mut(PORT)) {
        *desired = port.clone();
    }
    endpoints(existing, &expected)
}

/// Resets the spec to the expected one, unless the annotation disables updates (KEP-1040). Without the
/// annotation, a spec that a user has modified is kept, and the annotation is set accordingly.
pub fn automatic(existing: &Value, expected: &Value) -> Change {
    let mandatory = matches!(expected["metadata"]["name"].as_str(), Some("exempt" | "catch-all"));
    let auto_update = flow_control::auto_update(existing);
    let is_updated =
        mandatory || auto_update.unwrap_or(existing["metadata"]["generation"].as_i64() == Some(1));
    let mut new = existing.clone();
    if auto_update != Some(is_updated) {
        let (key, value) = (flow_control::AUTO_UPDATE, is_updated.to_string());
        merge(&mut new, &tree::json!({"metadata": {"annotations": {key: value}}}));
    }
    if is_updated {
        new["spec"] = expected["spec"].clone();
        // The administrator controls the shares of the exempt level.
        if let (Some(own), Some(desired)) = (existing["spec"].get("exempt"), new["spec"].get_mut("exempt")) {
            *desired = own.clone();
        }
    }
    if new == *existing { Change::Nothing } else { Change::Update(new) }
}

fn contains(existing: &Value, expected: &Value) -> bool {
    match (existing, expected) {
        (Value::Object(own), Value::Object(desired)) => {
            desired.iter().all(|(k, v)| own.get(k).is_some_and(|o| contains(o, v)))
        }
        (Value::Array(own), Value::Array(desired)) => {
            own.len() == desired.len() && own.iter().zip(desired).all(|(o, w)| contains(o, w))
        }
        (own, desired) => own == desired,
    }
}

fn merge(own: &mut Value, desired: &Value) {
    match (own, desired) {
        (Value::Object(own), Value::Object(desired)) => {
            for (key, value) in desired {
                match own.get_mut(key) {
                    Some(slot) => merge(slot, value),
                    None => drop(own.insert(key.clone(), value.clone())),
                }
            }
        }
        (own, desired) => *own = desired.clone(),
    }
}

/// Whether the object has been opted out of reconciliation.
fn is_protected(existing: &Value) -> bool {
    existing["metadata"]["annotations"][AUTO_UPDATE] == "false"
}

/// Adds missing labels and annotations, and keeps existing ones.
fn add_metadata(new: &mut Value, expected: &Value) -> bool {
    let mut changed = false;
    for field in ["labels", "annotations"] {
        for (key, value) in expected["metadata"][field].as_object().into_iter().flatten() {
            if new["metadata"][field].get(key).is_none() {
                if !new["metadata"][field].is_object() {
                    new["metadata"][field] = Value::Object(Map::new());
                }
                new["metadata"][field][key] = value.clone();
                changed = true;
            }
        }
    }
    changed
}

/// Adds missing rules and removes none. An unexpected aggregation rule is removed.
pub fn role(existing: &Value, expected: &Value) -> Change {
    if is_protected(existing) {
        return Change::Nothing;
    }
    let mut new = existing.clone();
    let mut changed = add_metadata(&mut new, expected);
    let missing = escalation::missing(&Rule::list(existing), &Rule::list(expected));
    if !missing.is_empty() {
        let mut rules = new["rules"].as_array().cloned().unwrap_or_default();
        rules.extend(missing.iter().map(Rule::to_value));
        new["rules"] = rules.into();
        changed = true;
    }
    let desired = expected["aggregationRule"]["clusterRoleSelectors"].as_array();
    // Otherwise aggregation would overwrite the rules that were just restored.
    if desired.is_none()
        && let Some(fields) = new.as_object_mut()
    {
        changed |= fields.remove("aggregationRule").is_some();
    }
    for selector in desired.into_iter().flatten() {
        let mut selectors =
            new["aggregationRule"]["clusterRoleSelectors"].as_array().cloned().unwrap_or_default();
        if !selectors.contains(selector) {
            selectors.push(selector.clone());
            new["aggregationRule"] = tree::json!({ "clusterRoleSelectors": selectors });
            changed = true;
        }
    }
    if changed { Change::Update(new) } else { Change::Nothing }
}

/// Adds missing subjects. A different role requires recreating the binding.
pub fn binding(existing: &Value, expected: &Value) -> Change {
    if is_protected(existing) {
        return Change::Nothing;
    }
    if existing["roleRef"] != expected["roleRef"] {
        return Change::Recreate;
    }
    let mut new = existing.clone();
    let mut changed = add_metadata(&mut new, expected);
    let mut subjects = new["subjects"].as_array().cloned().unwrap_or_default();
    for subject in expected["subjects"].as_array().into_iter().flatten() {
        if !subjects.contains(subject) {
            subjects.push(subject.clone());
            changed = true;
        }
    }
    if !changed {
        return Change::Nothing;
    }
    if !subjects.is_empty() {
        new["subjects"] = subjects.into();
    }
    Change::Update(new)
}

/// The aggregated ClusterRoles whose rules are out of date, with their new rules. Aggregation may be nested.
pub fn aggregate(roles: &[Value]) -> tree::List {
    let mut now: tree::List = roles.to_vec().into();
    now.stable_sort_by(|a, b| a["metadata"]["name"].as_str().cmp(&b["metadata"]["name"].as_str()));
    // Nested aggregation needs one round per level.
    for _ in 0..now.len() {
        let mut changed = false;
        for at in 0..now.len() {
            let Some(rules) = sum(&now, at) else { continue };
            if *now[at]["rules"].as_array().map(tree::List::as_slice).unwrap_or_default() != *rules {
                now[at]["rules"] = rules.into();
                changed = true;
            }
        }
        if !changed {
            break;
        }
    }
    now.into_iter()
        .filter(|role| {
            !roles
                .iter()
                .any(|r| r["metadata"]["name"] == role["metadata"]["name"] && r["rules"] == role["rules"])
        })
        .collect()
}

/// The aggregated rules of a role; `None` if it is not aggregated.
fn sum(roles: &[Value], at: usize) -> Option<tree::List> {
    let role = roles.get(at)?;
    let selectors = role["aggregationRule"]["clusterRoleSelectors"].as_array()?;
    let mut rules = tree::List::new();
    for selector in selectors.iter().filter_map(|s| Selector::of_value(s).ok()) {
        for part in roles.iter().filter(|r| r["metadata"]["name"] != role["metadata"]["name"]) {
            if !selector.matches_object(part) {
                continue;
            }
            for rule in part["rules"].as_array().into_iter().flatten() {
                if !rules.contains(rule) {
                    rules.push(rule.clone());
                }
            }
        }
    }
    Some(rules)
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    fn rule(verbs: &[&str]) -> Value {
        json!({"apiGroups": [""], "resources": ["pods"], "verbs": verbs})
    }

    #[test]
    fn roles() {
        let expected = json!({"metadata": {"labels": {"a": "b"}, "annotations": {AUTO_UPDATE: "true"}},
            "rules": [rule(&["get", "list"])]});
        let with = |rules: Value, auto: &str| json!({"metadata": {"labels": {"a": "own"}, "annotations": {AUTO_UPDATE: auto}}, "rules": rules});
        let table = [
            (with(json!([rule(&["get", "list", "watch"])]), "true"), Change::Nothing),
            (with(json!([rule(&["*"])]), "true"), Change::Nothing),
            (with(json!(null), "false"), Change::Nothing),
            (
                with(json!([rule(&["get"])]), "true"),
                Change::Update(with(json!([rule(&["get"]), rule(&["list"])]), "true")),
            ),
        ];
        for (existing, change) in table {
            assert_eq!(role(&existing, &expected), change, "{existing}");
        }
    }

    #[test]
    fn bindings() {
        let subject = |name: &str| json!({"kind": "User", "name": name});
        let with = |role: &str, subjects: Value| json!({"metadata": {}, "roleRef": {"name": role}, "subjects": subjects});
        let expected = with("r", json!([subject("a")]));
        let table = [
            (with("r", json!([subject("b"), subject("a")])), Change::Nothing),
            (
                with("r", json!([subject("b")])),
                Change::Update(with("r", json!([subject("b"), subject("a")]))),
            ),
            (with("other", json!([subject("a")])), Change::Recreate),
        ];
        for (existing, change) in table {
            assert_eq!(binding(&existing, &expected), change, "{existing}");
        }
    }

    #[test]
    fn sums_of_sums() {
        let sum_of = |name: &str, label: &str, labels: Value, rules: Value| {
            json!({"metadata": {"name": name, "labels": labels}, "rules": rules,
                "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {label: "true"}}]}})
        };
        let part = |name: &str, label: &str, rules: Value| json!({"metadata": {"name": name, "labels": {label: "true"}}, "rules": rules});
        let roles = [
            sum_of("admin", "to-admin", json!({}), json!(null)),
            sum_of("edit", "to-edit", json!({"to-admin": "true"}), json!([])),
            part("x-edit", "to-edit", json!([rule(&["update"]), rule(&["get"])])),
            part("x-admin", "to-admin", json!([rule(&["delete"]), rule(&["get"])])),
            part("unrelated", "to-nowhere", json!([rule(&["escalate"])])),
        ];
        let changed = aggregate(&roles);
        let rules = |name: &str| &changed.iter().find(|r| r["metadata"]["name"] == name).unwrap()["rules"];
        assert_eq!(changed.len(), 2);
        assert_eq!(*rules("edit"), json!([rule(&["update"]), rule(&["get"])]));
        assert_eq!(*rules("admin"), json!([rule(&["update"]), rule(&["get"]), rule(&["delete"])]));
        // Roles that are up to date are left alone.
        let mut again: tree::List = roles[2..].to_vec().into();
        again.extend(changed);
        assert_eq!(aggregate(&again), Vec::<Value>::new());
    }

    #[test]
    fn whose_a_spec_is() {
        let with = |auto: &str, generation: i64, spec: &Value| {
            let key = flow_control::AUTO_UPDATE;
            json!({"metadata": {"generation": generation, "annotations": {key: auto}}, "spec": spec.clone()})
        };
        let (usual, own) = (json!({"a": 1}), json!({"a": 1, "b": 2}));
        let table = [
            (with("true", 2, &usual), Change::Nothing),
            (with("True", 2, &own), Change::Update(with("True", 2, &usual))),
            (with("0", 1, &own), Change::Nothing),
            (with("", 1, &own), Change::Update(with("true", 1, &usual))),
            (with("maybe", 2, &own), Change::Update(with("false", 2, &own))),
        ];
        for (existing, change) in table {
            assert_eq!(automatic(&existing, &with("true", 1, &usual)), change, "{existing}");
        }
    }

    #[test]
    fn containing() {
        let table = [
            (json!({"a": {"b": 1, "c": 2}}), json!({"a": {"b": 1}}), Change::Nothing),
            (
                json!({"a": {"b": 1, "c": 2}}),
                json!({"a": {"b": 3}}),
                Change::Update(json!({"a": {"b": 3, "c": 2}})),
            ),
            (json!({"a": [1, 2]}), json!({"a": [1]}), Change::Update(json!({"a": [1]}))),
            (json!({}), json!({"a": 1}), Change::Update(json!({"a": 1}))),
        ];
        for (existing, expected, change) in table {
            assert_eq!(contain(&existing, &expected), change);
        }
    }

    #[test]
    fn a_port_that_was_read_too_early_is_not_written_back() {
        let of = |ip: &str, port: i64| tree::json!({"subsets": [{"addresses": [{"ip": ip}], "ports": [{"port": port}]}]});
        assert!(matches!(addresses(&of("a", 2), &of("a", 1)), Change::Nothing));
        assert!(matches!(addresses(&of("a", 2), &of("b", 1)), Change::Update(new) if new == of("b", 2)));
    }
}
