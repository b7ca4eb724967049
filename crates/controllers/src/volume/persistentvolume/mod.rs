//! The PersistentVolume controller. It binds claims to volumes, and applies a volume's reclaim policy once
//! its claim is gone.
//!
//! A binding has two halves: first the volume refers to its claim, then the claim to its volume. The user may
//! set either. Other clients can change anything between steps, so every sync reads both objects and
//! continues from their state ([`claim`] and [`volume`] decide). There is one worker, because two could bind
//! one volume to two claims.
//!
//! External provisioners create the volumes. The claim's annotations tell them to.

mod claim;
mod delete;
mod metrics;
mod recycle;
mod volume;
mod write_cache;

use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeStatus};
use api::storage::v1::StorageClass;
use client::{Client, Event, EventType, Key, Kind, Recorder, Store, WorkQueue, key_of};
use kinds::volume_binding::{
    self as binding, BETA_STORAGE_PROVISIONER, STORAGE_PROVISIONER, annotation, claim_class,
};

use super::{BY_CLAIM, claim_of, claim_phase, claims, index_by_claim, is_terminated, migration};
use crate::cached_pod::Pod;
use crate::config::RemoveTree;
use crate::context::{Context, name, uid};
use crate::error::ErrorContext;
use crate::{Error, Metrics, Result, pods};
use write_cache::WriteCache;

/// The index of claims that wait for a volume, all under this one value.
const PENDING: &str = "pending";
/// Volumes by the claim that they refer to, `namespace/name`; the free ones by [`free_in`] their class.
const OF_CLAIM: &str = "claim";
/// Claims by the volume that they name.
const OF_VOLUME: &str = "volume";
/// The retry period for failures that no informer event resolves (upstream's `--pvclaimbinder-sync-period`).
const RETRY_DELAY: Duration = Duration::from_secs(15);

/// The content of an event.
#[derive(Clone, Debug, PartialEq)]
struct EventRecord {
    event: EventType,
    reason: &'static str,
    message: String,
}

impl EventRecord {
    fn normal(reason: &'static str, message: impl Into<String>) -> EventRecord {
        EventRecord { event: EventType::Normal, reason, message: message.into() }
    }

