//! The cache of ResourceClaims: finds a pod's claims, and tracks which devices are in use.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::dynamic_resources::v1::ResourceClaim;
use client::{Event, Informer, Key, key_of};
use tokio::sync::Notify;

use super::allocation;
use super::extended_resources::ANNOTATION;
use super::ledger::Ledger;
use crate::framework::Handle;
use crate::pod::PodInfo;

/// The index of scheduler-created claims, by the UID of their pod.
const EXTENDED: &str = "extended resources of";

/// Shared by all profiles, so that none allocates a device that another has assumed.
pub(crate) struct Claims {
    informer: Informer<ResourceClaim>,
    known: Arc<Mutex<ClaimCache>>,
    /// Notified when any claim changes.
    pub(super) changed: Arc<Notify>,
}

#[derive(Default)]
pub(super) struct ClaimCache {
    pub ledger: Ledger,
    /// The responses to writes, until the informer shows them.
    written: BTreeMap<Key, Arc<ResourceClaim>>,
}

pub(super) fn uid(claim: &ResourceClaim) -> &str {
    claim.metadata.uid.as_deref().unwrap_or_default()
}

fn version(claim: &ResourceClaim) -> u64 {
    claim.metadata.resource_version.as_deref().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Whether the claim is reserved for the pod.
pub(super) fn is_reserved_for(claim: &ResourceClaim, pod: &PodInfo) -> bool {
    let mut users = claim.status.iter().flat_map(|status| status.reserved_for.iter().flatten());
    users.any(|user| Some(&user.uid) == pod.meta.uid.as_ref())
}

/// Whether the claim was created for the pod.
pub(super) fn is_owned_by(claim: &ResourceClaim, pod: &PodInfo) -> bool {
    let mut owners = claim.metadata.owner_references.iter().flatten();
    owners.any(|owner| owner.controller == Some(true) && Some(&owner.uid) == pod.meta.uid.as_ref())
}

impl ClaimCache {
    fn show(&mut self, event: &Event<ResourceClaim>) {
        let (claim, deleted) = (event.object(), matches!(event, Event::Deleted(_)));
        let key = key_of(&**claim);
        if let Some(written) = self.written.get(&key) {
            if !deleted && uid(written) == uid(claim) && version(written) > version(claim) {
                return;
            }
            self.written.remove(&key);
        }
        if let Event::Updated { old, new } = event
            && uid(old) != uid(new)
        {
            self.ledger.show(uid(old), None);
        }
        self.ledger.show(uid(claim), allocation(claim).filter(|_| !deleted));
    }
}

impl Claims {
    pub(super) fn of(handle: &Handle) -> Arc<Claims> {
        handle.claims.get_or_init(|| Arc::new(Claims::new(handle.informers.get()))).clone()
    }

    pub(super) fn new(informer: Informer<ResourceClaim>) -> Claims {
        informer.store().add_index(EXTENDED, |claim| {
            let annotations = claim.metadata.annotations.as_ref();
            let made = annotations.and_then(|all| all.get(ANNOTATION)).is_some_and(|value| value == "true");
            let owners = claim.metadata.owner_references.iter().flatten();
            let owners = owners.filter(|owner| made && owner.controller == Some(true));
            owners.map(|owner| owner.uid.clone()).collect()
        });
        let (known, changed) = (Arc::<Mutex<ClaimCache>>::default(), Arc::new(Notify::new()));
        let (also_known, also_changed) = (known.clone(), changed.clone());
        informer.add_handler(move |event| {
            also_known.lock().unwrap_or_else(PoisonError::into_inner).show(event);
            also_changed.notify_waiters();
        });
        Claims { informer, known, changed }
    }

    pub(super) fn known(&self) -> MutexGuard<'_, ClaimCache> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The newest known version of a claim.
    pub(super) fn get(&self, namespace: &str, name: &str) -> Option<Arc<ResourceClaim>> {
        self.newest(&self.known(), namespace, name)
    }

    /// Needs the lock. Otherwise the informer could show a written claim, and clear it, between the two
    /// lookups.
    fn newest(&self, known: &ClaimCache, namespace: &str, name: &str) -> Option<Arc<ResourceClaim>> {
        let shown = self.informer.store().get(namespace, name)?;
        let written = known.written.get(&Key::new(namespace, name));
        let newer =
            written.filter(|written| uid(written) == uid(&shown) && version(written) > version(&shown));
        Some(newer.cloned().unwrap_or(shown))
    }

    /// Whether a claim that was unallocated when it was read has an assumed or written allocation by now. A
    /// second allocation would replace the first in the ledger.
    pub(super) fn is_being_allocated(&self, claim: &ResourceClaim) -> bool {
        let (key, known) = (key_of(claim), self.known());
        known.ledger.is_decided(uid(claim))
            || self.newest(&known, &key.namespace, &key.name).is_some_and(|now| allocation(&now).is_some())
    }

    /// Records the claim that a write returned, which settles its assumed allocation.
    pub(super) fn wrote(&self, claim: &Arc<ResourceClaim>) {
        let key = key_of(&**claim);
        let mut known = self.known();
        match self.informer.store().get_key(&key).filter(|shown| uid(shown) == uid(claim)) {
            // The informer had the claim before it was allocated, so it was deleted, and no further event
            // will come.
            None => known.ledger.settle(uid(claim), None),
            Some(newer) if version(&newer) >= version(claim) => {
                known.ledger.settle(uid(claim), allocation(&newer));
            }
            Some(_) => {
                known.ledger.settle(uid(claim), allocation(claim));
                known.written.insert(key, claim.clone());
            }
        }
    }

    /// Drops a claim's assumed allocation, so that its state in the API counts again.
    pub(super) fn give_up(&self, claim: &ResourceClaim) {
        let (key, mut known) = (key_of(claim), self.known());
        let newest =
            self.newest(&known, &key.namespace, &key.name).filter(|newest| uid(newest) == uid(claim));
        if known.ledger.is_decided(uid(claim)) {
            known.ledger.settle(uid(claim), newest.as_deref().and_then(allocation));
        }
    }

    /// The claims that the pod names, and those created for it from templates.
    ///
    /// # Errors
    /// One of them cannot be used. The reason is upstream's.
    pub(super) fn of_pod(&self, pod: &PodInfo) -> Result<Vec<Arc<ResourceClaim>>, String> {
        let (namespace, name) = (pod.namespace(), pod.name());
        crate::plugins::few_enough(pod.template.resource_claims.len(), "resource claims")?;
        let mut claims: Vec<Arc<ResourceClaim>> = Vec::new();
        for entry in &pod.template.resource_claims {
            let made = || pod.claim_statuses.iter().find(|status| status.name == entry.name);
            let (claim, own) = match (&entry.resource_claim_name, &entry.resource_claim_template_name) {
                (Some(claim), _) => (Some(claim), false),
                (None, Some(_)) => match made() {
                    Some(made) => (made.resource_claim_name.as_ref(), true),
                    None => return Err(format!("pod \"{namespace}/{name}\": ResourceClaim not created yet")),
                },
                (None, None) => {
                    let entry = &entry.name;
                    return Err(format!(
                        "pod \"{namespace}/{name}\", spec.resourceClaim {entry:?}: none of the supported fields are set"
                    ));
                }
            };
            // No claim was needed.
            let Some(claim) = claim else { continue };
            let found = self.get(namespace, claim);
            let found =
                found.ok_or_else(|| format!("could not find ResourceClaim \"{namespace}/{claim}\""))?;
            if found.metadata.deletion_timestamp.is_some() {
                return Err(format!("resourceclaim {claim:?} is being deleted"));
            }
            if own && !is_owned_by(&found, pod) {
                return Err(format!(
                    "ResourceClaim {namespace}/{claim} was not created for Pod {namespace}/{name} (Pod is not owner)"
                ));
            }
            // Several entries may name the same claim. Allocate it only once, because the ledger has one
            // entry for it.
            if claims.iter().all(|other| other.metadata.name != found.metadata.name) {
                claims.push(found);
            }
        }
        Ok(claims)
    }

    /// The claim that an earlier binding attempt created for the pod's extended resources.
    pub(super) fn extended(&self, pod: &PodInfo) -> Option<Arc<ResourceClaim>> {
        let uid = pod.meta.uid.as_deref().unwrap_or_default();
        self.informer.store().by_index(EXTENDED, uid).into_iter().next()
    }
}
