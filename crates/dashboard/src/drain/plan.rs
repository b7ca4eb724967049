//! Which pods a drain evicts, and what the user is warned of.

use std::collections::{BTreeSet, HashSet};

use apimachinery::fields::Selector;
use client::{Gvr, ListParams};
use drain::{LookupFailure, PodFilter, has_local_data, is_unmanaged};
use ordered::CollectOrdered;
use tree::{Value, json};

use crate::forward::Api;
use crate::response::Result;

/// The dialog's warnings take the place of kubectl's flags.
pub const FILTER: PodFilter =
    PodFilter { force: true, ignore_daemon_sets: true, delete_empty_dir_data: true, skip_after_seconds: 0 };

pub fn metadata<'a>(pod: &'a Value, field: &str) -> &'a str {
    pod["metadata"][field].as_str().unwrap_or_default()
}

pub fn name_of(pod: &Value) -> String {
    format!("{}/{}", metadata(pod, "namespace"), metadata(pod, "name"))
}

pub async fn pods_to_evict(api: &Api, node: &str) -> Result<Vec<Value>> {
    let on_node = ListParams::fields(Selector::equals("spec.nodeName", node).to_string());
    let pods = api.client.dynamic(&Gvr::new("", "v1", "pods")).list("", &on_node).await?.items;
    // The filter cannot wait for a request, so a first pass finds the DaemonSets that it asks for.
    let mut owners = BTreeSet::new();
    FILTER.plan(pods.clone(), 0, &mut |namespace, name| {
        owners.insert((namespace.to_owned(), name.to_owned()));
        Ok(())
    });
    let daemon_sets = api.client.dynamic(&Gvr::new("apps", "v1", "daemonsets"));
    let mut deleted = BTreeSet::new();
    for owner in owners {
        match daemon_sets.get_metadata(&owner.0, &owner.1).await {
            Err(error) if error.is_not_found() => drop(deleted.insert(owner)),
            // A DaemonSet that the user may not read is taken to exist.
            Err(error) if !error.is_forbidden() => return Err(error.into()),
            _ => {}
        }
    }
    let mut find = |namespace: &str, name: &str| match deleted.contains(&(namespace.into(), name.into())) {
        true => Err(LookupFailure { not_found: true, message: String::new() }),
        false => Ok(()),
    };
    Ok(FILTER.plan(pods, 0, &mut find).pods)
}

/// A pod that has arrived since the dialog opened is evicted only if the dialog would not have warned of it.
pub fn may_evict(pod: &Value, confirmed_uids: &HashSet<String>) -> bool {
    confirmed_uids.contains(metadata(pod, "uid")) || !(is_unmanaged(pod) || has_local_data(pod))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flat_map(|list| list.iter())
}

/// As `NAMESPACE/NAME`.
fn claims_of(pod: &Value) -> impl Iterator<Item = String> {
    let names =
        items(&pod["spec"]["volumes"]).filter_map(|it| it["persistentVolumeClaim"]["claimName"].as_str());
    names.map(|name| format!("{}/{name}", metadata(pod, "namespace")))
}

/// The claim of a volume that only one machine can use.
fn local_claim(volume: &Value) -> Option<String> {
    let names_one_machine = |requirement: &Value| {
        ["kubernetes.io/hostname", "metadata.name"].iter().any(|key| requirement["key"] == *key)
            && requirement["operator"] == "In"
            && items(&requirement["values"]).count() == 1
    };
    let terms = Vec::from_iter(items(&volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"]));
    let [term] = terms[..] else { return None };
    let claim = &volume["spec"]["claimRef"];
    items(&term["matchExpressions"]).chain(items(&term["matchFields"])).find(|it| names_one_machine(it))?;
    Some(format!("{}/{}", claim["namespace"].as_str()?, claim["name"].as_str()?))
}

/// The claims whose pods cannot start on another node. There are none for a user who may not list volumes.
pub async fn local_claims(api: &Api, pods: &[Value]) -> Result<BTreeSet<String>> {
    if pods.iter().flat_map(claims_of).next().is_none() {
        return Ok(BTreeSet::new());
    }
    match api.client.dynamic(&Gvr::new("", "v1", "persistentvolumes")).list("", &ListParams::default()).await
    {
        Err(error) if error.is_forbidden() => Ok(BTreeSet::new()),
        volumes => Ok(volumes?.items.iter().filter_map(local_claim).collect_set()),
    }
}

/// The plan for the dialog.
pub fn describe(pods: &[Value], local_claims: &BTreeSet<String>) -> Value {
    let describe = |pod: &Value| {
        json!({
            "name": name_of(pod),
            "uid": metadata(pod, "uid"),
            "isUnmanaged": is_unmanaged(pod),
            "hasLocalData": has_local_data(pod),
            "hasLocalVolume": claims_of(pod).any(|claim| local_claims.contains(&claim)),
        })
    };
    pods.iter().map(describe).collect()
}
