//! The schemas of custom and aggregated kinds, taken from the discovery and OpenAPI documents of their
//! server.

use std::collections::BTreeMap;

use apimachinery::gvk::GroupVersionKind;
use ordered::CollectOrdered;
use tree::{Map, Value, json};

use crate::check::{items, text};

/// The maximum number of schemas that one kind's references may expand to, because the document is untrusted.
const MAX_SCHEMAS: usize = 100_000;

/// A custom or aggregated group and version.
#[derive(Default)]
pub struct ExternalGroupVersion {
    /// Kinds by plural.
    kinds: BTreeMap<String, String>,
    schemas: Map,
}

/// The groups and versions that a policy names.
pub type ExternalSchemas = BTreeMap<(String, String), ExternalGroupVersion>;

impl ExternalGroupVersion {
    /// Built from the version's `APIResourceList` and its OpenAPI v3 document.
    pub fn new(resources: &Value, mut document: Value) -> Self {
        let kinds = items(resources, "resources").iter();
        let kinds =
            kinds.map(|one| (text(one, "name").to_owned(), text(one, "kind").to_owned())).collect_map();
        let schemas = document.pointer_mut("/components/schemas").map(Value::take);
        Self { kinds, schemas: schemas.and_then(|all| all.as_object().cloned()).unwrap_or_default() }
    }

    pub(super) fn kind(&self, plural: &str) -> Option<&str> {
        self.kinds.get(plural).map(String::as_str)
    }

    /// The schema of a kind, with references inlined.
    pub(super) fn schema(&self, kind: &GroupVersionKind) -> Option<Value> {
        let is_of = |schema: &&Value| {
            items(schema, "x-kubernetes-group-version-kind").iter().any(|of| {
                text(of, "group") == kind.group
                    && text(of, "version") == kind.version
                    && text(of, "kind") == kind.kind
            })
        };
        let mut left = MAX_SCHEMAS;
        self.resolved(self.schemas.values().find(is_of)?, &mut Vec::new(), &mut left)
    }

    /// `None` if a reference dangles or expands too far. Recursion is cut off.
    fn resolved<'a>(
        &'a self,
        mut schema: &'a Value,
        above: &mut Vec<&'a str>,
        left: &mut usize,
    ) -> Option<Value> {
        *left = left.checked_sub(1)?;
        let reference = reference(schema);
        if let Some(name) = reference {
            if above.contains(&name) {
                return Some(json!({"type": "object"}));
            }
            schema = self.schemas.get(name)?;
            above.push(name);
        }
        let mut resolved = schema.clone();
        for (key, value) in resolved.as_object_mut().into_iter().flatten() {
            let keyword_value = &schema[key];
            match (key.as_str(), value) {
                ("properties", Value::Object(fields)) => {
                    for (name, field) in fields {
                        *field = self.resolved(&keyword_value[name], above, left)?;
                    }
                }
                ("items" | "additionalProperties", value @ Value::Object(_)) => {
                    *value = self.resolved(keyword_value, above, left)?;
                }
                _ => {}
            }
        }
        if reference.is_some() {
            above.pop();
        }
        Some(resolved)
    }
}

/// The target of a reference. `allOf` only ever wraps a reference, to annotate it.
fn reference(schema: &Value) -> Option<&str> {
    let of = |schema: &'_ Value| schema.get("$ref").is_some();
    let holder = if of(schema) { schema } else { items(schema, "allOf").iter().find(|inner| of(inner))? };
    holder["$ref"].as_str()?.strip_prefix("#/components/schemas/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references() {
        let check = |schemas: Value, expect: Option<Value>| {
            let described =
                ExternalGroupVersion::new(&json!({}), json!({"components": {"schemas": schemas}}));
            let kind = GroupVersionKind::new("g".to_owned(), "v".to_owned(), "K".to_owned());
            let found = described.schema(&kind).map(|mut found| found["properties"].take());
            assert_eq!(found, expect);
        };
        let to = |name: &str| json!({"$ref": format!("#/components/schemas/{name}")});
        let kind = |properties: Value| json!({"properties": properties, "x-kubernetes-group-version-kind": [{"group": "g", "version": "v", "kind": "K"}]});
        check(json!({"L": {"type": "object"}}), None);
        check(
            json!({"K": kind(json!({"a": {"allOf": [to("A")], "default": {}}, "b": {"items": to("A")}})),
                "A": {"type": "string"}}),
            Some(json!({"a": {"type": "string"}, "b": {"items": {"type": "string"}}})),
        );
        check(json!({"K": kind(json!({"a": to("B")}))}), None);
        check(
            json!({"K": kind(json!({"a": to("A")})), "A": {"additionalProperties": to("A")}}),
            Some(json!({"a": {"additionalProperties": {"type": "object"}}})),
        );
        // Each of forty schemas refers to the next one twice.
        let twice = |n: usize| {
            let next = to(&format!("A{}", n + 1));
            (format!("A{n}"), json!({"properties": {"a": next, "b": next}}))
        };
        let mut growing: Map = (0..40).map(twice).collect();
        growing.insert("A40".into(), json!({"type": "string"}));
        growing.insert("K".into(), kind(json!({"a": to("A0")})));
        check(Value::Object(growing), None);
    }
}
