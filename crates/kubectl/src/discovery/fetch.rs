//! Fetches discovery: aggregated in two requests, or from an older server with one per group version.

use std::rc::Rc;

use futures::future::{join, join_all};
use ordered::StableSort;
use tree::Value;

use super::{Discovery, Resource, Subresource};
use crate::Result;
use crate::object::ValueExt as _;
use crate::rest::{Api, Request, block_on, decode};

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
                          application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,\
                          application/json";

impl Discovery {
    pub fn fetch(api: &Api) -> Result<Discovery> {
        let root = |path: &'static str| api.fetch(Request::get(path).header("accept", AGGREGATED));
        let (core, groups) = block_on(join(root("/api"), root("/apis")));
        let mut discovery = Discovery { is_fresh: true, ..Discovery::default() };
        for (root, response) in [("/api", core), ("/apis", groups)] {
            let document = match response {
                // An aggregated API server has no core group.
                Err(error) if root == "/api" && error.is_not_found() => continue,
                response => decode(&response?)?,
            };
            if document.kind() == "APIGroupDiscoveryList" {
                discovery.add_aggregated(&document);
                continue;
            }
            let versions = legacy_group_versions(&document);
            let lists = versions.iter().map(|version| api.fetch(Request::get(format!("{root}/{version}"))));
            for (version, list) in versions.iter().zip(block_on(join_all(lists))) {
                match list.and_then(|list| decode(&list)) {
                    Ok(list) => discovery.add_legacy(version, &list),
                    Err(error) => discovery.failed.push((version.clone(), error.to_string())),
                }
            }
            discovery.group_versions.extend(versions);
        }
        Ok(discovery)
    }

    fn add_aggregated(&mut self, document: &Value) {
        for group in document["items"].items() {
            for version in group["versions"].items() {
                let group_version = apimachinery::gvk::api_version(group.name(), version["version"].text());
                if version["freshness"] == "Stale" {
                    self.failed.push((
                        group_version.clone(),
                        format!("stale GroupVersion discovery: {group_version}"),
                    ));
                    continue;
                }
                for entry in version["resources"]
                    .items()
                    .iter()
                    .filter(|entry| !entry["responseKind"].kind().is_empty())
                {
                    let subresources = entry["subresources"].items().iter();
                    self.resources.push(Rc::new(Resource {
                        namespaced: entry["scope"] == "Namespaced",
                        subresources: subresources
                            .map(|sub| {
                                subresource(sub["subresource"].text(), &sub["responseKind"], &group_version)
                            })
                            .collect(),
                        ..resource(
                            &group_version,
                            entry,
                            &entry["responseKind"],
                            ["resource", "singularResource"],
                        )
                    }));
                }
                self.group_versions.push(group_version);
            }
        }
    }

    fn add_legacy(&mut self, group_version: &str, list: &Value) {
        let entries = list["resources"].items();
        for entry in entries.iter().filter(|entry| !entry["name"].text().contains('/')) {
            let prefix = format!("{}/", entry["name"].text());
            let subresources = entries.iter().filter_map(|other| {
                Some(subresource(other["name"].text().strip_prefix(&prefix)?, other, group_version))
            });
            self.resources.push(Rc::new(Resource {
                namespaced: entry["namespaced"].is_true(),
                subresources: subresources.collect(),
                ..resource(group_version, entry, entry, ["name", "singularName"])
            }));
        }
    }
}

/// The fields that both forms of discovery have.
fn resource(group_version: &str, entry: &Value, kind: &Value, [plural, singular]: [&str; 2]) -> Resource {
    let (group, version) = group_version.split_once('/').unwrap_or(("", group_version));
    let texts = |field: &str| entry[field].items().iter().map(|item| item.text().to_owned()).collect();
    Resource {
        group: group.to_owned(),
        version: version.to_owned(),
        plural: entry[plural].text().to_owned(),
        singular: match entry[singular].text() {
            "" => kind.kind().to_lowercase(),
            singular => singular.to_owned(),
        },
        kind: kind.kind().to_owned(),
        verbs: texts("verbs"),
        short_names: texts("shortNames"),
        categories: texts("categories"),
        ..Resource::default()
    }
}

fn subresource(name: &str, kind: &Value, parent_version: &str) -> Subresource {
    let api_version = match kind["version"].text() {
        "" => parent_version.to_owned(),
        version => apimachinery::gvk::api_version(kind["group"].text(), version),
    };
    Subresource { name: name.to_owned(), api_version, kind: kind.kind().to_owned() }
}

/// The group versions of an `APIVersions` or `APIGroupList`, with each group's preferred one first.
fn legacy_group_versions(document: &Value) -> Vec<String> {
    let mut all: Vec<String> =
        document["versions"].items().iter().map(|version| version.text().to_owned()).collect();
    for group in document["groups"].items() {
        let mut versions: Vec<&str> =
            group["versions"].items().iter().map(|version| version["groupVersion"].text()).collect();
        versions.stable_sort_by_key(|version| *version != group["preferredVersion"]["groupVersion"].text());
        all.extend(versions.into_iter().map(str::to_owned));
    }
    all
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn both_forms_of_discovery_give_the_same_resources() {
        let (mut aggregated, mut legacy) = (Discovery::default(), Discovery::default());
        let scale = json!({"subresource": "scale", "responseKind": {"group": "autoscaling", "version": "v1", "kind": "Scale"}});
        aggregated.add_aggregated(&json!({"items": [{"metadata": {"name": "apps"}, "versions": [
            {"version": "v1", "resources": [{"resource": "deployments", "responseKind": {"kind": "Deployment"},
                "scope": "Namespaced", "verbs": ["get"], "shortNames": ["deploy"], "subresources": [scale]}]},
            {"version": "v2", "freshness": "Stale"},
        ]}]}));
        legacy.add_legacy("apps/v1", &json!({"resources": [
            {"name": "deployments", "kind": "Deployment", "namespaced": true, "verbs": ["get"], "shortNames": ["deploy"]},
            {"name": "deployments/scale", "group": "autoscaling", "version": "v1", "kind": "Scale"},
        ]}));
        assert_eq!(aggregated.resources, legacy.resources);
        assert_eq!(legacy.resources[0].singular, "deployment");
        assert_eq!(legacy.resources[0].subresources[0].api_version, "autoscaling/v1");
        assert_eq!(aggregated.failed[0].0, "apps/v2");
    }
}
