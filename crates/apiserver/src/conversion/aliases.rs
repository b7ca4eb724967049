//! Keeps alias fields in sync. Upstream does this while converting to and from its internal types
//! (`pkg/apis/core/v1/conversion.go`); here it is done in place.

use base64::{Engine, engine::general_purpose::STANDARD};
use kinds::apps::TEMPLATE_GENERATION;
use tree::{Map, Value, json};

/// Makes the older field and the newer one agree. Idempotent.
pub fn agree(group: &str, kind: &str, object: &mut Value) {
    match (group, kind) {
        ("", "Secret") => string_data(object),
        ("", "Pod") => {
            service_account(object.get_mut("spec"));
            first_of_list(object.get_mut("status"), "podIP", "podIPs", Some("ip"));
        }
        ("", "Node") => first_of_list(object.get_mut("spec"), "podCIDR", "podCIDRs", None),
        ("", "PodTemplate") => service_account(object.pointer_mut("/template/spec")),
        ("apps", "DaemonSet") => {
            service_account(object.pointer_mut("/spec/template/spec"));
            template_generation(object);
        }
        ("", "ReplicationController") | ("apps", _) | ("batch", "Job") => {
            service_account(object.pointer_mut("/spec/template/spec"));
            // Otherwise the writer would appear to remove a field that every reader sees, and would become
            // its owner.
            if let Some(complete) = kinds::strategy(group, kind).complete {
                complete(object);
            }
        }
        ("batch", "CronJob") => service_account(object.pointer_mut("/spec/jobTemplate/spec/template/spec")),
        ("policy", "PodDisruptionBudget") => empty_selector_mark(object.pointer_mut("/spec/selector")),
        _ => {}
    }
}

/// Upstream stores this annotation as a number internally, so every DaemonSet has it from the start. Its
/// writer owns it, and webhooks find an existing annotations map to patch.
fn template_generation(set: &mut Value) {
    if set["metadata"]["annotations"][TEMPLATE_GENERATION].is_null() {
        set["metadata"]["annotations"][TEMPLATE_GENERATION] = "0".into();
    }
}

const MARK: &str = "pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match";

/// Converts a PodDisruptionBudget stored as `policy/v1beta1` to `v1`. An empty selector becomes one that
/// requires the marker label.
pub fn budget_of_v1beta1(budget: &mut Value) {
    let Some(selector) = budget.pointer_mut("/spec/selector") else { return };
    let has_no_terms = selector["matchLabels"].as_object().is_none_or(tree::Map::is_empty)
        && selector["matchExpressions"][0].is_null();
    if selector.is_object() && has_no_terms {
        *selector = json!({"matchExpressions": [{"key": MARK, "operator": "Exists"}]});
    } else {
        empty_selector_mark(Some(selector));
    }
}

/// An empty selector in `policy/v1beta1` matched no pod, which `v1` expresses with a label that no pod has.
/// The label is removed if there are other requirements, or a budget that gets a selector later would still
/// protect nothing.
fn empty_selector_mark(selector: Option<&mut Value>) {
    let Some(selector) = selector else { return };
    if *selector == json!({"matchExpressions": [{"key": MARK, "operator": "Exists"}]}) {
        return;
    }
    let Some(fields) = selector.as_object_mut() else { return };
    let Some(terms) = fields.get_mut("matchExpressions").and_then(Value::as_array_mut) else { return };
    terms.retain(|term| term["key"] != MARK);
    if terms.is_empty() {
        fields.remove("matchExpressions");
    }
}

/// `stringData` is write-only: it is merged into `data`.
fn string_data(secret: &mut Value) {
    let Some(fields) = secret.as_object_mut() else { return };
    let Some(Value::Object(texts)) = fields.remove("stringData") else { return };
    if texts.is_empty() {
        return;
    }
    let slot = fields.entry("data").or_insert(Value::Null);
    if !slot.is_object() {
        *slot = Value::Object(Map::new());
    }
    if let Some(data) = slot.as_object_mut() {
        for (key, text) in texts {
            data.insert(key, STANDARD.encode(text.as_str().unwrap_or_default()).into());
        }
    }
}

