//! The Deployment controller, which rolls pods from one template to the next by scaling ReplicaSets.
//!
//! `plan` chooses what a sync does. `size` computes replica counts, `status` the conditions, and `revision`
//! the revisions. This module orders the steps, and `apply` makes the API calls.

mod apply;
mod plan;
mod revision;
mod rollback;
mod size;
mod status;

use std::sync::Arc;

use api::meta::v1::LabelSelector;
use client::{Client, Event, EventType, Key, Recorder, Store, WorkQueue, key_of};

use crate::cached_pod::Pod;
use crate::context::{Context, name};
use crate::error::ErrorContext;
use crate::owners::Owner;
use crate::workloads::{Deployment, ReplicaSet};
use crate::write_tracker::WriteTracker;
use crate::{Error, Result, owners, pods};
use plan::SyncAction;
use size::{Step, desired_replicas, size};

pub(crate) fn start(context: &Context) {
    let deployments = context.informers.get::<Deployment>();
    let sets = context.informers.get::<ReplicaSet>();
    let all_pods = context.informers.get::<Pod>();
    owners::index(sets.store());
    owners::index(all_pods.store());
    let controller = Arc::new(Controller {
        context: context.clone(),
        client: context.client.clone(),
        recorder: context.recorder("deployment-controller"),
        deployments: deployments.store().clone(),
        sets: sets.store().clone(),
        pods: all_pods.store().clone(),
        queue: WorkQueue::new(),
        written: WriteTracker::default(),
        statuses: WriteTracker::default(),
    });
    let queue = controller.queue.clone();
    deployments.add_handler(move |event| queue.add(key_of(&**event.object())));
    let this = controller.clone();
    sets.add_handler(move |event| this.set_changed(event));
    let this = controller.clone();
    all_pods.add_handler(move |event| {
        if let Event::Deleted(pod) = event {
            this.pod_deleted(pod);
        }
    });
    let queue = controller.queue.clone();
    let workers = context.config.concurrency.deployment;
    context.work("deployment", &queue, workers, move |key| {
        let controller = controller.clone();
        async move { controller.sync(key).await }
    });
}

struct Controller {
    context: Context,
    client: Client,
    recorder: Recorder,
    deployments: Store<Deployment>,
    sets: Store<ReplicaSet>,
    pods: Store<Pod>,
    queue: WorkQueue<Key>,
    /// Tracks writes of ReplicaSets, because their sizes are computed from one another.
    written: WriteTracker,
    /// Tracks writes of Deployments. A sync of an older state would end in a conflict.
    statuses: WriteTracker,
}

/// A Deployment and its ReplicaSets during one sync.
struct Rollout {
    d: Deployment,
    new: Option<ReplicaSet>,
    old: Vec<ReplicaSet>,
}

impl Rollout {
    fn all(&self) -> Vec<&ReplicaSet> {
        self.old.iter().chain(&self.new).collect()
    }

    fn active(&self) -> Vec<ReplicaSet> {
        self.all().into_iter().filter(|rs| size(rs) > 0).cloned().collect()
    }

    fn active_old(&self) -> Vec<ReplicaSet> {
        self.old.iter().filter(|rs| size(rs) > 0).cloned().collect()
    }

    /// Replaces the ReplicaSet that has the same name.
    fn put(&mut self, changed: ReplicaSet) {
        let place = self.old.iter_mut().chain(&mut self.new).find(|rs| name(*rs) == name(&changed));
        if let Some(place) = place {
            *place = changed;
        }
    }
}

impl Controller {
    fn set_changed(&self, event: &Event<ReplicaSet>) {
        if let Event::Deleted(set) = event {
            self.written.gone(&key_of(&**set));
        }
        for d in owners::affected(event, &self.deployments) {
            self.queue.add(key_of(&*d));
        }
    }

    /// With the Recreate strategy, new pods wait until the last old one is gone.
    fn pod_deleted(&self, pod: &Pod) {
        if let Some(set) = owners::owner_of(&pod.metadata, &self.sets)
            && let Some(d) = owners::owner_of(&set.metadata, &self.deployments)
            && !size::is_rolling(&d)
        {
            self.queue.add(key_of(&*d));
        }
    }