    fn warning(reason: &'static str, message: impl Into<String>) -> EventRecord {
        EventRecord { event: EventType::Warning, reason, message: message.into() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Item {
    Claim(Key),
    Volume(Key),
}

pub(crate) fn start(context: &Context) {
    let (volumes, all_claims) =
        (context.informers.get::<PersistentVolume>(), context.informers.get::<PersistentVolumeClaim>());
    let (classes, all_pods) = (context.informers.get::<StorageClass>(), context.informers.get::<Pod>());
    index_by_claim(&all_pods);
    all_claims.store().add_index(PENDING, |claim| {
        let pending = !matches!(claim_phase(claim), "Bound" | "Lost");
        if pending { vec![PENDING.to_owned()] } else { Vec::new() }
    });
    all_claims.store().add_index(OF_VOLUME, |claim| match volume_name(claim) {
        "" => Vec::new(),
        volume => vec![volume.to_owned()],
    });
    metrics::show(context, volumes.store(), all_claims.store());
    volumes.store().add_index(OF_CLAIM, |volume| {
        vec![claim_of(volume).map_or_else(|| free_in(binding::volume_class(volume)), |key| key.to_string())]
    });
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        recorder: context.recorder("persistentvolume-controller"),
        provisioning: context.config.enable_dynamic_provisioning,
        metrics: context.metrics.clone(),
        operations: metrics::OperationTimer::new(context.metrics.clone()),
        volumes: WriteCache::new(volumes.store().clone()),
        claims: WriteCache::new(all_claims.store().clone()),
        seen_volumes: volumes.store().clone(),
        seen_claims: all_claims.store().clone(),
        classes: classes.store().clone(),
        pods: all_pods.store().clone(),
        queue: WorkQueue::with_delays(Duration::from_millis(5), RETRY_DELAY),
        deletions: WorkQueue::with_delays(Duration::from_millis(5), RETRY_DELAY),
        recycler_starts: recycle::RecyclerStarts::default(),
        remove_host_path: context.config.remove_host_path,
    });
    let this = controller.clone();
    volumes.add_handler(move |event| this.volume_event(event));
    let this = controller.clone();
    all_claims.add_handler(move |event| this.claim_event(event));
    let this = controller.clone();
    classes.add_handler(move |event| {
        // Without its class, a claim that has waited for the scheduler binds to any free volume.
        let class = name(&**event.object());
        this.wake(|claim| claim_class(claim).is_none_or(|class_name| class_name == class));
    });
    let this = controller.clone();
    all_pods.add_handler(move |event| this.pod_event(event));
    let this = controller.clone();
    context.work("volumes", &controller.deletions, 1, move |key| {
        let this = this.clone();
        async move { this.delete_host_path(&key).await }
    });
    let queue = controller.queue.clone();
    context.work("claims", &queue, 1, move |item| {
        let controller = controller.clone();
        async move {
            match item {
                Item::Claim(key) => controller.sync_claim(&key).await,
                Item::Volume(key) => controller.sync_volume(&key).await,
            }
        }
    });
}

struct Controller {
    client: Client,
    recorder: Recorder,
    provisioning: bool,
    metrics: Metrics,
    operations: metrics::OperationTimer,
    volumes: WriteCache<PersistentVolume>,
    claims: WriteCache<PersistentVolumeClaim>,
    seen_volumes: Store<PersistentVolume>,
    seen_claims: Store<PersistentVolumeClaim>,
    classes: Store<StorageClass>,
    pods: Store<Pod>,
    queue: WorkQueue<Item>,
    /// The `hostPath` volumes whose directories are to be deleted.
    deletions: WorkQueue<Key>,
    recycler_starts: recycle::RecyclerStarts,
    remove_host_path: Option<RemoveTree>,
}

/// No claim's key has a space.
fn free_in(class: &str) -> String {
    format!("free {class}")
}

fn volume_name(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default()
}

fn with_phase(volume: &PersistentVolume, phase: &str, message: &str) -> PersistentVolume {
    let mut changed = volume.clone();
    let before = changed.status.take().unwrap_or_default();
    let message = (!message.is_empty()).then(|| message.to_owned());
    changed.status = Some(PersistentVolumeStatus { phase: Some(phase.into()), message, ..before });
    changed
}

impl Controller {
    /// Queues the pending claims that `concerned` selects.
    fn wake(&self, concerned: impl Fn(&PersistentVolumeClaim) -> bool) {
        for claim in self.seen_claims.by_index(PENDING, PENDING) {
            if concerned(&claim) {
                self.queue.add(Item::Claim(key_of(&*claim)));
            }
        }
    }

    fn volume_event(&self, event: &Event<PersistentVolume>) {
        let volume = event.object();
        // Its claim may now be lost, or found again. Queue the claim first: a volume that has only lost its
        // half of the binding must not become available to others.
        if !matches!(event, Event::Updated { old, new } if old.spec == new.spec) {
            let naming = self.seen_claims.by_index(OF_VOLUME, name(&**volume));
            for key in naming.iter().map(|claim| key_of(&**claim)).chain(claim_of(volume)) {
                self.queue.add(Item::Claim(key));
            }
        }
        self.queue.add(Item::Volume(key_of(&**volume)));
        if matches!(event, Event::Deleted(_)) || volume::phase(volume) != "Available" {
            return;
        }
        let naming = self.seen_claims.by_index(OF_VOLUME, name(&**volume));
        for key in naming.iter().map(|claim| key_of(&**claim)).chain(claim_of(volume)) {
            self.queue.add(Item::Claim(key));
        }
        let class = binding::volume_class(volume);
        if claim_of(volume).is_none() && !claim::is_delayed(self.classes.get("", class).as_deref()) {
            self.wake(|claim| {
                volume_name(claim).is_empty() && claim_class(claim).unwrap_or_default() == class
            });
        }
    }

