//! Which claims a pod and its containers use, and the checks of claims and of drivers' replies. Pure. The
//! messages are upstream's.

use std::collections::{BTreeMap, BTreeSet};

use api::core::v1::{Container, Pod, PodResourceClaim};
use api::dynamic_resources::v1::ResourceClaim;
use ordered::CollectOrdered;
use plugin_api::devices::dra::v1::{Claim, Device};

use crate::plugins::rpc;
use crate::pod::spec;

/// A claim's namespace and name.
pub type ClaimKey = (String, String);
pub type Claims = BTreeMap<ClaimKey, ClaimState>;
/// The claims to send to each driver.
pub type Batches = BTreeMap<String, Vec<Claim>>;

/// A claim that drivers have prepared, or may have.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ClaimState {
    pub uid: String,
    /// The UIDs of the pods that use it.
    pub pods: BTreeSet<String>,
    /// The devices of each driver.
    pub drivers: BTreeMap<String, Vec<Device>>,
    /// Not in the checkpoint, because a restart of the machine undoes the preparation.
    pub is_prepared: bool,
}

impl ClaimState {
    /// The devices of one request with their drivers, or with `None` all. A device that names no request
    /// belongs to each.
    pub fn devices<'a>(&'a self, request: Option<&'a str>) -> impl Iterator<Item = (&'a String, &'a Device)> {
        let all = self
            .drivers
            .iter()
            .flat_map(|(driver, devices)| devices.iter().map(move |device| (driver, device)));
        all.filter(move |(_, device)| {
            let names = &device.request_names;
            request.is_none_or(|request| {
                names.is_empty() || names.iter().any(|name| base(name) == base(request))
            })
        })
    }
}

/// A request's name without that of its subrequest.
fn base(request: &str) -> &str {
    request.split_once('/').map_or(request, |(base, _)| base)
}

pub fn key(pod: &Pod, claim: &str) -> ClaimKey {
    (spec::namespace(pod).to_owned(), claim.to_owned())
}

pub fn has_claims(pod: &Pod) -> bool {
    spec::spec(pod).resource_claims.as_ref().is_some_and(|claims| !claims.is_empty())
        || spec::status(pod).extended_resource_claim_status.is_some()
}

/// The name of the ResourceClaim behind an entry of the pod's spec. `None` if it turned out to be unnecessary.
fn claim_name<'a>(pod: &'a Pod, entry: &'a PodResourceClaim) -> Result<Option<&'a str>, String> {
    if let Some(name) = &entry.resource_claim_name {
        return Ok(Some(name));
    }
    let status =
        spec::status(pod).resource_claim_statuses.iter().flatten().find(|status| status.name == entry.name);
    let missing =
        || format!("pod \"{}/{}\": ResourceClaim not created yet", spec::namespace(pod), spec::name(pod));
    Ok(status.ok_or_else(missing)?.resource_claim_name.as_deref())
}

/// The names of a pod's claims, each with whether the pod must be its owner.
pub fn pod_claims(pod: &Pod) -> Result<BTreeMap<&str, bool>, String> {
    let mut claims = BTreeMap::new();
    for entry in spec::spec(pod).resource_claims.iter().flatten() {
        if let Some(name) = claim_name(pod, entry)? {
            *claims.entry(name).or_default() |= entry.resource_claim_name.is_none();
        }
    }
    if let Some(status) = &spec::status(pod).extended_resource_claim_status {
        claims.entry(&status.resource_claim_name).or_default();
    }
    Ok(claims)
}

/// A container's use of a claim.
#[derive(Debug, PartialEq, Eq)]
pub struct ClaimUse<'a> {
    /// The name in the pod's spec; `None` for an extended resource.
    pub entry: Option<&'a str>,
    pub claim: &'a str,
    pub request: Option<&'a str>,
}

pub fn container_claims<'a>(pod: &'a Pod, container: &'a Container) -> Vec<ClaimUse<'a>> {
    let references = container.resources.iter().flat_map(|resources| resources.claims.iter().flatten());
    let mut uses = Vec::from_iter(references.filter_map(|reference| {
        let entry =
            spec::spec(pod).resource_claims.iter().flatten().find(|entry| entry.name == reference.name)?;
        let request = reference.request.as_deref().filter(|request| !request.is_empty());
        Some(ClaimUse { entry: Some(&entry.name), claim: claim_name(pod, entry).ok()??, request })
    }));
    if let Some(status) = &spec::status(pod).extended_resource_claim_status {
        let own = status.request_mappings.iter().filter(|mapping| mapping.container_name == container.name);
        let claim = &status.resource_claim_name;
        uses.extend(own.map(|mapping| ClaimUse { entry: None, claim, request: Some(&mapping.request_name) }));
    }
    uses
}

