//! Pure planning for a PersistentVolume (upstream's `syncVolume`).

use api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kinds::volume_binding::{BOUND_BY_CONTROLLER, PROVISIONED_BY, annotation, modes_differ};

use super::EventRecord;
use crate::context::name;

#[derive(Debug, PartialEq)]
pub(super) enum Plan {
    /// Set this phase.
    Phase(&'static str),
    /// Let the claim's sync continue.
    Claim,
    /// Record an event on both the volume and the claim.
    Mismatch { volume: EventRecord, claim: EventRecord },
    /// Its claim is gone or bound to another volume. Apply the reclaim policy.
    Reclaim,
    /// Its claim is bound to another volume. Make it available again.
    Unbind,
}

pub(super) fn phase(volume: &PersistentVolume) -> &str {
    volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

pub(super) fn policy(volume: &PersistentVolume) -> &str {
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    policy.unwrap_or_default()
}

/// `claim` is the one that the volume refers to, with a matching UID, or `None` if it no longer exists.
pub(super) fn plan(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Plan {
    let of = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    if of.and_then(|of| of.uid.as_deref()).unwrap_or_default().is_empty() {
        return Plan::Phase("Available");
    }
    let Some(claim) = claim else { return Plan::Reclaim };
    match claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default() {
        "" if modes_differ(claim, volume) => Plan::Mismatch {
            volume: EventRecord::warning(
                "VolumeMismatch",
                format!(
                    "Cannot bind PersistentVolume to requested PersistentVolumeClaim {:?} due to incompatible \
                     volumeMode.",
                    name(claim)
                ),
            ),
            claim: EventRecord::warning(
                "VolumeMismatch",
                format!(
                    "Cannot bind PersistentVolume {:?} to requested PersistentVolumeClaim due to incompatible \
                     volumeMode.",
                    name(volume)
                ),
            ),
        },
        "" => Plan::Claim,
        bound if bound == name(volume) => Plan::Phase("Bound"),
        _ if annotation(&volume.metadata, PROVISIONED_BY).is_some() && policy(volume) == "Delete" => {
            Plan::Reclaim
        }
        _ => Plan::Unbind,
    }
}

/// The volume without its half of a binding. A pre-binding by the user is kept.
pub(super) fn unbind(volume: &PersistentVolume) -> PersistentVolume {
    let mut free = volume.clone();
    let spec = free.spec.get_or_insert_default();
    if annotation(&volume.metadata, BOUND_BY_CONTROLLER).is_none() {
        if let Some(of) = &mut spec.claim_ref {
            of.uid = None;
        }
        return free;
    }
    spec.claim_ref = None;
    if let Some(annotations) = &mut free.metadata.annotations {
        annotations.remove(BOUND_BY_CONTROLLER);
    }
    free.metadata.annotations = free.metadata.annotations.filter(|annotations| !annotations.is_empty());
    free
}

#[cfg(test)]
mod tests;
