//! The StatefulSet controller. It maintains pods with stable names, volumes and ordering, and rolls them from
//! one revision to the next.
//!
//! `identity` defines a pod's name and labels, and `claims` its storage. `plan` decides what to do, and
//! `apply` does it.

mod apply;
mod claims;
mod identity;
mod plan;

use std::sync::Arc;
use std::time::Duration;

use api::apps::v1::{StatefulSet, StatefulSetStatus};
use api::core::v1::PersistentVolumeClaim;
use client::{Client, Event, Key, Recorder, Store, WorkQueue, key_of};

use crate::cached_pod::Pod;
use crate::context::{Context, name, namespace, write_status};
use crate::error::ErrorContext;
use crate::metrics::{Metric, text};
use crate::owners::Owner;
use crate::pacing::Pacer;
use crate::replacement_backoff::ReplacementBackoff;
use crate::workloads::ControllerRevision;
use crate::write_tracker::WriteTracker;
use crate::{Error, Result, history, owners, pods};
use plan::{Plan, SyncInput};

const MAX_UNAVAILABLE_GATE: &str = "MaxUnavailableStatefulSet";

const MAX_UNAVAILABLE: Metric = Metric::gauge(
    "statefulset_controller_statefulset_max_unavailable",
    "Maximum number of unavailable pods allowed during a StatefulSet update.",
);
const UNAVAILABLE: Metric = Metric::gauge(
    "statefulset_controller_statefulset_unavailable_replicas",
    "Number of missing or unavailable pods of a StatefulSet.",
);

pub(crate) fn start(context: &Context) {
    let sets = context.informers.get::<StatefulSet>();
    let all_pods = context.informers.get::<Pod>();
    let claims = context.informers.get::<PersistentVolumeClaim>();
    let revisions = context.informers.get::<ControllerRevision>();
    owners::index(all_pods.store());
    owners::index(revisions.store());
    let (recorder, queue) = (context.recorder("statefulset-controller"), WorkQueue::new());
    let controller = Arc::new(Controller {
        context: context.clone(),
        client: context.client.clone(),
        backoff: ReplacementBackoff::new(context, &recorder, &queue),
        recorder,
        sets: sets.store().clone(),
        pods: all_pods.store().clone(),
        claims: claims.store().clone(),
        revisions: revisions.store().clone(),
        pacer: Pacer::new(&queue),
        queue,
        sets_written: WriteTracker::default(),
        pods_written: WriteTracker::default(),
        claims_written: WriteTracker::default(),
    });
    if context.config.gates.enabled(MAX_UNAVAILABLE_GATE) {
        let this = controller.clone();
        context.metrics.read(&MAX_UNAVAILABLE, move || this.figures(|set, _| plan::max_unavailable(set)));
        let (this, clock) = (controller.clone(), context.clock.clone());
        context
            .metrics
            .read(&UNAVAILABLE, move || this.figures(|set, pods| plan::unavailable(set, pods, clock.now())));
    }
    let this = controller.clone();
    sets.add_handler(move |event| {
        if let Event::Deleted(set) = event {
            this.sets_written.gone(&key_of(&**set));
        }
        this.pacer.add_changed(event);
    });
    let this = controller.clone();
    all_pods.add_handler(move |event| this.pod_changed(event));
    let this = controller.clone();
    claims.add_handler(move |event| {
        if let Event::Deleted(claim) = event {
            this.claim_deleted(claim);
        }
    });
    let queue = controller.queue.clone();
    let workers = context.config.concurrency.statefulset;
    context.work("statefulset", &queue, workers, move |key| {
        let controller = controller.clone();
        async move { controller.sync(key).await }
    });
}

struct Controller {
    context: Context,
    client: Client,
    backoff: ReplacementBackoff,
    recorder: Recorder,
    sets: Store<StatefulSet>,
    pods: Store<Pod>,
    claims: Store<PersistentVolumeClaim>,
    revisions: Store<ControllerRevision>,
    queue: WorkQueue<Key>,
    pacer: Pacer<Key>,
    sets_written: WriteTracker,
    pods_written: WriteTracker,
    claims_written: WriteTracker,
}