    async fn sync(&self, key: Key) -> Result<()> {
        let Some(found) = self.statuses.current(&self.deployments, &key)? else { return Ok(()) };
        let mut d = Deployment::clone(&found);
        let Some(spec) = d.spec.clone() else { return Ok(()) };
        if spec.selector == LabelSelector::default() {
            let message = "This deployment is selecting all pods. A non-empty selector is required.";
            self.recorder.event(&d, EventType::Warning, "SelectingAll", message);
            let generation = d.metadata.generation;
            if d.status.as_ref().and_then(|status| status.observed_generation) < generation {
                d.status.get_or_insert_default().observed_generation = generation;
                self.write(d).await?;
            }
            return Ok(());
        }
        let prefix = Key::new(&key.namespace, &format!("{}-", key.name));
        if self.written.behind_any(&self.sets, &prefix, |_| true) {
            return Err(Error::Behind(format!("ReplicaSets of {key}")));
        }
        let selector = d.selector();
        let candidates = owners::candidates(&d, &selector, &self.sets);
        let sets = owners::claim_all(&self.client, &d, &selector, candidates).await?;
        let sets: Vec<ReplicaSet> = sets.iter().map(|set| ReplicaSet::clone(set)).collect();
        let (new, old) = revision::split(&d, sets);
        let mut rollout = Rollout { d, new, old };
        if rollout.d.metadata.deletion_timestamp.is_some() {
            self.note_revision(&mut rollout).await?;
            return self.write_status(rollout).await;
        }
        self.note_pause(&mut rollout).await?;
        self.note_revision(&mut rollout).await?;
        match plan::choose_action(&spec, &rollout) {
            SyncAction::RollBack(revision) => self.roll_back(rollout, revision).await,
            SyncAction::Scale { clean_up } => {
                self.scale(&mut rollout).await?;
                if clean_up {
                    self.clean_up(&rollout).await?;
                }
                self.write_status(rollout).await
            }
            SyncAction::Recreate => self.recreate(rollout).await,
            SyncAction::Roll => self.roll(rollout).await,
            SyncAction::Unknown(strategy) => {
                Err(Error::NotYet(format!("unexpected deployment strategy type: {strategy}")))
            }
        }
    }

    /// Records a pause in the status, so that the paused time does not count towards the progress deadline.
    async fn note_pause(&self, rollout: &mut Rollout) -> Result<()> {
        let Some((reason, message)) = plan::pause_condition(&rollout.d) else { return Ok(()) };
        self.progress(rollout, "Unknown", reason, message.into());
        self.write_rollout(rollout).await
    }

    fn progress(&self, rollout: &mut Rollout, is: &str, reason: &str, message: String) {
        let condition = status::condition(status::PROGRESSING, is, reason, message, &self.context.now());
        status::set(rollout.d.status.get_or_insert_default(), condition);
    }

    /// Sets the revision annotation on the new ReplicaSet, if there is one, and on the Deployment.
    async fn note_revision(&self, rollout: &mut Rollout) -> Result<()> {
        let Some(new) = &rollout.new else { return Ok(()) };
        let next = revision::next_revision(&rollout.old);
        let mut changed = new.clone();
        let annotated = revision::annotate_new(&rollout.d, &mut changed, next, true);
        let min_ready = rollout.d.spec.as_ref().and_then(|spec| spec.min_ready_seconds).unwrap_or_default();
        let spec = changed.spec.get_or_insert_default();
        let ready_changed = spec.min_ready_seconds.unwrap_or_default() != min_ready;
        if annotated || ready_changed {
            spec.min_ready_seconds = crate::context::unless_zero(min_ready);
            let written = self.client.update(&changed).await;
            let written = written.doing(|| format!("annotating ReplicaSet {}", name(&changed)))?;
            self.written.note(&written);
            rollout.new = Some(written);
            // As upstream: the Deployment's own revision follows in the next sync, which this write causes.
            return Ok(());
        }
        let revision = changed.metadata.annotations.unwrap_or_default().remove(revision::REVISION);
        let mut dirty = set_revision(&mut rollout.d, revision.unwrap_or_default());
        let progressing = status::find(rollout.d.status.as_ref(), status::PROGRESSING).is_some();
        if status::deadline(&rollout.d).is_some() && !progressing {
            let message = format!("Found new replica set {:?}", changed.metadata.name.unwrap_or_default());
            self.progress(rollout, "True", "FoundNewReplicaSet", message);
            dirty = true;
        }
        if dirty { self.write_rollout(rollout).await } else { Ok(()) }
    }

