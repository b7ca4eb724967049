//! Bootstrap: the objects that every cluster starts with, and that are recreated if deleted. These are the
//! system namespaces, the RBAC policy, the `kubernetes` Service and its endpoints, priority classes and flow
//! schemas.
//!
//! [`run`] creates them through the normal request path. A background task then watches the few objects that
//! must always exist, until shutdown. ClusterRoles are aggregated once, so that `admin` works from the first
//! request; after that the controller does it.
//!
//! **Invariant.** No webhook can keep the server of an existing cluster from starting: rejected writes are
//! retried.

pub mod crd_controller;
mod elections;
pub(crate) mod flow_control;
pub mod policy;
pub(crate) mod presence;
pub mod reconcile;
pub(crate) mod storage_versions;
mod system;
mod trust;

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use apimachinery::status::Status;
use client::Backoff;
use etcd::{KeyRange, Watch, WatchStream};
use futures::{
    FutureExt as _,
    future::{join_all, select_all},
};
use http::Method;
use ordered::CollectOrdered;
use tasks::Finished;
use tokio::time::{Instant, sleep_until};
use tree::json;

use crate::aggregator::peers;
use crate::registry::core::service::{addresses, repair};
use crate::state::{
    ApiServer,
    loopback::{apply, ensure, ensure_all, write},
};
use api::feature_gates::Gates;

/// Initial and maximum retry delay. Jitter can double it.
const RETRY: Duration = Duration::from_secs(1);
/// Retries before the server of a new cluster gives up.
const FIRST_RETRIES: u32 = 3;
const LONGEST_RETRY: Duration = Duration::from_secs(16);

/// Upstream's post-start hooks in order. Each has the duty that completes it (`None` if startup does) and the
/// feature gate that it requires.
const HOOKS: [(&str, Option<StartupTask>, Option<&str>); 31] = [
    ("start-apiserver-admission-initializer", Some(StartupTask::Catalog), None),
    ("generic-apiserver-start-informers", Some(StartupTask::Catalog), None),
    ("priority-and-fairness-filter", Some(StartupTask::Catalog), None),
    ("storage-object-count-tracker-hook", Some(StartupTask::Catalog), None),
    ("start-apiextensions-informers", Some(StartupTask::Catalog), None),
    ("start-apiextensions-controllers", None, None),
    ("crd-informer-synced", Some(StartupTask::Catalog), None),
    ("start-system-namespaces-controller", Some(StartupTask::Namespaces), None),
    (
        "peer-endpoint-reconciler-controller",
        Some(StartupTask::Objects),
        Some(crate::apiservices::peers::GATE),
    ),
    ("start-cluster-authentication-info-controller", Some(StartupTask::Objects), None),
    ("start-kube-apiserver-coordinated-leader-election-controller", None, Some(elections::GATE)),
    ("start-kube-apiserver-identity-lease-controller", None, None),
    ("start-kube-apiserver-identity-lease-garbage-collector", None, None),
    ("storage-readiness", Some(StartupTask::Namespaces), None),
    ("start-legacy-token-tracking-controller", Some(StartupTask::LegacyTokens), None),
    ("rbac/bootstrap-roles", Some(StartupTask::Roles), None),
    ("scheduling/bootstrap-system-priority-classes", Some(StartupTask::PriorityClasses), None),
    ("priority-and-fairness-config-producer", Some(StartupTask::FlowControl), None),
    ("priority-and-fairness-config-consumer", Some(StartupTask::FlowSchemas), None),
    ("start-kubernetes-service-cidr-controller", Some(StartupTask::Objects), None),
    ("bootstrap-controller", Some(StartupTask::Objects), None),
    ("start-service-ip-repair-controllers", Some(StartupTask::Allocations), None),
    ("start-kube-aggregator-informers", Some(StartupTask::ApiServices), None),
    ("apiservice-status-local-available-controller", Some(StartupTask::ApiServices), None),
    ("apiservice-status-remote-available-controller", Some(StartupTask::ApiServices), None),
    ("apiservice-registration-controller", Some(StartupTask::ApiServices), None),
    ("apiservice-discovery-controller", Some(StartupTask::ApiServices), None),
    ("kube-apiserver-autoregistration", Some(StartupTask::ApiServices), None),
    (
        "built-in-resources-storage-version-updater",
        Some(StartupTask::StorageVersions),
        Some(storage_versions::GATE),
    ),
    ("apiservice-openapi-controller", Some(StartupTask::ApiServices), None),
    ("apiservice-openapiv3-controller", Some(StartupTask::ApiServices), None),
];