    fn claim_event(&self, event: &Event<PersistentVolumeClaim>) {
        let claim = event.object();
        let key = key_of(&**claim);
        let moved = match event {
            Event::Updated { old, new } => volume_name(old) != volume_name(new),
            Event::Added(_) => false,
            Event::Deleted(_) => true,
        };
        if moved {
            for volume in self.seen_volumes.by_index(OF_CLAIM, &key.to_string()) {
                self.queue.add(Item::Volume(key_of(&*volume)));
            }
        }
        self.queue.add(Item::Claim(key));
    }

    /// Queues the volume of a recycler pod. For a new unscheduled pod, queues its pending claims after a
    /// delay, so that those waiting for their first consumer can report the pod.
    fn pod_event(&self, event: &Event<Pod>) {
        let pod = event.object();
        if let Some(volume) = recycle::volume_of(&**pod) {
            self.queue.add(Item::Volume(Key::new("", volume)));
        }
        if matches!(event, Event::Added(_)) && pods::node_name(pod).is_empty() {
            let waiting =
                |key: &Key| self.seen_claims.get_key(key).is_some_and(|c| claim_phase(&c) == "Pending");
            claims(pod).filter(waiting).for_each(|key| self.queue.add_after(Item::Claim(key), RETRY_DELAY));
        }
    }

    fn record_event<K: Kind>(&self, object: &K, note: EventRecord) {
        self.recorder.event(object, note.event, note.reason, note.message);
    }

    async fn sync_claim(&self, key: &Key) -> Result<()> {
        let item = Item::Claim(key.clone());
        let Some(claim) = self.claims.get(key) else {
            self.operations.cancel(&item);
            return Ok(());
        };
        let claim = self.marked(claim).await?;
        let class = claim_class(&claim).and_then(|name| self.classes.get("", name));
        let default = default_class(&self.classes.list());
        let waiting: Vec<String> = self
            .pods
            .by_index(BY_CLAIM, &key.to_string())
            .iter()
            .filter(|pod| pods::node_name(pod).is_empty() && !is_terminated(pod))
            .map(|pod| name(&**pod).to_owned())
            .collect();
        let volumes = match claim::requested_volume(&claim) {
            // The scheduler chooses among the free volumes.
            "" if claim::is_delayed(class.as_deref()) => self.volumes.by_index(OF_CLAIM, [key.to_string()]),
            "" => self
                .volumes
                .by_index(OF_CLAIM, [free_in(claim_class(&claim).unwrap_or_default()), key.to_string()]),
            volume_name => Vec::from_iter(self.volumes.get(&Key::new("", volume_name))),
        };
        let seen = claim::SyncInput {
            volumes: &volumes,
            class: class.as_deref(),
            default_class: default.as_deref(),
            waiting: &waiting,
            provisioning: self.provisioning,
        };
        match claim::plan(&claim, &seen) {
            claim::Plan::Nothing => {}
            claim::Plan::Bind(volume) => {
                self.bind(&volume, &claim).await?;
                self.operations.finish(&item);
            }
            claim::Plan::RecordEvent(note) => self.record_event(&*claim, note),
            claim::Plan::Class(class) => {
                let mut volume_name = PersistentVolumeClaim::clone(&claim);
                volume_name.spec.get_or_insert_default().storage_class_name = Some(class);
                let written = self.write_claim(&volume_name).await;
                self.metrics.add(&metrics::RETROACTIVE, &[], 1);
                self.metrics.add(&metrics::RETROACTIVE_ERRORS, &[], usize::from(written.is_err()));
                written?;
            }
            claim::Plan::Provision(provisioner) => {
                self.operations.start(item, &provisioner);
                self.provision(&claim, &provisioner).await?;
            }
            claim::Plan::Pend(note) => {
                note.into_iter().for_each(|note| self.record_event(&*claim, note));
                self.claim_status(&claim, "Pending", None).await?;
            }
            claim::Plan::Lose(note) => {
                if claim_phase(&claim) != "Lost" {
                    let lost = self.claim_status(&claim, "Lost", None).await?;
                    self.record_event(&*lost, note);
                }
            }
            claim::Plan::Retry(note, why) => {
                self.record_event(&*claim, note);
                return Err(Error::NotYet(why));
            }
        }
        Ok(())
    }