    async fn roll(&self, mut rollout: Rollout) -> Result<()> {
        self.ensure_new(&mut rollout).await?;
        let Some(new) = &rollout.new else { return Ok(()) };
        let (have, want) = (size(new), desired_replicas(&rollout.d));
        let target = match have.cmp(&want) {
            std::cmp::Ordering::Equal => have,
            std::cmp::Ordering::Greater => want,
            std::cmp::Ordering::Less => size::new_size(&rollout.d, size::total(rollout.all()), have),
        };
        if target != have {
            let step = Step { name: name(new).into(), size: target };
            self.resize(&mut rollout, step, false).await?;
            return self.write_rollout_status(rollout).await;
        }
        let steps = size::shrink_old(&rollout.d, &rollout.active_old(), new);
        if !steps.is_empty() {
            for step in steps {
                self.resize(&mut rollout, step, false).await?;
            }
            return self.write_rollout_status(rollout).await;
        }
        self.finish(rollout).await
    }

    async fn recreate(&self, mut rollout: Rollout) -> Result<()> {
        let active = rollout.active_old();
        if !active.is_empty() {
            for set in active {
                self.resize(&mut rollout, Step { name: name(&set).into(), size: 0 }, false).await?;
            }
            return self.write_rollout_status(rollout).await;
        }
        let old_pods_run = rollout.old.iter().any(|set| {
            set.status.as_ref().is_some_and(|status| status.replicas > 0)
                || owners::owned(set, &self.pods).iter().any(|pod| !pods::is_terminal(pod))
        });
        if old_pods_run {
            return self.write_rollout_status(rollout).await;
        }
        self.ensure_new(&mut rollout).await?;
        if let Some(new) = &rollout.new {
            let step = Step { name: name(new).into(), size: desired_replicas(&rollout.d) };
            self.resize(&mut rollout, step, false).await?;
        }
        self.finish(rollout).await
    }

    async fn finish(&self, rollout: Rollout) -> Result<()> {
        if rollout.d.status.as_ref().is_some_and(|status| status::is_complete(&rollout.d, status)) {
            self.clean_up(&rollout).await?;
        }
        self.write_rollout_status(rollout).await
    }

    /// After a change of `spec.replicas`, or while paused.
    async fn scale(&self, rollout: &mut Rollout) -> Result<()> {
        if let Some(one) = size::active_or_latest(rollout.new.as_ref(), &rollout.old) {
            let step = Step { name: name(one).into(), size: desired_replicas(&rollout.d) };
            // Annotate even if a rollout just set this size. Otherwise every sync looks like a scaling event,
            // and the rollout stalls.
            let annotate = size(one) > 0;
            return self.resize(rollout, step, annotate).await;
        }
        let saturated = rollout.new.as_ref().is_some_and(|new| size::is_saturated(&rollout.d, new));
        if saturated {
            for old in rollout.active_old() {
                self.resize(rollout, Step { name: name(&old).into(), size: 0 }, false).await?;
            }
        } else if size::is_rolling(&rollout.d) {
            for step in size::proportional(&rollout.d, &rollout.active()) {
                self.resize(rollout, step, true).await?;
            }
        }
        Ok(())
    }
}

fn set_revision(d: &mut Deployment, revision: String) -> bool {
    let annotations = d.metadata.annotations.get_or_insert_default();
    if annotations.get(revision::REVISION) == Some(&revision) {
        return false;
    }
    annotations.insert(revision::REVISION.into(), revision);
    true
}
