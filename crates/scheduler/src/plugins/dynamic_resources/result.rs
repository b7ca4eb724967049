//! Converts the chosen devices into the allocation results for a claim's status.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use api::dynamic_resources::v1::{
    AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult, DeviceRequestAllocationResult,
};
use api::resource::Quantity as Text;
use apimachinery::clock::Entropy;
use ordered::CollectOrdered;

use super::allocator::DeviceChoice;
use super::request::{ClaimToAllocate, Request};

/// The allocation of each claim, not yet [`configured`]. `share` generates share IDs.
pub(super) fn results(
    claims: &[Arc<ClaimToAllocate>],
    picked: &[DeviceChoice<'_>],
    node: &str,
    share: &dyn Fn() -> String,
) -> Vec<AllocationResult> {
    let result = |index: usize| {
        let picked: Vec<&DeviceChoice<'_>> = picked.iter().filter(|picked| picked.claim == index).collect();
        AllocationResult {
            allocation_timestamp: None,
            devices: Some(DeviceAllocationResult {
                config: None,
                results: Some(picked.iter().map(|picked| device(picked, share)).collect()),
            }),
            node_selector: nodes(&picked, node),
        }
    };
    (0..claims.len()).map(result).collect()
}

/// Adds the configuration for the drivers. It may be large, so this is done only for the chosen node.
pub(super) fn configured(claim: &ClaimToAllocate, mut allocation: AllocationResult) -> AllocationResult {
    if let Some(devices) = &mut allocation.devices {
        let config = config(claim, devices.results.as_deref().unwrap_or_default());
        devices.config = Some(config).filter(|config| !config.is_empty());
    }
    allocation
}

fn device(
    DeviceChoice { request, offer, share, .. }: &DeviceChoice<'_>,
    new_share: &dyn Fn() -> String,
) -> DeviceRequestAllocationResult {
    let (spec, device) = (&offer.slice.spec, offer.device());
    let consumed = share.iter().flatten().map(|(name, amount)| (name.clone(), Text(amount.canonical())));
    DeviceRequestAllocationResult {
        skip_node_operations: None,
        request: request.name.clone(),
        driver: spec.driver.clone(),
        pool: spec.pool.name.clone(),
        device: device.name.clone(),
        admin_access: request.admin.then_some(true),
        tolerations: request.tolerations.clone(),
        binding_conditions: device.binding_conditions.clone(),
        binding_failure_conditions: device.binding_failure_conditions.clone(),
        share_id: share.as_ref().map(|_| new_share()),
        consumed_capacity: Some(consumed.collect_map())
            .filter(|all: &std::collections::BTreeMap<_, _>| !all.is_empty()),
    }
}

/// The configuration of classes, once for each, then the claim's own.
fn config(
    claim: &ClaimToAllocate,
    results: &[DeviceRequestAllocationResult],
) -> Vec<DeviceAllocationConfiguration> {
    let is_used = |request: &&Request| results.iter().any(|result| result.request == request.name);
    let used: Vec<&Request> =
        claim.requests.iter().filter_map(|alternatives| alternatives.all.iter().find(is_used)).collect();
    let (mut all, mut classes) = (Vec::new(), BTreeSet::new());
    for class in used.iter().map(|request| &request.class) {
        if !classes.insert(&class.metadata.name) {
            continue;
        }
        let same = used.iter().filter(|other| other.class.metadata.name == class.metadata.name);
        let requests: Vec<String> = same.map(|request| request.name.clone()).collect();
        all.extend(class.spec.iter().flat_map(|spec| &spec.config).flatten().map(|config| {
            DeviceAllocationConfiguration {
                source: "FromClass".to_owned(),
                requests: Some(requests.clone()),
                opaque: config.opaque.clone(),
            }
        }));
    }
    let devices = claim.claim.spec.iter().flat_map(|spec| &spec.devices);
    let own = devices.flat_map(|devices| devices.config.iter().flatten());
    let own = own.filter(|config| used.iter().any(|request| request.is_in(config.requests.as_ref())));
    all.extend(own.map(|config| DeviceAllocationConfiguration {
        source: "FromClaim".to_owned(),
        requests: config.requests.clone(),
        opaque: config.opaque.clone(),
    }));
    // No list means all requests.
    for config in &mut all {
        config.requests.take_if(|names| used.iter().all(|request| request.is_in(Some(names))));
    }
    all
}

/// The nodes that can use all the devices. `None` means all nodes.
fn nodes(picked: &[&DeviceChoice<'_>], node: &str) -> Option<NodeSelector> {
    let selector = |term: NodeSelectorTerm| NodeSelector { node_selector_terms: vec![term] };
    let mut all = NodeSelectorTerm::default();
    for picked in picked {
        let (name, nodes) = picked.offer.reach();
        if name.is_some() || picked.offer.device().binds_to_node == Some(true) {
            let field = NodeSelectorRequirement {
                key: "metadata.name".to_owned(),
                operator: "In".to_owned(),
                values: Some(vec![node.to_owned()]),
            };
            return Some(selector(NodeSelectorTerm {
                match_fields: Some(vec![field]),
                match_expressions: None,
            }));
        }
        for term in nodes.iter().flat_map(|nodes| &nodes.node_selector_terms) {
            join(&mut all.match_fields, term.match_fields.as_ref());
            join(&mut all.match_expressions, term.match_expressions.as_ref());
        }
    }
    (all != NodeSelectorTerm::default()).then(|| selector(all))
}

/// Adds the requirements that are not there yet.
fn join(into: &mut Option<Vec<NodeSelectorRequirement>>, more: Option<&Vec<NodeSelectorRequirement>>) {
    let values = |it: &NodeSelectorRequirement| it.values.iter().flatten().cloned().collect_set();
    for requirement in more.into_iter().flatten() {
        let known = into.get_or_insert_default();
        let same = |it: &NodeSelectorRequirement| {
            (&it.key, &it.operator) == (&requirement.key, &requirement.operator)
                && values(it) == values(requirement)
        };
        if !known.iter().any(same) {
            known.push(requirement.clone());
        }
    }
}

/// A random UUID that distinguishes the claims that share a device.
pub(super) fn share_id(entropy: &dyn Entropy) -> String {
    let mut bytes = [0; 16];
    entropy.fill(&mut bytes);
    // Version 4, variant 1.
    let bits = u128::from_be_bytes(bytes) & !(0xf << 76) & !(3 << 62) | 4 << 76 | 2 << 62;
    let text = format!("{bits:032x}");
    [&text[..8], &text[8..12], &text[12..16], &text[16..20], &text[20..]].join("-")
}
