//! The strategy and validation of the pod `status` subresource.

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::field::{Error, ErrorList, Path};
use apimachinery::ip;
use apimachinery::quantity::Quantity;
use ordered::CollectOrdered;
use tree::{List, Value, json};

use super::{annotations, security, update};
use crate::check::{Lookup, immutable, int, items, label, present, qualified, subdomain, text};
use crate::core::node::observed;
use crate::meta;

/// Keeps the QoS class, observed generations and claims when a client that does not know them omits them.
pub fn prepare(new: &mut Value, old: &Value) {
    meta::keep(new, old, "ownerReferences");
    meta::keep(new, old, "deletionTimestamp");
    let Some(status) = new.get_mut("status").filter(|status| status.is_object()) else { return };
    if text(status, "qosClass").is_empty()
        && let Some(class) = present(&old["status"], "qosClass")
    {
        status["qosClass"] = class.clone();
    }
    let generation = |object: &Value| int(object, "observedGeneration").filter(|generation| *generation != 0);
    if generation(status).is_none()
        && let Some(known) = generation(&old["status"])
    {
        status["observedGeneration"] = known.into();
    }
    // Conditions of the same type are paired in order.
    let mut known: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
    for condition in items(&old["status"], "conditions").iter().rev() {
        known.entry(text(condition, "type")).or_default().push(condition);
    }
    let conditions = status.get_mut("conditions").and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten() {
        let old = known.get_mut(text(condition, "type")).and_then(Vec::pop).and_then(generation);
        if let Some(old) = old.filter(|_| generation(condition).is_none()) {
            condition["observedGeneration"] = old.into();
        }
    }
    for field in
        ["resourceClaimStatuses", "extendedResourceClaimStatus", "nodeAllocatableResourceClaimStatuses"]
    {
        if present(status, field).is_none()
            && let Some(known) = present(&old["status"], field)
        {
            status[field] = known.clone();
        }
    }
}

/// Validates a status update.
pub fn check(new: &Value, old: &Value, errors: &mut ErrorList) {
    let options = update::options(old);
    annotations::update(new, old, options, &Path::new("metadata.annotations"), errors);
    let path = Path::new("status");
    let (after, before) = (&new["status"], &old["status"]);
    conditions(items(after, "conditions"), &path.child("conditions"), errors);
    let node = |pod: &Value| text(&pod["spec"], "nodeName").to_owned();
    if node(new) != node(old) {
        errors.push(Error::forbidden(&path.child("nodeName"), "may not be changed directly"));
    }
    let (nominated, was) = (text(after, "nominatedNodeName"), text(before, "nominatedNodeName"));
    if nominated != was && !nominated.is_empty() {
        let at = path.child("nominatedNodeName");
        subdomain(nominated, &at, errors);
        if !node(old).is_empty() {
            errors.push(Error::forbidden(&at, "may not be set on pods that are already bound to a node"));
        }
    }
    observed(after, &path, errors);
    immutable(&after["qosClass"], &before["qosClass"], &path.child("qosClass"), errors);
    let spec = &old["spec"];
    for (list, containers) in
        [("containerStatuses", "containers"), ("initContainerStatuses", "initContainers")]
    {
        let containers = Lookup::by("name", items(spec, containers));
        let restarts = |name: &str, code: i64| may_restart(spec, &containers, name, code);
        if !all_may_restart(spec) {
            transitions(after, before, list, &restarts, &path, errors);
        }
    }
    transitions(after, before, "ephemeralContainerStatuses", &|_, _| false, &path, errors);
    claims(new, &path, errors);
    if let Some(status) = present(after, "extendedResourceClaimStatus") {
        extended_claim(status, &new["spec"], &path.child("extendedResourceClaimStatus"), errors);
    }

    addresses(after, before, "podIPs", &path, errors);
    let hosts = items(after, "hostIPs");
    if let Some(first) = hosts.first().map(|first| text(first, "ip"))
        && first != text(after, "hostIP")
    {
        let at = path.child("hostIPs");
        errors.push(Error::invalid(&at.index(0).child("ip"), first, "must be equal to `hostIP`"));
    }
    addresses(after, before, "hostIPs", &path, errors);
    let lists = ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"];
    for list in lists {
        users(items(after, list), &new["spec"], &path.child(list), errors);
    }
    for (list, containers) in lists.into_iter().zip(["containers", "initContainers"]) {
        health(
            items(after, list),
            items(&new["spec"], containers),
            &after["extendedResourceClaimStatus"],
            &path.child(list),
            errors,
        );
    }
    let at = path.child(lists[2]);
    for (index, status) in items(after, lists[2]).iter().enumerate() {
        if !items(status, "allocatedResourcesStatus").is_empty() {
            let why = "must not be specified in container status";
            errors.push(Error::forbidden(&at.index(index).child("allocatedResourcesStatus"), why));
        }
    }
}

