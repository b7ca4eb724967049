//! Topology hints for EndpointSlices, which say which zones and nodes should use an endpoint.
//!
//! With `spec.trafficDistribution` (KEP-4444), an endpoint serves its own zone or node. With the annotation
//! `service.kubernetes.io/topology-mode: Auto` (KEP-2433), endpoints are allocated in proportion to each
//! zone's CPUs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::core::v1::Service;
use api::discovery::v1::{Endpoint, EndpointHints, EndpointSlice, ForNode, ForZone};
use client::{EventType, Key};
use ordered::CollectOrdered;

/// The fraction by which an endpoint's load may exceed its fair share.
const OVERLOAD: f64 = 0.2;

/// All slices of one Service and address family, grouped by the planned action.
#[derive(Debug, Default)]
pub(super) struct Slices {
    pub(super) create: Vec<EndpointSlice>,
    pub(super) update: Vec<EndpointSlice>,
    pub(super) unchanged: Vec<Arc<EndpointSlice>>,
}

impl Slices {
    /// Schedules an update for otherwise unchanged slices whose hints are `wrong`.
    fn recheck(&mut self, mut wrong: impl FnMut(&EndpointSlice) -> bool) {
        let (bad, good) = std::mem::take(&mut self.unchanged).into_iter().partition(|slice| wrong(slice));
        self.unchanged = good;
        self.update.extend(bad.into_iter().map(|slice: Arc<EndpointSlice>| EndpointSlice::clone(&slice)));
    }

    fn written(&mut self) -> impl Iterator<Item = &mut Endpoint> {
        self.create.iter_mut().chain(&mut self.update).flat_map(|slice| slice.endpoints.iter_mut().flatten())
    }

    fn remove_hints(&mut self) {
        self.recheck(|slice| slice.endpoints.iter().flatten().any(|endpoint| endpoint.hints.is_some()));
        self.written().for_each(|endpoint| endpoint.hints = None);
    }

    fn ready(&self) -> usize {
        let all = self.create.iter().chain(&self.update).chain(self.unchanged.iter().map(|slice| &**slice));
        all.flat_map(|slice| slice.endpoints.iter().flatten()).filter(|endpoint| is_ready(endpoint)).count()
    }
}

fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) == Some(true)
}

fn for_zone(name: &str) -> Option<Vec<ForZone>> {
    Some(vec![ForZone { name: name.into() }])
}

/// Hints every endpoint for its own zone and, with `nodes`, for its own node.
fn prefer_own(slices: &mut Slices, nodes: bool) {
    let hints = |endpoint: &Endpoint| {
        let for_zones = endpoint.zone.as_ref().and_then(|zone| for_zone(zone));
        let node = endpoint.node_name.as_ref().filter(|_| nodes);
        let for_nodes = node.map(|node| vec![ForNode { name: node.clone() }]);
        (for_zones.is_some() || for_nodes.is_some()).then_some(EndpointHints { for_nodes, for_zones })
    };
    slices.recheck(|slice| {
        let mut ready = slice.endpoints.iter().flatten().filter(|endpoint| is_ready(endpoint));
        ready.any(|endpoint| endpoint.hints != hints(endpoint))
    });
    for endpoint in slices.written().filter(|endpoint| is_ready(endpoint)) {
        endpoint.hints = hints(endpoint);
    }
}

/// How many endpoints a zone should have.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Allocation {
    most: usize,
    desired: f64,
}

/// The zones' CPU shares and the Services' allocations (upstream's `TopologyCache`).
#[derive(Debug, Default)]
pub(super) struct Topology {
    /// Each zone's share of the CPUs. `None` if there is only one zone, or a node lacks the information.
    shares: Option<BTreeMap<String, f64>>,
    /// The number of endpoints hinted for each zone, by Service and address family.
    given: BTreeMap<Key, BTreeMap<String, BTreeMap<String, usize>>>,
    /// Services for which an event has been recorded.
    reported: BTreeSet<Key>,
}

