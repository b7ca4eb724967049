//! VolumeBinding: places a pod where its volumes are reachable, and binds the claims that waited for their
//! first consumer.

mod assume_cache;
mod binder;
mod pod_claims;
mod scoring;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use api::storage::v1::{CSIDriver, CSIStorageCapacity, StorageClass};
use apimachinery::labels::Selector;
use apimachinery::quantity::Quantity;
use client::{Informer, Kind, Store};
use kinds::volume_binding::{
    BIND_COMPLETED, annotation, capacity, claim_class, is_reserved_for, requested, volume_class,
};
use ordered::StableSort;
use serde::Deserialize;
use tree::Value;

use self::assume_cache::AssumeCache;
use self::binder::{Binder, Reservation};
use self::pod_claims::{Candidates, DelayedClaim, PodVolumeClaims, Provision};
use super::shape::{Shape, ShapePoint};
use super::{claims, few_enough};
use crate::cluster::Cluster;
use crate::framework::{
    Action, Change, ClusterEvent, CycleState, Handle, Plugin, Point, PreFilter, Rejection, Resource, Step,
    Undo,
};
use crate::node::{NodeId, NodeInfo};
use crate::pod::PodInfo;

const NAME: &str = "VolumeBinding";

/// An index by storage class.
const CLASS: &str = "storage class";
/// An index of volumes by storage class and claim. Most volumes are bound, and of no use to other claims.
const OWNER: &str = "storage class and claim";

/// A value of [`OWNER`]. `claim` is a namespace and a name.
fn owner(class: &str, claim: Option<[&Option<String>; 2]>) -> String {
    let claim = claim.into_iter().flatten().map(|part| part.as_deref().unwrap_or_default());
    [class].into_iter().chain(claim).collect::<Vec<_>>().join(" ")
}

/// `VolumeBindingArgs`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Args {
    bind_timeout_seconds: u64,
    shape: Vec<ShapePoint>,
}

impl Default for Args {
    fn default() -> Args {
        Args { bind_timeout_seconds: 600, shape: scoring::default_shape() }
    }
}

pub struct VolumeBinding {
    longest: Duration,
    /// `None` without StorageCapacityScoring.
    shape: Option<Shape>,
    binder: Arc<Binder>,
    classes: Informer<StorageClass>,
    drivers: Informer<CSIDriver>,
    capacities: Informer<CSIStorageCapacity>,
}

/// The cycle state with the pod's claims, from PreFilter.
#[derive(Clone)]
struct ClaimsState(Arc<PodVolumeClaims>);

/// The cycle state with the bindings that Reserve has assumed.
#[derive(Clone)]
struct ReserveState(Arc<Reservation>);

/// The claim's class, if its binding mode is WaitForFirstConsumer.
fn delaying(
    classes: &Store<StorageClass>,
    claim: &PersistentVolumeClaim,
) -> Result<Option<Arc<StorageClass>>, String> {
    let name = claim_class(claim).unwrap_or_default();
    let Some(class) = Some(name).filter(|name| !name.is_empty()).and_then(|name| classes.get("", name))
    else {
        return Ok(None);
    };
    match class.volume_binding_mode.as_deref() {
        Some(mode) => Ok((mode == "WaitForFirstConsumer").then_some(class)),
        None => Err(format!("VolumeBindingMode not set for StorageClass {name:?}")),
    }
}

/// The maximum volume size that this capacity object allows.
fn limit(capacity: &CSIStorageCapacity) -> Option<Quantity> {
    let limit = capacity.maximum_volume_size.as_ref().or(capacity.capacity.as_ref())?;
    Quantity::parse(&limit.0).ok()
}

impl VolumeBinding {
    /// # Errors
    /// When `args` are not `VolumeBindingArgs`.
    pub fn new(handle: &Handle, args: &Value) -> Result<VolumeBinding, serde_json::Error> {
        let args = if args.is_null() { Args::default() } else { Args::deserialize(args)? };
        let (claims, volumes) = (handle.informers.get(), handle.informers.get::<PersistentVolume>());
        volumes.store().add_index(OWNER, |volume| {
            let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
            vec![owner(volume_class(volume), claim.map(|claim| [&claim.namespace, &claim.name]))]
        });
        let capacities = handle.informers.get::<CSIStorageCapacity>();
        capacities.store().add_index(CLASS, |capacity| vec![capacity.storage_class_name.clone()]);
        let binder = Binder::new(handle.client.clone(), AssumeCache::new(claims), AssumeCache::new(volumes));
        Ok(VolumeBinding {
            longest: Duration::from_secs(args.bind_timeout_seconds),
            shape: handle.gates.enabled("StorageCapacityScoring").then_some(Shape { shape: args.shape }),
            binder: Arc::new(binder),
            classes: handle.informers.get(),
            drivers: handle.informers.get(),
            capacities,
        })
    }

