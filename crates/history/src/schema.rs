//! What a merge needs from a kind's OpenAPI schema: the keys of its lists, and which objects are maps.

use client::{Client, Gvr};
use tree::Value;

use crate::Error;
use crate::namespace_plan::items;

static UNKNOWN: Value = Value::Null;

/// The OpenAPI v3 document of a group version. Built-in and custom resources have the same form there.
pub async fn fetch(client: &Client, gvr: &Gvr) -> Result<Value, Error> {
    let path: &[&str] = match gvr.group.is_empty() {
        true => &["openapi", "v3", "api", &gvr.version],
        false => &["openapi", "v3", "apis", &gvr.group, &gvr.version],
    };
    match client.get_under(path, &[]).await {
        // A CRD is published a moment after it is served. Without keys, a merge only refuses more.
        Err(error) if error.is_not_found() => Ok(Value::Null),
        document => Ok(document?),
    }
}

/// The schema of one value. It says nothing about a value that the document does not describe.
#[derive(Clone, Copy)]
pub struct Schema<'a> {
    types: &'a Value,
    node: &'a Value,
}

impl<'a> Schema<'a> {
    pub fn of_kind(document: &'a Value, kind: &str) -> Self {
        let types = &document["components"]["schemas"];
        let is_it =
            |node: &&Value| items(node, "/x-kubernetes-group-version-kind").any(|it| it["kind"] == kind);
        let node = types.as_object().and_then(|types| types.values().find(is_it));
        Self { types, node: node.unwrap_or(&UNKNOWN) }
    }

    fn resolve(self, node: &'a Value) -> Self {
        let reference = node["$ref"].as_str().or(node["allOf"][0]["$ref"].as_str());
        let name = reference.and_then(|reference| reference.rsplit('/').next());
        Self { node: name.map_or(node, |name| &self.types[name]), ..self }
    }

    pub fn field(self, name: &str) -> Self {
        self.resolve(self.node["properties"].get(name).unwrap_or(&self.node["additionalProperties"]))
    }

    pub fn item(self) -> Self {
        self.resolve(&self.node["items"])
    }

    /// Whether its entries are independent of each other, as labels are. The fields of a struct are not.
    pub fn is_map(self) -> bool {
        self.node["additionalProperties"].is_object()
    }

    pub fn is_set(self) -> bool {
        self.node["x-kubernetes-list-type"] == "set"
    }

    /// The fields that identify an item of this list.
    pub fn list_keys(self) -> Vec<&'a str> {
        let keys = Vec::from_iter(items(self.node, "/x-kubernetes-list-map-keys").filter_map(Value::as_str));
        if keys.is_empty() {
            Vec::from_iter(self.node["x-kubernetes-patch-merge-key"].as_str())
        } else {
            keys
        }
    }
}
