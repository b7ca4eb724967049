//! Merges extension servers into discovery: adds their groups and versions to those in the tables, and orders
//! the result (upstream's `handler_discovery.go` and `handler_apis.go`).

use std::collections::BTreeMap;

use apimachinery::gvk::api_version;
use etcd::Store;
use ordered::StableSort;
use tree::{Map, Value, json};

use super::merge::text;
use crate::apiservices::{
    Aggregator,
    service::{CUSTOM_PRIORITY, VersionPriority, by_version, group_rank, priority},
};
use crate::metrics_api;

/// A group version that is not in the resource tables.
pub(crate) struct ExtraVersion {
    place: VersionPriority,
    /// In the aggregated form, with `freshness`.
    entry: Value,
}

impl Aggregator {
    /// The versions that are not in the tables: those of extension servers, and the built-in metrics API
    /// unless another server provides it.
    pub(crate) fn extras(&self, store: &Store) -> Vec<ExtraVersion> {
        let services = self.services(store);
        let mut extras = Vec::new();
        for version in metrics_api::served_versions(self, store) {
            let place = VersionPriority {
                group: metrics_api::GROUP.into(),
                version: version.into(),
                priority: metrics_api::PRIORITY,
            };
            extras.push(ExtraVersion { place, entry: metrics_api::entry(version) });
        }
        for service in services {
            let of = &service.description;
            let Some(remote) = service.remote.as_ref().filter(|_| !of.group.is_empty()) else { continue };
            let documents = remote.documents();
            let mut entry = documents.discovery.clone().unwrap_or_else(|| json!({ "version": of.version }));
            let fresh = documents.fresh && of.available;
            entry["freshness"] = if fresh { "Current" } else { "Stale" }.into();
            let place = VersionPriority {
                group: of.group.clone(),
                version: of.version.clone(),
                priority: of.priority,
            };
            extras.push(ExtraVersion { place, entry });
        }
        extras
    }

    /// The paths of the extra versions.
    pub(crate) fn paths(&self, store: &Store) -> Vec<String> {
        let both = |extra: ExtraVersion| {
            let of = extra.place;
            [format!("/apis/{}", of.group), format!("/apis/{}/{}", of.group, of.version)]
        };
        self.extras(store).into_iter().flat_map(both).collect()
    }

