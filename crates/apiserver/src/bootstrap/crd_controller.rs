//! The CRD controller: maintains each CRD's status, and deletes the objects of a terminating CRD.
//!
//! `apiextensions::status` computes the status; this module watches the store and writes. Upstream's
//! counterparts are
//! `apiextensions-apiserver/pkg/controller/{status,establish,nonstructuralschema,apiapproval,finalizer}`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use apiextensions::status::{self, Deletion};
use apimachinery::{schema::Resource, status::Status};
use etcd::{KeyRange, Watch};
use futures::StreamExt as _;
use http::Method;
use ordered::CollectOrdered;
use tasks::Tasks;
use tree::Value;

use crate::options::DeleteOptions;
use crate::registry::{definition::FINALIZER, deletion::MAX_CONCURRENT_DELETIONS};
use crate::request::UserInfo;
use crate::state::{
    ApiServer,
    manager_conversions::Versions,
    scope::{Scope, Warnings},
};
use crate::{meta, storage};

/// Delay before a retry.
const RETRY: Duration = Duration::from_secs(1);
/// How often to check whether a CRD's objects are gone, and the timeout after which the status reports a
/// failure.
const CLEANUP_POLL_INTERVAL: Duration = Duration::from_millis(100);
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Each CRD's revision and object, without the schemas, which are most of its size.
#[derive(Default)]
struct CrdSummaries(BTreeMap<String, (i64, Value)>);

impl CrdSummaries {
    /// Syncs with the store. Watch events would lag, and a name that is taken would appear free meanwhile.
    fn catch_up(&mut self, server: &ApiServer, crds: &Resource) {
        let all = server.storage.all(crds, "");
        let there: BTreeSet<&str> = all.iter().map(|kv| storage::name_in(crds, &kv.key).1).collect_set();
        self.0.retain(|name, _| there.contains(name.as_str()));
        for kv in &all {
            let name = storage::name_in(crds, &kv.key).1;
            if self.0.get(name).is_none_or(|(revision, _)| *revision != kv.mod_revision)
                && let Ok(mut brief) = server.storage.decode(crds, kv)
            {
                brief["spec"]["versions"] = Value::Null;
                self.0.insert(name.to_owned(), (kv.mod_revision, brief));
            }
        }
    }

    fn definitions(&self) -> impl Iterator<Item = &Value> {
        self.0.values().map(|(_, brief)| brief)
    }

    /// The CRDs of a group whose names have not all been accepted.
    fn waiting(&self, group: &str) -> Vec<String> {
        let waits = |other: &&Value| {
            other["spec"]["group"] == group && !status::is_true(&other["status"], "NamesAccepted")
        };
        self.definitions().filter(waits).map(|other| meta::name(other).to_owned()).collect()
    }
}

/// Runs the controller until the server stops.
pub async fn run(server: Arc<ApiServer>, tasks: Tasks) {
    let crds = api::resource("apiextensions.k8s.io", "v1", "customresourcedefinitions");
    let Some((crds, prefix)) = crds.and_then(|crds| Some((crds, storage::prefix(crds, "").ok()?))) else {
        return;
    };
    let going = Arc::<Mutex<BTreeSet<String>>>::default();
    while !server.shutdown.is_cancelled() {
        let store = server.storage.store();
        let mut known = CrdSummaries::default();
        let from = store.published() + 1;
        let mut stream = store.watch(Watch::new(KeyRange::prefix(prefix.clone())).start_revision(from));
        known.catch_up(&server, crds);
        let mut again: BTreeSet<String> = known.0.keys().cloned().collect_set();
        loop {
            let todo = std::mem::take(&mut again);
            for name in server.metrics.crd_queue.measure(todo.into_iter()) {
                if let Err(error) = sync_crd(&server, crds, &name, &mut known, &going, &tasks).await {
                    tracing::warn!(name, %error, "failed to update the status of a CRD");
                    again.insert(name);
                }
            }
            // Each served group version gets an APIService.
            let shown = server.catalog.all();
            let versions = shown.iter().map(|r| (r.group.to_string(), r.version.to_string()));
            server.aggregator.serve_custom(versions.collect_set());
            let wait = if again.is_empty() { Duration::MAX } else { RETRY };
            let next = tokio::select! {
                biased;
                () = server.shutdown.cancelled() => return,
                next = stream.next() => next,
                () = tokio::time::sleep(wait) => continue,
            };
            let Some(Ok(batch)) = next else { break };
            known.catch_up(&server, crds);
            for event in &batch.events {
                let name = storage::name_in(crds, &event.kv.key).1;
                again.insert(name.to_owned());
                // This CRD may have released a name.
                again.extend(known.waiting(name.split_once('.').unwrap_or_default().1));
            }
        }
        // The watch fell too far behind, or the store is stopping and shutdown follows.
        tokio::time::sleep(RETRY).await;
    }
}

