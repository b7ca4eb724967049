//! Pure planning for a PersistentVolumeClaim (upstream's `syncClaim`).

use std::sync::Arc;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimStatus};
use api::storage::v1::StorageClass;
use apimachinery::quantity::Quantity;
use kinds::volume_binding::{
    self as binding, BIND_COMPLETED, BOUND_BY_CONTROLLER, SELECTED_NODE, Search, annotation,
};

use super::EventRecord;
use crate::context::name;
use crate::volume::expand::PRE_RESIZE_CAPACITY;
use crate::volume::{claim_phase, migration};

/// The observed state for a decision about a claim.
pub(super) struct SyncInput<'a> {
    /// The candidate volumes. If the claim names one, no other is considered.
    pub(super) volumes: &'a [Arc<PersistentVolume>],
    /// The class that the claim names, if there is one of that name.
    pub(super) class: Option<&'a StorageClass>,
    pub(super) default_class: Option<&'a str>,
    /// Pods that use the claim and have no node yet.
    pub(super) waiting: &'a [String],
    /// Whether dynamic provisioning is enabled.
    pub(super) provisioning: bool,
}

#[derive(Debug)]
pub(super) enum Plan {
    /// Bind the two, or finish doing so.
    Bind(Arc<PersistentVolume>),
    /// Assign the default storage class.
    Class(String),
    /// Ask this provisioner for a volume.
    Provision(String),
    /// Set the phase to Pending, with an optional event.
    Pend(Option<EventRecord>),
    /// The bound volume is gone.
    Lose(EventRecord),
    /// Only record an event.
    RecordEvent(EventRecord),
    /// Record an event, and retry.
    Retry(EventRecord, String),
    Nothing,
}

/// The volume that a claim names; empty if any will do.
pub(super) fn requested_volume(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default()
}

pub(super) fn plan(claim: &PersistentVolumeClaim, seen: &SyncInput) -> Plan {
    let volume_name = requested_volume(claim);
    let volume = seen.volumes.iter().find(|volume| name(&***volume) == volume_name);
    if annotation(&claim.metadata, BIND_COMPLETED).is_some() {
        bound(claim, volume_name, volume)
    } else if volume_name.is_empty() {
        any(claim, seen)
    } else {
        this(claim, volume)
    }
}

/// Plans for a claim that has been bound before.
fn bound(claim: &PersistentVolumeClaim, volume_name: &str, volume: Option<&Arc<PersistentVolume>>) -> Plan {
    let lost = |reason, message: &str| Plan::Lose(EventRecord::warning(reason, message));
    if volume_name.is_empty() {
        let message = "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!";
        return lost("ClaimLost", message);
    }
    let Some(volume) = volume else {
        return lost("ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!");
    };
    match volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) {
        Some(of) if of.uid != claim.metadata.uid => {
            lost("ClaimMisbound", "Two claims are bound to the same volume, this one is bound incorrectly")
        }
        _ => Plan::Bind(volume.clone()),
    }
}

/// Whether the claims of a class wait for their first consumer.
pub(super) fn is_delayed(class: Option<&StorageClass>) -> bool {
    class.and_then(|class| class.volume_binding_mode.as_deref()) == Some("WaitForFirstConsumer")
}

/// Plans for a claim that accepts any volume.
fn any(claim: &PersistentVolumeClaim, seen: &SyncInput) -> Plan {
    let delayed = is_delayed(seen.class);
    if let Some(volume) = binding::find(claim, seen.volumes, Search::Controller { delayed }) {
        return Plan::Bind(volume.clone());
    }
    let class = binding::claim_class(claim);
    if let (None, Some(default)) = (class, seen.default_class) {
        return Plan::Class(default.to_owned());
    }
    if delayed && annotation(&claim.metadata, SELECTED_NODE).is_none() {
        return Plan::Pend(Some(match seen.waiting {
            [] => EventRecord::normal(
                "WaitForFirstConsumer",
                "waiting for first consumer to be created before binding",
            ),
            [pod] => {
                EventRecord::normal("WaitForPodScheduled", format!("waiting for pod {pod} to be scheduled"))
            }
            pods => EventRecord::normal(
                "WaitForPodScheduled",
                format!("waiting for pods {} to be scheduled", pods.join(",")),
            ),
        }));
    }
    match class.unwrap_or_default() {
        "" => Plan::Pend(Some(EventRecord::normal(
            "FailedBinding",
            "no persistent volumes available for this claim and no storage class is set",
        ))),
        _ if !seen.provisioning => Plan::Nothing,
        class => provision(class, seen.class),
    }
}

