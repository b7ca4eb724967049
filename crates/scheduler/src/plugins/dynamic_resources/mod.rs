//! DynamicResources (KEP-4381, structured parameters): places a pod where the devices of its ResourceClaims
//! are available, and allocates devices for unallocated claims.
//!
//! [`pod_claims`] holds the state of a pod's claims during one cycle. [`allocator`] finds devices on a node,
//! [`pools`] lists the published devices, and [`ledger`] tracks those in use. [`binding`] writes the result
//! to the API.
//!
//! The rules are upstream's, with the features that are on by default. `tests/upstream.jsonl` has results of
//! upstream's allocator.

mod allocator;
mod binding;
mod capacity;
mod claims;
mod conditions;
mod extended_resources;
mod ledger;
mod pod_claims;
mod pools;
mod request;
mod result;
mod selectors;
mod stock;
mod taint_rules;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use api::dynamic_resources::v1::{AllocationResult, DeviceClass, ResourceClaim};
use client::Informer;
use serde::Deserialize;
use tokio::time::Instant;
use tree::Value;

use self::allocator::{AllocationError, SearchOptions, allocate};
use self::binding::{Binder, ClaimReservation};
pub(crate) use self::claims::Claims;
use self::claims::{is_owned_by, uid};
use self::pod_claims::{NodeAllocation, PodClaims};
use self::request::Sources;
use self::selectors::Expressions;
pub(crate) use self::stock::{InventoryCache, Stock};
pub(crate) use self::taint_rules::DeviceTaintRule;
use crate::cluster::Cluster;
use crate::framework::{
    Action, Change, ClusterEvent, Code, CycleState, Handle, Normalization, Plugin, Point, PostFilter,
    PreFilter, Rejection, Resource, Step, Undo, UnschedulablePod,
};
use crate::node::{NodeId, NodeInfo};
use crate::pod::PodInfo;

const NAME: &str = "DynamicResources";

/// `DynamicResourcesArgs`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Args {
    /// The timeout for finding a pod's devices, over all nodes together. Zero disables it. The search blocks
    /// other pods, and possibly other components in the process, so the default is lower than upstream's ten
    /// seconds per node.
    #[serde(deserialize_with = "crate::config::duration")]
    filter_timeout: Duration,
    /// The timeout for preparing a pod's devices.
    #[serde(deserialize_with = "crate::config::duration")]
    binding_timeout: Duration,
}

impl Default for Args {
    fn default() -> Args {
        Args { filter_timeout: Duration::from_secs(1), binding_timeout: Duration::from_secs(600) }
    }
}

pub struct DynamicResources {
    binder: Arc<Binder>,
    classes: Informer<DeviceClass>,
    offered: Arc<InventoryCache>,
    expressions: Expressions,
    filter_timeout: Duration,
    /// DRAFractionalCapacityRange.
    has_fractional_ranges: bool,
}

/// The cycle state for the pod's claims. Devices do not depend on other pods, so clones share it.
#[derive(Clone)]
struct ClaimsState(Arc<PodClaims>);

/// The cycle state with the claims that Reserve has held for the pod.
#[derive(Clone)]
struct ReserveState(Arc<Vec<ClaimReservation>>);