async fn sync_crd(
    server: &Arc<ApiServer>,
    crds: &'static Resource,
    name: &str,
    known: &mut CrdSummaries,
    going: &Arc<Mutex<BTreeSet<String>>>,
    tasks: &Tasks,
) -> Result<(), Status> {
    let Some(mut definition) = server.storage.read(crds, "", name)? else { return Ok(()) };
    let now = apimachinery::time::format(server.clock.now());
    let bad_bundle = kinds::apiextensions::has_bad_bundle(&definition);
    // A CRD whose names are all accepted needs no conflict check. At startup that is nearly every CRD, and
    // checking would be quadratic.
    if definition["spec"]["names"] != definition["status"]["acceptedNames"] {
        known.catch_up(server, crds);
    }
    if let Some(status) = status::plan(&definition, known.definitions(), bad_bundle, &now) {
        definition["status"] = status;
        match put_status(server, &definition).await {
            // A concurrent write won. Its event triggers another sync.
            Err(status) if status.is_conflict() || status.is_not_found() => return Ok(()),
            other => definition = other?,
        }
    }
    let uid = meta::text(&definition, "uid");
    if waits_for_us(&definition)
        && going.lock().unwrap_or_else(PoisonError::into_inner).insert(uid.to_owned())
    {
        let cleanup = Cleanup { server: server.clone(), crds, name: name.to_owned(), uid: uid.to_owned() };
        tasks.job("cleanup", cleanup.run(going.clone()));
    }
    Ok(())
}

fn waits_for_us(definition: &Value) -> bool {
    meta::is_being_deleted(definition) && meta::finalizers(definition).contains(&FINALIZER)
}

async fn put_status(server: &Arc<ApiServer>, definition: &Value) -> Result<Value, Status> {
    let name = meta::name(definition);
    let path = format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}/status");
    server.call(UserInfo::loopback(), Method::PUT, &path, Some(definition)).await
}

/// Deletes every object of one CRD, then removes the finalizer.
struct Cleanup {
    server: Arc<ApiServer>,
    crds: &'static Resource,
    name: String,
    uid: String,
}

impl Cleanup {
    /// `going` holds the UIDs of the CRDs whose cleanup is running.
    async fn run(self, going: Arc<Mutex<BTreeSet<String>>>) {
        while let Some(error) = self.attempt().await.err().filter(|error| !error.is_not_found()) {
            tracing::warn!(name = self.name, %error, "failed to delete the objects of a CRD");
            tokio::select! {
                biased;
                () = self.server.shutdown.cancelled() => break,
                () = tokio::time::sleep(RETRY) => {}
            }
        }
        going.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.uid);
    }

    /// Returns NotFound once the finalizer has been removed by hand: the objects may now belong to a new CRD
    /// of the same name.
    fn definition(&self) -> Result<Value, Status> {
        let found = self.server.storage.read(self.crds, "", &self.name)?;
        let ours = found.filter(|it| meta::text(it, "uid") == self.uid && waits_for_us(it));
        ours.ok_or_else(|| Status::not_found(&self.crds.group, &self.crds.plural, &self.name))
    }

    async fn attempt(&self) -> Result<(), Status> {
        let definition = self.definition()?;
        let (plural, group) = self.name.split_once('.').unwrap_or_default();
        let keys = format!("{group}/{plural}");
        if api::resources().iter().any(|own| own.storage.as_ref().is_some_and(|at| *at.prefix == keys)) {
            return self.report(Deletion::Overlapping).await;
        }
        if !status::is_true(&definition["status"], "Established") {
            return self.report(Deletion::NeverEstablished).await;
        }
        self.report(Deletion::Running).await?;
        let resource = self.server.catalog.stored(group, plural);
        let resource = resource.ok_or_else(|| Status::internal("the CRD cannot be decoded"))?;
        let began = tokio::time::Instant::now();
        while self.server.storage.has_any(&resource, "") {
            let late = || {
                (began.elapsed() > CLEANUP_TIMEOUT).then(|| "timed out waiting for the condition".to_owned())
            };
            if let Some(why) = self.delete_all(&resource).await?.or_else(late) {
                self.report(Deletion::Failed(why.clone())).await?;
                return Err(Status::internal(why));
            }
            tokio::time::sleep(CLEANUP_POLL_INTERVAL).await;
        }
        self.report(Deletion::Done).await
    }

    /// Writes the progress to the CRD's status, and removes the finalizer at the end.
    async fn report(&self, progress: Deletion) -> Result<(), Status> {
        let mut definition = self.definition()?;
        let now = apimachinery::time::format(self.server.clock.now());
        definition["status"] = status::terminating(&definition, &progress, &now);
        if matches!(progress, Deletion::Done | Deletion::NeverEstablished | Deletion::Overlapping) {
            let rest = meta::finalizers(&definition).into_iter().filter(|held| *held != FINALIZER);
            let rest = rest.map(str::to_owned).collect();
            meta::set_finalizers(&mut definition, rest);
        }
        put_status(&self.server, &definition).await.map(drop)
    }

    /// Deletes every object, and returns the first error. Admission is skipped, as upstream: the operator
    /// that serves the webhook is often removed before its CRDs.
    async fn delete_all(&self, resource: &Resource) -> Result<Option<String>, Status> {
        let (user, all) = (UserInfo::loopback(), self.server.storage.all(resource, ""));
        self.definition()?;
        let (user, all) = (&user, &all);
        let delete = |at: usize| async move {
            let (namespace, name) = storage::name_in(resource, &all[at].key);
            let scope = Scope {
                server: &self.server,
                user,
                user_agent: apimachinery::version::API_SERVER_AGENT,
                verb: "delete",
                resource,
                subresource: "",
                kind: &resource.kind,
                namespace,
                name,
                warnings: &Warnings::default(),
                versions: &Versions::default(),
                trail: None,
                deadline: None,
            };
            scope
                .delete_without_admission(&DeleteOptions::default())
                .await
                .err()
                .filter(|error| !error.is_not_found())
        };
        let faults = futures::stream::iter(0..all.len()).map(delete).buffered(MAX_CONCURRENT_DELETIONS);
        Ok(faults.fold(None, |first, fault| async { first.or(fault) }).await.map(|status| status.message))
    }
}