fn provision(class_name: &str, class: Option<&StorageClass>) -> Plan {
    let failed = |message: String| Plan::RecordEvent(EventRecord::warning("ProvisioningFailed", message));
    let Some(class) = class else {
        return failed(format!("storageclass.storage.k8s.io {class_name:?} not found"));
    };
    let provisioner = class.provisioner.as_str();
    if let Some(driver) = migration::driver(provisioner) {
        return Plan::Provision(driver.to_owned());
    }
    match provisioner.strip_prefix("kubernetes.io/") {
        None => Plan::Provision(provisioner.to_owned()),
        Some("host-path") => failed(format!(
            "Failed to create provisioner: provisioning in volume plugin {provisioner:?} is disabled: \
             it is not supported"
        )),
        Some("nfs" | "fc" | "iscsi" | "csi") => failed("no provisionable volume plugin matched".into()),
        Some(_) => failed(format!("no volume plugin matched name: {provisioner}")),
    }
}

/// Plans for a claim that names a specific volume.
fn this(claim: &PersistentVolumeClaim, volume: Option<&Arc<PersistentVolume>>) -> Plan {
    let Some(volume) = volume else { return Plan::Pend(None) };
    let of = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let Some(of) = of else {
        return match mismatch(claim, volume) {
            None => Plan::Bind(volume.clone()),
            Some(why) => {
                let message = format!("Cannot bind to requested volume {:?}: {why}", name(&**volume));
                Plan::Pend(Some(EventRecord::warning("VolumeMismatch", message)))
            }
        };
    };
    if binding::is_reserved_for(volume, claim) {
        return Plan::Bind(volume.clone());
    }
    let message = format!("volume {:?} already bound to a different claim.", name(&**volume));
    let note = EventRecord::warning("FailedBinding", message);
    if annotation(&claim.metadata, BOUND_BY_CONTROLLER).is_none() {
        return Plan::Pend(Some(note));
    }
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    let other = format!("{}/{}", text(&of.namespace), text(&of.name));
    Plan::Retry(note, format!("volume {} is already claimed by {other}", name(&**volume)))
}

/// Why the volume that a claim names does not satisfy it.
fn mismatch(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<String> {
    let attributes = |class: Option<&String>| class.cloned().unwrap_or_default();
    let class_name = attributes(claim.spec.as_ref().and_then(|s| s.volume_attributes_class_name.as_ref()));
    let offered = attributes(volume.spec.as_ref().and_then(|s| s.volume_attributes_class_name.as_ref()));
    let why = if volume.metadata.deletion_timestamp.is_some() {
        return Some(format!("the volume is marked for deletion {:?}", name(volume)));
    } else if binding::capacity(volume).value() < binding::requested(claim).value() {
        "requested PV is too small"
    } else if binding::volume_class(volume) != binding::claim_class(claim).unwrap_or_default() {
        "storageClassName does not match"
    } else if class_name != offered {
        "volumeAttributesClassName does not match"
    } else if binding::modes_differ(claim, volume) {
        "incompatible volumeMode"
    } else if !binding::offers_access(claim, volume) {
        "incompatible accessMode"
    } else {
        return None;
    };
    Some(why.to_owned())
}

/// The claim with its half of the binding; `None` if it has that already.
pub(super) fn bind(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
) -> Option<PersistentVolumeClaim> {
    let mut bound = claim.clone();
    let spec = bound.spec.get_or_insert_default();
    let annotations = bound.metadata.annotations.get_or_insert_default();
    if spec.volume_name.as_deref().unwrap_or_default() != name(volume) {
        spec.volume_name.clone_from(&volume.metadata.name);
        annotations.entry(BOUND_BY_CONTROLLER.into()).or_insert_with(|| "yes".into());
    }
    annotations.entry(BIND_COMPLETED.into()).or_insert_with(|| "yes".into());
    (bound != *claim).then_some(bound)
}

/// The claim's status for a phase, with its volume's properties. `None` if it is up to date.
pub(super) fn status(
    claim: &PersistentVolumeClaim,
    phase: &str,
    volume: Option<&PersistentVolume>,
) -> Option<PersistentVolumeClaimStatus> {
    let old = claim.status.clone().unwrap_or_default();
    let mut new = PersistentVolumeClaimStatus { phase: Some(phase.into()), ..old.clone() };
    let Some(volume) = volume else {
        (new.access_modes, new.capacity, new.current_volume_attributes_class_name) = (None, None, None);
        return (new != old).then_some(new);
    };
    let spec = volume.spec.clone().unwrap_or_default();
    new.access_modes = spec.access_modes;
    // Once the claim is bound, the resizer maintains its capacity.
    if claim_phase(claim) != phase {
        let before =
            annotation(&volume.metadata, PRE_RESIZE_CAPACITY).and_then(|text| Quantity::parse(text).ok());
        let size = binding::storage(old.capacity.as_ref());
        if let Some(before) = before {
            let before = api::resource::Quantity(before.canonical());
            new.capacity.get_or_insert_default().insert("storage".into(), before);
        } else if old.capacity.is_none() || size != binding::capacity(volume) {
            new.capacity = spec.capacity;
        }
    }
    if claim_phase(claim) == "Pending" && phase == "Bound" {
        new.current_volume_attributes_class_name = spec.volume_attributes_class_name;
    }
    (new != old).then_some(new)
}

#[cfg(test)]
pub(super) mod tests;
