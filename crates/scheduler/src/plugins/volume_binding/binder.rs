//! Writes the chosen volume bindings to the API, and waits until they are complete.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use client::{Client, Key, Kind, key_of};
use kinds::volume_binding::{BIND_COMPLETED, SELECTED_NODE, annotation, bind_volume, reachable_from};
use tokio::sync::watch;

use super::assume_cache::AssumeCache;
use super::pod_claims::Plan;
use crate::node::Node;

pub(super) struct Binder {
    pub client: Client,
    pub claims: AssumeCache<PersistentVolumeClaim>,
    pub volumes: AssumeCache<PersistentVolume>,
    pub awaited: Arc<Subscriptions>,
}

/// The claims and volumes that bindings are waiting for. Only claims have a namespace.
pub(super) type Subscriptions = Mutex<BTreeMap<Key, watch::Sender<()>>>;

/// A subscription to changes of one object. Its entry in [`Subscriptions`] is removed with the last subscriber,
/// even on cancellation.
struct Subscription<'a> {
    awaited: &'a Subscriptions,
    key: Key,
    /// `None` only while it is dropped.
    changes: Option<watch::Receiver<()>>,
}

impl<'a> Subscription<'a> {
    fn new(awaited: &'a Subscriptions, key: Key) -> Self {
        let mut all = awaited.lock().unwrap_or_else(PoisonError::into_inner);
        Subscription { changes: Some(all.entry(key.clone()).or_default().subscribe()), awaited, key }
    }

    /// Waits for a change since the subscription began or since the last call.
    async fn changed(&mut self) {
        if let Some(changes) = &mut self.changes {
            let _ = changes.changed().await;
        }
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        self.changes = None;
        let mut awaited = self.awaited.lock().unwrap_or_else(PoisonError::into_inner);
        if awaited.get(&self.key).is_some_and(watch::Sender::is_closed) {
            awaited.remove(&self.key);
        }
    }
}

/// The volumes and claims that are assumed for a pod on its node.
pub(super) struct Reservation {
    node: Arc<Node>,
    /// The assumed volumes, each with the key of its claim.
    volumes: Vec<(Arc<PersistentVolume>, Key)>,
    /// The assumed claims.
    claims: Vec<Arc<PersistentVolumeClaim>>,
}

/// The object that was written for a claim, with its version: the volume, by name, or the claim itself.
enum WrittenObject {
    Volume(String, u64),
    Claim(u64),
}

fn version<K: Kind>(object: &K) -> u64 {
    object.metadata().resource_version.as_deref().and_then(|text| text.parse().ok()).unwrap_or(0)
}

pub(super) fn wake(awaited: &Subscriptions, key: &Key) {
    if let Some(waiting) = awaited.lock().unwrap_or_else(PoisonError::into_inner).get(key) {
        waiting.send_replace(());
    }
}

impl Binder {
    pub fn new(
        client: Client,
        claims: AssumeCache<PersistentVolumeClaim>,
        volumes: AssumeCache<PersistentVolume>,
    ) -> Binder {
        let awaited: Arc<Subscriptions> = Arc::default();
        let (of_claims, of_volumes) = (awaited.clone(), awaited.clone());
        claims.informer().add_handler(move |event| wake(&of_claims, &key_of(&**event.object())));
        volumes.informer().add_handler(move |event| {
            wake(&of_volumes, &key_of(&**event.object()));
            let of = event.object().spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
            if let Some(of) = of {
                let text = |field: &Option<String>| field.clone().unwrap_or_default();
                wake(&of_volumes, &Key { namespace: text(&of.namespace), name: text(&of.name) });
            }
        });
        Binder { client, claims, volumes, awaited }
    }

    /// Assumes the plan's volumes and claims, so that other pods cannot take them.
    ///
    /// # Errors
    /// One of them has changed.
    pub fn hold(&self, plan: Plan, node: Arc<Node>) -> Result<Reservation, String> {
        let mut held = Reservation { node, volumes: Vec::new(), claims: Vec::new() };
        let all = || -> Result<(), String> {
            for (volume, claim) in plan.bindings {
                let volume = bind_volume(&volume, &claim).map_or(volume, Arc::new);
                self.volumes.assume(&volume)?;
                held.volumes.push((volume, key_of(&*claim)));
            }
            for claim in plan.provisions {
                let mut claim = PersistentVolumeClaim::clone(&claim);
                let annotations = claim.metadata.annotations.get_or_insert_default();
                annotations.insert(SELECTED_NODE.to_owned(), held.node.name().to_owned());
                let claim = Arc::new(claim);
                self.claims.assume(&claim)?;
                held.claims.push(claim);
            }
            Ok(())
        };
        match all() {
            Ok(()) => Ok(held),
            Err(error) => {
                self.release(&held);
                Err(error)
            }
        }
    }