    /// One of the pod's claims, if it can be used at all.
    fn claim(
        &self,
        pod: &PodInfo,
        named: &claims::PodClaim<'_>,
    ) -> Result<Arc<PersistentVolumeClaim>, Rejection> {
        let name = &*named.name;
        let refuse = |reason: String| Err(Rejection::unresolvable(NAME, reason));
        let claim = match self.binder.claims.get(pod.namespace(), name) {
            Some(claim) => claim,
            None if named.ephemeral => {
                return refuse(format!(
                    "waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"
                ));
            }
            None => return Err(claims::not_found(NAME, "persistentvolumeclaim", name)),
        };
        if claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Lost") {
            let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default();
            return refuse(format!(
                "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"
            ));
        }
        if claim.metadata.deletion_timestamp.is_some() {
            return refuse(format!("persistentvolumeclaim {name:?} is being deleted"));
        }
        if named.ephemeral
            && let Err(reason) = claims::is_made_for(pod, &claim)
        {
            return refuse(reason);
        }
        Ok(claim)
    }

    fn claims_of_pod(&self, pod: &PodInfo) -> Result<PodVolumeClaims, Rejection> {
        let mut pod_claims = PodVolumeClaims::default();
        let found: Result<Vec<_>, _> = claims::of_pod(pod).map(|named| self.claim(pod, &named)).collect();
        for claim in found? {
            let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default();
            if !volume.is_empty() && annotation(&claim.metadata, BIND_COMPLETED).is_some() {
                pod_claims.bound.push(self.binder.volumes.get("", volume));
                continue;
            }
            let class =
                delaying(self.classes.store(), &claim).map_err(|error| Rejection::error(NAME, error))?;
            match class.filter(|_| volume.is_empty()) {
                Some(class) => {
                    // Each has its own list of the volumes that could serve it.
                    few_enough(pod_claims.delayed.len() + 1, "unbound claims")
                        .map_err(|why| Rejection::unresolvable(NAME, why))?;
                    pod_claims.delayed.push(self.delayed(claim, &class));
                }
                None => {
                    let reason = "pod has unbound immediate PersistentVolumeClaims";
                    return Err(Rejection::unresolvable(NAME, reason));
                }
            }
        }
        pod_claims.delayed.stable_sort_by_cached_key(|it| requested(&it.claim));
        Ok(pod_claims)
    }

    fn delayed(&self, claim: Arc<PersistentVolumeClaim>, class: &StorageClass) -> DelayedClaim {
        let size = requested(&claim);
        let name = class.metadata.name.as_deref().unwrap_or_default();
        let owners =
            [None, Some([&claim.metadata.namespace, &claim.metadata.name])].map(|it| owner(name, it));
        let volumes =
            self.binder.volumes.informer().store().by_index_any(OWNER, owners.into_iter()).into_iter();
        let may_do = |volume: &Arc<PersistentVolume>| {
            let free = volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none());
            (free || is_reserved_for(volume, &claim)) && capacity(volume) >= size
        };
        let volumes = volumes.map(|volume| self.binder.volumes.decided(volume)).filter(may_do);
        let candidates = Candidates::new(volumes);
        let provisions = !matches!(class.provisioner.as_str(), "" | "kubernetes.io/no-provisioner");
        let provision = provisions.then(|| Provision {
            topologies: class.allowed_topologies.clone().unwrap_or_default(),
            room: self.room(&class.provisioner, name, &size),
        });
        DelayedClaim { claim, candidates, provision }
    }

    /// The nodes where a driver has capacity for a volume. `None` if the driver does not report capacity.
    fn room(&self, driver: &str, class: &str, size: &Quantity) -> Option<Vec<(Selector, i64)>> {
        let driver = self.drivers.store().get("", driver)?;
        if size.is_zero() || driver.spec.storage_capacity != Some(true) {
            return None;
        }
        let enough = self.capacities.store().by_index(CLASS, class).into_iter();
        let enough = enough.filter(|it| limit(it).is_some_and(|limit| limit.value() >= size.value()));
        let nodes = enough.filter_map(|it| {
            let selector = tree::to_value(it.node_topology.as_ref()?).ok()?;
            let free = it.capacity.as_ref().or(it.maximum_volume_size.as_ref())?;
            Some((Selector::of_value(&selector).ok()?, Quantity::parse(&free.0).ok()?.value()))
        });
        let mut nodes = Vec::from_iter(nodes);
        nodes.stable_sort_by_key(|(_, free)| Reverse(*free));
        Some(nodes)
    }
}

/// Whether the object is new, or `part` of it has changed.
fn changed<K: Kind, T: PartialEq>(change: &Change, part: impl Fn(&K) -> T) -> Option<bool> {
    let after = change.after::<K>()?;
    Some(change.before::<K>().is_none_or(|before| part(before) != part(after)))
}

