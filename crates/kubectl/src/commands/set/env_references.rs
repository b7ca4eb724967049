//! Describes and resolves a variable's `valueFrom` for `set env --list`.

use apimachinery::names::is_qualified_name;
use apimachinery::quantity::Quantity;
use base64::prelude::{BASE64_STANDARD, Engine};
use go_compat::quote;
use tree::Value;

use crate::object::ValueExt as _;
use crate::{Result, fail};

pub fn describe(source: &Value) -> String {
    let key = |kind: &str, it: &Value| format!("{kind} {}, key {}", it["name"].text(), it["key"].text());
    if let Some(reference) = source.get("configMapKeyRef") {
        key("configmap", reference)
    } else if let Some(reference) = source.get("secretKeyRef") {
        key("secret", reference)
    } else if let Some(reference) = source.get("fieldRef") {
        format!("field path {}", reference["fieldPath"].text())
    } else if let Some(reference) = source.get("resourceFieldRef") {
        let container = reference["containerName"].text();
        let separator = if container.is_empty() { "" } else { "/" };
        format!("resource field {container}{separator}{}", reference["resource"].text())
    } else {
        "invalid valueFrom".to_owned()
    }
}

/// `fetch` gets an object by resource and name.
pub fn resolve(
    source: &Value,
    object: &Value,
    container: &Value,
    fetch: &mut dyn FnMut(&'static str, &str) -> Result<Value>,
) -> Result<String> {
    let mut entry = |resource, shown_kind: &str, reference: &Value| {
        let (name, key) = (reference["name"].text(), reference["key"].text());
        match fetch(resource, name)?["data"][key].as_str() {
            Some(value) => Ok(value.to_owned()),
            None => fail!("key {key} not found in {shown_kind} {name}"),
        }
    };
    if let Some(reference) = source.get("secretKeyRef") {
        let Ok(bytes) = BASE64_STANDARD.decode(entry("secrets", "secret", reference)?) else {
            fail!("illegal base64 data in secret {}", reference["name"].text());
        };
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    } else if let Some(reference) = source.get("configMapKeyRef") {
        entry("configmaps", "config map", reference)
    } else if let Some(reference) = source.get("fieldRef") {
        metadata_field(&object["metadata"], reference["fieldPath"].text())
    } else if let Some(reference) = source.get("resourceFieldRef") {
        resource_amount(&container["resources"], reference)
    } else {
        fail!("invalid valueFrom")
    }
}

fn metadata_field(metadata: &Value, path: &str) -> Result<String> {
    if let Some((map, key)) = path.strip_suffix("']").and_then(|it| it.split_once("['")) {
        let (field, problems) = match map {
            "metadata.labels" => ("labels", is_qualified_name(key)),
            "metadata.annotations" => ("annotations", is_qualified_name(&key.to_lowercase())),
            _ => fail!("fieldPath {} does not support subscript", quote(path)),
        };
        if !problems.is_empty() {
            fail!("invalid key subscript in {path}: {}", problems.join(";"));
        }
        return Ok(metadata[field][key].text().to_owned());
    }
    match path.strip_prefix("metadata.") {
        Some(field @ ("name" | "namespace" | "uid")) => Ok(metadata[field].text().to_owned()),
        Some(field @ ("labels" | "annotations")) => {
            let entries = metadata[field].as_object().into_iter().flatten();
            let lines: Vec<_> =
                entries.map(|(key, value)| format!("{key}={}", quote(value.text()))).collect();
            Ok(lines.join("\n"))
        }
        _ => fail!("unsupported fieldPath: {path}"),
    }
}

/// A request or limit in units of the divisor, rounded up.
fn resource_amount(resources: &Value, reference: &Value) -> Result<String> {
    let path = reference["resource"].text();
    let Some((section, name)) = path.split_once('.').filter(|(section, name)| {
        ["limits", "requests"].contains(section)
            && (["cpu", "memory", "ephemeral-storage"].contains(name) || name.starts_with("hugepages-"))
    }) else {
        fail!("Unsupported container resource : {path}");
    };
    let units = |value: &Value| {
        let quantity = Quantity::from_value(value).unwrap_or_default();
        if name == "cpu" { quantity.milli_value() } else { quantity.value() }
    };
    let divisor = Some(units(&reference["divisor"])).filter(|it| *it != 0).unwrap_or(units(&"1".into()));
    Ok(((units(&resources[section][name]) as f64 / divisor as f64).ceil() as i64).to_string())
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn references_resolve_or_say_why_not() {
        let object = json!({"metadata": {"name": "web", "labels": {"a": "1", "b": "2"}}});
        let container = json!({"resources": {"limits": {"cpu": "1500m", "memory": "1Gi"}}});
        let field = |path: &str| json!({"fieldRef": {"fieldPath": path}});
        let amount = |name: &str, by: &str| json!({"resourceFieldRef": {"resource": name, "divisor": by}});
        for (source, expected) in [
            (json!({"secretKeyRef": {"name": "s", "key": "k"}}), "hi"),
            (json!({"configMapKeyRef": {"name": "c", "key": "k"}}), "aGk="),
            (json!({"configMapKeyRef": {"name": "c", "key": "x"}}), "key x not found in config map c"),
            (field("metadata.name"), "web"),
            (field("metadata.labels"), "a=\"1\"\nb=\"2\""),
            (field("metadata.labels['b']"), "2"),
            (field("status.podIP"), "unsupported fieldPath: status.podIP"),
            (amount("limits.cpu", "0"), "2"),
            (amount("limits.cpu", "1m"), "1500"),
            (amount("limits.memory", "1Mi"), "1024"),
            (amount("requests.memory", "0"), "0"),
            (amount("limits.gpu", "0"), "Unsupported container resource : limits.gpu"),
            (json!({}), "invalid valueFrom"),
        ] {
            let resolved =
                resolve(&source, &object, &container, &mut |_, _| Ok(json!({"data": {"k": "aGk="}})));
            assert_eq!(resolved.unwrap_or_else(|e| e.to_string()), expected);
        }
    }
}
