//! The storage controllers.
//!
//! - `persistentvolume` binds claims to volumes.
//! - `pvcprotection`, `pvprotection` and `vacprotection` keep objects that are in use from being deleted.
//! - `unused_condition` records since when no pod uses a claim.
//! - `ephemeral` creates the claims of generic ephemeral volumes.
//! - `attachdetach` attaches volumes to nodes.
//! - `selinuxwarning` warns about pods that cannot share a volume.

pub(crate) mod attachdetach;
pub(crate) mod ephemeral;
pub(crate) mod expand;
mod migration;
pub(crate) mod persistentvolume;
pub(crate) mod protection;
pub(crate) mod pvcprotection;
pub(crate) mod pvprotection;
pub(crate) mod selinuxwarning;
mod unused_condition;
pub(crate) mod vacprotection;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use client::{Informer, Key};
use kinds::volume_binding::claim_name_by;

use crate::cached_pod::{Pod, Volume};
use crate::context::namespace;
use crate::pods;

/// The index that [`index_by_claim`] adds.
pub(crate) const BY_CLAIM: &str = "claims";

/// Indexes pods by the claims that they use, as `namespace/name`.
pub(crate) fn index_by_claim(pods: &Informer<Pod>) {
    pods.store().add_index(BY_CLAIM, |pod| claims(pod).map(|key| key.to_string()).collect());
}

/// The name of the claim behind a pod's volume, whether it is named explicitly or ephemeral.
fn claim_name(pod: &Pod, volume: &Volume) -> Option<String> {
    claim_name_by(pod, &volume.name, volume.persistent_volume_claim.as_ref(), volume.ephemeral.is_some())
}

/// The claims that a pod uses, including ephemeral ones.
pub(crate) fn claims(pod: &Pod) -> impl Iterator<Item = Key> {
    pod.volumes().iter().filter_map(|volume| Some(Key::new(namespace(pod), &claim_name(pod, volume)?)))
}

/// Whether the pod is terminal, or is being deleted and has no running containers.
pub(crate) fn is_terminated(pod: &Pod) -> bool {
    let lists = pod.status.iter().flat_map(|status| {
        [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses]
    });
    let mut containers = lists.flat_map(|list| list.iter().flatten());
    let stands = |status: &crate::cached_pod::Container| {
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
                assert_eq!(is_terminated(&pod), expect, "{list}");
            }
        }
    }
}
