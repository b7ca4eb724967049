//! The other API servers of the cluster, which may be of another release or have another `--runtime-config`: what only they
//! serve is in the aggregated discovery here, and requests for it go on to one of them (KEP-4020, upstream's `util/peerproxy`).
//!
//! Their Leases say who they are, the store where ([`presence`]), their discovery what they serve. None of this runs
//! without `--peer-ca-file`.
//!
//! **Invariant.** A request goes on once at most, and only for a resource that is not served here. What a peer served is
//! remembered for as long as its Lease is there: a 404 would tell the garbage collector that the objects are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use apimachinery::status::Status;
use client::Backoff;
use etcd::{Watch, WatchStream};
use http::{HeaderMap, HeaderValue, Request, Response};
use rustls::client::ResolvesClientCert;
use tokio_util::sync::DropGuard;
use tree::{List, Value, json};

use super::documents::{self, Question};
use super::merge::{self, items, name_of_group, text};
use super::registration::GroupVersion;
use super::{discovery, follow};
use crate::bootstrap::presence;
use crate::connection::{Address, Server, Way, trust::Trust};
use crate::request::{Query, RequestInfo, UserInfo};
use crate::server::{ApiServer, Body};

pub const GATE: &str = "UnknownVersionInteroperabilityProxy";

/// On a request that has been passed on. A client that sets it only keeps its own request here.
const PASSED_ON: &str = "x-kubernetes-peer-proxied";
/// What every API server has in its certificate, whatever its address.
const NAME: &str = "kubernetes.default.svc";
/// A server that does not know the profile has only its own to tell.
const OWN_DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList;profile=nopeer,\
    application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
/// A peer that does not answer is asked again after this: at first, and at last.
const RETRY: Duration = Duration::from_millis(50);
const LONGEST_RETRY: Duration = Duration::from_secs(4);
/// And one that does, since it may have named a custom kind in the moment that this was deleted.
const FRESH: Duration = Duration::from_secs(300);

/// What a server is told about its peers.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// `--peer-ca-file`, PEM. Without it they find this server, but it does not ask them.
    pub authority: Option<String>,
    /// `--peer-advertise-ip` and `--peer-advertise-port`: where they find it, if not where clients do.
    pub advertise: Option<Address>,
}

/// Where the peers are told to find this server.
pub(crate) fn own_address(config: &crate::server::Config) -> Option<Address> {
    let of_clients = config.advertise.map(|(ip, port)| Address { host: ip.to_string(), port });
    config.peers.advertise.clone().or(of_clients).filter(|_| config.gates.enabled(GATE))
}

/// The way to the peers, and what they serve.
pub struct Peers {
    way: Way,
    identity: Option<Arc<dyn ResolvesClientCert>>,
    connections: Mutex<Arc<Server>>,
    /// By the name of its Lease, a peer's built-in groups in the aggregated form; the core group too.
    served: Mutex<BTreeMap<String, List>>,
}

fn connections(way: &Way, authority: &str, identity: Option<Arc<dyn ResolvesClientCert>>) -> Arc<Server> {
    let trust = Trust { authorities: authority.as_bytes(), anybody: false, identity };
    Arc::new(Server::new(way.clone(), NAME.to_owned(), &trust, true))
}

impl Peers {
    /// `None` if they are not to be asked.
    pub(crate) fn new(config: &crate::server::Config) -> Option<Self> {
        let authority = config.peers.authority.as_deref()?;
        let (way, identity) = (config.egress.control_plane.clone(), config.aggregator.identity.clone());
        let connections = Mutex::new(connections(&way, authority, identity.clone()));
        Some(Self { way, identity, connections, served: Mutex::default() })
    }

    /// From now on this authority vouches for peers.
    pub fn trust(&self, authority: &str) {
        *self.connections() = connections(&self.way, authority, self.identity.clone());
    }

    fn connections(&self) -> MutexGuard<'_, Arc<Server>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn served(&self) -> MutexGuard<'_, BTreeMap<String, List>> {
        self.served.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds what the peers serve to the `APIGroupDiscoveryList` of `/apis`.
    pub(crate) fn add_to_aggregated(&self, server: &ApiServer, document: &mut Value) {
        let mut all = self.served().clone();
        all.values_mut().for_each(|groups| groups.retain(|group| !name_of_group(group).is_empty()));
        all.insert(presence::identity(&server.settings.hostname), items(&document["items"]).to_vec().into());
        let all: Vec<&[Value]> = all.values().map(List::as_slice).collect();
        document["items"] = merge::groups(&all).into();
    }

    /// Where a request goes whose resource is not served here; `None`: nowhere.
    ///
    /// # Errors
    /// 503 if all who serve it are away.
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
        let mut there: Vec<Address> = names.iter().filter_map(|name| presence::peer(server, name)).collect();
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

    /// Lets the peer at `address` answer.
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
        super::forward::to(server, (&connections, address), user, info, query, request).await
    }
}