/// The startup duties, in order.
const START: [StartupTask; 11] = [
    StartupTask::Catalog,
    StartupTask::Namespaces,
    StartupTask::StorageVersions,
    StartupTask::Roles,
    StartupTask::PriorityClasses,
    StartupTask::FlowControl,
    StartupTask::FlowSchemas,
    StartupTask::LegacyTokens,
    StartupTask::Objects,
    StartupTask::ApiServices,
    StartupTask::Allocations,
];

/// The steps of [`run`], by the names of their health checks.
pub fn hooks(gates: &Gates) -> impl Iterator<Item = &'static str> {
    HOOKS.iter().filter(move |(.., gate)| gate.is_none_or(|gate| gates.enabled(gate))).map(|(name, ..)| *name)
}

/// Creates the bootstrap objects, marks the server ready, and spawns the tasks that maintain them.
///
/// In an existing cluster, a rejected write does not prevent startup: a webhook that is down may reject all
/// writes, and can only be restored or removed through this server. Rejected writes are retried in the
/// background.
///
/// # Errors
/// The first failed write, if the cluster is new or the store does not respond.
pub async fn run(server: &Arc<ApiServer>) -> Result<(), Status> {
    let done =
        |duty| server.finish_hooks(HOOKS.iter().filter(|(_, by, _)| *by == duty).map(|(name, ..)| *name));
    let namespaces = api::resource("", "v1", "namespaces");
    let has_run = namespaces.is_some_and(|namespaces| server.storage.has_any(namespaces, ""));
    // Start watching before the first read, so that no change is missed.
    let watches = watches(server);

    let mut due = BTreeSet::new();
    let mut presence = presence::Presence::default();
    for duty in START {
        if duty == StartupTask::StorageVersions && server.gates.enabled(storage_versions::GATE) {
            presence::introduce(server).await;
        }
        if duty == StartupTask::Objects {
            // Register before writing the endpoints, or another server would remove this one from them.
            presence.appear(server).await?;
        }
        if let Err(status) =
            with_retries(if has_run { 0 } else { FIRST_RETRIES }, || duty.carry_out(server)).await
        {
            if !has_run || crate::state::store_health::check(server).await.is_err() {
                return Err(status);
            }
            tracing::warn!(error = %status, ?duty, "failed to create the bootstrap objects; retrying");
            due.insert(duty);
        }
        done(Some(duty));
    }
    server.start_task("aggregator", crate::aggregator::controller::run);
    peers::discover_once(server).await;
    server.start_task("peer-discovery", peers::run_discovery);
    server.start_task("crds", crd_controller::run);
    if server.gates.enabled(elections::GATE) {
        // It releases its Lease at shutdown.
        let own = server.clone();
        server.tasks.graceful().restarting("elections", move |_| elections::run_elections(own.clone()));
    }
    done(None);
    server.ready.store(true, Ordering::Release);
    let mut first = Some((watches, due));
    server.start_task("bootstrap-objects", move |server, _| {
        let (watches, due) = first.take().unwrap_or_else(|| {
            let watches = self::watches(&server);
            let all = watches.iter().map(|(duty, _)| *duty).collect_set();
            (watches, all)
        });
        follow(server, watches, due)
    });
    // It ends when the server begins to shut down.
    server.start_task("registration", move |server, _| {
        std::mem::take(&mut presence).keep(server).map(|()| Finished)
    });
    server.start_task("service-ip-repair", |server, _| repair::run(server));
    Ok(())
}

