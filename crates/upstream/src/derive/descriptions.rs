//! The descriptions of the API's types and fields, from the OpenAPI v2 document.
//!
//! A type's line is its OpenAPI name, and its description if it has one. A line for each described field follows,
//! with the field's JSON name. Descriptions are JSON strings.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::repository::Release;

const DOCUMENT: &str = "api/openapi-spec/swagger.json";
pub const INPUTS: [&str; 1] = [r"^api/openapi-spec/swagger\.json$"];

/// The API server serves these as schemas that allow anything, without a description.
const FREE_FORM: [&str; 4] = [
    "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSON",
    "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrArray",
    "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrBool",
    "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrStringArray",
];

pub fn table(release: &Release) -> Result<String> {
    let document = release.json(DOCUMENT)?;
    let types = document["definitions"].as_object().context("the OpenAPI document has no definitions")?;
    let mut out = String::new();
    for (name, schema) in BTreeMap::from_iter(types) {
        if is_list(name, schema) || FREE_FORM.contains(&name.as_str()) {
            continue;
        }
        match schema.get("description") {
            Some(description) => writeln!(out, "{name} {description}")?,
            None => writeln!(out, "{name}")?,
        }
        for (field, schema) in BTreeMap::from_iter(schema["properties"].as_object().into_iter().flatten()) {
            if let Some(description) = schema.get("description") {
                writeln!(out, " {field} {description}")?;
            }
        }
    }
    Ok(out)
}

/// The API server describes all lists of objects with the same words.
fn is_list(name: &str, schema: &Value) -> bool {
    name.ends_with("List")
        && ["items", "metadata"].iter().all(|field| schema["properties"][field].is_object())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn types_and_fields_are_recorded_without_lists() {
        let document = json!({"definitions": {
            "v1.Pod": {"description": "A \"pod\".\nMore.", "properties": {"spec": {"description": "Its spec."}, "status": {}}},
            "v1.PodList": {"description": "Pods.", "properties": {"items": {}, "metadata": {}}},
            "v1.APIGroupList": {"properties": {"groups": {"description": "The groups."}}},
            FREE_FORM[0]: {"description": "Anything."},
        }});
        assert_eq!(
            table(&Release::of(&[(DOCUMENT, &document.to_string())])).unwrap(),
            "v1.APIGroupList\n groups \"The groups.\"\nv1.Pod \"A \\\"pod\\\".\\nMore.\"\n spec \"Its spec.\"\n"
        );
    }
}