    /// Annotates the claim with the CSI driver that its provisioner was migrated to.
    async fn marked(&self, claim: Arc<PersistentVolumeClaim>) -> Result<Arc<PersistentVolumeClaim>> {
        let provisioner = annotation(&claim.metadata, STORAGE_PROVISIONER)
            .or_else(|| annotation(&claim.metadata, BETA_STORAGE_PROVISIONER));
        let Some(provisioner) = provisioner else { return Ok(claim) };
        let mut updated = PersistentVolumeClaim::clone(&claim);
        migration::mark(updated.metadata.annotations.get_or_insert_default(), provisioner);
        if updated == *claim { Ok(claim) } else { self.write_claim(&updated).await }
    }

    /// Annotates the claim for the provisioner, and records an event that names it.
    async fn provision(&self, claim: &PersistentVolumeClaim, provisioner: &str) -> Result<()> {
        if annotation(&claim.metadata, STORAGE_PROVISIONER) != Some(provisioner) {
            let mut updated = claim.clone();
            let annotations = updated.metadata.annotations.get_or_insert_default();
            for key in [BETA_STORAGE_PROVISIONER, STORAGE_PROVISIONER] {
                annotations.insert(key.into(), provisioner.into());
            }
            migration::mark(annotations, provisioner);
            // The sync that this write triggers records the event.
            return self.write_claim(&updated).await.map(|_| ());
        }
        let message = format!(
            "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the \
             system administrator. If volume creation is delayed, please verify that the provisioner is running and \
             correctly registered."
        );
        self.record_event(claim, EventRecord::normal("ExternalProvisioning", message));
        Ok(())
    }

    /// Writes both halves of the binding and both phases, the volume first. Unchanged objects are not
    /// written.
    async fn bind(&self, volume: &Arc<PersistentVolume>, claim: &Arc<PersistentVolumeClaim>) -> Result<()> {
        let mut volume = volume.clone();
        if let Some(bound) = binding::bind_volume(&volume, claim) {
            volume = self.write_volume(&bound).await?;
        }
        volume = self.volume_phase(&volume, "Bound", "").await?;
        let mut claim = claim.clone();
        if let Some(bound) = claim::bind(&claim, &volume) {
            claim = self.write_claim(&bound).await?;
        }
        self.claim_status(&claim, "Bound", Some(&volume)).await.map(|_| ())
    }

    async fn sync_volume(&self, key: &Key) -> Result<()> {
        let Some(mut volume) = self.volumes.get(key) else {
            self.operations.finish(&Item::Volume(key.clone()));
            return Ok(());
        };
        if let Some(adjusted) = migration::adjust(&volume) {
            volume = self.write_volume(&adjusted).await?;
        }
        let claim = self.claim_for(&volume).await?;
        match volume::plan(&volume, claim.as_deref()) {
            volume::Plan::Phase(phase) => drop(self.volume_phase(&volume, phase, "").await?),
            volume::Plan::Claim => {
                claim.iter().for_each(|claim| self.queue.add(Item::Claim(key_of(&**claim))));
            }
            volume::Plan::Mismatch { volume: of_volume, claim: of_claim } => {
                self.record_event(&*volume, of_volume);
                if let Some(claim) = claim {
                    self.record_event(&*claim, of_claim);
                }
            }
            volume::Plan::Unbind => self.unbind(&volume).await?,
            volume::Plan::Reclaim => {
                // Keep the Failed phase visible during retries.
                if !matches!(volume::phase(&volume), "Released" | "Failed") {
                    volume = self.volume_phase(&volume, "Released", "").await?;
                }
                self.reclaim(&volume).await?;
            }
        }
        Ok(())
    }

