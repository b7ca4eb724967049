//! Coordinated leader election (the CoordinatedLeaderElection feature, KEP-4355). Components register as
//! LeaseCandidates instead of racing for a Lease, and one API server assigns the Lease to the best candidate.

mod plan;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use apimachinery::{schema::Resource, status::Status};
use client::LeaderElector;
use futures::future::join_all;
use http::Method;
use kinds::check::text;
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use tree::Value;

use self::plan::Plan;
use super::write;
use crate::meta;
use crate::request::UserInfo;
use crate::state::ApiServer;

pub const GATE: &str = "CoordinatedLeaderElection";
const GROUP: &str = "coordination.k8s.io";

/// The polling interval for all elections. Nothing is watched: Leases expire without an event, and most Lease
/// changes are node heartbeats.
const ROUND: Duration = Duration::from_secs(1);
/// After a failed write, an election backs off for up to this many rounds.
const MAX_BACKOFF_ROUNDS: u64 = 5;
/// Expired candidates are deleted at this interval, in rounds.
const COLLECT: u64 = 1800;
/// Maximum concurrent pings. Flow control does not limit the server's own requests.
const MAX_CONCURRENT_PINGS: usize = 16;

/// Runs the elections whenever this server leads, until shutdown.
pub(super) async fn run_elections(server: Arc<ApiServer>) {
    let mut config = server.settings.coordinator.clone();
    config.identity = format!("{}_{}", server.settings.hostname, meta::uid(&*server.entropy));
    let client = server.client(UserInfo::loopback(), apimachinery::version::API_SERVER_AGENT);
    while !server.shutdown.is_cancelled() {
        let elector =
            LeaderElector::new(config.clone(), client.clone(), server.clock.clone(), server.entropy.clone());
        let own = server.clone();
        elector.run(server.shutdown.clone(), move |leading| lead(own, leading)).await;
    }
}

async fn lead(server: Arc<ApiServer>, leading: CancellationToken) {
    leading.run_until_cancelled(namespaces(&server)).await;
}

/// Runs one task per namespace with candidates. A ping response is valid for only a few seconds, so an
/// election that waited for many or slow writes of another namespace would never finish.
async fn namespaces(server: &Arc<ApiServer>) {
    let resources =
        (api::resource(GROUP, "v1beta1", "leasecandidates"), api::resource(GROUP, "v1", "leases"));
    let (Some(candidates), Some(leases)) = resources else { return };
    // Dropping the set aborts the tasks.
    let mut tasks = JoinSet::new();
    let mut running: BTreeMap<String, AbortHandle> = BTreeMap::new();
    for round in 0..u64::MAX {
        while tasks.try_join_next().is_some() {}
        running.retain(|_, task| !task.is_finished());
        for candidate in server.storage.cached_all(candidates, "") {
            let namespace = text(&candidate["metadata"], "namespace");
            running.entry(namespace.to_owned()).or_insert_with(|| {
                tasks.spawn(rounds(server.clone(), (candidates, leases), namespace.to_owned(), round))
            });
        }
        tokio::time::sleep(ROUND).await;
    }
}

/// Runs the elections of a namespace while it has candidates.
async fn rounds(
    server: Arc<ApiServer>,
    (candidates, leases): (&'static Resource, &'static Resource),
    namespace: String,
    first: u64,
) {
    let mut resting: BTreeSet<String> = BTreeSet::new();
    for round in first.. {
        if round.is_multiple_of(MAX_BACKOFF_ROUNDS) {
            resting.clear();
        }
        let all = server.storage.cached_all(candidates, &namespace);
        if all.is_empty() {
            return;
        }
        for (name, standing) in plan::elections(&all, server.clock.now()) {
            if !resting.contains(name)
                && has_failed(step(&server, (candidates, leases), (&namespace, name), &standing).await)
            {
                resting.insert(name.to_owned());
            }
            // Most steps never await anything, so yield explicitly.
            tokio::task::yield_now().await;
        }
        if round.is_multiple_of(COLLECT) {
            for candidate in &all {
                if plan::is_gone(candidate, server.clock.now()) {
                    has_failed(collect(&server, candidates, candidate).await);
                }
            }
        }
        tokio::time::sleep(ROUND).await;
    }
}

async fn step(
    server: &Arc<ApiServer>,
    (candidates, leases): (&Resource, &Resource),
    (namespace, name): (&str, &str),
    standing: &[&Value],
) -> Result<(), Status> {
    let lease = server.storage.read(leases, namespace, name)?;
    // Each write carries the resourceVersion that it was planned from, so it cannot overwrite a concurrent
    // renewal.
    match plan::plan(standing, lease.as_ref(), server.clock.now()) {
        Plan::Nothing => Ok(()),
        Plan::Ping(pings) => {
            for some in pings.chunks(MAX_CONCURRENT_PINGS) {
                let all = some.iter().map(|ping| write(server, candidates, Method::PUT, ping));
                join_all(all).await.into_iter().collect::<Result<(), Status>>()?;
            }
            Ok(())
        }
        Plan::Create(new) => write(server, leases, Method::POST, &new).await,
        Plan::Update(new) => write(server, leases, Method::PUT, &new).await,
    }
}

/// Deletes a candidate, unless it has just been renewed.
async fn collect(server: &Arc<ApiServer>, candidates: &Resource, candidate: &Value) -> Result<(), Status> {
    write(server, candidates, Method::DELETE, candidate).await
}

/// Logs a failure. A lost race is not one, because the next round sees the other write.
fn has_failed(done: Result<(), Status>) -> bool {
    let Err(status) = done else { return false };
    let is_race = status.is_conflict() || status.is_already_exists() || status.is_not_found();
    if !is_race {
        tracing::warn!(error = %status, "coordinated leader election failed for a Lease");
    }
    !is_race
}
