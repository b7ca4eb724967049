//! Registration of this API server among the others that share its store.
//!
//! Each server keeps its address under `/registry/masterleases` (upstream's lease endpoint reconciler), and
//! these addresses are the endpoints of the `kubernetes` Service. Each also has an identity Lease in
//! `kube-system`, and its peer address under `/registry/peerserverleases` (KEP-4020).
//!
//! The addresses are attached to a store lease, so they expire 15 seconds after a server crashes.

use std::{
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use apimachinery::status::Status;
use etcd::{KeyRange, Put, Range};
use http::Method;
use jiff::{SignedDuration, Timestamp};
use ordered::StableSort;
use tree::{Value, json};

use super::{reconcile, write};
use crate::authentication::legacy_token;
use crate::state::{
    ApiServer,
    identity::{IDENTITY, IDENTITY_LABEL, PEERS, identity},
    loopback::ensure,
};
use crate::{meta, storage};

/// Key prefix; the address follows.
const ADDRESSES: &str = "/registry/masterleases/";
/// Seconds after which an address expires unless it is renewed.
const TTL: i64 = 15;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The interval in heartbeats at which the Lease and the bootstrap objects are checked.
const CHECK: u64 = 6;
/// The Lease is valid for an hour, and its renewals are synced. Upstream renews it every ten seconds.
const RENEW_AFTER: SignedDuration = SignedDuration::from_mins(20);
const IDENTITY_SECONDS: i64 = 3600;
/// The interval in heartbeats at which modified StorageVersions are repaired: ten minutes.
const PUBLISH: u64 = 60;
/// The interval in heartbeats at which expired server Leases are deleted: one hour.
const COLLECT: u64 = 360;
/// Timeout for deleting the Lease at shutdown, in case the store or a webhook does not respond.
const RESIGN: Duration = Duration::from_secs(3);

/// The key range of the servers' addresses.
pub fn range() -> KeyRange {
    KeyRange::prefix(ADDRESSES)
}

/// The sorted addresses of all live servers. This server's is included only if the store has it: servers with
/// different views would overwrite each other's endpoints in a tight loop.
pub fn addresses(server: &ApiServer) -> Vec<IpAddr> {
    let found = server.storage.store().range(&Range::prefix(ADDRESSES));
    let kvs = found.map(|found| found.kvs).unwrap_or_default();
    let name = |key: &[u8]| std::str::from_utf8(key).ok()?.strip_prefix(ADDRESSES)?.parse::<IpAddr>().ok();
    let mut out: Vec<IpAddr> = kvs.iter().filter_map(|kv| name(&kv.key)).collect();
    // Sort as strings, as upstream does.
    out.stable_sort_by_key(IpAddr::to_string);
    out.dedup();
    out
}

/// Keeps this server registered as live.
#[derive(Default)]
pub struct Presence {
    /// The ID of the store lease; 0 if there is none yet.
    lease: i64,
}

impl Presence {
    /// Writes this server's address and Lease. A rejected write is retried at the next renewal: a full store
    /// rejects both, and a running server is needed to delete objects.
    pub async fn appear(&mut self, server: &Arc<ApiServer>) -> Result<(), Status> {
        if let Err(status) = self.keep_address(server).await {
            if crate::state::store_health::check(server).await.is_err() {
                return Err(status);
            }
            tracing::warn!(error = %status, "failed to write this server's address");
        }
        introduce(server).await;
        Ok(())
    }

    /// Renews the registration until shutdown. The address is renewed independently, because a webhook may
    /// delay the other writes for longer than its TTL.
    pub async fn keep(mut self, server: Arc<ApiServer>) {
        let address = async {
            while next_beat(&server).await {
                warn(self.keep_address(&server).await);
            }
        };
        let rest = async {
            let mut beat = 0_u64;
            while next_beat(&server).await {
                beat += 1;
                note_legacy_tokens(&server).await;
                if beat.is_multiple_of(CHECK) {
                    warn(renew(&server).await);
                    // A CA may have been reloaded or have expired.
                    warn(super::keep_trust(&server).await);
                    // Periodically rather than on each change, or servers of two versions would fight
                    // forever.
                    warn(super::StartupTask::FlowControl.carry_out(&server).await);
                }
                if beat.is_multiple_of(PUBLISH) {
                    warn(super::storage_versions::publish(&server).await);
                }
                if beat.is_multiple_of(COLLECT) {
                    warn(collect(&server).await);
                }
            }
        };
        tokio::join!(address, rest);
    }

    async fn keep_address(&mut self, server: &ApiServer) -> Result<(), Status> {
        let entries = entries(server);
        if entries.is_empty() {
            return Ok(());
        }
        let store = server.storage.store();
        if self.lease != 0 && entries.iter().all(|(key, _)| store.get(key.as_bytes()).is_some()) {
            match store.lease_keep_alive(self.lease).await {
                Ok(_) => return Ok(()),
                Err(error) => tracing::info!(%error, "the lease of this server's address was lost"),
            }
        }
        let failed = |error: etcd::Error| storage::store_error(&error);
        self.lease = store.lease_grant(0, TTL).await.map_err(failed)?.id;
        let resource =
            api::resource("", "v1", "endpoints").ok_or_else(|| Status::internal("no endpoints"))?;
        for (key, mut object) in entries {
            let value = storage::encode(resource, &mut object)?;
            let put = Put::new(key, value).lease(self.lease);
            store.put(put).await.map_err(failed)?;
        }
        Ok(())
    }
}

/// This server's address keys, with their Endpoints. They share one store lease, and only that is renewed.
fn entries(server: &ApiServer) -> Vec<(String, Value)> {
    let settings = &server.settings;
    let endpoints = |metadata: Value, subset: Value| json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": metadata, "subsets": [subset]});
    let mut entries = Vec::new();
    if let Some((address, _)) = settings.advertise.filter(|_| settings.publish_endpoints) {
        let subset = json!({"addresses": [{"ip": address.to_string()}]});
        entries.push((format!("{ADDRESSES}{address}"), endpoints(json!({}), subset)));
    }
    if let Some(address) = &settings.peer_address {
        let name = identity(&settings.hostname);
        let subset = json!({"addresses": [{"ip": address.host}],
            "ports": [{"name": "https", "port": address.port, "protocol": "TCP"}]});
        entries.push((
            format!("{PEERS}{name}"),
            endpoints(json!({"labels": {"apiserverIdentity": name}}), subset),
        ));
    }
    entries
}

/// Waits for the next heartbeat. Returns false at shutdown.
async fn next_beat(server: &ApiServer) -> bool {
    let slept = server.shutdown.run_until_cancelled(tokio::time::sleep(HEARTBEAT_INTERVAL)).await;
    slept.is_some() && !server.terminating.load(Ordering::Acquire)
}

fn warn(done: Result<(), Status>) {
    if let Err(status) = done {
        tracing::warn!(error = %status, "failed to renew this server's registration");
    }
}

/// Writes only the Lease.
pub async fn introduce(server: &Arc<ApiServer>) {
    if let Err(status) = renew(server).await {
        tracing::warn!(error = %status, "failed to write this server's Lease");
    }
}

async fn renew(server: &Arc<ApiServer>) -> Result<(), Status> {
    let mut holder = server.lease_holder.lock().await;
    if server.terminating.load(Ordering::Acquire) {
        return Ok(());
    }
    if holder.is_empty() {
        *holder = format!("{}_{}", identity(&server.settings.hostname), meta::uid(&*server.entropy));
    }
    let now = server.clock.now();
    let stored = api::resource("coordination.k8s.io", "v1", "leases").and_then(|leases| {
        server.storage.read(leases, "kube-system", &identity(&server.settings.hostname)).ok()?
    });
    let renewed = stored.and_then(|stored| recent_renewal(&stored, &holder, now)).unwrap_or(now);
    let mut lease = lease(&server.settings.hostname, &holder, renewed);
    if let Some(address) = &server.settings.peer_address {
        lease["metadata"]["annotations"] =
            json!({"kubernetes.io/peer-advertise-address": address.authority()});
    }
    ensure(server, None, &lease, reconcile::contain).await
}

/// The `renewTime` of a Lease that `holder` need not renew yet.
fn recent_renewal(lease: &Value, holder: &str, now: Timestamp) -> Option<Timestamp> {
    let renewed = apimachinery::time::timestamp(lease["spec"]["renewTime"].as_str()?)?;
    let is_recent = (SignedDuration::ZERO..RENEW_AFTER).contains(&now.duration_since(renewed));
    (is_recent && lease["spec"]["holderIdentity"] == holder).then_some(renewed)
}

fn lease(hostname: &str, holder: &str, now: Timestamp) -> Value {
    json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": identity(hostname), "namespace": "kube-system",
            "labels": {IDENTITY_LABEL: IDENTITY, "kubernetes.io/hostname": hostname}},
        "spec": {"holderIdentity": holder, "leaseDurationSeconds": IDENTITY_SECONDS,
            "renewTime": now.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()},
    })
}