    pub fn release(&self, held: &Reservation) {
        held.volumes.iter().for_each(|(volume, _)| self.volumes.restore(volume));
        held.claims.iter().for_each(|claim| self.claims.restore(claim));
    }

    /// Writes the assumed objects, and waits until the claims are bound.
    pub async fn bind(&self, held: &Reservation, longest: Duration) -> Result<(), String> {
        let mut written = Vec::new();
        for (volume, claim) in &held.volumes {
            let volume = self.client.update(&**volume).await.map_err(|error| error.to_string())?;
            let name = volume.metadata.name.clone().unwrap_or_default();
            written.push((claim.clone(), WrittenObject::Volume(name, version(&volume))));
        }
        for claim in &held.claims {
            let claim = self.client.update(&**claim).await.map_err(|error| error.to_string())?;
            written.push((key_of(&claim), WrittenObject::Claim(version(&claim))));
        }
        let bound = written.iter().map(|(claim, written)| self.until_bound(claim, written, &held.node));
        let bound = tokio::time::timeout(longest, futures::future::try_join_all(bound)).await;
        let bound = bound.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()));
        bound.map(drop).map_err(|error| format!("binding volumes: {error}"))
    }

    async fn until_bound(&self, claim: &Key, written: &WrittenObject, node: &Node) -> Result<(), String> {
        let mut waits = vec![Subscription::new(&self.awaited, claim.clone())];
        // Watch the volume too, because one that has lost its `claimRef` no longer identifies the claim.
        if let WrittenObject::Volume(name, _) = written {
            waits
                .push(Subscription::new(&self.awaited, Key { namespace: String::new(), name: name.clone() }));
        }
        while !self.is_bound(claim, written, node)? {
            futures::future::select_all(waits.iter_mut().map(|wait| Box::pin(wait.changed()))).await;
        }
        Ok(())
    }

    /// Whether the binding of a claim is complete.
    ///
    /// # Errors
    /// The binding was undone, and the pod must be rescheduled.
    fn is_bound(&self, key: &Key, written: &WrittenObject, node: &Node) -> Result<bool, String> {
        let volumes = self.volumes.informer().store();
        let claim = self.claims.informer().store().get_key(key);
        let claim = claim
            .ok_or_else(|| format!("failed to check binding: persistentvolumeclaims \"{key}\" not found"))?;
        let near = |volume: &PersistentVolume| match reachable_from(volume, node.labels()) {
            true => Ok(()),
            false => {
                let name = volume.metadata.name.as_deref().unwrap_or_default();
                Err(format!(
                    "pv {name:?} node affinity doesn't match node {:?}: no matching NodeSelectorTerms",
                    node.name()
                ))
            }
        };
        let name = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default();
        match written {
            WrittenObject::Volume(name, written) => {
                let volume = volumes.get("", name);
                let volume = volume.ok_or_else(|| {
                    format!("failed to check binding: persistentvolumes {name:?} not found")
                })?;
                if version(&*volume) < *written {
                    return Ok(false);
                }
                near(&volume)?;
                let of = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
                if of.and_then(|of| of.uid.as_deref()).is_none_or(str::is_empty) {
                    return Err(format!("ClaimRef got reset for pv {name:?}"));
                }
            }
            WrittenObject::Claim(written) => {
                if version(&*claim) < *written {
                    return Ok(false);
                }
                // A provisioner that cannot create the volume removes the selected-node annotation.
                if annotation(&claim.metadata, SELECTED_NODE) != Some(node.name()) {
                    return Err(format!("provisioning failed for PVC {:?}", key.name));
                }
                if !name.is_empty() {
                    let Some(volume) = volumes.get("", name) else { return Ok(false) };
                    near(&volume)?;
                }
            }
        }
        Ok(!name.is_empty() && annotation(&claim.metadata, BIND_COMPLETED).is_some())
    }
}