/// `serviceAccount` is the old name of `serviceAccountName`.
fn service_account(spec: Option<&mut Value>) {
    let Some(spec) = spec.filter(|s| s.is_object()) else { return };
    let text = |spec: &Value, key: &str| spec[key].as_str().unwrap_or_default().to_owned();
    let name = match text(spec, "serviceAccountName") {
        name if name.is_empty() => text(spec, "serviceAccount"),
        name => name,
    };
    if !name.is_empty() {
        spec["serviceAccountName"] = json!(name);
        spec["serviceAccount"] = json!(name);
    }
}

/// The singular field mirrors the first list entry. If they differ, the singular one came from an older
/// client and wins.
fn first_of_list(parent: Option<&mut Value>, single: &str, list: &str, inner: Option<&str>) {
    let Some(parent) = parent.filter(|p| p.is_object()) else { return };
    let text_of = |entry: &Value| match inner {
        Some(key) => entry[key].as_str().unwrap_or_default().to_owned(),
        None => entry.as_str().unwrap_or_default().to_owned(),
    };
    let one = parent[single].as_str().unwrap_or_default().to_owned();
    let first = parent[list].as_array().and_then(|l| l.first()).map(text_of).unwrap_or_default();
    if !one.is_empty() && one != first {
        parent[list] = match inner {
            Some(key) => json!([{ key: one }]),
            None => json!([one]),
        };
    } else if one.is_empty() && !first.is_empty() {
        parent[single] = json!(first);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_names_for_one_thing() {
        let check = |kind: &str, mut object: Value, expect: Value| {
            let group = if kind == "Deployment" { "apps" } else { "" };
            for _ in 0..2 {
                agree(group, kind, &mut object);
                assert_eq!(object, expect, "{kind}");
            }
        };
        check(
            "Secret",
            json!({"data": {"a": "eA==", "b": "eA=="}, "stringData": {"a": "hello", "c": ""}}),
            json!({"data": {"a": "aGVsbG8=", "b": "eA==", "c": ""}}),
        );
        check("Secret", json!({"stringData": {"a": "x"}}), json!({"data": {"a": "eA=="}}));
        check(
            "Pod",
            json!({"spec": {"serviceAccount": "s"}, "status": {"podIP": "10.0.0.1"}}),
            json!({"spec": {"serviceAccount": "s", "serviceAccountName": "s"},
                "status": {"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}]}}),
        );
        check(
            "Pod",
            json!({"spec": {"serviceAccount": "old", "serviceAccountName": "new"}, "status": {"podIPs": [{"ip": "1"}]}}),
            json!({"spec": {"serviceAccount": "new", "serviceAccountName": "new"},
                "status": {"podIP": "1", "podIPs": [{"ip": "1"}]}}),
        );
        check(
            "Node",
            json!({"spec": {"podCIDR": "a/1"}}),
            json!({"spec": {"podCIDR": "a/1", "podCIDRs": ["a/1"]}}),
        );
        check(
            "Deployment",
            json!({"spec": {"template": {"spec": {"serviceAccountName": "s"}}}}),
            json!({"spec": {"template": {"spec": {"serviceAccountName": "s", "serviceAccount": "s"}}}}),
        );
        check("Pod", json!({}), json!({}));
    }

    #[test]
    fn the_mark_of_an_empty_selector_stays_only_alone() {
        let agreed = |selector: Value| {
            let mut budget = json!({"spec": {"selector": selector}});
            agree("policy", "PodDisruptionBudget", &mut budget);
            budget["spec"]["selector"].clone()
        };
        let exists = |key: &str| json!({"key": key, "operator": "Exists"});
        let mark = exists("pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match");
        assert_eq!(agreed(json!({"matchExpressions": [mark]})), json!({"matchExpressions": [mark]}));
        assert_eq!(
            agreed(json!({"matchLabels": {"a": "b"}, "matchExpressions": [mark]})),
            json!({"matchLabels": {"a": "b"}})
        );
        assert_eq!(
            agreed(json!({"matchExpressions": [mark, exists("a")]})),
            json!({"matchExpressions": [exists("a")]})
        );
    }
}
