//! The garbage collector, which deletes objects whose owners are gone. It watches the metadata of every kind,
//! maintains the ownership graph, and carries out background, foreground and orphaning deletion.
//!
//! Discovery runs when a CRD or an APIService changes, so a new kind is collected at once.

mod followed_resources;
mod graph;
mod owner_lookups;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::coordination::v1::Lease;
use api::core::v1::ObjectReference;
use api::meta::v1::{DeleteOptions, ObjectMeta, OwnerReference, Preconditions};
use client::{
    ApiResource, Client, DiscoveryResult, Event, EventType, Gvr, Informer, Kind, Patch, Recorder,
    SharedInformers, WorkQueue,
};
use tokio::sync::Notify;
use tokio::time::Instant;
use tree::{Value, json};

use crate::cached_pod::Pod;
use crate::context::Context;
use crate::error::ErrorContext;
use crate::metrics::Metric;
use crate::pacing::Pacer;
use crate::{Error, Result, nodes};
use followed_resources::{FollowedResources, InformerPlan, is_same};
use graph::{FOREGROUND, Graph, Node, ORPHAN, Object, OwnerState, Task, Verdict, decide};
use owner_lookups::OwnerLookups;

/// How often discovery runs without an event: an aggregated API server announces no change.
const DISCOVERY_PERIOD: Duration = Duration::from_secs(30);
/// The first delay while discovery lags behind the CRDs. It doubles up to [`DISCOVERY_PERIOD`].
const DISCOVERY_RETRY: Duration = Duration::from_millis(100);
/// How long startup waits for informers to sync.
const INITIAL_SYNC_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before deleting a new dependent of an owner that has already lost one. A controller that has not
/// yet seen the owner's deletion recreates the dependent at once, and nothing else would slow that loop down.
const NEW_DEPENDENT_DELAY: Duration = Duration::from_millis(500);
/// The capacity of each [`OwnerCache`].
const OWNER_CACHE_SIZE: usize = 500;

const DISCOVERY_ERRORS: Metric = Metric::counter(
    "garbagecollector_controller_resources_sync_error_total",
    "Number of failed resource discoveries.",
);

pub(crate) fn start(context: &Context) {
    context.metrics.show(&DISCOVERY_ERRORS);
    let queue = WorkQueue::new();
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        recorder: context.recorder("garbage-collector-controller"),
        graph: Mutex::default(),
        pacer: Pacer::new(&queue),
        queue,
        kinds: Mutex::default(),
        followed: Mutex::default(),
        kinds_changed: Notify::new(),
        waiting_for_kind: Mutex::default(),
        absent: Mutex::new(OwnerCache(HashSet::new())),
        collected: Mutex::new(OwnerCache(HashSet::new())),
        questions: OwnerLookups::default(),
    });
    // The kinds that change most often, and that other controllers watch anyway.
    let shared = context.informers.scoped();
    controller.reuse(&context.informers.get::<Pod>());
    controller.reuse(&nodes::informer(&shared));
    controller.reuse(&shared.get::<Lease>());
    // Use separate informers, so that a kind that cannot be listed blocks no other controller. They use the
    // same identity as the shared informers.
    let informers = SharedInformers::new(context.informers.client().clone(), context.entropy.clone());
    let run = context.clone();
    context.tasks.vital("discovery", async move {
        controller.follow(&informers, &run).await;
        let until = run.tasks.shutdown();
        let synced = async { informers.wait_for_sync(until).await && shared.wait_for_sync(until).await };
        let synced = tokio::time::timeout(INITIAL_SYNC_TIMEOUT, synced).await;
        if synced.is_err() {
            tracing::warn!("some resources cannot be listed; collecting garbage without them");
        }
        tracing::debug!(objects = controller.graph().len(), "built the ownership graph");
        let (queue, this) = (controller.queue.clone(), controller.clone());
        let workers = run.config.concurrency.gc;
        run.work("garbage_collector_attempt_to_delete", &queue, workers, move |task| {
            let this = this.clone();
            async move { this.sync(task).await }
        });
        controller.keep_following(&informers, &run).await
    });
}