impl Controller {
    /// Computes one metric sample per set, from the set and its pods.
    fn figures(&self, figure: impl Fn(&StatefulSet, &[Arc<Pod>]) -> usize) -> Vec<(String, f64)> {
        let of = |set: &Arc<StatefulSet>| {
            let policy = if plan::is_parallel(set) { "Parallel" } else { "OrderedReady" };
            let labels = [
                ("pod_management_policy", policy),
                ("statefulset_name", name(&**set)),
                ("statefulset_namespace", namespace(&**set)),
            ];
            (text(&labels), figure(set, &owners::owned(&**set, &self.pods)) as f64)
        };
        self.sets.list().iter().map(of).collect()
    }

    fn pod_changed(&self, event: &Event<Pod>) {
        self.backoff.see(event, &self.sets, name(&**event.object()));
        if let Event::Deleted(pod) = event {
            let key = key_of(&**pod);
            self.pods_written.gone(&key);
            // A set may have been waiting for this name, regardless of the pod's owner.
            if let Some((parent, _)) = identity::parse(&key.name)
                && let Some(set) = self.sets.get(&key.namespace, parent)
            {
                self.pacer.add(key_of(&*set));
            }
        }
        for set in owners::affected(event, &self.sets) {
            let key = key_of(&*set);
            let min_ready = u64::try_from(plan::min_ready(&set)).unwrap_or_default();
            if min_ready > 0 && pods::became_ready(event) {
                self.pacer.add_after(key.clone(), Duration::from_secs(min_ready));
            }
            self.pacer.add(key);
        }
    }

    /// A pod may have been waiting for its predecessor's claim to be deleted.
    fn claim_deleted(&self, claim: &PersistentVolumeClaim) {
        let key = key_of(claim);
        self.claims_written.gone(&key);
        for set in identity::sets_of_claim(&key.name).filter_map(|set| self.sets.get(&key.namespace, set)) {
            self.pacer.add(key_of(&*set));
        }
    }

    async fn sync(&self, key: Key) -> Result<()> {
        let Some(set) = self.sets_written.current(&self.sets, &key)? else { return Ok(()) };
        // Only an API server with the alpha gate on stores this. Any other kind of update would be wrong.
        if plan::strategy_type(&set) == "Recreate" {
            let why = "uses Recreate strategy but feature gate StatefulSetRecreateStrategy is disabled";
            let message = format!("statefulset {key} {why}");
            self.recorder.event(&*set, client::EventType::Warning, "UnknownStrategy", message);
            return Ok(());
        }
        let named = |prefix: &str| Key::new(&key.namespace, &format!("{prefix}-"));
        let mut templates = set.spec.volume_claim_templates.iter().flatten();
        let is_behind_claims = templates.any(|template| {
            let prefix = named(&format!("{}-{}", name(template), key.name));
            self.claims_written.behind_any(&self.claims, &prefix, |claim| identity::names_claim(&set, claim))
        });
        if is_behind_claims
            || self
                .pods_written
                .behind_any(&self.pods, &named(&key.name), |pod| identity::names_pod(&set, pod))
        {
            return Err(Error::Behind(format!("pods or claims of StatefulSet {key}")));
        }
        let selector = set.selector();
        let mut revisions = owners::candidates(&*set, &selector, &self.revisions);
        revisions.retain(|revision| selector.matches_map(revision.metadata.labels.as_ref()));
        let mut revisions = owners::claim_all(&self.client, &*set, &selector, revisions).await?;
        history::sort(&mut revisions);
        if set.metadata.deletion_timestamp.is_some() && revisions.is_empty() {
            // The garbage collector has deleted the revisions. A new one would only delay it.
            return Ok(());
        }

        let candidates = owners::candidates(&*set, &selector, &self.pods);
        self.pacer.pause(&key, candidates.len());
        let is_ours = |pod: &Pod| {
            identity::is_member(&set, pod) && selector.matches_map(pod.metadata.labels.as_deref())
        };
        let pods = owners::claim_matching(&self.client, &*set, is_ours, candidates, None).await?;

        let mut collisions =
            set.status.as_ref().and_then(|status| status.collision_count).unwrap_or_default();
        let update = self.update_revision(&set, &revisions, &mut collisions).await?;
        let current = set.status.as_ref().and_then(|status| status.current_revision.as_deref());
        let current =
            revisions.iter().find(|revision| Some(name(&***revision)) == current).unwrap_or(&update);

        let done = self.update(&set, current, &update, &pods, collisions).await;
        let in_use = |revision: &ControllerRevision| {
            [name(&**current), name(&*update)].contains(&name(revision))
                || pods.iter().any(|pod| identity::revision(pod) == name(revision))
        };
        let past: Vec<_> = revisions.iter().filter(|revision| !in_use(revision)).collect();
        let limit = set.spec.revision_history_limit;
        let cleaned = history::delete(&self.client, history::superfluous(&past, limit, |_| false)).await;
        let status = done?;
        cleaned?;
        self.look_again(key, &set, &status, &pods);
        Ok(())
    }