/// Retries transient errors: a slow store, or other servers that create the same objects.
async fn with_retries<F: Future<Output = Result<(), Status>>>(
    retries: u32,
    work: impl Fn() -> F,
) -> Result<(), Status> {
    for _ in 0..retries {
        match work().await {
            Err(status) if status.code >= 500 => tokio::time::sleep(RETRY).await,
            done => return done,
        }
    }
    work().await
}

/// Before shutdown, removes this server from the `kubernetes` Service and from the peers.
///
/// # Errors
/// If the store or admission rejects a write.
pub async fn leave(server: &Arc<ApiServer>) -> Result<(), Status> {
    server.begin_shutdown();
    presence::disappear(server).await
}

/// Reconciles the objects that must not be deleted or changed. A failure in one part does not block the
/// others.
async fn keep(server: &Arc<ApiServer>) -> Result<(), Status> {
    let namespaces = ensure_all(server, system::namespaces(), crate::state::loopback::leave).await;
    namespaces
        .and(keep_service_cidr(server).await)
        .and(keep_endpoints(server).await)
        .and(keep_trust(server).await)
}

async fn keep_service_cidr(server: &Arc<ApiServer>) -> Result<(), Status> {
    ensure_all(server, system::service_cidr(server), reconcile::service_cidr).await?;
    if let (Some((cidr, ready)), Some((_, cidrs))) =
        (system::ready_service_cidr(server), addresses::resources())
    {
        let status = json!({"status": {"conditions": [ready]}});
        apply(server, cidrs, "status", "kubernetes-service-cidr-controller", &cidr, status).await?;
    }
    Ok(())
}

/// Publishes this server's trusted CAs for extension servers.
async fn keep_trust(server: &Arc<ApiServer>) -> Result<(), Status> {
    ensure_all(server, system::authentication(server), reconcile::contain).await
}

/// Points the `kubernetes` Service at every live server.
async fn keep_endpoints(server: &Arc<ApiServer>) -> Result<(), Status> {
    // A restarted server may have a new port. But two servers with different ports must not overwrite each
    // other forever.
    let starts =
        !server.has_published_port.load(Ordering::Acquire) && !server.terminating.load(Ordering::Acquire);
    let reconcile = if starts { reconcile::ports } else { crate::state::loopback::leave };
    match ensure_all(server, system::kubernetes_service(server), reconcile).await {
        // The Service CIDR is being changed. The Service keeps its IP until it is deleted.
        Err(status) if status.code == 422 => {
            tracing::warn!(error = %status, "cannot update the kubernetes Service; leaving it unchanged")
        }
        other => other?,
    }
    let reconcile = if starts { reconcile::endpoints } else { reconcile::addresses };
    match ensure_all(server, system::endpoints(server, starts), reconcile).await {
        // The advertised address is not valid for an endpoint (loopback). As upstream, the server runs
        // anyway.
        Err(status) if status.code == 422 => {
            tracing::warn!(error = %status, "cannot add this server to the endpoints of the kubernetes Service")
        }
        other => other?,
    }
    server.has_published_port.store(true, Ordering::Release);
    Ok(())
}

/// A startup task. Some run again whenever an event may have undone their work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum StartupTask {
    /// Runs first, because admission also looks up custom resources in the catalog.
    Catalog,
    Namespaces,
    /// Runs before other writes, which wait for it.
    StorageVersions,
    Roles,
    PriorityClasses,
    FlowControl,
    FlowSchemas,
    LegacyTokens,
    Objects,
    ApiServices,
    Allocations,
}

