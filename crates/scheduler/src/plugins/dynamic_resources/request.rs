//! The device requests of a claim, prepared for the allocator.

use std::sync::Arc;

use api::dynamic_resources::v1::{
    AllocationResult, CapacityRequirements, DeviceClass, DeviceConstraint, DeviceSelector, DeviceTaint,
    DeviceToleration, ResourceClaim,
};
use client::key_of;
use ordered::CollectOrdered;

use super::capacity::{Amounts, amount};
use super::selectors::{Expression, Expressions};

/// The score of a request's first alternative. Each further one scores one less.
const MAX_ALTERNATIVES: usize = 8;

/// A claim that is to be allocated.
pub(super) struct ClaimToAllocate {
    pub claim: Arc<ResourceClaim>,
    pub requests: Vec<Alternatives>,
}

/// A request, or its alternatives in order of preference.
pub(super) struct Alternatives {
    pub all: Vec<Request>,
    /// Whether the claim uses `firstAvailable`, even with only one alternative.
    pub listed: bool,
}

pub(super) struct Request {
    /// The name in allocation results: `request` or `request/alternative`.
    pub name: String,
    /// The request that it is an alternative of, or itself.
    pub parent: String,
    pub class: Arc<DeviceClass>,
    pub selectors: Vec<DeviceSelectorExpression>,
    pub tolerations: Option<Vec<DeviceToleration>>,
    pub capacity: Option<Amounts>,
    pub count: Count,
    /// Admin access, which may include devices that others use.
    pub admin: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Count {
    Exactly(usize),
    /// All matching devices.
    All,
}

/// A selector expression, and its location for error messages.
pub(super) struct DeviceSelectorExpression {
    pub of_class: bool,
    pub index: usize,
    pub expression: Arc<Expression>,
}

/// The fields that requests and alternatives have in common.
struct Parts<'a> {
    class: &'a str,
    selectors: &'a Option<Vec<DeviceSelector>>,
    tolerations: &'a Option<Vec<DeviceToleration>>,
    capacity: &'a Option<CapacityRequirements>,
    mode: Option<&'a str>,
    count: Option<i64>,
}

/// Where classes and compiled expressions come from.
pub(super) struct Sources<'a> {
    pub class: &'a dyn Fn(&str) -> Option<Arc<DeviceClass>>,
    pub expressions: &'a Expressions,
}

fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let matches = |pattern: &Option<String>, given: &str| {
        pattern.as_deref().is_none_or(|pattern| pattern.is_empty() || pattern == given)
    };
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    matches(&toleration.effect, &taint.effect)
        && matches(&toleration.key, &taint.key)
        && match toleration.operator.as_deref() {
            None | Some("" | "Equal") => text(&toleration.value) == text(&taint.value),
            Some(operator) => operator == "Exists",
        }
}

impl Request {
    fn new(
        (name, parent): (String, &str),
        parts: &Parts<'_>,
        claim: &ResourceClaim,
        sources: &Sources<'_>,
    ) -> Result<Request, String> {
        if parts.class.is_empty() {
            return Err(format!("request {name}: unsupported request type"));
        }
        let class = (sources.class)(parts.class);
        let class =
            class.ok_or_else(|| format!("request {name}: device class {} does not exist", parts.class))?;
        let whose = || format!("claim {}, request {name}", key_of(claim));
        let count = match parts.mode {
            None | Some("" | "ExactCount") => {
                let count = parts.count.unwrap_or(1);
                Count::Exactly(
                    usize::try_from(count)
                        .map_err(|_| format!("{}: exact count {count} is too large", whose()))?,
                )
            }
            Some("All") => Count::All,
            Some(other) => return Err(format!("{}: unsupported count mode {other}", whose())),
        };
        let of_class =
            class.spec.iter().flat_map(|spec| &spec.selectors).flatten().enumerate().map(|it| (true, it));
        let own = parts.selectors.iter().flatten().enumerate().map(|it| (false, it));
        let selecting = |(of_class, (index, selector)): (bool, (usize, &DeviceSelector))| {
            let cel = selector.cel.as_ref().ok_or_else(|| {
                let unknown = "CEL expression empty (unsupported selector type?)";
                format!("{}, selector #{index}: {unknown}", whose())
            })?;
            Ok(DeviceSelectorExpression {
                of_class,
                index,
                expression: sources.expressions.get(&cel.expression),
            })
        };
        let selectors: Result<Vec<DeviceSelectorExpression>, String> =
            of_class.chain(own).map(selecting).collect();
        let amounts = |capacity: &CapacityRequirements| {
            let requests = capacity.requests.iter().flatten();
            requests.map(|(name, text)| (name.clone(), amount(text))).collect_map()
        };
        Ok(Request {
            selectors: selectors?,
            parent: parent.to_owned(),
            tolerations: parts.tolerations.clone(),
            capacity: parts.capacity.as_ref().map(amounts),
            admin: false,
            class,
            count,
            name,
        })
    }

