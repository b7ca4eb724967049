//! The VolumeAttributesClass protection controller, which keeps a class while a claim or a volume refers to
//! it.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use api::storage::v1::VolumeAttributesClass;
use client::{Client, Event, Informer, Key, Kind, Store, WorkQueue, key_of};
use ordered::CollectOrdered;

use super::protection::{Guard, guard, write};
use crate::Result;
use crate::context::Context;

const FINALIZER: &str = "kubernetes.io/vac-protection";
const BY_CLASS: &str = "volumeAttributesClassName";

pub(crate) fn start(context: &Context) {
    let classes = context.informers.get::<VolumeAttributesClass>();
    let queue = WorkQueue::new();
    let (claims, volumes) =
        (context.informers.get::<PersistentVolumeClaim>(), context.informers.get::<PersistentVolume>());
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        classes: classes.store().clone(),
        claims: follow(&claims, &queue, named_by_claim),
        volumes: follow(&volumes, &queue, named_by_volume),
    });
    let to = queue.clone();
    classes.add_handler(move |event| {
        let class = event.object();
        if !matches!(event, Event::Deleted(_)) && guard(&class.metadata, FINALIZER) != Guard::Quiet {
            to.add(key_of(&**class));
        }
    });
    context.work("vacprotection", &queue, 1, move |key| {
        let controller = controller.clone();
        async move { controller.sync(&key).await }
    });
}

/// Indexes objects by the classes that they refer to, and queues a class when a reference to it is dropped.
fn follow<K: Kind>(
    informer: &Informer<K>,
    queue: &WorkQueue<Key>,
    named: fn(&K) -> BTreeSet<String>,
) -> Store<K> {
    informer.store().add_index(BY_CLASS, move |object| named(object).into_iter().collect());
    let to = queue.clone();
    informer.add_handler(move |event| {
        let gone = match event {
            Event::Added(_) => return,
            Event::Updated { old, new } => &named(old) - &named(new),
            Event::Deleted(object) => named(object),
        };
        gone.iter().for_each(|class| to.add(Key::new("", class)));
    });
    informer.store().clone()
}

/// The classes that a claim refers to: the desired, the current and the target of a modification.
fn named_by_claim(claim: &PersistentVolumeClaim) -> BTreeSet<String> {
    let status = claim.status.as_ref();
    let class_name = claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.clone());
    let current = status.and_then(|status| status.current_volume_attributes_class_name.clone());
    let target =
        status.and_then(|s| s.modify_volume_status.as_ref()?.target_volume_attributes_class_name.clone());
    [class_name, current, target].into_iter().flatten().filter(|name| !name.is_empty()).collect_set()
}

fn named_by_volume(volume: &PersistentVolume) -> BTreeSet<String> {
    let name = volume.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.clone());
    name.into_iter().filter(|name| !name.is_empty()).collect_set()
}

struct Controller {
    client: Client,
    classes: Store<VolumeAttributesClass>,
    claims: Store<PersistentVolumeClaim>,
    volumes: Store<PersistentVolume>,
}

impl Controller {
    async fn sync(&self, key: &Key) -> Result<()> {
        let Some(class) = self.classes.get_key(key) else { return Ok(()) };
        let used = || {
            !self.volumes.by_index(BY_CLASS, &key.name).is_empty()
                || !self.claims.by_index(BY_CLASS, &key.name).is_empty()
        };
        match guard(&class.metadata, FINALIZER) {
            Guard::Missing => write(&self.client, &*class, FINALIZER, true).await,
            Guard::Deleting if !used() => write(&self.client, &*class, FINALIZER, false).await,
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    /// Cases from upstream's `TestVACProtectionController`.
    #[test]
    fn classes_of_a_claim() {
        let claim = json!({"spec": {"volumeAttributesClassName": "new"}, "status": {
            "currentVolumeAttributesClassName": "old",
            "modifyVolumeStatus": {"status": "Pending", "targetVolumeAttributesClassName": "next"}}});
        let names = named_by_claim(&tree::from_value(claim).unwrap());
        assert_eq!(names.into_iter().collect::<Vec<_>>(), ["new", "next", "old"]);
        let none = json!({"spec": {"volumeAttributesClassName": ""}});
        assert!(named_by_claim(&tree::from_value(none).unwrap()).is_empty());
    }
}