/// Checks that the pod may use the claim, and returns the claim's state before it is prepared.
pub fn admit(pod: &Pod, claim: &ResourceClaim, must_own: bool) -> Result<ClaimState, String> {
    let (namespace, pod_name, pod_uid) = (spec::namespace(pod), spec::name(pod), spec::uid(pod));
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    let uid = claim.metadata.uid.clone().unwrap_or_default();
    let mut owners = claim.metadata.owner_references.iter().flatten();
    if must_own && !owners.any(|owner| owner.controller == Some(true) && owner.uid == pod_uid) {
        return Err(format!(
            "ResourceClaim {namespace}/{name} was not created for Pod {namespace}/{pod_name} (Pod is not owner)"
        ));
    }
    let status = claim.status.as_ref();
    if !status.iter().flat_map(|status| status.reserved_for.iter().flatten()).any(|user| user.uid == pod_uid)
    {
        return Err(format!("pod {pod_name} ({pod_uid}) is not allowed to use ResourceClaim {name} ({uid})"));
    }
    let allocation = status.and_then(|status| status.allocation.as_ref());
    let allocation = allocation.ok_or_else(|| format!("ResourceClaim {name}: not allocated"))?;
    let results = allocation.devices.iter().flat_map(|devices| devices.results.iter().flatten());
    let drivers = results.map(|result| (result.driver.clone(), Vec::new())).collect_map();
    Ok(ClaimState { uid, drivers, ..ClaimState::default() })
}

fn add_to_batches(batches: &mut Batches, (namespace, name): &ClaimKey, state: &ClaimState) {
    for driver in state.drivers.keys() {
        let claim = Claim { namespace: namespace.clone(), uid: state.uid.clone(), name: name.clone() };
        batches.entry(driver.clone()).or_default().push(claim);
    }
}

/// Records that a pod uses the claims in `desired`, and returns those that drivers must prepare.
pub fn add_pod(claims: &mut Claims, pod_uid: &str, desired: &Claims) -> Result<Batches, String> {
    for (key, new) in desired {
        if let Some(old) = claims.get(key).filter(|old| old.uid != new.uid) {
            return Err(format!(
                "old ResourceClaim with same name {} and different UID {} still exists (previous pod force-deleted?!)",
                key.1, old.uid
            ));
        }
    }
    let mut batches = Batches::new();
    for (key, new) in desired {
        let state = claims.entry(key.clone()).or_insert_with(|| new.clone());
        state.pods.insert(pod_uid.to_owned());
        if !state.is_prepared {
            add_to_batches(&mut batches, key, state);
        }
    }
    Ok(batches)
}

/// Takes a pod off the claims that it shares, and returns those that drivers must unprepare. The pod stays on
/// those until that has succeeded.
pub fn remove_pod(claims: &mut Claims, pod_uid: &str) -> Batches {
    let mut batches = Batches::new();
    for (key, state) in claims.iter_mut().filter(|(_, state)| state.pods.contains(pod_uid)) {
        if state.pods.len() > 1 {
            state.pods.remove(pod_uid);
        } else {
            state.is_prepared = false;
            add_to_batches(&mut batches, key, state);
        }
    }
    batches
}

/// Checks that a reply is about exactly the claims that were sent. `errors` has each claim's UID and error.
pub fn check_reply(method: &str, sent: &[Claim], errors: &[(&String, &String)]) -> Result<(), String> {
    for (uid, error) in errors {
        let Some(claim) = sent.iter().find(|claim| claim.uid == **uid) else {
            return Err(format!("{method} returned result for unknown claim UID {}", rpc::shorten(uid)));
        };
        if !error.is_empty() {
            return Err(format!("{method} failed for ResourceClaim {}: {}", claim.name, rpc::shorten(error)));
        }
    }
    match sent.len().saturating_sub(errors.len()) {
        0 => Ok(()),
        skipped => Err(format!("{method} skipped {skipped} ResourceClaims")),
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