fn allocation(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

fn refuse(reason: impl Into<std::borrow::Cow<'static, str>>) -> Rejection {
    Rejection::unresolvable(NAME, reason)
}

impl DynamicResources {
    /// # Errors
    /// When `args` are not `DynamicResourcesArgs`.
    pub fn new(handle: &Handle, args: &Value) -> Result<DynamicResources, serde_json::Error> {
        let args = if args.is_null() { Args::default() } else { Args::deserialize(args)? };
        let claims = Claims::of(handle);
        Ok(DynamicResources {
            binder: Arc::new(Binder { handle: handle.clone(), claims, longest: args.binding_timeout }),
            classes: handle.informers.get(),
            offered: InventoryCache::of(handle),
            expressions: Expressions::default(),
            filter_timeout: args.filter_timeout,
            has_fractional_ranges: handle.gates.enabled("DRAFractionalCapacityRange"),
        })
    }

    /// Whether the pod has claims, or requests resources that a DeviceClass provides.
    fn concerns(&self, pod: &PodInfo) -> bool {
        let classes = &self.binder.handle.device_classes;
        let requested = &pod.template.requests.scalar;
        !pod.template.resource_claims.is_empty()
            || requested.iter().any(|(name, amount)| *amount != 0 && classes.of(name).is_some())
    }

    /// Looks for devices on a node.
    fn find(&self, claimed: &PodClaims, node: &NodeInfo) -> Result<Option<NodeAllocation>, Rejection> {
        let class = |name: &str| self.classes.store().get("", name);
        let sources = Sources { class: &class, expressions: &self.expressions };
        let extended = claimed.extended_on(node, &self.binder.handle.device_classes, &sources)?;
        let mut to_allocate = claimed.to_allocate.clone();
        to_allocate.extend(extended.iter().map(|extended| extended.to_allocate.clone()));
        if to_allocate.is_empty() {
            return Ok(None);
        }
        let pools = claimed.inventory.on(&node.node);
        let (begun, longest) = (Instant::now(), self.filter_timeout);
        let until = (!longest.is_zero()).then(|| begun + claimed.left(longest));
        let known = self.binder.claims.known();
        let options = SearchOptions { until, has_fractional_ranges: self.has_fractional_ranges };
        let found = allocate(&to_allocate, &pools, claimed.inventory.version, &known.ledger, options);
        claimed.has_searched(begun.elapsed());
        match found {
            Ok(picked) => {
                let entropy = &*self.binder.handle.entropy;
                let results =
                    result::results(&to_allocate, &picked, &node.name, &|| result::share_id(entropy));
                Ok(Some(NodeAllocation { results, extended }))
            }
            Err(AllocationError::TooFew) => Err(refuse("cannot allocate all claims")),
            Err(AllocationError::InvalidPools) => Err(refuse("invalid resource pools were encountered")),
            Err(AllocationError::TimedOut) => {
                let why = format!("node {}: timed out trying to allocate devices", node.name);
                Err(Rejection::error(NAME, why))
            }
            Err(AllocationError::Wrong(why)) => Err(Rejection::error(NAME, why)),
        }
    }

    /// False if another plugin rejected the pod before this one's PreFilter ran.
    fn was_asked(unfit: &UnschedulablePod<'_>) -> bool {
        let Some(rejection) = &unfit.diagnosis.pre_filter else { return true };
        let mut order = unfit.profile.at(Point::PreFilter).map(Plugin::name);
        let first = order.find(|name| [NAME, rejection.plugin].contains(name));
        rejection.code != Code::Unresolvable || first == Some(NAME)
    }
}

impl Plugin for DynamicResources {
    fn name(&self) -> &'static str {
        NAME
    }

    fn points(&self) -> &'static [Point] {
        &[
            Point::PreEnqueue,
            Point::PreFilter,
            Point::Filter,
            Point::PostFilter,
            Point::Score,
            Point::Reserve,
            Point::PreBind,
        ]
    }

    fn events(&self) -> Vec<ClusterEvent> {
        let new_or_changed = Action::ADD | Action::UPDATE;
        let node = Action::ADD | Action::UPDATE_NODE_LABEL | Action::UPDATE_NODE_ALLOCATABLE;
        let mut events = vec![
            ClusterEvent::new(Resource::Node, node),
            ClusterEvent::new(Resource::ResourceClaim, Action::ALL),
            ClusterEvent::new(Resource::Pod, Action::UPDATE_POD_GENERATED_RESOURCE_CLAIM),
            ClusterEvent::new(Resource::DeviceClass, new_or_changed),
            ClusterEvent::new(Resource::ResourceSlice, new_or_changed),
        ];
        if self.offered.has_taint_rules() {
            events.push(ClusterEvent::new(Resource::DeviceTaintRule, Action::UPDATE | Action::DELETE));
        }
        events
    }

    fn hint(&self, pod: &PodInfo, change: &Change) -> bool {
        if let Some(changed) = change.after::<PodInfo>() {
            return changed.uid == pod.uid && self.binder.claims.of_pod(changed).is_ok();
        }
        if let Some(before) = change.before::<DeviceTaintRule>() {
            return change.after::<DeviceTaintRule>().is_none_or(|after| after.spec != before.spec);
        }
        let before = change.before::<ResourceClaim>();
        let Some(claim) = change.after::<ResourceClaim>() else {
            // A deleted claim may free devices, or may be a leftover of an earlier attempt that blocked this
            // pod.
            return before.is_none_or(|gone| allocation(gone).is_some() || is_owned_by(gone, pod));
        };
        let Ok(own) = self.binder.claims.of_pod(pod) else { return false };
        let freed = before.is_some_and(|before| allocation(before).is_some()) && allocation(claim).is_none();
        let is_own = own.iter().any(|own| uid(own) == uid(claim));
        freed || is_own && before.is_none_or(|before| before.status != claim.status)
    }

    fn pre_enqueue(&self, pod: &PodInfo) -> Result<(), Rejection> {
        if pod.template.resource_claims.is_empty() {
            return Ok(());
        }
        self.binder.claims.of_pod(pod).map(drop).map_err(refuse)
    }

    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        _cluster: &mut Cluster,
    ) -> Result<PreFilter, Rejection> {
        if !self.concerns(pod) {
            return Ok(PreFilter::Skip);
        }
        let class = |name: &str| self.classes.store().get("", name);
        let sources = Sources { class: &class, expressions: &self.expressions };
        let claimed = PodClaims::new(pod, &self.binder, self.offered.now(), &sources)?;
        if claimed.is_empty() {
            return Ok(PreFilter::Skip);
        }
        state.set(ClaimsState(Arc::new(claimed)));
        Ok(PreFilter::All)
    }

    fn filter(
        &self,
        state: &CycleState,
        _pod: &PodInfo,
        node: &NodeInfo,
        _cluster: &Cluster,
    ) -> Result<(), Rejection> {
        let Some(ClaimsState(claimed)) = state.get::<ClaimsState>() else { return Ok(()) };
        if claimed.found(node.id).is_none()
            && let Some(found) = self.find(claimed, node)?
        {
            claimed.set_found(node.id, found);
        }
        if claimed.is_out_of_reach(node) {
            return Err(refuse("resourceclaim not available on the node"));
        }
        Ok(())
    }

    /// Deallocates an unused claim whose devices keep the pod from every node.
    fn post_filter(&self, unfit: &UnschedulablePod<'_>) -> PostFilter {
        let with_message =
            |message: &str| PostFilter { message: message.to_owned(), ..PostFilter::default() };
        if !DynamicResources::was_asked(unfit) {
            // This matches upstream, where the plugin fails to find its PreFilter state.
            return PostFilter { last: true, ..with_message("not found") };
        }
        let Some(ClaimsState(claimed)) = unfit.state.get::<ClaimsState>() else {
            return PostFilter::default();
        };
        let binder = self.binder.clone();
        if let Some(claim) = claimed.idle(unfit.pod) {
            let work = async move {
                binder.deallocate(&claim).await;
                true
            };
            return PostFilter {
                work: Some(Box::pin(work)),
                ..with_message("deallocation of ResourceClaim completed")
            };
        }
        if let Some(claim) = claimed.left_over() {
            let work = async move {
                binder.delete(&claim).await;
                true
            };
            return PostFilter {
                work: Some(Box::pin(work)),
                ..with_message("deletion of ResourceClaim completed")
            };
        }
        PostFilter::default()
    }

    fn interested(&self, pod: &PodInfo, _cluster: &mut Cluster) -> bool {
        !pod.template.resource_claims.is_empty()
    }

    fn pre_score(
        &self,
        state: &mut CycleState,
        _pod: &PodInfo,
        _nodes: &[NodeId],
        _cluster: &mut Cluster,
    ) -> bool {
        state.get::<ClaimsState>().is_some_and(|ClaimsState(claimed)| claimed.has_choice())
    }

    /// Nodes that can satisfy earlier alternatives score higher.
    fn score(&self, state: &CycleState, _pod: &PodInfo, node: &NodeInfo, _cluster: &Cluster) -> i64 {
        state.get::<ClaimsState>().map_or(0, |ClaimsState(claimed)| claimed.preference_score(node.id))
    }

    fn normalization(&self) -> Normalization {
        Normalization::Highest { reverse: false }
    }

    fn reserve(&self, state: &mut CycleState, _pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        let Some(ClaimsState(claimed)) = state.get::<ClaimsState>() else { return Ok(()) };
        let taken = claimed.take(node.id).map_err(|why| Rejection::error(NAME, why))?;
        self.binder.hold(&taken);
        state.set(ReserveState(Arc::new(taken)));
        Ok(())
    }

    fn unreserve(&self, state: &mut CycleState, pod: &PodInfo, _node: &str) -> Option<Undo> {
        let ReserveState(taken) = state.get::<ReserveState>()?;
        self.binder.release(taken, pod)
    }

    fn pre_bind(&self, state: &CycleState, pod: &Arc<PodInfo>, node: &str) -> Option<Step> {
        let ReserveState(taken) = state.get::<ReserveState>()?.clone();
        let (binder, pod, node) = (self.binder.clone(), pod.clone(), node.to_owned());
        Some(Box::pin(async move {
            binder.bind(&taken, &pod, &node).await.map_err(|error| Rejection::error(NAME, error))
        }))
    }
}
