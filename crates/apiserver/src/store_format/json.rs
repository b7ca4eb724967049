//! Decodes built-in objects that are stored as JSON.
//!
//! Upstream stores two kinds that way: APIServices, and CRDs (in `v1beta1`, which it no longer serves).
//! Corten reads those as they are, and writes protobuf in `v1`, which upstream also reads. Other kinds are
//! JSON in clusters that started on etcd 2, or were configured to store JSON.

use apimachinery::{
    codec::json,
    managed_fields,
    schema::{Resource, Storage as Location},
};
use tree::{Value, json};

use super::{codec, version::WrittenVersion};

/// Whether a stored value starts like a JSON object.
pub fn is_json(value: &[u8]) -> bool {
    value.first() == Some(&b'{')
}

/// Decodes a stored object into normal form, in the resource's version.
pub fn decode((resource, at): (&Resource, &Location), value: &[u8]) -> Result<Value, String> {
    let (mut object, _) = json::parse(value).map_err(|error| error.to_string())?;
    managed_fields::fold(&mut object);
    let api_version = object["apiVersion"].as_str().unwrap_or_default().to_owned();
    if api_version == "apiextensions.k8s.io/v1beta1" {
        to_v1(&mut object["spec"]);
    }
    if api_version == crate::conversion::retired_versions::POD_GROUPS {
        super::pod_groups::convert_json(&mut object);
    }
    let written = WrittenVersion::named((resource, at), &api_version, &resource.kind)
        .unwrap_or_else(|| WrittenVersion::today(at));
    if written.is_of_today() {
        codec::normalize(written.ty, &mut object)?;
    } else {
        // Conversions rely on a valid shape. Check a copy, since the type may not know the old field names.
        codec::normalize(written.ty, &mut object.clone())?;
    }
    written.shown_as(resource, object)
}

/// Converts a CRD's spec from `v1beta1`, where the fields that all versions share are at the top level.
fn to_v1(spec: &mut Value) {
    let Some(fields) = spec.as_object_mut() else { return };
    let mut versions = match fields.remove("versions") {
        Some(Value::Array(versions)) if !versions.is_empty() => versions,
        _ => vec![json!({"name": fields.get("version"), "served": true, "storage": true})].into(),
    };
    fields.remove("version");
    for (common, own) in [
        ("validation", "schema"),
        ("subresources", "subresources"),
        ("additionalPrinterColumns", "additionalPrinterColumns"),
        ("selectableFields", "selectableFields"),
    ] {
        if let Some(value) = fields.remove(common).filter(|value| !value.is_null()) {
            for version in versions.iter_mut().filter_map(Value::as_object_mut) {
                version.insert(own.into(), value.clone());
            }
        }
    }
    let columns = versions.iter_mut().filter_map(|version| version.get_mut("additionalPrinterColumns"));
    for column in columns.filter_map(Value::as_array_mut).flatten().filter_map(Value::as_object_mut) {
        if let Some(path) = column.remove("JSONPath") {
            column.insert("jsonPath".into(), path);
        }
    }
    fields.insert("versions".into(), versions.into());
    let Some(conversion) = fields.get_mut("conversion").and_then(Value::as_object_mut) else { return };
    let (client, reviews) =
        (conversion.remove("webhookClientConfig"), conversion.remove("conversionReviewVersions"));
    if client.is_some() || reviews.is_some() {
        let webhook = json!({"clientConfig": client, "conversionReviewVersions": reviews});
        conversion.insert("webhook".into(), webhook);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definitions_of_v1beta1() {
        let check = |mut spec: Value, expected: Value| {
            to_v1(&mut spec);
            assert_eq!(spec, expected);
        };
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        check(
            json!({
                "group": "example.com", "version": "v1", "validation": schema, "subresources": {"status": {}},
                "additionalPrinterColumns": [{"name": "Size", "type": "integer", "JSONPath": ".spec.size"}],
                "versions": [
                    {"name": "v1", "served": true, "storage": true}, {"name": "v2", "served": true, "storage": false},
                ],
                "conversion": {"strategy": "Webhook", "webhookClientConfig": {"url": "https://a"}, "conversionReviewVersions": ["v1"]},
            }),
            json!({
                "group": "example.com",
                "versions": [
                    {
                        "name": "v1", "served": true, "storage": true, "schema": schema, "subresources": {"status": {}},
                        "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}],
                    },
                    {
                        "name": "v2", "served": true, "storage": false, "schema": schema, "subresources": {"status": {}},
                        "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}],
                    },
                ],
                "conversion": {
                    "strategy": "Webhook",
                    "webhook": {"clientConfig": {"url": "https://a"}, "conversionReviewVersions": ["v1"]},
                },
            }),
        );
        let own = json!([{"name": "v1", "served": true, "storage": true, "schema": schema}]);
        check(
            json!({"version": "v1", "versions": own, "conversion": {"strategy": "None"}}),
            json!({"versions": own, "conversion": {"strategy": "None"}}),
        );
        check(
            json!({"version": "v1"}),
            json!({"versions": [{"name": "v1", "served": true, "storage": true}]}),
        );
    }

    /// As upstream's v1.36 has stored it.
    #[test]
    fn an_api_service() {
        let resource =
            api::resource("apiregistration.k8s.io", "v1", "apiservices").expect("a built-in resource");
        let place = (resource, resource.storage.as_ref().expect("it is stored"));
        let stored = br#"{"kind":"APIService","apiVersion":"apiregistration.k8s.io/v1","metadata":{"name":"v1.","uid":"1","creationTimestamp":"2026-12-22T17:42:05Z","labels":{"kube-aggregator.kubernetes.io/automanaged":"onstart"}},"spec":{"version":"v1","groupPriorityMinimum":18000,"versionPriority":1},"status":{}}"#;
        let object = decode(place, stored).expect("sound");
        assert_eq!(object["spec"]["groupPriorityMinimum"], 18000);
        assert_eq!(object["metadata"]["name"], "v1.");
        assert!(decode(place, b"{").is_err() && is_json(stored) && !is_json(b"k8s\0"));
    }
}