fn conditions(list: &[Value], path: &Path<'_>, errors: &mut ErrorList) {
    for (index, condition) in list.iter().enumerate() {
        let at = path.index(index);
        observed(condition, &at, errors);
        let kind = text(condition, "type");
        if !["PodScheduled", "Ready", "Initialized"].contains(&kind) {
            qualified(kind, &at.child("Type"), errors);
        }
    }
}

/// Whether some container has a rule that restarts all containers (KEP-5532).
fn all_may_restart(spec: &Value) -> bool {
    ["initContainers", "containers"].iter().any(|list| {
        let mut rules = items(spec, list).iter().flat_map(|own| items(own, "restartPolicyRules"));
        rules.any(|rule| text(rule, "action") == "RestartAllContainers")
    })
}

/// Whether the container restarts after exiting with this code (KEP-5307).
fn may_restart(spec: &Value, containers: &Lookup<'_>, name: &str, code: i64) -> bool {
    let Some(container) = containers.get(name) else { return false };
    let by = |policy: &str| match policy {
        "Always" => Some(true),
        "OnFailure" => Some(code != 0),
        "Never" => Some(false),
        _ => None,
    };
    let matches = |rule: &&Value| {
        let Some(codes) = present(rule, "exitCodes") else { return false };
        let listed = items(codes, "values").iter().any(|value| value.as_i64() == Some(code));
        match text(codes, "operator") {
            "In" => listed,
            "NotIn" => !listed,
            _ => false,
        }
    };
    let own = present(container, "restartPolicy").and_then(Value::as_str).and_then(|policy| {
        let rule = items(container, "restartPolicyRules").iter().find(matches);
        let restarts = rule.is_some_and(|rule| text(rule, "action").starts_with("Restart"));
        if restarts { Some(true) } else { by(policy) }
    });
    own.or_else(|| by(text(spec, "restartPolicy"))).unwrap_or(true)
}

/// A terminated container may run again only if its restart policy allows it.
fn transitions(
    after: &Value,
    before: &Value,
    list: &str,
    restarts: &dyn Fn(&str, i64) -> bool,
    path: &Path<'_>,
    errors: &mut ErrorList,
) {
    let at = path.child(list);
    let running = items(after, list).iter().filter(|now| present(&now["state"], "terminated").is_none());
    let running: BTreeSet<&str> = running.map(|now| text(now, "name")).collect_set();
    for (index, was) in items(before, list).iter().enumerate() {
        let Some(ended) = present(&was["state"], "terminated") else { continue };
        let name = text(was, "name");
        if running.contains(name) && !restarts(name, int(ended, "exitCode").unwrap_or(0)) {
            let why = "may not be transitioned to non-terminated state";
            errors.push(Error::forbidden(&at.index(index).child("state"), why));
        }
    }
}

