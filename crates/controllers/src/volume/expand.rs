//! The volume expansion controller. It only hands a resize over to an external resizer: no in-tree volume
//! type is expanded here, and CSI drivers and other provisioners have their own resizers.

use std::sync::Arc;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use client::{Client, Event, EventType, Key, Patch, Recorder, Store, WorkQueue, key_of};
use kinds::volume_binding::{annotation, requested, storage};
use tree::json;

use super::claim_phase;
use super::migration::{driver, provisioner_of};
use crate::context::{Context, uid};
use crate::error::ErrorContext;
use crate::{Error, Result};

const WORKERS: usize = 10;
/// The claim annotation that names the resizer.
const RESIZER: &str = "volume.kubernetes.io/storage-resizer";
/// The volume annotation that holds its size before an expansion.
pub(super) const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";

pub(crate) fn start(context: &Context) {
    let claims = context.informers.get::<PersistentVolumeClaim>();
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        recorder: context.recorder("volume_expand"),
        claims: claims.store().clone(),
    });
    let queue = WorkQueue::new();
    let to = queue.clone();
    claims.add_handler(move |event| {
        let grown = match event {
            Event::Added(claim) => wants_more(claim),
            Event::Updated { old, new } => requested(new) > requested(old),
            Event::Deleted(_) => false,
        };
        let claim = event.object();
        if grown && claim_phase(claim) == "Bound" {
            to.add(key_of(&**claim));
        }
    });
    context.work("volume_expand", &queue, WORKERS, move |key| {
        let controller = controller.clone();
        async move { controller.sync(&key).await }
    });
}

/// Whether a claim asks for more than it has.
fn wants_more(claim: &PersistentVolumeClaim) -> bool {
    requested(claim) > storage(claim.status.as_ref().and_then(|status| status.capacity.as_ref()))
}

/// The event message about the external resizer, and the CSI driver to name on the claim.
fn plan(volume: &PersistentVolume) -> (String, Option<&'static str>) {
    let Some(old) = provisioner_of(volume) else {
        return ("waiting for an external controller to expand this PVC".into(), None);
    };
    let message = format!("CSI migration enabled for {old}; waiting for external resizer to expand the pvc");
    (message, driver(old))
}

struct Controller {
    client: Client,
    recorder: Recorder,
    claims: Store<PersistentVolumeClaim>,
}

impl Controller {
    async fn sync(&self, key: &Key) -> Result<()> {
        let Some(claim) = self.claims.get_key(key) else { return Ok(()) };
        let name = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default();
        if name.is_empty() {
            return Ok(());
        }
        let doing = || format!("reading volume {name} of claim {key}");
        let volume = self.client.get::<PersistentVolume>("", name).await.doing(doing)?;
        let of = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        if of.and_then(|of| of.uid.as_deref()) != Some(uid(&*claim)) {
            return Err(Error::NotYet(format!("volume {name} is not bound to claim {key}")));
        }
        if !wants_more(&claim) && annotation(&volume.metadata, PRE_RESIZE_CAPACITY).is_none() {
            return Ok(());
        }
        let (message, resizer) = plan(&volume);
        self.recorder.event(&*claim, EventType::Normal, "ExternalExpanding", message);
        if let Some(resizer) = resizer.filter(|name| annotation(&claim.metadata, RESIZER) != Some(*name)) {
            let change =
                Patch::Merge(json!({"metadata": {"annotations": {RESIZER: resizer}, "uid": uid(&*claim)}}));
            let written =
                self.client.patch_status::<PersistentVolumeClaim>(&key.namespace, &key.name, &change).await;
            written.doing(|| format!("setting the resizer annotation on claim {key}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cases from upstream's `TestSyncHandler`.
    #[test]
    fn who_lets_it_grow() {
        let check = |spec: tree::Value, expect: (&str, Option<&str>)| {
            let volume = tree::from_value(json!({"spec": spec})).unwrap();
            let (message, driver) = plan(&volume);
            assert_eq!((message.as_str(), driver), expect);
        };
        let others = "waiting for an external controller to expand this PVC";
        check(json!({"csi": {"driver": "d", "volumeHandle": "h"}}), (others, None));
        check(json!({"local": {"path": "/a"}}), (others, None));
        let migrated =
            "CSI migration enabled for kubernetes.io/gce-pd; waiting for external resizer to expand the pvc";
        check(json!({"gcePersistentDisk": {"pdName": "d"}}), (migrated, Some("pd.csi.storage.gke.io")));
    }
}
