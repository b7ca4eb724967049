//! The API writes of a rollout: creates, scales and deletes ReplicaSets, and writes the status.

use std::collections::BTreeMap;

use api::meta::v1::{DeleteOptions, ObjectMeta};
use client::{EventType, Patch, key_of};
use kinds::pod_template;
use tree::json;

use super::size::{self, Step, size};
use super::{Controller, Rollout, revision, set_revision, status};
use crate::context::{name, namespace, uid};
use crate::error::ErrorContext;
use crate::workloads::{Deployment, ReplicaSet, ReplicaSetSpec};
use crate::{Result, owners};

impl Controller {
    /// Creates the ReplicaSet for the Deployment's template if it does not exist.
    pub(super) async fn ensure_new(&self, rollout: &mut Rollout) -> Result<()> {
        if rollout.new.is_some() {
            return Ok(());
        }
        let next = revision::next_revision(&rollout.old);
        let mut set = new_set(&rollout.d)?;
        let size = size::new_size(&rollout.d, size::total(&rollout.old), 0);
        set.spec.get_or_insert_default().replicas = Some(size);
        revision::annotate_new(&rollout.d, &mut set, next, false);
        let set_name = name(&set).to_owned();
        let created = match self.client.create(&set).await {
            Ok(created) => {
                self.written.note(&created);
                created
            }
            Err(error) if error.is_already_exists() => return self.collide(rollout, &set_name, error).await,
            Err(error) => {
                if !error.is_namespace_terminating() {
                    let message = format!("Failed to create new replica set {set_name:?}: {}", error.chain());
                    if status::deadline(&rollout.d).is_some() {
                        self.progress(rollout, "False", "ReplicaSetCreateError", message.clone());
                        // Report the creation error, even if the status write fails too.
                        let _ = self.write_rollout(rollout).await;
                    }
                    self.recorder.event(&rollout.d, EventType::Warning, "ReplicaSetCreateError", message);
                }
                return Err(error).doing(|| format!("creating ReplicaSet {set_name}"));
            }
        };
        if size > 0 {
            let message = format!("Scaled up replica set {set_name} from 0 to {size}");
            self.recorder.event(&rollout.d, EventType::Normal, "ScalingReplicaSet", message);
        }
        rollout.new = Some(created);
        let mut dirty = set_revision(&mut rollout.d, next.to_string());
        if status::deadline(&rollout.d).is_some() {
            let message = format!("Created new replica set {set_name:?}");
            self.progress(rollout, "True", "NewReplicaSetCreated", message);
            dirty = true;
        }
        if dirty { self.write_rollout(rollout).await } else { Ok(()) }
    }

    /// Handles a name that is taken, either by a ReplicaSet that this controller just created or by a hash
    /// collision.
    async fn collide(&self, rollout: &mut Rollout, set_name: &str, error: client::Error) -> Result<()> {
        let doing = || format!("getting ReplicaSet {set_name}");
        let found = self.client.get::<ReplicaSet>(namespace(&rollout.d), set_name).await.doing(doing)?;
        let ours = owners::controller_of(&found.metadata).is_some_and(|owner| owner.uid == uid(&rollout.d));
        let template = found.spec.as_ref().and_then(|spec| spec.template.as_ref());
        let same = template
            .zip(rollout.d.spec.as_ref())
            .is_some_and(|(template, spec)| template.equals_ignoring_hash(&spec.template));
        if ours && same {
            rollout.new = Some(found);
            return self.note_revision(rollout).await;
        }
        let status = rollout.d.status.get_or_insert_default();
        status.collision_count = Some(status.collision_count.unwrap_or_default().wrapping_add(1));
        self.write_rollout(rollout).await?;
        Err(error).doing(|| format!("creating ReplicaSet {set_name}, whose name is taken"))
    }

    /// Scales one ReplicaSet. With `annotate`, its replica annotations are updated even if its size is
    /// unchanged.
    pub(super) async fn resize(&self, rollout: &mut Rollout, step: Step, annotate: bool) -> Result<()> {
        let Some(set) = rollout.all().into_iter().find(|rs| name(*rs) == step.name).cloned() else {
            return Ok(());
        };
        let before = size(&set);
        if before == step.size && !annotate {
            return Ok(());
        }
        let mut changed = set;
        let annotated = revision::annotate_size(&rollout.d, &mut changed);
        if before == step.size && !annotated {
            return Ok(());
        }
        changed.spec.get_or_insert_default().replicas = Some(step.size);
        let written = self.client.update(&changed).await;
        let written = written.doing(|| format!("scaling ReplicaSet {}", step.name))?;
        self.written.note(&written);
        rollout.put(written);
        if before != step.size {
            let way = if before < step.size { "up" } else { "down" };
            let message = format!("Scaled {way} replica set {} from {before} to {}", step.name, step.size);
            self.recorder.event(&rollout.d, EventType::Normal, "ScalingReplicaSet", message);
        }
        Ok(())
    }

