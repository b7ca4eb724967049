//! The controllers of persistent storage: claims meet volumes (`persistentvolume`), neither goes while it is in use
//! (`pvcprotection`, `pvprotection`, `vacprotection`), pods get claims of their own (`ephemeral`), and volumes that
//! have to be attached to a node are (`attachdetach`). `selinuxwarning` tells of pods that will not share one.

pub(crate) mod attachdetach;
pub(crate) mod ephemeral;
pub(crate) mod expand;
mod migration;
pub(crate) mod persistentvolume;
mod protection;
pub(crate) mod pvcprotection;
pub(crate) mod pvprotection;
pub(crate) mod selinuxwarning;
pub(crate) mod vacprotection;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use client::{Informer, Key};
use kinds::volume_binding::claim_name_by;

use crate::context::namespace;
use crate::observed::{Pod, Volume};
use crate::pods;

/// The index that [`index_by_claim`] makes.
pub(crate) const BY_CLAIM: &str = "claims";

/// Lets pods be found by the claims that they name, as `namespace/name`.
pub(crate) fn index_by_claim(pods: &Informer<Pod>) {
    pods.store().add_index(BY_CLAIM, |pod| claims(pod).map(|key| key.to_string()).collect());
}

/// The name of the claim behind a pod's volume, be it named or made for the pod.
fn claim_name(pod: &Pod, volume: &Volume) -> Option<String> {
    claim_name_by(pod, &volume.name, volume.persistent_volume_claim.as_ref(), volume.ephemeral.is_some())
}

/// The claims that a pod names, those that are made for it among them.
pub(crate) fn claims(pod: &Pod) -> impl Iterator<Item = Key> {
    pod.volumes().iter().filter_map(|volume| Some(Key::new(namespace(pod), &claim_name(pod, volume)?)))
}

/// The pod has ended, or is being deleted and none of its containers runs any more.
pub(crate) fn is_over(pod: &Pod) -> bool {
    let lists = pod.status.iter().flat_map(|status| {
        [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses]
    });
    let mut containers = lists.flat_map(|list| list.iter().flatten());
    let stands = |status: &crate::observed::Container| {
        status.state.as_ref().is_some_and(|state| state.terminated.is_some() || state.waiting.is_some())
    };
    pods::is_terminal(pod) || pod.metadata.deletion_timestamp.is_some() && containers.all(stands)
}

/// The phase of a claim, empty if it has none.
pub(crate) fn claim_phase(claim: &PersistentVolumeClaim) -> &str {
    claim.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// The claim that a volume names.
fn claim_of(volume: &PersistentVolume) -> Option<Key> {
    let of = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(Key::new(of.namespace.as_deref().unwrap_or_default(), of.name.as_deref().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    #[test]
    fn a_container_of_any_sort_keeps_a_pod_that_is_being_deleted() {
        for list in ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"] {
            for (state, expect) in [(json!({"running": {}}), false), (json!({"waiting": {}}), true)] {
                let mut status = json!({"phase": "Running"});
                status[list] = json!([{"name": "c", "state": state}]);
                let pod =
                    json!({"metadata": {"deletionTimestamp": "2024-01-01T00:00:00Z"}, "status": status});
                let pod: Pod = tree::from_value(pod).unwrap();
                assert_eq!(is_over(&pod), expect, "{list}");
            }
        }
    }
}
