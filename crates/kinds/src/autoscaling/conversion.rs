//! Converts HorizontalPodAutoscaler between `v1` and `v2` (upstream's
//! `pkg/apis/autoscaling/v1/conversion.go`).
//!
//! `v1` has only one metric, CPU utilization. Everything else goes into annotations: metrics in a format of
//! their own, and the behaviour under the field names of upstream's internal type.

use tree::{List, Map, Value, json};

use crate::check::present;

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
/// The annotations that belong to the spec, and those that belong to the status.
pub(super) const OF_SPEC: [&str; 2] = [METRICS, BEHAVIOR];
pub(super) const OF_STATUS: [&str; 2] = [CURRENT, CONDITIONS];

/// A `v1` field: its name, its path in `v2`, and whether it is always written.
type Field = (&'static str, &'static [&'static str], bool);
/// The fields of each type of metric.
type Fields = &'static [(&'static str, &'static [Field])];

const SOURCES: Fields = &[
    (
        "object",
        &[
            ("target", &["describedObject"], true),
            ("metricName", &["metric", "name"], true),
            ("selector", &["metric", "selector"], false),
            ("targetValue", &["target", "value"], true),
            ("averageValue", &["target", "averageValue"], false),
        ],
    ),
    (
        "pods",
        &[
            ("metricName", &["metric", "name"], true),
            ("selector", &["metric", "selector"], false),
            ("targetAverageValue", &["target", "averageValue"], true),
        ],
    ),
    (
        "resource",
        &[
            ("name", &["name"], true),
            ("targetAverageUtilization", &["target", "averageUtilization"], false),
            ("targetAverageValue", &["target", "averageValue"], false),
        ],
    ),
    (
        "containerResource",
        &[
            ("name", &["name"], true),
            ("container", &["container"], true),
            ("targetAverageUtilization", &["target", "averageUtilization"], false),
            ("targetAverageValue", &["target", "averageValue"], false),
        ],
    ),
    (
        "external",
        &[
            ("metricName", &["metric", "name"], true),
            ("metricSelector", &["metric", "selector"], false),
            ("targetValue", &["target", "value"], false),
            ("targetAverageValue", &["target", "averageValue"], false),
        ],
    ),
];

const STATUSES: Fields = &[
    (
        "object",
        &[
            ("target", &["describedObject"], true),
            ("metricName", &["metric", "name"], true),
            ("selector", &["metric", "selector"], false),
            ("currentValue", &["current", "value"], true),
            ("averageValue", &["current", "averageValue"], false),
        ],
    ),
    (
        "pods",
        &[
            ("metricName", &["metric", "name"], true),
            ("selector", &["metric", "selector"], false),
            ("currentAverageValue", &["current", "averageValue"], true),
        ],
    ),
    (
        "resource",
        &[
            ("name", &["name"], true),
            ("currentAverageUtilization", &["current", "averageUtilization"], false),
            ("currentAverageValue", &["current", "averageValue"], true),
        ],
    ),
    (
        "containerResource",
        &[
            ("name", &["name"], true),
            ("container", &["container"], true),
            ("currentAverageUtilization", &["current", "averageUtilization"], false),
            ("currentAverageValue", &["current", "averageValue"], true),
        ],
    ),
    (
        "external",
        &[
            ("metricName", &["metric", "name"], true),
            ("metricSelector", &["metric", "selector"], false),
            ("currentValue", &["current", "value"], true),
            ("currentAverageValue", &["current", "averageValue"], false),
        ],
    ),
];

/// Rewrites an object of `v2` as one of `v1`; `apiVersion` is left to the caller.
pub fn to_v1(object: &mut Value) {
    drop_annotations(object);
    let mut annotations = Map::new();
    if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
        let (cpu, others): (List, List) = list(spec.remove("metrics")).into_iter().partition(is_cpu_target);
        if let Some(metric) = cpu.first() {
            let percent = metric["resource"]["target"]["averageUtilization"].clone();
            spec.insert("targetCPUUtilizationPercentage".into(), percent);
        }
        note(&mut annotations, METRICS, metrics_to_v1(&others, SOURCES));
        let behavior = spec.remove("behavior").filter(|behavior| !behavior.is_null());
        note(
            &mut annotations,
            BEHAVIOR,
            behavior.map(|behavior| behavior_names(&behavior, str::to_ascii_uppercase)),
        );
    }
    if let Some(status) = object.get_mut("status").and_then(Value::as_object_mut) {
        let current = list(status.remove("currentMetrics"));
        let mut cpu = current.iter().filter(|metric| is_cpu(metric));
        let percent = cpu.find_map(|metric| present(&metric["resource"]["current"], "averageUtilization"));
        if let Some(percent) = percent {
            status.insert("currentCPUUtilizationPercentage".into(), percent.clone());
        }
        note(&mut annotations, CURRENT, metrics_to_v1(&current, STATUSES));
        let conditions = list(status.remove("conditions"));
        note(&mut annotations, CONDITIONS, (!conditions.is_empty()).then(|| conditions.into()));
    }
    for (key, text) in annotations {
        object["metadata"]["annotations"][key] = text;
    }
}

/// Rewrites an object of `v1` as one of `v2`; `apiVersion` is left to the caller.
pub fn to_v2(object: &mut Value) {
    let read = |key: &str| -> Option<Value> {
        serde_json::from_str(object["metadata"]["annotations"][key].as_str()?).ok()
    };
    let (metrics, current, behavior) = (read(METRICS), read(CURRENT), read(BEHAVIOR));
    let conditions = list(read(CONDITIONS).and_then(|all| fitting("status", "conditions", all)));
    drop_annotations(object);
    if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
        let all = list(metrics).iter().map(|metric| metric_to_v2(metric, SOURCES)).collect();
        let mut all = list(fitting("spec", "metrics", all));
        let percent = spec.remove("targetCPUUtilizationPercentage").filter(Value::is_number);
        // Upstream also applies the default here, because only here are all metrics known.
        if let Some(percent) = percent.or_else(|| all.is_empty().then(|| json!(80))) {
            let target = json!({"type": "Utilization", "averageUtilization": percent});
            all.push(json!({"type": "Resource", "resource": {"name": "cpu", "target": target}}));
        }
        spec.insert("metrics".into(), all.into());
        let behavior = behavior.filter(|b| b.as_object().is_some_and(|b| b.values().any(Value::is_object)));
        let behavior = behavior.map(|behavior| behavior_names(&behavior, str::to_ascii_lowercase));
        if let Some(behavior) = behavior.and_then(|behavior| fitting("spec", "behavior", behavior)) {
            spec.insert("behavior".into(), behavior);
        }
    }
    if let Some(status) = object.get_mut("status").and_then(Value::as_object_mut) {
        let percent = status.remove("currentCPUUtilizationPercentage").filter(Value::is_number);
        let all = list(current).iter().map(|metric| metric_to_v2(metric, STATUSES)).collect();
        let mut all = list(fitting("status", "currentMetrics", all));
        if let Some(percent) = percent
            && all.is_empty()
        {
            let current = json!({"averageUtilization": percent});
            all.push(json!({"type": "Resource", "resource": {"name": "cpu", "current": current}}));
        }
        if !all.is_empty() {
            status.insert("currentMetrics".into(), all.into());
        }
        if !conditions.is_empty() {
            status.insert("conditions".into(), conditions.into());
        }
    }
}

