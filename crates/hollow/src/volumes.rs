//! The provisioner of volumes that store nothing. They bind at once, and on every node.

use std::sync::Arc;

use api::core::v1::{HostPathVolumeSource, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec};
use api::meta::v1::ObjectMeta;
use api::storage::v1::StorageClass;
use client::{Client, Key, Patch, Store, key_of};
use kinds::volume_binding::{
    PROVISIONED_BY, STORAGE_PROVISIONER, annotation, capacity, claim_class, requested, storage,
};
use tree::json;

use crate::context::{Context, uid};

const PROVISIONER: &str = "corten.dev/simulated";

/// The default StorageClass. It has the name of that of real nodes, so that the same manifests work.
pub fn default_storage_class() -> StorageClass {
    let is_default = ("storageclass.kubernetes.io/is-default-class".into(), "true".into());
    StorageClass {
        metadata: ObjectMeta {
            name: Some("local-path".into()),
            annotations: Some(ordered::btree_map([is_default])),
            ..ObjectMeta::default()
        },
        provisioner: PROVISIONER.into(),
        allow_volume_expansion: Some(true),
        ..StorageClass::default()
    }
}

struct Provisioner {
    client: Client,
    claims: Store<PersistentVolumeClaim>,
    volumes: Store<PersistentVolume>,
    classes: Store<StorageClass>,
}

pub(crate) fn start(context: &Context) {
    let informers = &context.informers;
    let (claims, volumes, classes) = (informers.get(), informers.get(), informers.get::<StorageClass>());
    let (claim_queue, volume_queue) = (context.queue_of(&claims), context.queue_of(&volumes));
    let this = Arc::new(Provisioner {
        client: context.client.clone(),
        claims: claims.store().clone(),
        volumes: volumes.store().clone(),
        classes: classes.store().clone(),
    });
    let (store, queue) = (this.claims.clone(), claim_queue.clone());
    classes.add_handler(move |_| store.keys().into_iter().for_each(|key| queue.add(key)));
    context.work("claims", &claim_queue, this.clone(), Provisioner::sync_claim);
    context.work("volumes", &volume_queue, this, Provisioner::reclaim);
}

impl Provisioner {
    async fn sync_claim(self: Arc<Self>, key: Key) -> client::Result<()> {
        let is_own = |claim: &Arc<PersistentVolumeClaim>| {
            annotation(&claim.metadata, STORAGE_PROVISIONER) == Some(PROVISIONER)
                && claim.metadata.deletion_timestamp.is_none()
        };
        let Some(claim) = self.claims.get_key(&key).filter(is_own) else { return Ok(()) };
        if let Some(volume) = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()) {
            return self.expand(&claim, volume).await;
        }
        let Some(class) = self.classes.get("", claim_class(&claim).unwrap_or_default()) else {
            return Ok(());
        };
        match self.client.create_without_response(&volume(&claim, &class)).await {
            Err(error) if error.is_already_exists() => Ok(()),
            result => result,
        }
    }

    async fn expand(&self, claim: &PersistentVolumeClaim, volume: &str) -> client::Result<()> {
        let Some(has) = claim.status.as_ref().and_then(|status| status.capacity.as_ref()) else {
            return Ok(());
        };
        if requested(claim) <= storage(Some(has)) {
            return Ok(());
        }
        let size = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
        if self.volumes.get("", volume).is_none_or(|volume| capacity(&volume) < requested(claim)) {
            let patch = Patch::Merge(json!({"spec": {"capacity": size}}));
            self.client.patch_without_response::<PersistentVolume>("", volume, &patch, "").await?;
        }
        let (key, patch) = (key_of(claim), Patch::Merge(json!({"status": {"capacity": size}})));
        self.client
            .patch_without_response::<PersistentVolumeClaim>(&key.namespace, &key.name, &patch, "status")
            .await
    }

    async fn reclaim(self: Arc<Self>, key: Key) -> client::Result<()> {
        let Some(volume) = self.volumes.get_key(&key).filter(|volume| is_obsolete(volume)) else {
            return Ok(());
        };
        let options = client::with_uid(Default::default(), uid(&*volume));
        self.client.delete::<PersistentVolume>("", &key.name, &options).await
    }
}

fn volume(claim: &PersistentVolumeClaim, class: &StorageClass) -> PersistentVolume {
    let (name, spec) = (format!("pvc-{}", uid(claim)), claim.spec.clone().unwrap_or_default());
    PersistentVolume {
        spec: Some(PersistentVolumeSpec {
            access_modes: spec.access_modes,
            capacity: spec.resources.and_then(|resources| resources.requests),
            claim_ref: Some(client::reference(claim)),
            host_path: Some(HostPathVolumeSource { path: format!("/simulated/{name}"), type_: None }),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
            storage_class_name: class.metadata.name.clone(),
            volume_attributes_class_name: spec.volume_attributes_class_name.filter(|name| !name.is_empty()),
            volume_mode: spec.volume_mode,
            ..PersistentVolumeSpec::default()
        }),
        metadata: ObjectMeta {
            name: Some(name),
            annotations: Some(ordered::btree_map([(PROVISIONED_BY.into(), PROVISIONER.into())])),
            ..ObjectMeta::default()
        },
        status: None,
    }
}

/// Whether the volume's claim is gone, and its policy is to delete it then.
fn is_obsolete(volume: &PersistentVolume) -> bool {
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER)
        && volume.metadata.deletion_timestamp.is_none()
        && volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Released")
        && policy == Some("Delete")
}
