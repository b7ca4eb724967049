//! The mixed-version proxy (KEP-4020, upstream's `util/peerproxy`). Peer API servers may run another release
//! or `--runtime-config`. Resources that only they serve appear in this server's aggregated discovery, and
//! requests for them are proxied to a peer.
//!
//! Peers are identified by their Leases, their addresses come from the store ([`identity`]), and their
//! resources from their discovery. None of this runs without `--peer-ca-file`.
//!
//! **Invariant.** A request is proxied at most once, and only for a resource that is not served locally. A
//! peer's resources are remembered as long as its Lease exists: a 404 would tell the garbage collector that
//! the objects are gone.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use apimachinery::status::Status;
use client::Backoff;
use etcd::{Watch, WatchStream};
use http::{HeaderMap, HeaderValue, Request, Response};
use ordered::CollectOrdered;
use tasks::{Finished, Tasks};
use tokio_util::sync::DropGuard;
use tree::{List, Value, json};

use super::{
    controller, discovery,
    documents::{self, DocumentRequest},
    merge::{self, items, name_of_group, text},
};
use crate::apiservices::{peers::Peers, service::GroupVersion};
use crate::body::Body;
use crate::connection::Address;
use crate::request::{Query, RequestInfo, UserInfo};
use crate::state::{ApiServer, identity};

/// Marks a proxied request. A client that sets it only prevents its own request from being proxied.
const PASSED_ON: &str = "x-kubernetes-peer-proxied";
/// A server that does not know this profile returns only its local discovery anyway.
const OWN_DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList;profile=nopeer,\
    application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
/// Initial and maximum retry delay for a peer that does not respond.
const RETRY: Duration = Duration::from_millis(50);
const LONGEST_RETRY: Duration = Duration::from_secs(4);
/// Refresh interval for a peer that responds: it may have listed a custom resource just as that was deleted.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

impl Peers {
    /// Adds what the peers serve to the `APIGroupDiscoveryList` of `/apis`.
    pub(crate) fn add_to_aggregated(&self, server: &ApiServer, document: &mut Value) {
        let mut all = self.served().clone();
        all.values_mut().for_each(|groups| groups.retain(|group| !name_of_group(group).is_empty()));
        all.insert(identity::identity(&server.settings.hostname), items(&document["items"]).to_vec().into());
        let all: Vec<&[Value]> = all.values().map(List::as_slice).collect();
        document["items"] = merge::groups(&all).into();
    }

    /// Finds a peer for a request whose resource is not served locally; `None` if no peer serves it.
    ///
    /// # Errors
    /// 503 if all peers that serve it are unavailable.
    pub(crate) fn locate(
        &self,
        server: &ApiServer,
        info: &RequestInfo,
        headers: &HeaderMap,
    ) -> Result<Option<Address>, Status> {
        let names: Vec<String> = self
            .served()
            .iter()
            .filter(|(_, groups)| has(groups, info))
            .map(|(name, _)| name.clone())
            .collect();
        if names.is_empty() || headers.get(PASSED_ON).is_some_and(|value| value == "true") {
            return Ok(None);
        }
        let mut there: Vec<Address> = names.iter().filter_map(|name| identity::peer(server, name)).collect();
        if there.is_empty() {
            return Err(Status::service_unavailable(
                "no API server that serves this resource can be reached",
            ));
        }
        let mut random = [0; 8];
        server.entropy.fill(&mut random);
        let at = usize::from_le_bytes(random) % there.len();
        Ok(Some(there.swap_remove(at)))
    }

    /// Proxies a request to the peer at `address`.
    pub(crate) async fn forward(
        &self,
        server: &Arc<ApiServer>,
        address: &Address,
        user: &UserInfo,
        info: &RequestInfo,
        query: &Query,
        mut request: Request<Body>,
    ) -> Response<Body> {
        request.headers_mut().insert(PASSED_ON, HeaderValue::from_static("true"));
        let connections = self.connections().clone();
        super::forward::forward_to(server, (&connections, address), user, info, query, request).await
    }
}

fn has(groups: &[Value], info: &RequestInfo) -> bool {
    let group = groups.iter().filter(|group| name_of_group(group) == info.api_group);
    let versions = group.flat_map(|group| items(&group["versions"]));
    let version = versions.filter(|version| version["version"] == info.api_version);
    version.flat_map(|version| items(&version["resources"])).any(|one| one["resource"] == info.resource)
}

/// Fetches each peer's discovery once before this server is ready. Until then it would return 404 for their
/// resources.
pub(crate) async fn discover_once(server: &ApiServer) {
    let Some(peers) = &server.peers else { return };
    let first = identity::others(server).into_keys().map(|name| async move {
        if let Ok(groups) = fetch(server, peers, &name).await {
            peers.served().insert(name, groups);
        }
    });
    let _ = tokio::time::timeout(documents::DISCOVERY_TIMEOUT, futures::future::join_all(first)).await;
}