/// The normal form of a `v2` field taken from an annotation. As upstream, a value of the wrong type is
/// ignored.
fn fitting(part: &str, field: &str, value: Value) -> Option<Value> {
    if value.as_array().is_some_and(List::is_empty) {
        return None;
    }
    let mut object = json!({part: {field: value}});
    let ty = api::object_type("autoscaling", "v2", "HorizontalPodAutoscaler")?;
    apimachinery::codec::normal_form::normalize(api::schema(), ty, &mut object).ok()?;
    object[part].get_mut(field).map(Value::take)
}

/// Removes the annotations that hold the fields that `v1` lacks.
pub fn drop_annotations(object: &mut Value) {
    crate::meta::drop_annotations(object, &[METRICS, CURRENT, CONDITIONS, BEHAVIOR]);
}

fn is_cpu(metric: &Value) -> bool {
    metric["type"] == "Resource" && metric["resource"]["name"] == "cpu"
}

fn is_cpu_target(metric: &Value) -> bool {
    is_cpu(metric) && metric["resource"]["target"]["averageUtilization"].is_number()
}

fn metrics_to_v1(metrics: &[Value], fields: Fields) -> Option<Value> {
    (!metrics.is_empty()).then(|| metrics.iter().map(|metric| metric_to_v1(metric, fields)).collect())
}

fn metric_to_v1(metric: &Value, fields: Fields) -> Value {
    let mut out = json!({"type": metric["type"]});
    for (source, fields) in fields {
        let Some(from) = present(metric, source) else { continue };
        for (name, path, always) in *fields {
            let value = path.iter().fold(from, |at, key| &at[*key]);
            match value {
                // The fields that are always written are strings and quantities.
                Value::Null if *always => {
                    out[source][name] = if name.ends_with("Value") { "0".into() } else { "".into() };
                }
                Value::Null => {}
                value => out[source][name] = value.clone(),
            }
        }
    }
    out
}

fn metric_to_v2(metric: &Value, fields: Fields) -> Value {
    let mut out = json!({"type": metric["type"]});
    for (source, fields) in fields {
        let Some(from) = present(metric, source) else { continue };
        let to = &mut out[source];
        *to = json!({});
        for (name, path, _) in *fields {
            if let Some(value) = present(from, name) {
                *path.iter().fold(&mut *to, |at, key| &mut at[*key]) = value.clone();
            }
        }
        if fields.iter().any(|(_, path, _)| path.first() == Some(&"target")) {
            target_type(source, to);
        }
    }
    out
}

/// A target's type follows from the fields that it sets.
fn target_type(source: &str, to: &mut Value) {
    let target = &mut to["target"];
    let has = |field: &str| present(target, field).is_some();
    let (value, average) = (has("value"), has("averageValue"));
    let kind = match source {
        "object" if !average => "Value",
        "external" if value => "Value",
        "resource" | "containerResource" if has("averageUtilization") => "Utilization",
        _ => "AverageValue",
    };
    // A zero value next to an average means unset.
    if source == "object" && average && target["value"] == "0" {
        target.as_object_mut().map(|target| target.remove("value"));
    }
    target["type"] = kind.into();
}

/// The behaviour with the first letter of each name changed: `scaleUp`, `ScaleUp`.
fn behavior_names(value: &Value, letter: fn(&str) -> String) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(_, value)| !value.is_null());
            let renamed = fields.map(|(name, value)| {
                let (first, rest) = name.split_at(name.chars().next().map_or(0, char::len_utf8));
                (format!("{}{rest}", letter(first)), behavior_names(value, letter))
            });
            Value::Object(renamed.collect())
        }
        Value::Array(items) => items.iter().map(|item| behavior_names(item, letter)).collect(),
        other => other.clone(),
    }
}

fn list(value: Option<Value>) -> List {
    match value {
        Some(Value::Array(list)) => list,
        _ => List::new(),
    }
}

fn note(annotations: &mut Map, key: &str, value: Option<Value>) {
    if let Some(value) = value {
        annotations.insert(key.into(), value.to_string().into());
    }
}