struct Controller {
    client: Client,
    recorder: Recorder,
    graph: Mutex<Graph>,
    queue: WorkQueue<Task>,
    /// Paces the owners that wait for their dependents.
    pacer: Pacer<Task>,
    /// Resources by apiVersion and kind.
    kinds: Mutex<BTreeMap<(String, String), ApiResource>>,
    followed: Mutex<FollowedResources>,
    /// Notified when a CRD or an APIService changes.
    kinds_changed: Notify,
    /// The objects with an owner whose kind is not served.
    waiting_for_kind: Mutex<BTreeSet<Arc<str>>>,
    /// The owners that a lookup did not find. They cannot return, because UIDs are never reused.
    absent: Mutex<OwnerCache<OwnerKey>>,
    /// The UIDs of owners of which a dependent has been collected.
    collected: Mutex<OwnerCache<String>>,
    questions: OwnerLookups,
}

/// An owner's resource, UID, namespace and name. A reference with the wrong kind must not affect the real
/// owner's entry.
type OwnerKey = (Gvr, String, String, String);

/// A set that is emptied when it is full.
struct OwnerCache<T>(HashSet<T>);

impl<T: Eq + Hash> OwnerCache<T> {
    fn insert(&mut self, owner: T) {
        if self.0.len() >= OWNER_CACHE_SIZE {
            self.0.clear();
        }
        self.0.insert(owner);
    }
}

/// Whether the error means that the object does not exist. A 404 that does not name the object is about its
/// API version, which may have been replaced.
fn is_missing(error: &client::Error, name: &str) -> bool {
    let details = error.status().and_then(|status| status.details.as_ref());
    error.is_not_found() && details.is_some_and(|details| details.name == name)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}