fn claims(pod: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    let list = path.child("resourceClaimStatuses");
    let known = Lookup::by("name", items(&pod["spec"], "resourceClaims"));
    let mut seen = BTreeSet::new();
    for (index, status) in items(&pod["status"], "resourceClaimStatuses").iter().enumerate() {
        let at = list.index(index);
        let name = text(status, "name");
        if !known.has(name) {
            let why = "must match the name of an entry in `spec.resourceClaims`";
            errors.push(Error::invalid(&at.child("name"), name, why));
        }
        if !seen.insert(name) {
            errors.push(Error::duplicate(&at.child("name"), name));
        }
        if let Some(claim) = present(status, "resourceClaimName").and_then(Value::as_str) {
            subdomain(claim, &at.child("resourceClaimName"), errors);
        }
    }
}

/// Validates the mapping from containers' extended resources to the requests of a claim (KEP-5004).
fn extended_claim(status: &Value, spec: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    let list = path.child("requestMappings");
    let mappings = items(status, "requestMappings");
    if mappings.is_empty() {
        errors.push(Error::required(&list, "at least one request mapping is required"));
    }
    let lists = ["containers", "initContainers"].map(|list| Lookup::by("name", items(spec, list)));
    let mut seen = BTreeSet::new();
    for (index, mapping) in mappings.iter().enumerate() {
        let at = list.index(index);
        let of = |field: &str| text(mapping, field);
        let (container, resource, request) = (of("containerName"), of("resourceName"), of("requestName"));
        match lists.iter().find_map(|list| list.get(container)) {
            Some(own) if own["resources"]["requests"].get(resource).is_none() => {
                let why = "must match the extended resource name of an entry in \
                           spec.initContainers.resources.requests or spec.containers.resources.requests";
                errors.push(Error::invalid(&at.child("resourceName"), resource, why));
            }
            Some(_) => {}
            None => {
                let why =
                    "must match the name of an entry in spec.initContainers.name or spec.containers.name";
                errors.push(Error::invalid(&at.child("containerName"), container, why));
            }
        }
        label(request, &path.child("requestName"), errors);
        if !seen.insert((container, resource, request)) {
            for (field, value) in
                [("containerName", container), ("resourceName", resource), ("requestName", request)]
            {
                errors.push(Error::duplicate(&at.child(field), value));
            }
        }
    }
    match text(status, "resourceClaimName") {
        "" => errors.push(Error::required(&path.child("resourceClaimName"), "")),
        name => subdomain(name, &path.child("resourceClaimName"), errors),
    }
}

fn addresses(after: &Value, before: &Value, list: &str, path: &Path<'_>, errors: &mut ErrorList) {
    let at = path.child(list);
    let of =
        |status| -> Vec<&str> { items(status, list).iter().map(|own: &Value| text(own, "ip")).collect() };
    let (now, was) = (of(after), of(before));
    for (index, address) in now.iter().enumerate() {
        ip::legacy(address, &was, &at.index(index), errors);
    }
    if now.len() > 1 {
        let four =
            |is_ipv4: bool| now.iter().filter_map(|own| ip::parse(own)).any(|own| own.is_ipv4() == is_ipv4);
        if now.len() > 2 || !four(true) || !four(false) {
            let shown: List = now.iter().map(|own| json!({"IP": own})).collect();
            let why = "may specify no more than one IP for each IP family";
            errors.push(Error::invalid(&at, shown, why));
        }
    }
}

/// Validates the users that containers run as (KEP-3619).
fn users(list: &[Value], spec: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    let os = present(spec, "os").map_or("linux", |os| text(os, "name"));
    for (index, status) in list.iter().enumerate() {
        let Some(linux) = present(status, "user").and_then(|user| present(user, "linux")) else { continue };
        let at = path.index(index);
        let at = at.child("user.linux");
        match os {
            "windows" => errors.push(Error::forbidden(&at, "cannot be set for a windows pod")),
            "linux" => {
                // An image may name any user ID.
                if let Some(uid) = int(linux, "uid").filter(|uid| u32::try_from(*uid).is_err()) {
                    errors.push(Error::invalid(
                        &at.child("uid"),
                        uid,
                        format!("must be between 0 and {}, inclusive", u32::MAX),
                    ));
                }
                security::check_id(int(linux, "gid").unwrap_or(0), &at.child("gid"), errors);
                let groups = at.child("supplementalGroups");
                for (index, group) in items(linux, "supplementalGroups").iter().enumerate() {
                    security::check_id(group.as_i64().unwrap_or(0), &groups.index(index), errors);
                }
            }
            _ => {}
        }
    }
}

