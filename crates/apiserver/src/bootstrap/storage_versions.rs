//! The StorageVersionAPI feature (KEP-2339). Before a server writes a resource, it publishes its encoding
//! version in a StorageVersion, so that a migrator can tell whether all servers agree. The controller manager
//! removes the entries of servers that are gone.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use api::{
    apiserverinternal::v1alpha1::{ServerStorageVersion, StorageVersionStatus},
    meta::v1::Time,
};
use apimachinery::{gvk, schema::Resource, status::Status};
use futures::future::join_all;
use http::Method;
use jiff::Timestamp;
use tree::{Value, json};

use crate::crd;
use crate::request::{RequestInfo, UserInfo};
use crate::runtime_config::ServedResources;
use crate::state::{
    ApiServer, identity,
    loopback::{self, ensure, write_to},
};

pub const GATE: &str = "StorageVersionAPI";
const GROUP: &str = "internal.apiserver.k8s.io";

/// This server's entry for each resource that it serves and stores, by StorageVersion name.
fn entries(served: &ServedResources, id: &str) -> BTreeMap<String, ServerStorageVersion> {
    let mut out = BTreeMap::new();
    for resource in served.iter() {
        let Some(at) = &resource.storage else { continue };
        let alike: Vec<&Resource> = api::resources()
            .iter()
            .filter(|other| other.storage.as_ref().is_some_and(|other| other.prefix == at.prefix))
            .collect();
        // Events are in two groups but stored once, so only the first group gets an entry.
        if alike.iter().any(|other| served.has(other) && other.group < resource.group) {
            continue;
        }
        let own = alike.iter().filter(|other| served.has(other) && other.group == resource.group);
        let entry = ServerStorageVersion {
            api_server_id: id.to_owned(),
            encoding_version: gvk::api_version(&at.group, &at.version),
            decodable_versions: alike.iter().map(|other| other.api_version()).collect(),
            served_versions: Some(own.map(|other| other.api_version()).collect()),
        };
        let group: &str = if resource.group.is_empty() { "core" } else { &resource.group };
        out.insert(format!("{group}.{}", resource.plural), entry);
    }
    out
}

/// The StorageVersion with this entry added; `None` if it already has it.
fn plan(object: &Value, own: &ServerStorageVersion, now: Timestamp) -> Result<Option<Value>, tree::Error> {
    let before: Option<StorageVersionStatus> = tree::from_value(&object["status"])?;
    let before = before.unwrap_or_default();
    let mut servers = before.storage_versions.clone().unwrap_or_default();
    match servers.iter().position(|server| server.api_server_id == own.api_server_id) {
        Some(at) if servers[at] == *own => return Ok(None),
        Some(at) => servers[at] = own.clone(),
        None => servers.push(own.clone()),
    }
    let generation = object["metadata"]["generation"].as_i64();
    let mut new = object.clone();
    new["status"] =
        tree::to_value(kinds::apiserverinternal::with_servers(before, servers, generation, Time(now)))?;
    Ok(Some(new))
}

/// Adds this server to every StorageVersion, and then unblocks writes.
pub(super) async fn publish(server: &Arc<ApiServer>) -> Result<(), Status> {
    let versions = api::resource(GROUP, "v1alpha1", "storageversions").filter(|_| server.gates.enabled(GATE));
    let (Some(versions), Some(leases)) = (versions, api::resource("coordination.k8s.io", "v1", "leases"))
    else {
        return Ok(());
    };
    let id = identity::identity(&server.settings.hostname);
    if server.storage.get(leases, "kube-system", &id)?.is_none() {
        return Err(Status::internal(
            "this server has no Lease, so its storage versions would be garbage collected",
        ));
    }
    let entries = entries(&server.served, &id);
    let all = entries.iter().map(|(name, own)| publish_one(server, versions, name, own));
    join_all(all).await.into_iter().collect::<Result<(), Status>>()?;
    server.storage_versions_pending.store(false, Ordering::Release);
    Ok(())
}

async fn publish_one(
    server: &Arc<ApiServer>,
    versions: &Resource,
    name: &str,
    own: &ServerStorageVersion,
) -> Result<(), Status> {
    let empty =
        json!({"apiVersion": versions.api_version(), "kind": "StorageVersion", "metadata": {"name": name}});
    // Retry on conflicts with other servers and the garbage collector.
    for _ in 0..10 {
        ensure(server, None, &empty, loopback::leave).await?;
        let Some(object) = server.storage.read(versions, "", name)? else { continue };
        let Some(new) = plan(&object, own, server.clock.now()).map_err(Status::internal)? else {
            return Ok(());
        };
        match write_to(server, versions, "status", None, Method::PUT, &new).await {
            Err(status) if status.is_conflict() || status.is_not_found() => {}
            other => return other,
        }
    }
    Err(Status::internal(format_args!("writing StorageVersion {name}: too many conflicts")))
}

/// Rejects writes of built-in objects until [`publish`] finishes, except those that it needs itself. Deletes
/// are allowed, because a webhook or a full store may be what blocks it.
pub fn reject_until_published(
    resource: &Resource,
    info: &RequestInfo,
    user: &UserInfo,
) -> Result<(), Status> {
    let stores = matches!(&*info.verb, "create" | "update" | "patch")
        && resource.storage.is_some()
        && crd::of(resource).is_none();
    let is_needed = match (&*info.api_group, &*info.resource) {
        (GROUP, _) => true,
        ("coordination.k8s.io", "leases") => info.namespace == "kube-system",
        ("", "namespaces") => info.verb == "create" && user.name == UserInfo::loopback().name,
        _ => false,
    };
    if !stores || is_needed {
        return Ok(());
    }
    let name = resource.qualified();
    Err(Status::service_unavailable(format!(
        "wait for storage version registration to complete for resource: {name}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are those of upstream's server.
    #[test]
    fn what_a_server_says() {
        let all = entries(&ServedResources::default(), "a");
        let check = |name: &str, encoding: &str, decodable: &str, served: &str| {
            let entry = &all[name];
            assert_eq!(entry.encoding_version, encoding);
            assert_eq!(entry.decodable_versions.join(" "), decodable);
            assert_eq!(entry.served_versions.clone().unwrap().join(" "), served);
        };
        check("core.nodes", "v1", "v1", "v1");
        check("core.events", "v1", "v1 events.k8s.io/v1", "v1");
        let both = "autoscaling/v2 autoscaling/v1";
        check("autoscaling.horizontalpodautoscalers", "autoscaling/v2", both, both);
        for name in ["events.k8s.io.events", "core.bindings", "coordination.k8s.io.leasecandidates"] {
            assert!(!all.contains_key(name), "{name}");
        }
    }

    #[test]
    fn a_server_changes_its_own_entry_only() {
        let entry = |id: &str, version: &str| ServerStorageVersion {
            api_server_id: id.to_owned(),
            encoding_version: version.to_owned(),
            decodable_versions: vec![version.to_owned()],
            served_versions: None,
        };
        let now = Timestamp::UNIX_EPOCH;
        let mut object = json!({"metadata": {}});
        for (id, version, count, common) in
            [("a", "v1", 1, Some("v1")), ("b", "v2", 2, None), ("a", "v2", 2, Some("v2"))]
        {
            object = plan(&object, &entry(id, version), now).unwrap().unwrap();
            assert_eq!(object["status"]["storageVersions"].as_array().unwrap().len(), count);
            assert_eq!(object["status"]["commonEncodingVersion"].as_str(), common);
            assert_eq!(plan(&object, &entry(id, version), now).unwrap(), None);
        }
    }
}
