//! API discovery: lists the resources that a server serves, like client-go's `discovery` package.

use std::collections::{BTreeMap, BTreeSet};

use http::{Request, header};
use http_body_util::BodyExt;
use ordered::CollectOrdered;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tree::Value;

use crate::client::failure;
use crate::{Client, Error, Gvr, Result, TransportError};

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
                          application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,\
                          application/json";

/// One resource as discovery describes it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApiResource {
    /// Its group, version and plural name.
    pub gvr: Gvr,
    /// Its kind's name.
    pub kind: String,
    /// Whether it is namespaced.
    pub namespaced: bool,
    /// `create`, `delete`, `get`, `list`, `watch`, …
    pub verbs: Vec<String>,
    /// Names of its subresources, such as `status`.
    pub subresources: Vec<String>,
    /// Whether this is the version to use: the group's preferred version, or else the first one that serves
    /// the resource.
    pub preferred: bool,
}

impl ApiResource {
    /// Whether it supports a verb.
    pub fn can(&self, verb: &str) -> bool {
        self.verbs.iter().any(|v| v == verb)
    }
}

/// The discovered resources, and the group versions for which discovery failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiscoveryResult {
    /// Every resource of every served version, ordered as the server orders groups and versions.
    pub resources: Vec<ApiResource>,
    /// Group versions that an aggregated API server cannot describe at the moment, with the error.
    pub failed: BTreeMap<String, String>,
}

impl DiscoveryResult {
    /// Upstream's error message for incomplete discovery; `None` if it is complete.
    pub fn failure(&self) -> Option<String> {
        let each: Vec<String> =
            self.failed.iter().map(|(version, why)| format!("{version}: {why}")).collect();
        (!each.is_empty())
            .then(|| format!("unable to retrieve the complete list of server APIs: {}", each.join(", ")))
    }
}

impl Client {
    /// Every resource that can be discovered.
    pub async fn discover(&self) -> Result<Vec<ApiResource>> {
        self.discover_all().await.map(|found| found.resources)
    }

    /// As [`Client::discover`], but also returns the group versions that failed.
    pub async fn discover_all(&self) -> Result<DiscoveryResult> {
        let mut found = DiscoveryResult::default();
        for root in ["/api", "/apis"] {
            let request = Request::get(root).header(header::ACCEPT, AGGREGATED);
            let response = self.raw(request.body(Default::default()).map_err(Error::request)?).await?;
            let code = response.status();
            let bytes = response.into_body().collect().await.map_err(TransportError::body)?.to_bytes();
            if !code.is_success() {
                return Err(failure(code, &bytes));
            }
            let document: Value = serde_json::from_slice(&bytes).map_err(Error::decode)?;
            match document.get("kind").and_then(Value::as_str) {
                Some("APIGroupDiscoveryList") => aggregated(read(document)?, &mut found),
                _ => self.legacy(root, read(document)?, &mut found).await?,
            }
        }
        prefer_the_rest(&mut found.resources);
        Ok(found)
    }

    async fn legacy(&self, root: &str, groups: Groups, discovered: &mut DiscoveryResult) -> Result<()> {
        let mut group_versions: Vec<(String, bool)> =
            groups.versions.into_iter().enumerate().map(|(i, v)| (v, i == 0)).collect();
        for group in groups.groups {
            for version in &group.versions {
                let preferred = version.group_version == group.preferred_version.group_version;
                group_versions.push((version.group_version.clone(), preferred));
            }
        }
        let found = &mut discovered.resources;
        for (group_version, preferred) in group_versions {
            let uri = format!("{root}/{group_version}");
            let list: Resources = match self.get_path(&uri).await {
                Ok(list) => list,
                Err(Error::Status(status)) => {
                    tracing::debug!(%group_version, message = %status.message, "discovery of an API group failed");
                    discovered.failed.insert(group_version, status.message.to_string());
                    continue;
                }
                Err(error) => return Err(error),
            };
            let (group, version) = group_version.rsplit_once('/').unwrap_or(("", &group_version));
            let start = found.len();
            for resource in list.resources {
                if let Some((parent, subresource)) = resource.name.split_once('/') {
                    if let Some(parent) = found[start..].iter_mut().find(|r| r.gvr.resource == parent) {
                        parent.subresources.push(subresource.to_owned());
                    }
                    continue;
                }
                found.push(ApiResource {
                    gvr: Gvr::new(group.to_owned(), version.to_owned(), resource.name),
                    kind: resource.kind,
                    namespaced: resource.namespaced,
                    verbs: resource.verbs,
                    subresources: Vec::new(),
                    preferred,
                });
            }
        }
        Ok(())
    }
}