impl Controller {
    fn graph(&self) -> MutexGuard<'_, Graph> {
        lock(&self.graph)
    }

    fn queue_all(&self, tasks: Vec<Task>) {
        tasks.into_iter().for_each(|task| self.pacer.add(task));
    }

    /// Follows a kind through a typed informer, instead of a second watch.
    fn reuse<K: Kind>(self: &Arc<Self>, informer: &Informer<K>) {
        let (gvr, this) = (Arc::new(K::gvr()), self.clone());
        lock(&self.followed).insert(gvr.clone());
        informer.add_handler(move |event| {
            if let Some(event) = graph::of_typed(event) {
                this.changed(&gvr, &event);
            }
        });
    }

    async fn keep_following(self: &Arc<Self>, informers: &SharedInformers, context: &Context) {
        let (mut retry, mut is_settled) = (DISCOVERY_RETRY, true);
        loop {
            let delay = if is_settled { DISCOVERY_PERIOD } else { retry };
            retry = match tokio::time::timeout(delay, self.kinds_changed.notified()).await {
                Ok(()) => DISCOVERY_RETRY,
                Err(_) => DISCOVERY_PERIOD.min(2 * retry),
            };
            let begun = Instant::now();
            is_settled = self.follow(informers, context).await;
            // While hundreds of CRDs are installed, discovery runs for at most half of the time.
            tokio::time::sleep(begun.elapsed().min(DISCOVERY_PERIOD)).await;
        }
    }

    /// Runs discovery, and watches the resources that support list, watch and delete. Returns
    /// [`InformerPlan::is_settled`].
    async fn follow(self: &Arc<Self>, informers: &SharedInformers, context: &Context) -> bool {
        let discovery = loop {
            match self.client.discover_all().await {
                Ok(found) => break found,
                Err(error) => {
                    tracing::warn!(error = %error.chain(), "discovery failed");
                    context.metrics.add(&DISCOVERY_ERRORS, &[], 1);
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        };
        let InformerPlan { stop, start, is_settled } = lock(&self.followed).plan(&discovery, Instant::now());
        self.learn_kinds(discovery);
        let mut replaced = HashMap::new();
        for gvr in stop {
            informers.forget(&gvr);
            match start.iter().find(|other| is_same(other, &gvr)).cloned() {
                Some(other) => drop(replaced.insert(other, gvr)),
                // If the kind returns, the dependents of these objects are checked then.
                None => self.forget(&gvr),
            }
        }
        for gvr in start {
            let this = self.clone();
            let informer = informers.metadata::<Object>(&gvr);
            let before = replaced.remove(&gvr);
            informer.add_handler(move |event: &Event<Object>| this.changed(&gvr, event));
            if let Some(before) = before {
                // The new informer reports the same objects. Those that it lacks were deleted meanwhile.
                let (this, until) = (self.clone(), context.tasks.shutdown().clone());
                context.tasks.job("version-change", async move {
                    if informer.wait_for_sync(&until).await {
                        this.forget(&before);
                    }
                });
            }
        }
        informers.start(&context.tasks);
        is_settled
    }

    /// Replaces the known kinds. If one is new, the objects that wait for a kind are checked again.
    fn learn_kinds(&self, discovery: DiscoveryResult) {
        let mut kinds = lock(&self.kinds);
        let before = std::mem::take(&mut *kinds);
        let is_unclear = |(version, _): &(String, String)| discovery.failed.contains_key(version);
        kinds.extend(
            before.iter().filter(|(key, _)| is_unclear(key)).map(|(key, r)| (key.clone(), r.clone())),
        );
        for resource in discovery.resources {
            let version = resource.gvr.group_version().to_string();
            // Upstream also accepts an owner's kind in lower case.
            kinds.entry((version.clone(), resource.kind.to_lowercase())).or_insert_with(|| resource.clone());
            kinds.insert((version, resource.kind.clone()), resource);
        }
        if kinds.keys().any(|key| !before.contains_key(key)) {
            self.queue_all(lock(&self.waiting_for_kind).iter().cloned().map(Task::Delete).collect());
        }
    }

    /// Removes the objects that one informer has reported from the graph.
    fn forget(&self, gvr: &Arc<Gvr>) {
        let mut graph = self.graph();
        let tasks = graph.of(gvr).iter().flat_map(|uid| graph.remove(uid)).collect();
        drop(graph);
        self.queue_all(tasks);
    }

    fn changed(&self, gvr: &Arc<Gvr>, event: &Event<Object>) {
        let mut graph = self.graph();
        let tasks = match event {
            Event::Deleted(object) => graph.deleted(&object.uid),
            Event::Added(object) | Event::Updated { new: object, .. } => graph.put(gvr, object),
        };
        drop(graph);
        match event {
            Event::Added(object) if !tasks.is_empty() && self.may_be_recreated(object) => {
                tasks.into_iter().for_each(|task| self.queue.add_after(task, NEW_DEPENDENT_DELAY))
            }
            _ => self.queue_all(tasks),
        }
        match (&*gvr.group, &*gvr.resource) {
            ("apiextensions.k8s.io", "customresourcedefinitions") => {
                lock(&self.followed).crd_changed(event, Instant::now());
                self.kinds_changed.notify_one();
            }
            ("apiregistration.k8s.io", "apiservices") => self.kinds_changed.notify_one(),
            _ => {}
        }
    }

    fn may_be_recreated(&self, object: &Object) -> bool {
        let collected = lock(&self.collected);
        object.owner_uids().any(|owner| collected.0.contains(owner))
    }

    async fn sync(&self, task: Task) -> Result<()> {
        let begun = Instant::now();
        let result = match &task {
            Task::Delete(uid) => self.delete(uid).await,
            Task::Orphan(uid) => self.orphan(uid).await,
        };
        tracing::debug!(seconds = begun.elapsed().as_secs_f64(), "processed a garbage collection item");
        result
    }

    /// Reads the live object. `None` if it is gone or was replaced by another with the same name.
    async fn live(&self, uid: &str, node: &Node) -> Result<Option<ObjectMeta>> {
        match self.client.dynamic(&node.gvr).get_metadata(&node.namespace, &node.name).await {
            Ok(object) if object.metadata.uid.as_deref() == Some(uid) => Ok(Some(object.metadata)),
            Ok(_) => Ok(None),
            Err(error) if is_missing(&error, &node.name) => Ok(None),
            Err(error) => Err(error).doing(|| format!("getting {} {}", node.gvr.resource, node.name)),
        }
    }

    async fn delete(&self, uid: &str) -> Result<()> {
        lock(&self.waiting_for_kind).remove(uid);
        let Some(node) = self.graph().get(uid).cloned() else { return Ok(()) };
        if node.deleting && !node.deleting_dependents {
            return Ok(());
        }
        let started = Instant::now();
        let Some(meta) = self.live(uid, &node).await? else {
            // The informer will report this too, but the dependents need not wait for it.
            let tasks = self.graph().deleted(uid);
            self.queue_all(tasks);
            return Ok(());
        };
        if node.deleting_dependents {
            let blocking = self.graph().blocking(uid);
            if blocking.is_empty() {
                return self.remove_finalizer(&node, &meta, FOREGROUND).await;
            }
            self.pacer.pause(&Task::Delete(node.uid.clone()), blocking.len());
            let waiting = blocking.into_iter().filter(|dependent| !dependent.deleting);
            // Dependents that existed when the deletion began are already queued.
            waiting.for_each(|dependent| {
                self.queue.add_after(Task::Delete(dependent.uid.clone()), NEW_DEPENDENT_DELAY)
            });
            return Ok(());
        }
        let usual = started.elapsed();
        let mut owners = Vec::new();
        for owner in meta.owner_references.iter().flatten() {
            if let Some(standing) = self.standing(uid, &node, owner, usual).await? {
                owners.push((owner.uid.clone(), standing));
            } else {
                return Ok(());
            }
        }
        let dependents = self.graph().dependents(uid);
        match decide(&meta, &owners, &dependents) {
            Verdict::Keep => self.have_been_seen(&owners),
            Verdict::Forget(gone) => {
                self.set_owners(&node, &meta, |owner| (!gone.contains(&owner.uid)).then_some(owner)).await?;
                self.have_been_seen(&owners)
            }
            Verdict::Delete { policy, unblock } => {
                owners.into_iter().for_each(|(owner, _)| lock(&self.collected).insert(owner));
                if unblock {
                    let free = |owner| Some(OwnerReference { block_owner_deletion: Some(false), ..owner });
                    self.set_owners(&node, &meta, free).await?;
                }
                let options = DeleteOptions {
                    propagation_policy: Some(policy.into()),
                    preconditions: Some(Preconditions {
                        uid: Some(uid.to_owned()),
                        // The decision applies to this resourceVersion, unless unblocking has just changed
                        // it.
                        resource_version: meta.resource_version.clone().filter(|_| !unblock),
                    }),
                    ..DeleteOptions::default()
                };
                tracing::debug!(resource = %node.gvr.resource, name = %node.name, policy, "collecting");
                match self.client.dynamic(&node.gvr).delete(&node.namespace, &node.name, &options).await {
                    Err(error) if is_missing(&error, &node.name) => Ok(()),
                    result => result.doing(|| format!("deleting {} {}", node.gvr.resource, node.name)),
                }
            }
        }
    }

    /// Fails if an owner exists that no informer has shown. No event may report its deletion, so its
    /// dependent must be checked again.
    fn have_been_seen(&self, owners: &[(String, OwnerState)]) -> Result<()> {
        match self.graph().unseen(owners) {
            Some(owner) => Err(Error::Expected(format!("owner {owner} has not been seen yet"))),
            None => Ok(()),
        }
    }

    /// The state of an owner. `None` if it cannot be determined and the object should be left alone. `usual`
    /// is the latency of the request for the object.
    async fn standing(
        &self,
        uid: &str,
        node: &Node,
        owner: &OwnerReference,
        usual: Duration,
    ) -> Result<Option<OwnerState>> {
        let found = lock(&self.kinds).get(&(owner.api_version.clone(), owner.kind.clone())).cloned();
        let Some(resource) = found else { return self.unserved(node, owner) };
        let elsewhere = self
            .graph()
            .get(&owner.uid)
            .is_some_and(|known| !known.namespace.is_empty() && known.namespace != node.namespace);
        if elsewhere {
            self.report_invalid_owner(uid, node, owner);
        }
        let namespace = if resource.namespaced { node.namespace.to_string() } else { String::new() };
        if resource.namespaced && namespace.is_empty() {
            tracing::debug!(name = %node.name, "a cluster-scoped object names a namespaced owner");
            return Ok(None);
        }
        if let Some(known) = self.graph().get(&owner.uid)
            && known.matches_reference(&owner.name, &namespace)
            && known.gvr.resource == resource.gvr.resource
            && !known.deleting_dependents
        {
            // If the owner is deleted later, its removal requeues this object.
            return Ok(Some(OwnerState::Solid));
        }
        let place = (resource.gvr.clone(), owner.uid.clone(), namespace.clone(), owner.name.clone());
        let _question = self.questions.open(&place, usual).await?;
        if lock(&self.absent).0.contains(&place) {
            return Ok(Some(OwnerState::Absent));
        }
        match self.client.dynamic(&resource.gvr).get_metadata(&namespace, &owner.name).await {
            Ok(object) if object.metadata.uid.as_deref() == Some(&owner.uid) => {
                let waits = object.metadata.deletion_timestamp.is_some()
                    && object.metadata.finalizers.iter().flatten().any(|f| f == FOREGROUND);
                Ok(Some(if waits { OwnerState::Waiting } else { OwnerState::Solid }))
            }
            Err(error) if !error.is_not_found() => {
                Err(error).doing(|| format!("getting owner {} {}", owner.kind, owner.name))
            }
            Err(error) if !is_missing(&error, &owner.name) => self.unserved(node, owner),
            _ => {
                lock(&self.absent).insert(place.clone());
                Ok(Some(OwnerState::Absent))
            }
        }
    }

    /// An owner whose kind is not served counts as gone only if its deletion was observed, as happens to
    /// custom resources before their CRD is removed.
    fn unserved(&self, node: &Node, owner: &OwnerReference) -> Result<Option<OwnerState>> {
        if self.graph().was_deleted(owner, &node.namespace) {
            return Ok(Some(OwnerState::Absent));
        }
        lock(&self.waiting_for_kind).insert(node.uid.clone());
        Err(Error::Expected(format!("kind {} of {} is not known", owner.kind, owner.api_version)))
    }

    /// Records an event about an owner in another namespace. Such a reference is invalid, which its author
    /// may not know.
    fn report_invalid_owner(&self, uid: &str, node: &Node, owner: &OwnerReference) {
        let kinds = lock(&self.kinds);
        let found = kinds.iter().find(|(_, resource)| resource.gvr == *node.gvr);
        let Some(((api_version, kind), _)) = found else { return };
        let about = ObjectReference {
            api_version: Some(api_version.clone()),
            kind: Some(kind.clone()),
            namespace: Some(node.namespace.to_string()),
            name: Some(node.name.to_string()),
            uid: Some(uid.to_owned()),
            ..ObjectReference::default()
        };
        let space = &node.namespace;
        let OwnerReference { api_version, kind, name, uid, .. } = owner;
        let message = format!(
            "ownerRef [{api_version}/{kind}, namespace: {space}, name: {name}, uid: {uid}] does not exist in namespace \
             {space:?}"
        );
        self.recorder.record(about, EventType::Warning, "OwnerRefInvalidNamespace", message);
    }

    async fn orphan(&self, uid: &str) -> Result<()> {
        let Some(node) = self.graph().get(uid).cloned().filter(|node| node.orphaning) else { return Ok(()) };
        let dependents = self.graph().dependents(uid);
        for dependent in dependents {
            if let Some(meta) = self.live(&dependent.uid, &dependent).await? {
                self.set_owners(&dependent, &meta, |owner| (owner.uid != uid).then_some(owner)).await?;
            }
        }
        match self.live(uid, &node).await? {
            Some(meta) => self.remove_finalizer(&node, &meta, ORPHAN).await,
            None => Ok(()),
        }
    }

    /// Rewrites an object's owner references, dropping those for which `map` returns `None`.
    async fn set_owners(
        &self,
        node: &Node,
        meta: &ObjectMeta,
        map: impl Fn(OwnerReference) -> Option<OwnerReference>,
    ) -> Result<()> {
        let before = meta.owner_references.clone().unwrap_or_default();
        let after: Vec<OwnerReference> = before.iter().cloned().filter_map(map).collect();
        if after == before {
            return Ok(());
        }
        let owners = if after.is_empty() { json!(null) } else { json!(after) };
        self.patch(node, meta, "ownerReferences", owners).await
    }

    async fn remove_finalizer(&self, node: &Node, meta: &ObjectMeta, finalizer: &str) -> Result<()> {
        let before = meta.finalizers.clone().unwrap_or_default();
        let after: Vec<String> = before.iter().filter(|f| *f != finalizer).cloned().collect();
        if after.len() == before.len() {
            return Ok(());
        }
        let finalizers = if after.is_empty() { json!(null) } else { json!(after) };
        self.patch(node, meta, "finalizers", finalizers).await
    }

    /// Patches a list in the metadata. Lists are replaced whole, so the patch is conditional on the observed
    /// state. It is a JSON merge patch, because custom resources support that too.
    async fn patch(&self, node: &Node, meta: &ObjectMeta, field: &str, value: Value) -> Result<()> {
        let mut change = json!({"metadata": {"resourceVersion": meta.resource_version, "uid": meta.uid}});
        change["metadata"][field] = value;
        let dynamic = self.client.dynamic(&node.gvr);
        match dynamic.patch_metadata(&node.namespace, &node.name, &Patch::Merge(change)).await {
            Err(error) if is_missing(&error, &node.name) => Ok(()),
            result => result
                .map(|_| ())
                .doing(|| format!("changing {field} of {} {}", node.gvr.resource, node.name)),
        }
    }
}