    /// Adds the extra versions to an `APIGroupDiscoveryList`, and sorts it.
    pub(crate) fn add_to_aggregated(&self, store: &Store, document: &mut Value) {
        let extras = self.extras(store);
        let Some(items) = document["items"].as_array_mut() else { return };
        for extra in &extras {
            let of = &extra.place;
            let item = match items.iter().position(|item| item["metadata"]["name"] == of.group) {
                Some(at) => &mut items[at],
                None => {
                    items.push(json!({"metadata": {"name": of.group}, "versions": []}));
                    let last = items.len() - 1;
                    &mut items[last]
                }
            };
            let Some(versions) = item["versions"].as_array_mut() else { continue };
            match versions.iter_mut().find(|version| version["version"] == of.version) {
                // The server that handles a version also describes it.
                Some(version) => *version = extra.entry.clone(),
                None => versions.push(extra.entry.clone()),
            }
        }
        let name = |item: &Value| item["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        order(&extras, items, name, true);
    }

    /// Adds the extra versions to an `APIGroupList`, and sorts it.
    pub(crate) fn add_to_groups(&self, store: &Store, document: &mut Value) {
        let extras = self.extras(store);
        let Some(groups) = document["groups"].as_array_mut() else { return };
        for extra in &extras {
            let of = &extra.place;
            let group = match groups.iter().position(|group| group["name"] == of.group) {
                Some(at) => &mut groups[at],
                None => {
                    groups.push(json!({"name": of.group, "versions": []}));
                    let last = groups.len() - 1;
                    &mut groups[last]
                }
            };
            add_version(group, of);
        }
        let name = |group: &Value| group["name"].as_str().unwrap_or_default().to_owned();
        order(&extras, groups, name, false);
        groups.iter_mut().for_each(prefer_first);
    }

    /// The named `APIGroup` including its extra versions; `None` if it has no versions.
    pub(crate) fn group(&self, store: &Store, name: &str, own: Option<Value>) -> Option<Value> {
        let extras = self.extras(store);
        let mut theirs = extras.iter().filter(|extra| extra.place.group == name).peekable();
        if theirs.peek().is_none() {
            return own;
        }
        let mut group = own
            .unwrap_or_else(|| json!({"kind": "APIGroup", "apiVersion": "v1", "name": name, "versions": []}));
        theirs.for_each(|extra| add_version(&mut group, &extra.place));
        if let Some(versions) = group["versions"].as_array_mut() {
            sort_versions(versions, |version| place(&extras, name, text(&version["version"])));
        }
        prefer_first(&mut group);
        Some(group)
    }
}

/// A version's sort position.
fn place(extras: &[ExtraVersion], group: &str, version: &str) -> VersionPriority {
    let extra = extras.iter().find(|e| e.place.group == group && e.place.version == version);
    let priority = match extra {
        Some(extra) => extra.place.priority,
        None => priority(group, version).unwrap_or(CUSTOM_PRIORITY),
    };
    VersionPriority { group: group.into(), version: version.into(), priority }
}

/// Sorts groups, and the versions in each.
fn order(
    extras: &[ExtraVersion],
    groups: &mut [Value],
    name: impl Fn(&Value) -> String,
    by_group_name: bool,
) {
    for group in groups.iter_mut() {
        let name = name(group);
        if let Some(versions) = group["versions"].as_array_mut() {
            sort_versions(versions, |version| place(extras, &name, text(&version["version"])));
        }
    }
    groups.stable_sort_by_cached_key(|group| {
        let name = name(group);
        let versions = group["versions"].as_array().map(tree::List::as_slice).unwrap_or_default();
        let places: Vec<VersionPriority> =
            versions.iter().map(|v| place(extras, &name, text(&v["version"]))).collect();
        group_rank(&places.iter().collect::<Vec<_>>(), by_group_name)
    });
}

/// Sorts versions.
fn sort_versions(versions: &mut tree::List, place: impl Fn(&Value) -> VersionPriority) {
    let mut placed: Vec<(VersionPriority, Value)> =
        std::mem::take(versions).into_iter().map(|version| (place(&version), version)).collect();
    placed.stable_sort_by(|(a, _), (b, _)| by_version(a, b));
    *versions = placed.into_iter().map(|(_, version)| version).collect();
}

fn add_version(group: &mut Value, of: &VersionPriority) {
    let Some(versions) = group["versions"].as_array_mut() else { return };
    if !versions.iter().any(|version| version["version"] == of.version) {
        versions.push(json!({"groupVersion": api_version(&of.group, &of.version), "version": of.version}));
    }
}

fn prefer_first(group: &mut Value) {
    if let Some(first) = group["versions"].get(0).cloned() {
        group["preferredVersion"] = first;
    }
}

/// Extracts a version's entry from another server's `APIGroupDiscoveryList`, with known fields only. A
/// missing entry has no resources.
pub(super) fn entry(list: &Value, group: &str, version: &str) -> Value {
    let groups = list["items"].as_array().into_iter().flatten();
    let versions = groups
        .filter(|item| item["metadata"]["name"] == group)
        .filter_map(|item| item["versions"].as_array())
        .flatten();
    let found = versions.into_iter().find(|entry| entry["version"] == version);
    let mut out = json!({ "version": version });
    let resources = found.and_then(|found| found["resources"].as_array());
    if let Some(resources) = resources.filter(|list| !list.is_empty()) {
        out["resources"] = resources.iter().filter_map(resource).collect();
    }
    out
}

pub(super) fn resource(of: &Value) -> Option<Value> {
    let name = of["resource"].as_str()?;
    let mut out = json!({"resource": name, "responseKind": kind(&of["responseKind"]),
        "scope": text(&of["scope"]), "singularResource": text(&of["singularResource"]),
        "verbs": words(&of["verbs"])});
    for key in ["shortNames", "categories"] {
        let words = words(&of[key]);
        if !words.is_empty() {
            out[key] = words.into();
        }
    }
    let parts = of["subresources"].as_array().into_iter().flatten();
    let parts: tree::List = parts
        .filter_map(|part| {
            let name = part["subresource"].as_str()?;
            Some(json!({"subresource": name, "responseKind": kind(&part["responseKind"]),
                "verbs": words(&part["verbs"])}))
        })
        .collect();
    if !parts.is_empty() {
        out["subresources"] = parts.into();
    }
    Some(out)
}

/// Clients fail on a missing kind (kubernetes issue 118361).
fn kind(of: &Value) -> Value {
    json!({"group": text(&of["group"]), "version": text(&of["version"]), "kind": text(&of["kind"])})
}

fn words(list: &Value) -> tree::List {
    list.as_array().into_iter().flatten().filter(|word| word.is_string()).cloned().collect()
}

/// An `APIResourceList` as an entry of the aggregated form.
pub(super) fn converted(list: &Value, version: &str) -> Value {
    let rows: Vec<(&str, &Value)> = list["resources"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|row| Some((row["name"].as_str()?, row)))
        .collect();
    let mut resources: Vec<Map> = Vec::new();
    let mut places: BTreeMap<&str, usize> = BTreeMap::new();
    for (name, row) in rows {
        let main = name.split('/').next().unwrap_or_default();
        let at = *places.entry(main).or_insert_with(|| {
            let scope = if row["namespaced"] == true { "Namespaced" } else { "Cluster" };
            resources.push(Map::from_iter([("resource", main.into()), ("scope", scope.into())]));
            resources.len() - 1
        });
        let Some(out) = resources.get_mut(at) else { continue };
        match name.split_once('/') {
            None => {
                out.insert("responseKind".into(), kind(row));
                out.insert("singularResource".into(), text(&row["singularName"]).into());
                out.insert("verbs".into(), words(&row["verbs"]).into());
                for key in ["shortNames", "categories"] {
                    out.insert(key.into(), words(&row[key]).into());
                }
            }
            Some((_, part)) => {
                let part =
                    json!({"subresource": part, "responseKind": kind(row), "verbs": words(&row["verbs"])});
                match out.get_mut("subresources").and_then(Value::as_array_mut) {
                    Some(parts) => parts.push(part),
                    None => drop(out.insert("subresources".into(), json!([part]))),
                }
            }
        }
    }
    let resources: tree::List =
        resources.into_iter().filter_map(|one| resource(&Value::Object(one))).collect();
    let mut out = json!({ "version": version });
    if !resources.is_empty() {
        out["resources"] = resources.into();
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Too many resources for a quadratic search.
    #[test]
    fn very_many_resources() {
        let rows: tree::List = (0..60_000).map(|number| json!({"name": number.to_string()})).collect();
        let entry = converted(&json!({ "resources": rows }), "v1");
        assert_eq!(entry["resources"].as_array().unwrap().len(), 60_000);
    }

    #[test]
    fn what_others_say() {
        let pods = json!({"resource": "pods", "responseKind": {"group": "", "version": "", "kind": "P"},
            "scope": "Namespaced", "singularResource": "pod", "verbs": ["get"], "shortNames": ["po"]});
        let mut resource = pods.clone();
        resource["nonsense"] = json!([1]);
        resource["verbs"] = json!(["get", 7]);
        resource["subresources"] = json!([{"subresource": "log"}, 3]);
        let mut understood = pods.clone();
        let nothing = json!({"group": "", "version": "", "kind": ""});
        understood["subresources"] = json!([{"subresource": "log", "responseKind": nothing, "verbs": []}]);
        let list = |resources: Value| {
            json!({"items": [{"metadata": {"name": "g"},
            "versions": [{"version": "v1", "resources": resources}]}]})
        };
        for (document, expect) in [
            (
                list(json!([resource, {"verbs": []}, "x"])),
                json!({"version": "v1", "resources": [understood]}),
            ),
            (list(json!("x")), json!({"version": "v1"})),
            (json!({"items": 3}), json!({"version": "v1"})),
            (json!([]), json!({"version": "v1"})),
        ] {
            assert_eq!(entry(&document, "g", "v1"), expect, "{document}");
        }
        let older = json!({"resources": [
            {"name": "pods/log", "namespaced": true, "kind": "P", "verbs": ["get"]},
            {"name": "pods", "singularName": "pod", "namespaced": true, "kind": "P", "verbs": ["get"],
                "shortNames": ["po"]},
            {"kind": "nameless"}]});
        let mut expect = pods;
        expect["subresources"] = json!([{"subresource": "log",
            "responseKind": {"group": "", "version": "", "kind": "P"}, "verbs": ["get"]}]);
        assert_eq!(converted(&older, "v1"), json!({"version": "v1", "resources": [expect]}));
    }
}