impl StartupTask {
    async fn carry_out(self, server: &Arc<ApiServer>) -> Result<(), Status> {
        match self {
            Self::Catalog => {
                server.catalog.catch_up();
                Ok(())
            }
            Self::Namespaces => ensure_all(server, system::namespaces(), crate::state::loopback::leave).await,
            Self::StorageVersions => storage_versions::publish(server).await,
            Self::Roles => {
                let (roles, bindings) =
                    policy::objects(&server.gates).into_iter().partition(|o| o.get("roleRef").is_none());
                let roles = ensure_all(server, roles, reconcile::role).await;
                let bindings = ensure_all(server, bindings, reconcile::binding).await;
                roles.and(bindings).and(sum_up_roles(server).await)
            }
            Self::PriorityClasses => {
                ensure_all(server, system::priority_classes(), crate::state::loopback::leave).await
            }
            Self::FlowControl => keep_flow_control(server).await,
            Self::FlowSchemas => judge_flow_schemas(server).await,
            Self::LegacyTokens => ensure_all(server, system::legacy_tokens(server), reconcile::since).await,
            Self::Objects => keep(server).await,
            Self::ApiServices => crate::aggregator::controller::register(server).await,
            Self::Allocations => repair::repair_once(server).await.map(drop),
        }
    }
}

fn watches(server: &ApiServer) -> Vec<(StartupTask, WatchStream)> {
    let store = server.storage.store();
    let from = store.revision() + 1;
    let resource = |group, plural| api::resource(group, "v1", plural);
    let whole = [
        (StartupTask::Objects, resource("", "namespaces")),
        (StartupTask::FlowSchemas, resource(flow_control::GROUP, "flowschemas")),
        (StartupTask::FlowSchemas, resource(flow_control::GROUP, "prioritylevelconfigurations")),
    ];
    let range = |(duty, resource): (StartupTask, Option<_>)| {
        Some((duty, crate::storage::range(resource?, "", None).ok()?))
    };
    let mut ranges: Vec<(StartupTask, KeyRange)> = whole.into_iter().filter_map(range).collect();
    let cidr = addresses::resources()
        .and_then(|(_, cidrs)| crate::storage::range(cidrs, "", Some(addresses::DEFAULT)).ok());
    ranges.extend(cidr.map(|range| (StartupTask::Objects, range)));
    for (group, plural) in [("", "services"), ("", "endpoints"), ("discovery.k8s.io", "endpointslices")] {
        let range = resource(group, plural)
            .and_then(|r| crate::storage::range(r, "default", Some("kubernetes")).ok());
        ranges.extend(range.map(|range| (StartupTask::Objects, range)));
    }
    for (duty, name) in
        [(StartupTask::Objects, trust::NAME), (StartupTask::LegacyTokens, system::LEGACY_TOKENS)]
    {
        let range =
            resource("", "configmaps").and_then(|r| crate::storage::range(r, "kube-system", Some(name)).ok());
        ranges.extend(range.map(|range| (duty, range)));
    }
    ranges.push((StartupTask::Objects, presence::range()));
    let watch = |(duty, range)| (duty, store.watch(Watch::new(range).start_revision(from)));
    ranges.into_iter().map(watch).collect()
}

