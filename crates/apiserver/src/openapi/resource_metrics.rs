//! The OpenAPI v3 documents of the built-in `metrics.k8s.io`. Its types are not in the tables, so it is described
//! as an extension server describes itself, and converted.

use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use tree::{Map, Value, json};

use super::{
    camel,
    custom_resources::{LIST_META, OBJECT_META},
    gvk, reference, schemas,
};
use crate::apiservices::openapi::Specification;
use crate::metrics_api::{self, GROUP, RESOURCES};
use crate::state::ApiServer;

const QUANTITY: &str = "io.k8s.apimachinery.pkg.api.resource.Quantity";
const DURATION: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Duration";
const TIME: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Time";

pub(super) fn add_to_index(server: &ApiServer, index: &mut Value) {
    for version in metrics_api::served_versions(&server.aggregator, server.storage.store()) {
        let path = format!("apis/{GROUP}/{version}");
        let url = format!("/openapi/v3/{path}?hash={}", hash(version));
        index["paths"][path] = json!({ "serverRelativeURL": url });
    }
}

/// The document at a path of the index, if it is one of these.
pub(super) fn document(server: &ApiServer, path: &str) -> Option<Arc<Specification>> {
    let requested = path.strip_prefix("apis/")?.strip_prefix(GROUP)?.strip_prefix('/')?;
    let mut served = metrics_api::served_versions(&server.aggregator, server.storage.store());
    let version = served.find(|version| *version == requested)?;
    let mut definitions = definitions(version);
    let insert = |name: &str, schema| {
        definitions.insert(name.into(), schema);
        Ok(())
    };
    schemas::built_in(&[], &[OBJECT_META, LIST_META], insert).ok()?;
    Some(Arc::new(Specification {
        paths: paths(version),
        definitions,
        sum: hash(version),
        ..Default::default()
    }))
}

/// A document changes only with the program.
fn hash(version: &str) -> String {
    hex::encode_upper(Sha256::digest(format!("{GROUP}/{version} {}", env!("CARGO_PKG_VERSION"))))
}

fn type_name(version: &str, kind: &str) -> String {
    format!("io.k8s.metrics.pkg.apis.metrics.{version}.{kind}")
}

fn paths(version: &str) -> Map {
    let mut paths = Map::new();
    for (plural, kind, namespaced) in RESOURCES {
        let mut add = |path: String, (verb, action): (&str, &str), subject: String| {
            let parameters: tree::List = (path.split('/'))
                .filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'))
                .map(|name| json!({"name": name, "in": "path", "required": true, "type": "string"}))
                .collect();
            let result = if action == "list" { format!("{kind}List") } else { kind.to_owned() };
            let get = json!({"operationId": format!("{verb}Metrics{}{subject}", camel(version)),
                "produces": ["application/json", "application/yaml"],
                "responses": {"200": {"description": "OK", "schema": reference(&type_name(version, &result))}},
                "x-kubernetes-action": action, "x-kubernetes-group-version-kind": gvk(GROUP, version, kind)});
            let item = json!({"get": get, "parameters": parameters});
            paths.insert(format!("/apis/{GROUP}/{version}/{path}").into(), item);
        };
        let (scope, subject) = if namespaced { ("namespaces/{namespace}/", "Namespaced") } else { ("", "") };
        add(format!("{scope}{plural}"), ("list", "list"), format!("{subject}{kind}"));
        add(format!("{scope}{plural}/{{name}}"), ("read", "get"), format!("{subject}{kind}"));
        if namespaced {
            add(plural.to_owned(), ("list", "list"), format!("{kind}ForAllNamespaces"));
        }
    }
    paths
}

fn definitions(version: &str) -> Map {
    let described = |name: &str, text: &str| json!({"allOf": [reference(name)], "description": text});
    let list = |kind: &str| json!({"type": "array", "items": reference(&type_name(version, kind))});
    let usage = json!({"type": "object", "additionalProperties": reference(QUANTITY),
        "description": "CPU usage in cores, and the memory working set in bytes."});
    let mut all = Map::new();
    all.insert(QUANTITY.into(), json!({"oneOf": [{"type": "string"}, {"type": "number"}]}));
    all.insert(DURATION.into(), json!({"type": "string"}));
    let container = json!({"type": "object", "description": "The resource usage of a container.",
        "required": ["name", "usage"], "properties": {"name": {"type": "string"}, "usage": usage}});
    all.insert(type_name(version, "ContainerMetrics").into(), container);
    let mut add_kind = |kind: &str, description: String, required: Value, mut properties: Value| {
        properties["apiVersion"] = json!({"type": "string"});
        properties["kind"] = json!({"type": "string"});
        let schema = json!({"type": "object", "description": description, "required": required,
            "properties": properties, "x-kubernetes-group-version-kind": [gvk(GROUP, version, kind)]});
        all.insert(type_name(version, kind).into(), schema);
    };
    for (kind, subject, field, schema) in [
        ("NodeMetrics", "node", "usage", usage),
        ("PodMetrics", "pod", "containers", list("ContainerMetrics")),
    ] {
        let mut properties = json!({"metadata": reference(OBJECT_META),
            "timestamp": described(TIME, "The end of the interval in which the usage was measured."),
            "window": described(DURATION, "The length of that interval.")});
        properties[field] = schema;
        let required = json!(["timestamp", "window", field]);
        add_kind(kind, format!("The resource usage of a {subject}."), required, properties);
        let properties = json!({"metadata": reference(LIST_META), "items": list(kind)});
        add_kind(&format!("{kind}List"), format!("A list of {kind}."), json!(["items"]), properties);
    }
    all
}