    pub(super) async fn clean_up(&self, rollout: &Rollout) -> Result<()> {
        for set in revision::superfluous(&rollout.d, &rollout.old) {
            let options = DeleteOptions::default();
            match self.client.delete::<ReplicaSet>(namespace(set), name(set), &options).await {
                Err(error) if !error.is_not_found() => {
                    return Err(error).doing(|| format!("deleting old ReplicaSet {}", name(set)));
                }
                _ => self.written.gone(&key_of(set)),
            }
        }
        Ok(())
    }

    pub(super) async fn write_status(&self, mut rollout: Rollout) -> Result<()> {
        let now = self.context.now();
        let desired = status::calculate(&rollout.d, &rollout.all(), rollout.new.as_ref(), &now);
        if rollout.d.status.as_ref() == Some(&desired) {
            return Ok(());
        }
        rollout.d.status = Some(desired);
        self.write(rollout.d).await.map(|_| ())
    }

    pub(super) async fn write_rollout_status(&self, mut rollout: Rollout) -> Result<()> {
        let now = self.context.now();
        let desired = status::rollout(&rollout.d, &rollout.all(), rollout.new.as_ref(), &now);
        if rollout.d.status.as_ref() == Some(&desired) {
            // Sync a stalled rollout again when its progress deadline expires.
            if let Some(left) = status::times_out_in(&rollout.d, &desired, now.0) {
                self.queue.add_after(key_of(&rollout.d), left);
            }
            return Ok(());
        }
        rollout.d.status = Some(desired);
        self.write(rollout.d).await.map(|_| ())
    }

    pub(super) async fn write_rollout(&self, rollout: &mut Rollout) -> Result<()> {
        rollout.d = self.write(rollout.d.clone()).await?;
        Ok(())
    }

    /// Writes the status, and with it the revision annotation, as upstream does in one request.
    pub(super) async fn write(&self, d: Deployment) -> Result<Deployment> {
        let doing = || format!("writing the status of Deployment {}", name(&d));
        let revision = |d: &Deployment| d.metadata.annotations.as_ref()?.get(revision::REVISION).cloned();
        let written = match self.client.update_status(&d).await {
            // The Deployment was deleted, so there is no status to write.
            Err(error) if error.is_not_found() => return Ok(d),
            written => written.doing(doing)?,
        };
        self.statuses.note(&written);
        match revision(&d) {
            desired @ Some(_) if revision(&written) != desired => {
                let change = json!({"metadata": {"annotations": {(revision::REVISION): desired}}});
                let patch = Patch::Merge(change);
                self.client.patch(namespace(&d), name(&d), &patch).await.doing(doing)
            }
            _ => Ok(written),
        }
    }
}

/// Builds the ReplicaSet for the Deployment's template, without its replica count.
fn new_set(d: &Deployment) -> Result<ReplicaSet> {
    let spec = d.spec.clone().unwrap_or_default();
    let collisions = d.status.as_ref().and_then(|status| status.collision_count);
    let hash = pod_template::hash(&spec.template.typed()?, collisions);
    let labelled = |labels: Option<BTreeMap<String, String>>| {
        let mut labels = labels.unwrap_or_default();
        labels.insert(pod_template::TEMPLATE_HASH.into(), hash.clone());
        Some(labels)
    };
    let mut template = spec.template;
    let meta = template.metadata.get_or_insert_default();
    meta.labels = labelled(meta.labels.take());
    let labels = meta.labels.clone();
    let mut selector = spec.selector;
    selector.match_labels = labelled(selector.match_labels.take());
    let room = 253 - 1 - hash.len();
    let stem: String = name(d).chars().take(room).collect();
    Ok(ReplicaSet {
        metadata: ObjectMeta {
            name: Some(format!("{stem}-{hash}")),
            namespace: d.metadata.namespace.clone(),
            labels,
            owner_references: Some(vec![owners::controller_ref(d)]),
            ..ObjectMeta::default()
        },
        spec: Some(ReplicaSetSpec {
            replicas: None,
            min_ready_seconds: spec.min_ready_seconds,
            selector,
            template: Some(template),
        }),
        status: None,
    })
}