/// Reconciles on changes until shutdown. A failed duty stays in `due`.
async fn follow(
    server: Arc<ApiServer>,
    mut watches: Vec<(StartupTask, WatchStream)>,
    mut due: BTreeSet<StartupTask>,
) {
    let mut backoff = Backoff::new(RETRY, LONGEST_RETRY);
    let mut retry = None;
    loop {
        if due.is_empty() {
            backoff.reset();
            retry = None;
        } else if retry.is_none_or(|at| at <= Instant::now()) {
            // An attempt triggered by an event neither postpones the next retry nor increases the backoff.
            retry = Some(Instant::now() + backoff.next(&*server.entropy));
        }
        let next = select_all(watches.iter_mut().map(|(duty, watch)| {
            let duty = *duty;
            watch.next().map(move |event| (duty, event)).boxed()
        }));
        let broken = tokio::select! {
            biased;
            () = server.shutdown.cancelled() => return,
            ((duty, event), ..) = next => {
                due.insert(duty);
                !matches!(event, Some(Ok(_)))
            }
            () = sleep_until(retry.unwrap_or_else(Instant::now)), if retry.is_some() => false,
        };
        if broken {
            // The watch fell far behind, or the store is stopping and shutdown follows.
            tokio::time::sleep(RETRY).await;
            watches = self::watches(&server);
            due.extend(watches.iter().map(|(duty, _)| *duty));
        }
        // Drain pending events, so that one pass handles them all.
        for (duty, watch) in &mut watches {
            while let Some(Some(Ok(_))) = watch.next().now_or_never() {
                due.insert(*duty);
            }
        }
        for duty in std::mem::take(&mut due) {
            if let Err(status) = duty.carry_out(&server).await {
                if server.shutdown.is_cancelled() {
                    return;
                }
                tracing::warn!(error = %status, "failed to reconcile the bootstrap objects");
                due.insert(duty);
            }
        }
    }
}

/// Updates the rules of aggregated ClusterRoles that are out of date.
async fn sum_up_roles(server: &Arc<ApiServer>) -> Result<(), Status> {
    let Some(resource) = api::resource(policy::GROUP, "v1", "clusterroles") else { return Ok(()) };
    let roles = server.storage.read_all(resource, "");
    for role in reconcile::aggregate(&roles) {
        // Write as the controller does, so that it finds nothing left to do.
        let rules = json!({"rules": role["rules"]});
        apply(server, resource, "", "clusterrole-aggregation-controller", &role, rules).await?;
    }
    Ok(())
}

/// Ensures this release's default flow schemas and priority levels, and deletes obsolete ones.
async fn keep_flow_control(server: &Arc<ApiServer>) -> Result<(), Status> {
    let defaults = flow_control::objects();
    let produce = |object| ensure(server, Some(flow_control::PRODUCER), object, reconcile::automatic);
    join_all(defaults.iter().map(produce)).await.into_iter().collect::<Result<(), _>>()?;
    for plural in ["flowschemas", "prioritylevelconfigurations"] {
        let Some(resource) = api::resource(flow_control::GROUP, "v1", plural) else { continue };
        for object in server.storage.read_all(resource, "") {
            if !flow_control::is_obsolete(&object, &resource.kind, &defaults) {
                continue;
            }
            match write(server, resource, Method::DELETE, &object).await {
                // A concurrent write won. The next pass checks again.
                Err(status) if status.is_conflict() || status.is_not_found() => {}
                other => other?,
            }
        }
    }
    Ok(())
}

/// Updates the `Dangling` condition of flow schemas.
async fn judge_flow_schemas(server: &Arc<ApiServer>) -> Result<(), Status> {
    let resource = |plural| api::resource(flow_control::GROUP, "v1", plural);
    let (Some(schemas), Some(levels)) = (resource("flowschemas"), resource("prioritylevelconfigurations"))
    else {
        return Ok(());
    };
    let all = |resource| server.storage.read_all(resource, "");
    let now = apimachinery::time::format(server.clock.now());
    let levels = all(levels);
    for schema in all(schemas) {
        if let Some(dangling) = flow_control::dangling_condition(&schema, &levels, &now) {
            let status = json!({"status": {"conditions": [dangling]}});
            apply(server, schemas, "status", flow_control::CONSUMER, &schema, status).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_what_may_pass_is_tried_again() {
        for (codes, expect) in [(&[500, 504][..], None), (&[403], Some(403)), (&[500, 500, 503], Some(503))] {
            let codes = std::cell::RefCell::new(codes.iter());
            let work = || async {
                codes.borrow_mut().next().map_or(Ok(()), |code| Err(Status::failure(*code, "", "")))
            };
            assert_eq!(with_retries(2, work).await.err().map(|status| status.code), expect);
        }
    }
}