/// An event about a Service.
pub(super) type EventRecord = (EventType, &'static str, String);

impl Topology {
    /// Updates the zones' shares. Returns the Services whose endpoints are now overloaded.
    pub(super) fn set_shares(&mut self, shares: Option<BTreeMap<String, f64>>) -> Vec<Key> {
        self.shares = shares;
        let overloaded = self.given.iter().filter(|(_, families)| {
            families.values().any(|zones| is_overloaded(zones, self.shares.as_ref()))
        });
        overloaded.map(|(key, _)| key.clone()).collect()
    }

    /// Forgets a Service, or one family of it.
    pub(super) fn forget(&mut self, key: &Key, family: Option<&str>) {
        if let Some(families) = self.given.get_mut(key) {
            families.retain(|other, _| family.is_some_and(|family| family != other));
            if families.is_empty() {
                self.given.remove(key);
            }
        }
        self.reported.remove(key);
    }

    /// Sets the hints that a Service asks for.
    pub(super) fn hint(
        &mut self,
        key: &Key,
        service: &Service,
        family: &str,
        slices: &mut Slices,
    ) -> Option<EventRecord> {
        const DISABLED: &str = "TopologyAwareHintsDisabled";
        if uses_auto_topology(service) {
            return match share_out(slices, self.shares.as_ref()) {
                Ok(zones) => {
                    self.given.entry(key.clone()).or_default().insert(family.to_owned(), zones);
                    let message = format!("Topology Aware Hints has been enabled, addressType: {family}");
                    let first = self.reported.insert(key.clone());
                    first.then_some((EventType::Normal, "TopologyAwareHintsEnabled", message))
                }
                Err(why) => {
                    self.forget(key, Some(family));
                    slices.remove_hints();
                    Some((EventType::Warning, DISABLED, format!("{why}, addressType: {family}")))
                }
            };
        }
        let event = self.reported.contains(key).then(|| {
            let message = format!("Topology Aware Hints has been disabled, addressType: {family}");
            (EventType::Warning, DISABLED, message)
        });
        self.forget(key, Some(family));
        match service.spec.as_ref().and_then(|spec| spec.traffic_distribution.as_deref()) {
            Some("PreferClose" | "PreferSameZone") => prefer_own(slices, false),
            Some("PreferSameNode") => prefer_own(slices, true),
            _ => slices.remove_hints(),
        }
        event
    }
}

/// Whether a Service asks for proportional allocation among the zones.
pub(super) fn uses_auto_topology(service: &Service) -> bool {
    let annotations = service.metadata.annotations.as_ref();
    let get = |key: &str| annotations.and_then(|annotations| annotations.get(key));
    let value = get("service.kubernetes.io/topology-aware-hints");
    let value = value.or_else(|| get("service.kubernetes.io/topology-mode"));
    value.is_some_and(|value| value == "Auto" || value == "auto")
}

/// The minimum number of endpoints for a zone.
fn least(share: f64, endpoints: usize) -> usize {
    (share * endpoints as f64 / (1.0 + OVERLOAD)).ceil() as usize
}

fn is_overloaded(given: &BTreeMap<String, usize>, shares: Option<&BTreeMap<String, f64>>) -> bool {
    let Some(shares) = shares else { return !given.is_empty() };
    let total = given.values().sum();
    let short = |(zone, share): (&String, &f64)| given.get(zone).is_none_or(|n| *n < least(*share, total));
    !given.is_empty() && shares.iter().any(short)
}

fn allocate(
    endpoints: usize,
    shares: Option<&BTreeMap<String, f64>>,
) -> Result<BTreeMap<String, Allocation>, String> {
    let shares = shares
        .ok_or("Insufficient Node information: allocatable CPU or zone not specified on one or more nodes")?;
    let numbers = format!("({endpoints} endpoints, {} zones)", shares.len());
    if shares.len() > endpoints {
        return Err(format!("Insufficient number of endpoints {numbers}"));
    }
    let needed: usize = shares.values().map(|share| least(*share, endpoints)).sum();
    let spare = endpoints.checked_sub(needed).ok_or_else(|| {
        let why =
            "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold";
        format!("{why} {numbers}")
    })?;
    let allocation = |(zone, share): (&String, &f64)| {
        let least = least(*share, endpoints);
        let desired = (share * endpoints as f64).max(least as f64);
        (zone.clone(), Allocation { most: least + spare, desired })
    };
    Ok(shares.iter().map(allocation).collect_map())
}

/// Allocates each zone its share of the endpoints: its own first, then some from zones with a surplus. Slices
/// whose hints are acceptable stay unchanged.
fn share_out(
    slices: &mut Slices,
    shares: Option<&BTreeMap<String, f64>>,
) -> Result<BTreeMap<String, usize>, String> {
    let allocations = allocate(slices.ready(), shares)?;
    let mut given: BTreeMap<String, usize> = BTreeMap::new();
    slices.recheck(|slice| match hinted(slice, &given, &allocations) {
        Some(hinted) => {
            hinted.into_iter().for_each(|(zone, number)| *given.entry(zone).or_default() += number);
            false
        }
        None => true,
    });
    for endpoint in slices.written() {
        if !is_ready(endpoint) {
            endpoint.hints = None;
            continue;
        }
        let zone = endpoint.zone.clone().filter(|zone| !zone.is_empty());
        let zone = zone.ok_or("One or more endpoints do not have a zone specified")?;
        endpoint.hints = Some(EndpointHints { for_zones: for_zone(&zone), for_nodes: None });
        *given.entry(zone).or_default() += 1;
    }
    let (mut giving, mut receiving) = exchange(&allocations, &given);
    for endpoint in slices.written().filter(|endpoint| is_ready(endpoint)) {
        let Some(zone) = endpoint.zone.clone() else { continue };
        let Some(left) = giving.get_mut(&zone).filter(|left| **left > 0) else { continue };
        let Some((to, deficit)) = receiving.iter_mut().find(|(_, deficit)| **deficit > 0) else { break };
        (*left, *deficit) = (*left - 1, *deficit - 1);
        endpoint.hints = Some(EndpointHints { for_zones: for_zone(to), for_nodes: None });
        *given.entry(to.clone()).or_default() += 1;
        given.entry(zone).and_modify(|number| *number -= 1);
    }
    if given.is_empty() { Err("No hints allocated for zones".into()) } else { Ok(given) }
}

/// Counts a slice's hints by zone. `None` if they must be recomputed.
fn hinted(
    slice: &EndpointSlice,
    given: &BTreeMap<String, usize>,
    allocations: &BTreeMap<String, Allocation>,
) -> Option<BTreeMap<String, usize>> {
    let mut zones: BTreeMap<String, usize> = BTreeMap::new();
    for endpoint in slice.endpoints.iter().flatten().filter(|endpoint| is_ready(endpoint)) {
        let hints = endpoint.hints.as_ref()?.for_zones.as_ref().filter(|zones| !zones.is_empty())?;
        for zone in hints {
            allocations.get(&zone.name)?;
            *zones.entry(zone.name.clone()).or_default() += 1;
        }
    }
    let fits = |(zone, number): (&String, &usize)| {
        let before = given.get(zone).copied().unwrap_or_default();
        allocations.get(zone).is_some_and(|allocation| number + before <= allocation.most)
    };
    zones.iter().all(fits).then_some(zones)
}

/// How many endpoints each zone gives away, and how many each receives.
fn exchange(
    allocations: &BTreeMap<String, Allocation>,
    given: &BTreeMap<String, usize>,
) -> (BTreeMap<String, usize>, BTreeMap<String, usize>) {
    let surplus = |(zone, allocation): (&String, &Allocation)| {
        (zone.clone(), given.get(zone).copied().unwrap_or_default() as f64 - allocation.desired)
    };
    let mut over: BTreeMap<String, f64> = allocations.iter().map(surplus).collect_map();
    let mut under: BTreeMap<String, f64> = over.iter().map(|(zone, n)| (zone.clone(), -n)).collect_map();
    let (mut giving, mut receiving): (BTreeMap<String, usize>, BTreeMap<String, usize>) = Default::default();
    loop {
        let most = |zones: &BTreeMap<String, f64>| {
            let positive = zones.iter().filter(|(_, number)| **number > 0.0);
            let most = positive.reduce(|best, next| if next.1 > best.1 { next } else { best });
            most.map(|(zone, number)| (zone.clone(), *number))
        };
        let (Some((from, give)), Some((to, take))) = (most(&over), most(&under)) else { break };
        if (give < 1.0 && take < 1.0) || give < 0.5 || take < 0.5 {
            break;
        }
        *giving.entry(from.clone()).or_default() += 1;
        *receiving.entry(to.clone()).or_default() += 1;
        over.entry(from).and_modify(|number| *number -= 1.0);
        under.entry(to).and_modify(|number| *number -= 1.0);
    }
    (giving, receiving)
}

#[cfg(test)]
mod tests;