/// Deletes expired server Leases.
async fn collect(server: &Arc<ApiServer>) -> Result<(), Status> {
    let Some(resource) = api::resource("coordination.k8s.io", "v1", "leases") else { return Ok(()) };
    let now = server.clock.now();
    for lease in server.storage.read_all(resource, "kube-system") {
        if is_expired(&lease, now) {
            match write(server, resource, Method::DELETE, &lease).await {
                // Another server deleted it first, or its owner renewed it.
                Err(status) if status.is_not_found() || status.is_conflict() => {}
                other => other?,
            }
        }
    }
    Ok(())
}

fn is_expired(lease: &Value, now: Timestamp) -> bool {
    if lease["metadata"]["labels"][IDENTITY_LABEL] != IDENTITY {
        return false;
    }
    let renewed = lease["spec"]["renewTime"].as_str().and_then(apimachinery::time::timestamp);
    let seconds = lease["spec"]["leaseDurationSeconds"].as_i64();
    let (Some(renewed), Some(seconds)) = (renewed, seconds) else { return true };
    renewed.as_second().saturating_add(seconds) < now.as_second()
}

/// Records the date of last use on the Secrets of legacy tokens. One failed write does not block the others,
/// which the cleaner would otherwise consider unused.
async fn note_legacy_tokens(server: &Arc<ApiServer>) {
    let Some(verifier) = server.authenticator.service_accounts() else { return };
    for (namespace, name) in verifier.legacy_used.take() {
        warn(note_legacy_token(server, &namespace, &name).await);
    }
}