impl Plugin for VolumeBinding {
    fn name(&self) -> &'static str {
        NAME
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreFilter, Point::Filter, Point::PreScore, Point::Score, Point::Reserve, Point::PreBind]
    }

    fn events(&self) -> Vec<ClusterEvent> {
        let new_or_changed = Action::ADD | Action::UPDATE;
        vec![
            ClusterEvent::new(Resource::StorageClass, new_or_changed),
            ClusterEvent::new(Resource::PersistentVolumeClaim, new_or_changed),
            ClusterEvent::new(Resource::PersistentVolume, new_or_changed),
            ClusterEvent::new(Resource::Node, Action::ADD | Action::UPDATE_NODE_LABEL),
            ClusterEvent::new(Resource::CsiDriver, Action::UPDATE),
            ClusterEvent::new(Resource::CsiStorageCapacity, new_or_changed),
        ]
    }

    fn hint(&self, pod: &PodInfo, change: &Change) -> bool {
        if let Some(claim) = change.after::<PersistentVolumeClaim>() {
            return claims::has(pod, claim);
        }
        if let Some(capacity) = change.after::<CSIStorageCapacity>() {
            let before = change.before::<CSIStorageCapacity>();
            return before.is_none_or(|before| limit(capacity) > limit(before));
        }
        if let Some(driver) = change.after::<CSIDriver>() {
            let counts = |driver: &CSIDriver| driver.spec.storage_capacity == Some(true);
            return change.before::<CSIDriver>().is_some_and(counts) && !counts(driver);
        }
        changed(change, |class: &StorageClass| class.allowed_topologies.clone()).unwrap_or(true)
    }

    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        _cluster: &mut Cluster,
    ) -> Result<PreFilter, Rejection> {
        if claims::of_pod(pod).next().is_none() {
            return Ok(PreFilter::Skip);
        }
        state.set(ClaimsState(Arc::new(self.claims_of_pod(pod)?)));
        Ok(PreFilter::All)
    }

    fn filter(
        &self,
        state: &CycleState,
        _pod: &PodInfo,
        node: &NodeInfo,
        _cluster: &Cluster,
    ) -> Result<(), Rejection> {
        let Some(ClaimsState(pod_claims)) = state.get::<ClaimsState>() else { return Ok(()) };
        pod_claims.on(&node.node, NAME).map(drop)
    }

    fn interested(&self, pod: &PodInfo, _cluster: &mut Cluster) -> bool {
        let is_unbound = |named: claims::PodClaim<'_>| {
            let claim = self.binder.claims.get(pod.namespace(), &named.name);
            claim.is_none_or(|claim| annotation(&claim.metadata, BIND_COMPLETED).is_none())
        };
        self.shape.is_some() && claims::of_pod(pod).any(is_unbound)
    }

    fn pre_score(
        &self,
        state: &mut CycleState,
        _pod: &PodInfo,
        _nodes: &[NodeId],
        _cluster: &mut Cluster,
    ) -> bool {
        self.shape.is_some() && state.get::<ClaimsState>().is_some_and(|claims| !claims.0.delayed.is_empty())
    }

    fn score(&self, state: &CycleState, _pod: &PodInfo, node: &NodeInfo, _cluster: &Cluster) -> i64 {
        let plan = state.get::<ClaimsState>().and_then(|claims| claims.0.plan(&node.node).ok());
        plan.zip(self.shape.as_ref()).map_or(0, |(plan, shape)| scoring::score(&plan, shape))
    }

    fn reserve(&self, state: &mut CycleState, _pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        let Some(ClaimsState(pod_claims)) =
            state.get::<ClaimsState>().filter(|ClaimsState(pod_claims)| !pod_claims.delayed.is_empty())
        else {
            return Ok(());
        };
        let plan = pod_claims.on(&node.node, NAME)?;
        let held =
            self.binder.hold(plan, node.node.clone()).map_err(|error| Rejection::error(NAME, error))?;
        state.set(ReserveState(Arc::new(held)));
        Ok(())
    }

    fn unreserve(&self, state: &mut CycleState, _pod: &PodInfo, _node: &str) -> Option<Undo> {
        let ReserveState(held) = state.get::<ReserveState>()?;
        self.binder.release(held);
        None
    }

    fn pre_bind(&self, state: &CycleState, _pod: &Arc<PodInfo>, _node: &str) -> Option<Step> {
        let ReserveState(held) = state.get::<ReserveState>()?.clone();
        let (binder, longest) = (self.binder.clone(), self.longest);
        Some(Box::pin(async move {
            binder.bind(&held, longest).await.map_err(|error| Rejection::error(NAME, error))
        }))
    }
}
