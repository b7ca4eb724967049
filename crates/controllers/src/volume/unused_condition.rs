//! Keeps the `Unused` condition of bound claims (KEP-5541), as part of the PVC protection controller. Its
//! transition time tells since when no pod has needed the claim.

use std::sync::Arc;

use api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition};
use api::meta::v1::Time;
use client::{Event, Informer, Key, Store, WorkQueue};
use kinds::volume_binding::is_made_for;

use super::{BY_CLAIM, claim_name, claim_phase, claims, is_terminated};
use crate::Result;
use crate::cached_pod::Pod;
use crate::conditions::status_text;
use crate::context::{Context, name};
use crate::error::ErrorContext;
use crate::pacing::Pacer;

const UNUSED: &str = "Unused";
const WORKERS: usize = 2;

pub(super) fn start(context: &Context, all_claims: &Informer<PersistentVolumeClaim>, pods: &Informer<Pod>) {
    let queue = WorkQueue::new();
    let controller = Arc::new(Controller {
        context: context.clone(),
        claims: all_claims.store().clone(),
        pods: pods.store().clone(),
        pacer: Pacer::new(&queue),
    });
    let pacer = controller.pacer.clone();
    all_claims.add_handler(move |event| {
        if !matches!(event, Event::Deleted(_)) && has_condition(event.object()) {
            pacer.add(client::key_of(&**event.object()));
        }
    });
    let pacer = controller.pacer.clone();
    pods.add_handler(move |event| {
        if !matches!(event, Event::Updated { old, new } if is_terminated(old) == is_terminated(new)) {
            claims(event.object()).for_each(|key| pacer.add(key));
        }
    });
    context.work("pvcprotection_unused", &queue, WORKERS, move |key| {
        let controller = controller.clone();
        async move { controller.sync(key).await }
    });
}

struct Controller {
    context: Context,
    claims: Store<PersistentVolumeClaim>,
    pods: Store<Pod>,
    pacer: Pacer<Key>,
}

/// Until a claim is bound, a write would conflict with those of the binder.
fn has_condition(claim: &PersistentVolumeClaim) -> bool {
    claim_phase(claim) == "Bound" && claim.metadata.deletion_timestamp.is_none()
}

/// A pod that is not scheduled yet counts too.
fn needs(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    !is_terminated(pod)
        && pod.volumes().iter().any(|volume| {
            claim_name(pod, volume).as_deref() == Some(name(claim))
                && (volume.ephemeral.is_none() || is_made_for(pod, claim).is_ok())
        })
}

/// The claim with its new condition, or `None` if it is up to date.
fn plan(claim: &PersistentVolumeClaim, is_used: bool, now: Time) -> Option<PersistentVolumeClaim> {
    let status = status_text(!is_used);
    let mut conditions = claim.status.iter().flat_map(|status| status.conditions.iter().flatten());
    if conditions.any(|condition| condition.type_ == UNUSED && condition.status == status) {
        return None;
    }
    let (reason, message) = match is_used {
        true => ("PodUsingPVC", "A pod is currently referencing this PVC"),
        false => ("NoPodsUsingPVC", "No pods are currently referencing this PVC"),
    };
    let mut updated = claim.clone();
    let conditions = updated.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.retain(|condition| condition.type_ != UNUSED);
    conditions.push(PersistentVolumeClaimCondition {
        type_: UNUSED.into(),
        status,
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_transition_time: Some(now),
        last_probe_time: None,
    });
    Some(updated)
}

impl Controller {
    async fn sync(&self, key: Key) -> Result<()> {
        let Some(claim) = self.claims.get_key(&key).filter(|claim| has_condition(claim)) else {
            return Ok(());
        };
        let users = self.pods.by_index(BY_CLAIM, &key.to_string());
        self.pacer.pause(&key, users.len());
        let is_used = users.iter().any(|pod| needs(pod, &claim));
        let Some(updated) = plan(&claim, is_used, self.context.now()) else { return Ok(()) };
        match self.context.client.update_status(&updated).await {
            Err(error) if error.is_not_found() => Ok(()),
            result => result.map(drop).doing(|| format!("writing the Unused condition of claim {key}")),
        }
    }
}
