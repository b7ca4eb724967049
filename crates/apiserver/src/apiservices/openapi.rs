//! OpenAPI of extension servers (upstream's `controllers/openapi` and `openapiv3`). Their v3 documents are
//! only listed in the index and proxied, while their v2 documents are merged into the cluster's. For a server
//! without v3, a v3 document is converted from its v2.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use bytes::Bytes;
use etcd::Store;
use ordered::CollectOrdered;
use serde::de::Error as _;
use sha2::{Digest as _, Sha256};
use tree::{Map, Value, json};

use super::{
    Aggregator, Service,
    service::{group_version, name_of},
};

const DEFINITION: &str = "#/definitions/";
const PARAMETER: &str = "#/parameters/";
/// Maximum size in bytes of shared parameters after inlining, because a long one can be referenced many
/// times.
const MAX_INLINED_BYTES: usize = 64 << 20;
/// Maximum memory in bytes for a document's maps and lists, because a few bytes of JSON can need hundreds.
const MEMORY: usize = 128 << 20;

/// The part of an OpenAPI v2 document that is about one version.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Specification {
    pub paths: Map,
    pub definitions: Map,
    /// A hash of the contents.
    pub sum: String,
    /// The gzipped v3 conversion in JSON and in protobuf, or its error. Built on first request.
    pub as_v3: [OnceLock<Result<Bytes, String>>; 2],
}

/// The specifications that were merged last.
#[derive(Default)]
pub(crate) struct MergeCache(Mutex<Arc<Specification>>);

impl Specification {
    /// Keeps the paths with this prefix, and the definitions that they reach.
    pub(crate) fn read(text: &[u8], prefix: &str) -> Result<Self, serde_json::Error> {
        let mut document =
            apimachinery::codec::json::parse_within(text, MEMORY).map_err(serde_json::Error::custom)?;
        let mut take = |key: &str| match document.get_mut(key).map(Value::take) {
            Some(Value::Object(map)) => map,
            _ => Map::new(),
        };
        let (mut paths, mut all, shared) = (take("paths"), take("definitions"), take("parameters"));
        paths.retain(|path, item| path.starts_with(prefix) && item.is_object());
        put_in_place(&mut paths, &shared)?;
        let mut definitions = Map::new();
        let mut reached = BTreeSet::new();
        paths.values().for_each(|item| references(item, &mut reached));
        while let Some(name) = reached.pop_first() {
            if let Some(definition) = all.remove(&name) {
                references(&definition, &mut reached);
                definitions.insert(name.into(), definition);
            }
        }
        let sum = Sha256::new().chain_update(prefix).chain_update(text).finalize();
        let sum = hex::encode_upper(sum);
        Ok(Self { paths, definitions, sum, as_v3: Default::default() })
    }
}

/// Inlines the shared parameters into paths and operations, as in the local documents.
fn put_in_place(paths: &mut Map, shared: &Map) -> Result<(), serde_json::Error> {
    let sized: BTreeMap<&str, (&Value, usize)> = shared
        .iter()
        .map(|(name, one)| (name.as_str(), (one, one.to_string().len() + weight(one))))
        .collect_map();
    let mut added = 0;
    for (key, part) in paths.values_mut().filter_map(Value::as_object_mut).flatten() {
        let list = if key.as_str() == "parameters" { Some(part) } else { part.get_mut("parameters") };
        for parameter in list.and_then(Value::as_array_mut).into_iter().flatten() {
            let name = parameter["$ref"].as_str().and_then(|to| to.strip_prefix(PARAMETER));
            let Some(&(one, size)) = name.and_then(|name| sized.get(name)) else { continue };
            added += size;
            if added > MAX_INLINED_BYTES {
                return Err(serde_json::Error::custom("its shared parameters are too large when inlined"));
            }
            *parameter = one.clone();
        }
    }
    Ok(())
}

/// The approximate size of a copy in bytes, excluding its strings.
fn weight(value: &Value) -> usize {
    64 + match value {
        Value::Object(fields) => fields.values().map(weight).sum::<usize>(),
        Value::Array(list) => list.iter().map(weight).sum::<usize>(),
        _ => 0,
    }
}

/// The names of the definitions that are referred to.
fn references(value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                match (key.as_str(), value) {
                    ("$ref", Value::String(to)) => {
                        found.extend(to.strip_prefix(DEFINITION).map(str::to_owned))
                    }
                    (_, value) => references(value, found),
                }
            }
        }
        Value::Array(list) => list.iter().for_each(|value| references(value, found)),
        _ => {}
    }
}