async fn note_legacy_token(server: &Arc<ApiServer>, namespace: &str, name: &str) -> Result<(), Status> {
    let Some(resource) = api::resource("", "v1", "secrets") else { return Ok(()) };
    let Some(mut secret) = server.storage.read(resource, namespace, name)? else { return Ok(()) };
    let today = server.clock.now().strftime("%Y-%m-%d").to_string();
    if secret["metadata"]["labels"][legacy_token::LAST_USED] == today.as_str() {
        return Ok(());
    }
    let metadata = meta::of(&mut secret);
    let labels = metadata.entry("labels").or_insert_with(|| json!({}));
    labels[legacy_token::LAST_USED] = today.as_str().into();
    match write(server, resource, Method::PUT, &secret).await {
        // The token's next use records it again.
        Err(status) if status.is_conflict() || status.is_not_found() => Ok(()),
        other => other,
    }
}

/// Deletes this server's addresses and Lease, before it stops serving.
pub async fn disappear(server: &Arc<ApiServer>) -> Result<(), Status> {
    let (for_clients, for_peers) =
        tokio::join!(withdraw(server), tokio::time::timeout(RESIGN, resign(server)));
    for_clients.and(for_peers.unwrap_or(Ok(())))
}

async fn withdraw(server: &Arc<ApiServer>) -> Result<(), Status> {
    let Some((address, _)) = server.settings.advertise.filter(|_| server.settings.publish_endpoints) else {
        return Ok(());
    };
    forget(server, format!("{ADDRESSES}{address}")).await?;
    super::keep_endpoints(server).await
}

/// Deletes the Lease. While it exists, peers expect this server back, and return 503 for resources that only
/// it served.
async fn resign(server: &Arc<ApiServer>) -> Result<(), Status> {
    let Some(resource) = api::resource("coordination.k8s.io", "v1", "leases") else { return Ok(()) };
    let (name, holder) = (identity(&server.settings.hostname), server.lease_holder.lock().await);
    let lease = server.storage.read(resource, "kube-system", &name)?;
    // A new server on this host may already hold the Lease.
    let Some(own) = lease.filter(|lease| lease["spec"]["holderIdentity"] == holder.as_str()) else {
        return Ok(());
    };
    if server.settings.peer_address.is_some() {
        forget(server, format!("{PEERS}{name}")).await?;
    }
    write(server, resource, Method::DELETE, &own).await
}

async fn forget(server: &ApiServer, key: String) -> Result<(), Status> {
    let deleted = server.storage.store().delete(KeyRange::key(key)).await;
    deleted.map(drop).map_err(|error| storage::store_error(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities() {
        // The Lease of upstream's server on a host of that name.
        assert_eq!(identity("vm"), "apiserver-wlv32tlttr4jl3gtroqexyxapa");
    }

    #[test]
    fn the_lease_is_renewed_after_a_third_of_its_duration() {
        let renewed: Timestamp = "2026-11-21T12:00:00.000123Z".parse().unwrap();
        let own = lease("node-a", "x", renewed);
        for (holder, seconds, is_kept) in
            [("x", 1199, true), ("x", 1200, false), ("x", -1, false), ("y", 0, false)]
        {
            let now = renewed + SignedDuration::from_secs(seconds);
            assert_eq!(recent_renewal(&own, holder, now), is_kept.then_some(renewed), "{holder} {seconds}");
        }
    }

    #[test]
    fn leases_of_the_gone() {
        let now: Timestamp = "2026-11-21T12:00:00Z".parse().unwrap();
        let own = lease("node-a", "x", now);
        assert_eq!(own["spec"]["renewTime"], "2026-11-21T12:00:00.000000Z");
        let later = |seconds| now + jiff::SignedDuration::from_secs(seconds);
        let mut other = own.clone();
        other["metadata"]["labels"] = json!({});
        for (lease, at, expect) in
            [(&own, later(3600), false), (&own, later(3601), true), (&other, later(9999), false)]
        {
            assert_eq!(is_expired(lease, at), expect);
        }
    }
}