    /// The claim that a volume refers to, unless its UID differs. Before a volume is released, the claim is
    /// read from the API server, because it may be too new for the informer.
    async fn claim_for(&self, volume: &PersistentVolume) -> Result<Option<Arc<PersistentVolumeClaim>>> {
        let of = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        let expected = of.and_then(|of| of.uid.as_deref()).unwrap_or_default();
        let Some(key) = claim_of(volume).filter(|_| !expected.is_empty()) else { return Ok(None) };
        let known = self.claims.get(&key);
        if known.as_ref().is_some_and(|claim| uid(&**claim) == expected) {
            return Ok(known);
        }
        if known.is_none() && matches!(volume::phase(volume), "Released" | "Failed") {
            return Ok(None);
        }
        match self.client.get::<PersistentVolumeClaim>(&key.namespace, &key.name).await {
            Err(error) if error.is_not_found() => Ok(None),
            result => {
                let claim = result.doing(|| format!("getting claim {key}"))?;
                if uid(&claim) != expected {
                    return Ok(None);
                }
                // If the claim is deleted before the informer sees it, there may be no event.
                self.queue.add_after(Item::Volume(key_of(volume)), RETRY_DELAY);
                Ok(Some(Arc::new(claim)))
            }
        }
    }

    async fn reclaim(&self, volume: &Arc<PersistentVolume>) -> Result<()> {
        if annotation(&volume.metadata, migration::MIGRATED_TO).is_some_and(|driver| !driver.is_empty()) {
            return Ok(());
        }
        match volume::policy(volume) {
            "Retain" => Ok(()),
            "Recycle" => self.recycle(volume).await,
            "Delete" => self.delete(volume).await,
            _ => {
                let why = "Volume has unrecognized PersistentVolumeReclaimPolicy";
                self.fail(volume, "VolumeUnknownReclaimPolicy", why.into()).await
            }
        }
    }

    /// Marks a volume as Failed, and records an event if that is a change.
    async fn fail(&self, volume: &Arc<PersistentVolume>, reason: &'static str, why: String) -> Result<()> {
        if volume::phase(volume) != "Failed" {
            let failed = self.volume_phase(volume, "Failed", &why).await?;
            self.record_event(&*failed, EventRecord::warning(reason, why));
        }
        Ok(())
    }

    async fn unbind(&self, volume: &PersistentVolume) -> Result<()> {
        let free = self.write_volume(&volume::unbind(volume)).await?;
        self.volume_phase(&free, "Available", "").await.map(|_| ())
    }

    async fn volume_phase(
        &self,
        volume: &Arc<PersistentVolume>,
        phase: &str,
        message: &str,
    ) -> Result<Arc<PersistentVolume>> {
        if volume::phase(volume) == phase {
            return Ok(volume.clone());
        }
        let written = self.client.update_status(&with_phase(volume, phase, message)).await;
        Ok(self
            .volumes
            .put(written.doing(|| format!("setting the phase of volume {} to {phase}", name(&**volume)))?))
    }

    async fn claim_status(
        &self,
        claim: &Arc<PersistentVolumeClaim>,
        phase: &str,
        volume: Option<&PersistentVolume>,
    ) -> Result<Arc<PersistentVolumeClaim>> {
        let Some(status) = claim::status(claim, phase, volume) else { return Ok(claim.clone()) };
        let updated = PersistentVolumeClaim { status: Some(status), ..PersistentVolumeClaim::clone(claim) };
        let written = self.client.update_status(&updated).await;
        Ok(self
            .claims
            .put(written.doing(|| format!("setting the phase of claim {} to {phase}", key_of(&updated)))?))
    }

    async fn write_volume(&self, volume: &PersistentVolume) -> Result<Arc<PersistentVolume>> {
        let written = self.client.update(volume).await;
        Ok(self.volumes.put(written.doing(|| format!("writing volume {}", name(volume)))?))
    }

    async fn write_claim(&self, claim: &PersistentVolumeClaim) -> Result<Arc<PersistentVolumeClaim>> {
        let written = self.client.update(claim).await;
        Ok(self.claims.put(written.doing(|| format!("writing claim {}", key_of(claim)))?))
    }
}

/// The default storage class: the newest of those marked as default, with ties broken by name.
fn default_class(classes: &[Arc<StorageClass>]) -> Option<String> {
    let marks =
        ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
    let marked = |class: &&Arc<StorageClass>| {
        marks.iter().any(|mark| annotation(&class.metadata, mark) == Some("true"))
    };
    let age = |class: &&Arc<StorageClass>| {
        let made = class.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (std::cmp::Reverse(made), name(&***class).to_owned())
    };
    classes.iter().filter(marked).min_by_key(age).map(|class| name(&**class).to_owned())
}