fn renamed(value: &mut Value, names: &BTreeMap<String, String>) {
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                match (key.as_str(), &mut *value) {
                    ("$ref", Value::String(to)) => {
                        if let Some(new) = to.strip_prefix(DEFINITION).and_then(|name| names.get(name)) {
                            *to = format!("{DEFINITION}{new}").into();
                        }
                    }
                    (_, value) => renamed(value, names),
                }
            }
        }
        Value::Array(list) => list.iter_mut().for_each(|value| renamed(value, names)),
        _ => {}
    }
}

/// Whether two definitions are equal, ignoring the kinds that they are attributed to.
fn same(a: &Value, b: &Value) -> bool {
    let strip = |value: &Value| {
        let mut value = value.clone();
        if let Some(fields) = value.as_object_mut() {
            fields.remove("x-kubernetes-group-version-kind");
        }
        value
    };
    strip(a) == strip(b)
}

/// Merges the documents of several servers for use beside the local one. An identical definition is not
/// repeated, and a different one with the same name is renamed to `NAME_v2`. `own` visits each local
/// definition.
fn merge(parts: &[Arc<Specification>], own: impl FnOnce(&mut dyn FnMut(&str, Value))) -> Specification {
    let mut taken: BTreeSet<String> = BTreeSet::new();
    // Definitions that equal the local one, by name and part index.
    let mut shared: BTreeSet<(String, usize)> = BTreeSet::new();
    own(&mut |name, definition| {
        taken.insert(name.to_owned());
        for (number, part) in parts.iter().enumerate() {
            if part.definitions.get(name).is_some_and(|theirs| same(theirs, &definition)) {
                shared.insert((name.to_owned(), number));
            }
        }
    });
    let mut merged = Specification::default();
    for (number, part) in parts.iter().enumerate() {
        let mut names: BTreeMap<String, String> = BTreeMap::new();
        let mut new: Vec<(String, &Value)> = Vec::new();
        for (name, definition) in &part.definitions {
            let known = merged.definitions.get(name).is_some_and(|known| same(known, definition));
            if known || shared.contains(&(name.to_string(), number)) {
                continue;
            }
            let mut candidates = (2..).map(|n| format!("{name}_v{n}"));
            let free = match taken.contains(name.as_str()) {
                false => Some(name.to_string()),
                true => candidates.find(|candidate| !taken.contains(candidate)),
            };
            let Some(free) = free else { continue };
            taken.insert(free.clone());
            if free != *name {
                names.insert(name.to_string(), free.clone());
            }
            new.push((free, definition));
        }
        for (name, definition) in new {
            let mut definition = definition.clone();
            renamed(&mut definition, &names);
            merged.definitions.insert(name.into(), definition);
        }
        for (path, item) in &part.paths {
            let mut item = item.clone();
            renamed(&mut item, &names);
            merged.paths.insert(path.clone(), item);
        }
    }
    merged.sum = sum_of(parts);
    merged
}

fn sum_of(parts: &[Arc<Specification>]) -> String {
    parts.iter().map(|part| part.sum.as_str()).collect::<Vec<_>>().join(",")
}

impl Aggregator {
    /// The additions of extension servers to the OpenAPI v2 document. `own` visits each local definition.
    pub(crate) fn specification(
        &self,
        store: &Store,
        own: impl FnOnce(&mut dyn FnMut(&str, Value)),
    ) -> Arc<Specification> {
        let services = self.services(store);
        let remotes = services.iter().filter_map(|service| service.remote.as_ref());
        let parts: Vec<Arc<Specification>> =
            remotes.filter_map(|remote| remote.documents().older.clone()).collect();
        let mut merged = self.merged.0.lock().unwrap_or_else(PoisonError::into_inner);
        if merged.sum != sum_of(&parts) {
            *merged = Arc::new(merge(&parts, own));
        }
        merged.clone()
    }

    /// Adds the documents of extension servers to the index of OpenAPI v3.
    pub(crate) fn add_to_index(&self, store: &Store, index: &mut Value) {
        for service in self.services(store) {
            let (of, Some(remote)) = (&service.description, &service.remote) else { continue };
            let path = format!("apis/{}/{}", of.group, of.version);
            let documents = remote.documents();
            let url = match (&documents.newer, &documents.older) {
                (Some(url), _) => url.clone(),
                (None, Some(older)) => format!("/openapi/v3/{path}?hash={}", older.sum),
                (None, None) => continue,
            };
            index["paths"][path] = json!({ "serverRelativeURL": url });
        }
    }

    /// The OpenAPI v2 document of the server for this path (`apis/GROUP/VERSION`), if it has no v3.
    pub(crate) fn older_document(&self, store: &Store, path: &str) -> Option<Arc<Specification>> {
        let path = format!("/{path}");
        let (group, version) = group_version(&path).filter(|(group, _)| !group.is_empty())?;
        let service = self.service(store, &name_of(group, version))?;
        let documents = service.remote.as_ref()?.documents();
        documents.older.clone().filter(|_| documents.newer.is_none())
    }