    /// The update revision, which holds the set's current template. It is created if missing, or renumbered
    /// after a rollback.
    async fn update_revision(
        &self,
        set: &StatefulSet,
        revisions: &[Arc<ControllerRevision>],
        collisions: &mut i32,
    ) -> Result<Arc<ControllerRevision>> {
        let data = history::data(&set.spec.template);
        let number = history::next_number(revisions);
        let same = |revision: &ControllerRevision| history::held(revision).as_ref() == Some(&data);
        match (revisions.last(), revisions.iter().rfind(|revision| same(revision))) {
            (Some(last), Some(found)) if Arc::ptr_eq(last, found) => return Ok(found.clone()),
            (_, Some(found)) => return history::renumber(&self.client, found, number).await.map(Arc::new),
            (Some(last), None) if history::holds(last, &data) => return Ok(last.clone()),
            _ => {}
        }
        let mut revision = history::of(set, &set.spec.template, data.clone(), number);
        let label = history::hash(&data, *collisions);
        revision.metadata.labels.get_or_insert_default().insert(history::DATA_HASH.into(), label);
        loop {
            let revision_name = history::name_of(name(set), &history::hash(&data, *collisions));
            revision.metadata.name = Some(revision_name.clone());
            let doing = || format!("creating ControllerRevision {revision_name}");
            match self.client.create(&revision).await {
                Err(error) if error.is_already_exists() => {
                    let found = self.client.get::<ControllerRevision>(namespace(set), &revision_name).await;
                    let found = found.doing(doing)?;
                    if same(&found) {
                        return Ok(Arc::new(found));
                    }
                    // Wrap around, because a saturated count would retry the same name forever.
                    *collisions = collisions.wrapping_add(1);
                }
                made => return made.map(Arc::new).doing(doing),
            }
        }
    }

    /// Plans, acts, and writes the status, whether or not everything succeeded.
    async fn update(
        &self,
        set: &StatefulSet,
        current: &ControllerRevision,
        update: &ControllerRevision,
        pods: &[Arc<Pod>],
        collisions: i32,
    ) -> Result<StatefulSetStatus> {
        // The update revision has the set's own template.
        let old = if name(current) == name(update) { None } else { Some(history::restored(set, current)?) };
        let old = old.as_ref().unwrap_or(set);
        let now = self.context.clock.now();
        let several = self.context.config.gates.enabled(MAX_UNAVAILABLE_GATE);
        let seen =
            SyncInput { set, current: (old, name(current)), update: (set, name(update)), pods, now, several };
        let Plan { stages, outdated, mut status } =
            plan::plan(&seen, |claim| self.claims.get(namespace(set), claim));
        status.collision_count = Some(collisions);
        let mut done = Ok(());
        for stage in stages {
            if done.is_ok() {
                done = self.run(set, stage).await;
            }
        }
        for pod in outdated {
            if done.is_ok() {
                done = self.delete(set, &pod).await;
            }
            if done.is_ok() {
                status.current_replicas =
                    status.current_replicas.map(|count| count - 1).filter(|count| *count != 0);
            }
        }
        if plan::is_changed(set, &status) {
            match write_status(&self.client, set, Some(&set.spec), &status).await {
                Ok(Some(written)) => self.sets_written.note(&written),
                Ok(None) => {}
                Err(error) => done = done.and(Err(error)),
            }
        }
        done.map(|()| status)
    }

    /// Schedules another sync, because ready pods become available without an event.
    fn look_again(&self, key: Key, set: &StatefulSet, status: &StatefulSetStatus, pods: &[Arc<Pod>]) {
        let min_ready = plan::min_ready(set);
        if min_ready > 0
            && status.ready_replicas.unwrap_or_default() != status.available_replicas.unwrap_or_default()
        {
            let now = self.context.clock.now();
            let next = pods.iter().filter_map(|pod| pods::available_in(pod, min_ready, now)).min();
            let all = Duration::from_secs(u64::try_from(min_ready).unwrap_or_default());
            self.pacer.add_after(key, next.unwrap_or(all));
        }
    }
}