    /// Without the name of the request that it is an alternative of.
    pub fn short_name(&self) -> &str {
        self.name.rsplit('/').next().unwrap_or_default()
    }

    /// Whether the device has an untolerated taint. Taints with unknown effects are ignored.
    pub fn has_untolerated_taint(&self, taints: Option<&Vec<DeviceTaint>>) -> bool {
        taints.into_iter().flatten().any(|taint| {
            let tolerated =
                || self.tolerations.iter().flatten().any(|toleration| tolerates(toleration, taint));
            matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute") && !tolerated()
        })
    }

    /// Whether a list of names includes this request. An empty list means all.
    pub fn is_in(&self, names: Option<&Vec<String>>) -> bool {
        let names = names.map(Vec::as_slice).unwrap_or_default();
        names.is_empty() || names.contains(&self.name) || names.contains(&self.parent)
    }
}

impl ClaimToAllocate {
    /// # Errors
    /// When a class does not exist, or a request is of an unknown kind.
    pub fn new(claim: Arc<ResourceClaim>, sources: &Sources<'_>) -> Result<ClaimToAllocate, String> {
        let mut requests = Vec::new();
        for request in claim
            .spec
            .iter()
            .flat_map(|spec| &spec.devices)
            .flat_map(|devices| devices.requests.iter().flatten())
        {
            let name = &request.name;
            let mut all = Vec::new();
            if let Some(exact) = &request.exactly {
                let parts = Parts {
                    class: &exact.device_class_name,
                    selectors: &exact.selectors,
                    tolerations: &exact.tolerations,
                    capacity: &exact.capacity,
                    mode: exact.allocation_mode.as_deref(),
                    count: exact.count,
                };
                let request = Request::new((name.clone(), name), &parts, &claim, sources)?;
                all.push(Request { admin: exact.admin_access == Some(true), ..request });
            }
            let listed = all.is_empty();
            for other in request.first_available.iter().flatten().filter(|_| listed) {
                let parts = Parts {
                    class: &other.device_class_name,
                    selectors: &other.selectors,
                    tolerations: &other.tolerations,
                    capacity: &other.capacity,
                    mode: other.allocation_mode.as_deref(),
                    count: other.count,
                };
                all.push(Request::new((format!("{name}/{}", other.name), name), &parts, &claim, sources)?);
            }
            if all.is_empty() {
                let claim = key_of(&*claim);
                return Err(format!("resource claim {claim}, request {name}: unknown request type"));
            }
            requests.push(Alternatives { all, listed });
        }
        Ok(ClaimToAllocate { requests, claim })
    }

    pub fn constraints(&self) -> &[DeviceConstraint] {
        let devices = self.claim.spec.as_ref().and_then(|spec| spec.devices.as_ref());
        devices.and_then(|devices| devices.constraints.as_deref()).unwrap_or_default()
    }
}

/// Scores an allocation, preferring earlier alternatives (upstream's `computeScore`).
pub(super) fn preference_score(claim: &ResourceClaim, allocation: &AllocationResult) -> i64 {
    let results = || allocation.devices.iter().flat_map(|devices| devices.results.iter().flatten());
    let requests = claim
        .spec
        .iter()
        .flat_map(|spec| &spec.devices)
        .flat_map(|devices| devices.requests.iter().flatten());
    let chosen = requests.filter(|request| request.exactly.is_none()).flat_map(|request| {
        let alternatives = request.first_available.iter().flatten().enumerate();
        alternatives.filter(|(_, other)| {
            let name = format!("{}/{}", request.name, other.name);
            results().any(|result| result.request == name)
        })
    });
    chosen.map(|(place, _)| i64::try_from(MAX_ALTERNATIVES.saturating_sub(place)).unwrap_or(0)).sum()
}

/// Whether different allocations of the claim can have different scores.
pub(super) fn has_choice(claim: &ResourceClaim) -> bool {
    let mut requests = claim
        .spec
        .iter()
        .flat_map(|spec| &spec.devices)
        .flat_map(|devices| devices.requests.iter().flatten());
    requests.any(|request| request.first_available.as_ref().is_some_and(|all| all.len() > 1))
}