    /// The APIService whose server has the OpenAPI v3 document at this path.
    pub(crate) fn remote_document_service(&self, store: &Store, path: &str) -> Option<Arc<Service>> {
        let path = path.strip_prefix("/openapi/v3").filter(|path| path.split('/').count() == 4)?;
        let (group, version) = group_version(path).filter(|(group, _)| !group.is_empty())?;
        let service = self.service(store, &name_of(group, version))?;
        let has = service.remote.as_ref().is_some_and(|remote| remote.documents().newer.is_some());
        has.then_some(service)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging() {
        let document = |definitions: Value| {
            let text = json!({"paths": {
                "/apis/g/v1/a": {"get": {"schema": {"$ref": "#/definitions/A"}}},
                "/apis/other/v1/b": {"get": {"schema": {"$ref": "#/definitions/B"}}}},
                "definitions": definitions});
            Arc::new(Specification::read(text.to_string().as_bytes(), "/apis/g/v1/").unwrap())
        };
        let one =
            document(json!({"A": {"items": {"$ref": "#/definitions/M"}}, "M": {"type": "object"}, "B": {}}));
        assert_eq!(one.definitions.keys().collect::<Vec<_>>(), ["A", "M"]);
        assert_eq!(one.paths.len(), 1);
        let check = |own: Value, names: &[&str], reference: &str| {
            let merged = merge(std::slice::from_ref(&one), |take| {
                own.as_object().unwrap().iter().for_each(|(name, value)| take(name, value.clone()));
            });
            assert_eq!(merged.definitions.keys().collect::<Vec<_>>(), names);
            assert_eq!(merged.definitions["A"]["items"]["$ref"], reference);
        };
        check(json!({}), &["A", "M"], "#/definitions/M");
        let gvk = json!({"type": "object", "x-kubernetes-group-version-kind": []});
        check(json!({"M": gvk}), &["A"], "#/definitions/M");
        check(json!({"M": {"type": "string"}}), &["A", "M_v2"], "#/definitions/M_v2");
        check(json!({"M": {}, "M_v2": {}}), &["A", "M_v3"], "#/definitions/M_v3");
        for hostile in ["[]", "{\"paths\": 3, \"definitions\": []}", "{\"paths\": {\"/apis/g/v1/x\": 3}}"] {
            let read = Specification::read(hostile.as_bytes(), "/apis/g/v1/").unwrap();
            assert!(read.paths.is_empty() && read.definitions.is_empty());
        }
    }

    #[test]
    fn shared_parameters() {
        let read = |item: Value, parameters: Value| {
            let text = json!({"paths": {"/apis/g/v1/a": item}, "parameters": parameters, "definitions": {"Patch": {}}});
            Specification::read(text.to_string().as_bytes(), "/apis/g/v1/")
        };
        let to = |name: &str| json!({"$ref": format!("#/parameters/{name}")});
        let pretty = json!({"name": "pretty", "in": "query", "type": "string"});
        let body = json!({"name": "body", "in": "body", "schema": {"$ref": "#/definitions/Patch"}});
        let item = json!({"parameters": [to("p")], "patch": {"parameters": [to("b")]}});
        let made = read(item, json!({"p": pretty, "b": body})).unwrap();
        let expect = json!({"parameters": [pretty], "patch": {"parameters": [body]}});
        assert_eq!(made.paths.get("/apis/g/v1/a"), Some(&expect));
        assert!(made.definitions.contains_key("Patch"));

        let (often, long) = (vec![to("p"); 1000], "x".repeat(100_000));
        assert!(read(json!({"parameters": often}), json!({"p": {"description": long}})).is_err());
    }

    #[test]
    fn a_few_bytes_do_not_become_many() {
        let dense = |count: usize| format!("[{}0]", "[[[[[[[[0]]]]]]]],".repeat(count));
        let read = |text: String| Specification::read(text.as_bytes(), "/apis/g/v1/").map(drop);
        let why = read(format!(r#"{{"definitions": {}}}"#, dense(250_000))).unwrap_err();
        assert!(why.to_string().contains("too much memory"), "{why}");

        let often = json!({"/apis/g/v1/a": {"parameters": vec![json!({"$ref": "#/parameters/p"}); 1000]}});
        let why =
            read(format!(r#"{{"paths": {often}, "parameters": {{"p": {}}}}}"#, dense(1000))).unwrap_err();
        assert!(why.to_string().contains("shared parameters"), "{why}");
    }
}