/// Tracks the set of peers until shutdown.
pub(crate) async fn run_discovery(server: Arc<ApiServer>, tasks: Tasks) -> Finished {
    let Some(peers) = &server.peers else { return Finished };
    // Keyed by name and holder, because a restarted peer may serve other resources.
    let mut pollers: BTreeMap<(String, String), DropGuard> = BTreeMap::new();
    let mut stream = watch(&server);
    loop {
        let others = identity::others(&server);
        pollers.retain(|(name, holder), _| others.get(name) == Some(holder));
        peers.served().retain(|name, _| others.contains_key(name));
        for other in others {
            pollers.entry(other).or_insert_with_key(|(name, _)| {
                let (tasks, until) = tasks.scoped();
                tasks.job("peer", learn(server.clone(), name.clone()));
                until
            });
        }
        if !controller::wait_for_change(&mut stream).await {
            stream = watch(&server);
        }
    }
}

fn watch(server: &ApiServer) -> Option<WatchStream> {
    let store = server.storage.store();
    Some(store.watch(Watch::new(identity::leases()?).start_revision(store.revision() + 1)))
}

/// Keeps one peer's discovery up to date.
async fn learn(server: Arc<ApiServer>, name: String) {
    let Some(peers) = &server.peers else { return };
    let mut backoff = Backoff::new(RETRY, LONGEST_RETRY);
    let mut messages = String::new();
    loop {
        let pause = match fetch(&server, peers, &name).await {
            Ok(groups) => {
                peers.served().insert(name.clone(), groups);
                backoff.reset();
                messages.clear();
                REFRESH_INTERVAL
            }
            Err(why) => {
                // The Lease of a server that was killed stays for an hour or two.
                if why != messages {
                    tracing::warn!(peer = %name, %why, "failed to fetch a peer API server's discovery");
                    messages = why;
                }
                backoff.next(&*server.entropy)
            }
        };
        tokio::time::sleep(pause).await;
    }
}

async fn fetch(server: &ApiServer, peers: &Peers, name: &str) -> Result<List, String> {
    let address = identity::peer(server, name).ok_or("it has no address in the store")?;
    let connections = peers.connections().clone();
    let user = UserInfo::new("system:apiserver", &["system:authenticated"]);
    let mut shared = extension_versions(server);
    let mut groups = Vec::new();
    for path in ["/api", "/apis"] {
        let question =
            DocumentRequest { path, accept: OWN_DISCOVERY, tag: "", longest: documents::MAX_DISCOVERY_BYTES };
        let got = documents::fetch_document_at(
            &connections,
            &address,
            &user,
            question,
            documents::DISCOVERY_TIMEOUT,
        )
        .await?;
        if got.code != 200 {
            return Err(format!("{path}: status {}", got.code));
        }
        let list: Value = serde_json::from_slice(&got.body).map_err(|e| e.to_string())?;
        groups.extend_from_slice(items(&list["items"]));
    }
    // The peer may have seen a CRD before this server did.
    server.storage.store().linearizable().await.map_err(|e| e.to_string())?;
    shared.extend(extension_versions(server));
    Ok(built_in(&groups, &shared))
}

/// The versions of custom resources and extension servers. Every server reads these from the store, and a
/// peer's cached discovery would outlive them.
fn extension_versions(server: &ApiServer) -> BTreeSet<GroupVersion> {
    let services = server.aggregator.services(server.storage.store());
    let remote = services.iter().filter(|service| service.remote.is_some());
    let remote = remote.map(|one| (one.description.group.clone(), one.description.version.clone()));
    let custom = server.catalog.all();
    custom
        .iter()
        .map(|one| (String::from(&*one.group), String::from(&*one.version)))
        .chain(remote)
        .collect_set()
}

/// A peer's groups without these versions, and with known fields only.
fn built_in(groups: &[Value], without: &BTreeSet<GroupVersion>) -> List {
    let mut kept = List::new();
    for group in groups {
        let name = name_of_group(group);
        let mut versions = List::new();
        for entry in items(&group["versions"]) {
            let version = text(&entry["version"]);
            let resources: List = items(&entry["resources"]).iter().filter_map(discovery::resource).collect();
            if !resources.is_empty() && !without.contains(&(name.to_owned(), version.to_owned())) {
                versions.push(json!({"version": version, "resources": resources, "freshness": "Current"}));
            }
        }
        if !versions.is_empty() {
            kept.push(json!({"metadata": {"name": name}, "versions": versions}));
        }
    }
    kept
}