/// The kinds of one group need not share a version, so each kind gets a preferred version of its own.
fn prefer_the_rest(resources: &mut [ApiResource]) {
    let name = |resource: &ApiResource| (resource.gvr.group.clone(), resource.gvr.resource.clone());
    let mut settled: BTreeSet<_> = resources.iter().filter(|r| r.preferred).map(name).collect_set();
    for resource in resources {
        resource.preferred |= settled.insert(name(resource));
    }
}

fn read<T: DeserializeOwned>(value: Value) -> Result<T> {
    tree::from_value(value).map_err(Error::decode)
}

fn aggregated(list: GroupDiscoveryList, found: &mut DiscoveryResult) {
    for group in list.items {
        for (place, version) in group.versions.into_iter().enumerate() {
            if version.freshness == "Stale" {
                let name = format!("{}/{}", group.metadata.name, version.version);
                let why = format!("stale GroupVersion discovery: {name}");
                found.failed.insert(name, why);
                continue;
            }
            for resource in version.resources {
                found.resources.push(ApiResource {
                    gvr: Gvr::new(group.metadata.name.clone(), version.version.clone(), resource.resource),
                    kind: resource.response_kind.kind,
                    namespaced: resource.scope == "Namespaced",
                    verbs: resource.verbs,
                    subresources: resource.subresources.into_iter().map(|s| s.subresource).collect(),
                    preferred: place == 0,
                });
            }
        }
    }
}

#[derive(Deserialize)]
struct GroupDiscoveryList {
    #[serde(default)]
    items: Vec<GroupDiscovery>,
}

#[derive(Deserialize)]
struct GroupDiscovery {
    #[serde(default)]
    metadata: GroupMetadata,
    #[serde(default)]
    versions: Vec<VersionDiscovery>,
}

#[derive(Default, Deserialize)]
struct GroupMetadata {
    #[serde(default)]
    name: String,
}

#[derive(Deserialize)]
struct VersionDiscovery {
    version: String,
    #[serde(default)]
    freshness: String,
    #[serde(default)]
    resources: Vec<ResourceDiscovery>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ResourceDiscovery {
    resource: String,
    #[serde(default)]
    response_kind: KindDiscovery,
    #[serde(default)]
    scope: String,
    #[serde(default)]
    verbs: Vec<String>,
    #[serde(default)]
    subresources: Vec<SubresourceDiscovery>,
}

#[derive(Default, Deserialize)]
struct KindDiscovery {
    #[serde(default)]
    kind: String,
}

#[derive(Deserialize)]
struct SubresourceDiscovery {
    subresource: String,
}

/// Decodes both `APIVersions` (of `/api`) and `APIGroupList` (of `/apis`).
#[derive(Deserialize)]
struct Groups {
    #[serde(default)]
    versions: Vec<String>,
    #[serde(default)]
    groups: Vec<Group>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Group {
    #[serde(default)]
    versions: Vec<GroupVersion>,
    #[serde(default)]
    preferred_version: GroupVersion,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct GroupVersion {
    #[serde(default)]
    group_version: String,
}

#[derive(Deserialize)]
struct Resources {
    #[serde(default)]
    resources: Vec<LegacyResource>,
}

#[derive(Deserialize)]
struct LegacyResource {
    name: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    namespaced: bool,
    #[serde(default)]
    verbs: Vec<String>,
}