fn has(groups: &[Value], info: &RequestInfo) -> bool {
    let group = groups.iter().filter(|group| name_of_group(group) == info.api_group);
    let versions = group.flat_map(|group| items(&group["versions"]));
    let version = versions.filter(|version| version["version"] == info.api_version);
    version.flat_map(|version| items(&version["resources"])).any(|one| one["resource"] == info.resource)
}

/// Asks each peer once, before this server is ready: until then it would say 404 for what only they serve.
pub(crate) async fn meet(server: &ApiServer) {
    let Some(peers) = &server.peers else { return };
    let first = presence::others(server).into_keys().map(|name| async move {
        if let Ok(groups) = fetch(server, peers, &name).await {
            peers.served().insert(name, groups);
        }
    });
    let _ = tokio::time::timeout(documents::DISCOVERY, futures::future::join_all(first)).await;
}

/// Follows who the peers are, until the server ends.
pub(crate) async fn keep(server: Arc<ApiServer>) {
    let Some(peers) = &server.peers else { return };
    // By name and holder: one that has started anew may serve something else.
    let mut asked: BTreeMap<(String, String), DropGuard> = BTreeMap::new();
    let mut stream = watch(&server);
    loop {
        let others = presence::others(&server);
        asked.retain(|(name, holder), _| others.get(name) == Some(holder));
        peers.served().retain(|name, _| others.contains_key(name));
        for other in others {
            asked.entry(other).or_insert_with_key(|(name, _)| {
                let until = server.shutdown.child_token();
                tokio::spawn(until.clone().run_until_cancelled_owned(learn(server.clone(), name.clone())));
                until.drop_guard()
            });
        }
        let Some(good) = server.shutdown.run_until_cancelled(follow::woken(&mut stream)).await else {
            return;
        };
        if !good {
            stream = watch(&server);
        }
    }
}

fn watch(server: &ApiServer) -> Option<WatchStream> {
    let store = server.storage.store();
    Some(store.watch(Watch::new(presence::leases()?).start_revision(store.revision() + 1)))
}

/// Keeps what one peer serves at hand.
async fn learn(server: Arc<ApiServer>, name: String) {
    let Some(peers) = &server.peers else { return };
    let mut backoff = Backoff::new(RETRY, LONGEST_RETRY);
    let mut told = String::new();
    loop {
        let pause = match fetch(&server, peers, &name).await {
            Ok(groups) => {
                peers.served().insert(name.clone(), groups);
                backoff.reset();
                told.clear();
                FRESH
            }
            Err(why) => {
                // The Lease of a server that was killed stays for an hour or two.
                if why != told {
                    tracing::warn!(peer = %name, %why, "reading another API server's discovery");
                    told = why;
                }
                backoff.next(&*server.entropy)
            }
        };
        tokio::time::sleep(pause).await;
    }
}

async fn fetch(server: &ApiServer, peers: &Peers, name: &str) -> Result<List, String> {
    let address = presence::peer(server, name).ok_or("it has no address in the store")?;
    let connections = peers.connections().clone();
    let user = UserInfo::new("system:apiserver", &["system:authenticated"]);
    let mut shared = not_built_in(server);
    let mut groups = Vec::new();
    for path in ["/api", "/apis"] {
        let question =
            Question { path, accept: OWN_DISCOVERY, tag: "", longest: documents::LARGEST_DISCOVERY };
        let got = documents::ask_at(&connections, &address, &user, question, documents::DISCOVERY).await?;
        if got.code != 200 {
            return Err(format!("{path}: status {}", got.code));
        }
        let list: Value = serde_json::from_slice(&got.body).map_err(|e| e.to_string())?;
        groups.extend_from_slice(items(&list["items"]));
    }
    // It may have known of a definition sooner than this server.
    server.storage.store().linearizable().await.map_err(|e| e.to_string())?;
    shared.extend(not_built_in(server));
    Ok(built_in(&groups, &shared))
}

/// The versions of custom kinds and extension servers. Each server has them from the store, and a peer's word would outlast them.
fn not_built_in(server: &ApiServer) -> BTreeSet<GroupVersion> {
    let services = server.aggregator.services(server.storage.store());
    let remote = services.iter().filter(|service| service.remote.is_some());
    let remote = remote.map(|one| (one.description.group.clone(), one.description.version.clone()));
    let custom = server.catalog.all();
    custom.iter().map(|one| (String::from(&*one.group), String::from(&*one.version))).chain(remote).collect()
}

/// A peer's groups without these versions, and with nothing in them that does not belong there.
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