/// Validates the health of containers' devices (KEP-4680).
fn health(list: &[Value], containers: &[Value], extended: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    const STATES: [&str; 3] = ["Healthy", "Unhealthy", "Unknown"];
    const MAX_MESSAGE_BYTES: usize = 1024;
    let containers = Lookup::by("name", containers);
    let extended_requests = extended_requests(extended, &containers);
    let prefix = format!("claim:{}/", text(extended, "resourceClaimName"));
    for (index, status) in list.iter().enumerate() {
        let at = path.index(index);
        let list = at.child("allocatedResourcesStatus");
        let container = containers.get(text(status, "name"));
        for (index, resource) in items(status, "allocatedResourcesStatus").iter().enumerate() {
            let at = list.index(index);
            let name = text(resource, "name");
            if let Some(container) = container {
                let (found, why) = asked_for(container, name);
                let is_extended = |request| extended_requests.contains(&(text(status, "name"), request));
                if !found && !name.strip_prefix(&prefix).is_some_and(is_extended) {
                    errors.push(Error::invalid(&at.child("name"), name, why));
                }
            }
            let list = at.child("resources");
            let mut seen = BTreeSet::new();
            for (index, one) in items(resource, "resources").iter().enumerate() {
                let at = list.index(index);
                let (id, state) = (text(one, "resourceID"), text(one, "health"));
                if !STATES.contains(&state) {
                    errors.push(Error::not_supported(&at.child("health"), state, STATES));
                }
                match present(one, "message").and_then(Value::as_str) {
                    Some("") => {
                        let why = "must be non-empty if specified";
                        errors.push(Error::required(&at.child("message"), why));
                    }
                    Some(message) if message.len() > MAX_MESSAGE_BYTES => {
                        errors.push(Error::too_long(&at.child("message"), MAX_MESSAGE_BYTES));
                    }
                    _ => {}
                }
                if !seen.insert(id) {
                    errors.push(Error::duplicate(&at.child("resourceID"), id));
                }
            }
        }
    }
}

/// The requests of the claim for extended resources that containers use, as `(container, request)`.
fn extended_requests<'a>(claim: &'a Value, containers: &Lookup<'_>) -> BTreeSet<(&'a str, &'a str)> {
    let is_used = |mapping: &&Value| {
        containers.get(text(mapping, "containerName")).is_some_and(|container| {
            let amount = &container["resources"]["requests"][text(mapping, "resourceName")];
            !amount.is_null() && Quantity::from_value(amount).is_ok_and(|amount| !amount.is_zero())
        })
    };
    let mappings = items(claim, "requestMappings").iter().filter(is_used);
    mappings.map(|mapping| (text(mapping, "containerName"), text(mapping, "requestName"))).collect_set()
}

fn asked_for(container: &Value, name: &str) -> (bool, &'static str) {
    let resources = &container["resources"];
    match name.strip_prefix("claim:") {
        Some(claim) => {
            let is_requested = items(resources, "claims").iter().any(|own| match text(own, "request") {
                "" => text(own, "name") == claim,
                request => format!("{}/{request}", text(own, "name")) == claim,
            });
            let why = "must match one of the container's resource claims as 'claim:<claimName>/<requestName>' when \
                       container.resources.claims[*].request is set or 'claim:<claimName>' when it is empty";
            (is_requested, why)
        }
        None => {
            (resources["requests"].get(name).is_some(), "must match one of the container's resource requests")
        }
    }
}
