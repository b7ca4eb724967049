//! Lists a pod's PersistentVolumeClaims for the volume plugins.

use std::borrow::Cow;

use api::core::v1::{PersistentVolumeClaim, Pod};
use kinds::volume_binding;

use crate::framework::{Code, Rejection};
use crate::pod::{PodInfo, Volume};

/// A claim that a pod refers to, either by name or as an ephemeral volume.
pub struct PodClaim<'a> {
    pub name: Cow<'a, str>,
    /// Whether the claim is generated for a generic ephemeral volume.
    pub ephemeral: bool,
}

/// The claims of a pod, in the order of its volumes.
pub fn of_pod(pod: &PodInfo) -> impl Iterator<Item = PodClaim<'_>> {
    pod.template.volumes.iter().filter_map(|volume| match volume {
        Volume::Claim { name, .. } => Some(PodClaim { name: Cow::Borrowed(name), ephemeral: false }),
        Volume::Ephemeral { volume } => {
            Some(PodClaim { name: Cow::Owned(format!("{}-{volume}", pod.name())), ephemeral: true })
        }
        Volume::Inline(_) => None,
    })
}

/// Only the claims that the pod names explicitly.
pub fn named(pod: &PodInfo) -> impl Iterator<Item = &str> {
    pod.template.volumes.iter().filter_map(|volume| match volume {
        Volume::Claim { name, .. } => Some(&**name),
        _ => None,
    })
}

/// Whether the claim is one of the pod's.
pub fn has(pod: &PodInfo, claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.namespace.as_deref() == Some(pod.namespace())
        && of_pod(pod).any(|of| claim.metadata.name.as_deref() == Some(&*of.name))
}

/// Whether the pod names the claim itself.
pub fn names(pod: &PodInfo, claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.namespace.as_deref() == Some(pod.namespace())
        && named(pod).any(|name| claim.metadata.name.as_deref() == Some(name))
}

/// The error of upstream's listers for a missing object. `kind` has the form `storageclass.storage.k8s.io`.
pub fn not_found(plugin: &'static str, kind: &str, name: &str) -> Rejection {
    Rejection::new(plugin, Code::Unresolvable, format!("{kind} {name:?} not found"))
}

/// Whether a claim was created for the pod. See [`volume_binding::is_made_for`].
pub fn is_made_for(pod: &PodInfo, claim: &PersistentVolumeClaim) -> Result<(), String> {
    let pod = Pod { metadata: pod.meta.clone(), ..Pod::default() };
    volume_binding::is_made_for(&pod, claim)
}
