//! Validates and defaults the resource requests and limits of containers and pods.

use std::collections::BTreeSet;

use apimachinery::field::{Error, ErrorList, Path};
use apimachinery::quantity::Quantity;
use ordered::CollectOrdered;
use tree::Value;

use super::visit;
use crate::check::{entries, items, label, present, text};
use crate::core::resources::{self, is_divisible, is_huge_page, is_overcommit_allowed, is_pod_level};
use crate::pod::resources::{Amounts, together};

/// Options for validating resource names and quantities.
#[derive(Clone, Copy, Default)]
pub struct Rules {
    /// The names are pod-level resources.
    pub pod_level: bool,
    /// Amounts of huge pages need not be whole pages.
    pub indivisible: bool,
}

/// Validates requests and limits: names, quantities, that no request exceeds its limit, and references to the
/// pod's claims.
pub fn requirements(
    requirements: &Value,
    claims: &BTreeSet<&str>,
    rules: Rules,
    path: &Path<'_>,
    errors: &mut ErrorList,
) {
    let (limits, requests) = (path.child("limits"), path.child("requests"));
    let (mut compute, mut huge) = (false, false);
    let mut one = |name: &str, amount: &Value, at: &Path<'_>, errors: &mut ErrorList| {
        match rules.pod_level {
            true => resources::pod_name(name, at, errors),
            false => resources::container_name(name, at, errors),
        }
        huge |= is_huge_page(name);
        compute |= matches!(name, "cpu" | "memory");
        resources::amount(name, amount, at, errors)
    };
    let pages = |name: &str, amount: &Quantity, at: &Path<'_>, errors: &mut ErrorList| {
        if is_huge_page(name) && !rules.indivisible && !is_divisible(name, amount) {
            let shown = amount.canonical();
            let why = format!("{shown} is not positive integer multiple of {name}");
            errors.push(Error::invalid(at, shown, why));
        }
    };
    for (name, amount) in entries(requirements, "limits") {
        let at = limits.key(name);
        if let Some(amount) = one(name, amount, &at, errors) {
            pages(name, &amount, &at, errors);
        }
    }
    for (name, amount) in entries(requirements, "requests") {
        let at = requests.key(name);
        let Some(amount) = one(name, amount, &at, errors) else { continue };
        let limit = requirements["limits"].get(name).and_then(|limit| Quantity::from_value(limit).ok());
        let requested = || amount.canonical();
        match limit {
            Some(limit) if amount != limit && !is_overcommit_allowed(name) => {
                let why = format!("must be equal to {name} limit of {}", limit.canonical());
                errors.push(Error::invalid(&requests, requested(), why));
            }
            Some(limit) if amount > limit => {
                let why = format!("must be less than or equal to {name} limit of {}", limit.canonical());
                errors.push(Error::invalid(&requests, requested(), why));
            }
            Some(_) => {}
            None if !is_overcommit_allowed(name) => {
                errors.push(Error::required(&limits, "Limit must be set for non overcommitable resources"));
            }
            None => {}
        }
        pages(name, &amount, &at, errors);
    }
    if huge && !compute {
        errors.push(Error::forbidden(path, "HugePages require cpu or memory"));
    }
    claim_names(items(requirements, "claims"), claims, &path.child("claims"), errors);
}

/// Each entry must name a claim of the pod, or one of its requests, at most once.
fn claim_names(list: &[Value], claims: &BTreeSet<&str>, path: &Path<'_>, errors: &mut ErrorList) {
    let mut seen: BTreeSet<String> = BTreeSet::new();
    for (index, claim) in list.iter().enumerate() {
        let at = path.index(index);
        let (name, request) = (text(claim, "name"), text(claim, "request"));
        if name.is_empty() {
            errors.push(Error::required(&at, ""));
            continue;
        }
        if seen.contains(name) {
            errors.push(Error::duplicate(&at, name));
        } else {
            let key = if request.is_empty() { name.to_owned() } else { format!("{name}/{request}") };
            if !request.is_empty() {
                label(request, &at.child("request"), errors);
            }
            if seen.contains(&key) {
                errors.push(Error::duplicate(&at, key.as_str()));
            } else if request.is_empty() {
                let prefix = format!("{name}/");
                for _ in seen.range(prefix.clone()..).take_while(|key| key.starts_with(&prefix)) {
                    errors.push(Error::duplicate(&at, name));
                }
            }
            seen.insert(key);
        }
        if !claims.contains(name) {
            let mut error = Error::not_found(&at, name);
            error.detail = "must be one of the names in pod.spec.resourceClaims".into();
            if claims.is_empty() {
                error.detail.push_str(" which is empty");
            } else if !errors.is_full() {
                let names: Vec<&str> = claims.iter().copied().collect();
                error.detail.push_str(&format!(": {}", names.join(", ")));
            }
            errors.push(error);
        }
    }
}

/// Requests and limits of the pod as a whole (KEP-2837).
pub fn pod_level(
    spec: &Value,
    claims: &BTreeSet<&str>,
    rules: Rules,
    path: &Path<'_>,
    errors: &mut ErrorList,
) {
    let Some(level) = present(spec, "resources") else { return };
    let path = path.child("resources");
    if text(&spec["os"], "name") == "windows" {
        errors.push(Error::forbidden(&path, "may not be set for a windows pod"));
        return;
    }
    if present(level, "claims").is_some() {
        let why = "claims may not be set for Resources at pod-level";
        errors.push(Error::forbidden(&path.child("claims"), why));
    }
    requirements(level, claims, Rules { pod_level: true, ..rules }, &path, errors);
    let given = |list: &str, name: &str| Quantity::from_value(level[list].get(name)?).ok();
    for (list, what) in [("requests", "requests"), ("limits", "limits")] {
        let at = path.child(list);
        for (name, sum) in aggregate(spec, list) {
            if list == "limits" && !is_huge_page(&name) {
                continue;
            }
            if let Some(pod) = given(list, &name).filter(|pod| sum > *pod) {
                let why = format!(
                    "must be greater than or equal to aggregate container {what} of {}",
                    sum.canonical()
                );
                errors.push(Error::invalid(&at.key(&name), pod.canonical(), why));
            }
        }
    }
    let list = path.child("containers");
    for (index, container) in items(spec, "containers").iter().enumerate() {
        for (name, limit) in entries(&container["resources"], "limits") {
            let limit = Quantity::from_value(limit).ok();
            if let (Some(limit), Some(pod)) = (limit, given("limits", name))
                && limit > pod
            {
                let at = list.index(index);
                let at = at.key(name);
                let why = format!("must be less than or equal to pod limits of {}", pod.canonical());
                errors.push(Error::invalid(&at.child("limits"), limit.canonical(), why));
            }
        }
    }
}

/// The sum of the containers' `requests` or `limits`, or the peak during init containers if that is higher
/// (KEP-753).
pub fn aggregate(spec: &Value, list: &str) -> Amounts {
    let of = |container: &Value| -> Amounts {
        let all = entries(&container["resources"], list);
        all.filter_map(|(name, amount)| Some((name.to_string(), Quantity::from_value(amount).ok()?)))
            .collect_map()
    };
    let first =
        items(spec, "initContainers").iter().map(|it| (of(it), text(it, "restartPolicy") == "Always"));
    together(items(spec, "containers").iter().map(of), first)
}

/// Whether any huge page quantity is not a multiple of the page size.
pub fn uses_indivisible(spec: &Value) -> bool {
    let bad = |object: &Value, list: &str| {
        entries(object, list).any(|(name, amount)| {
            is_huge_page(name)
                && Quantity::from_value(amount).is_ok_and(|amount| !is_divisible(name, &amount))
        })
    };
    let mut found = bad(spec, "overhead");
    visit(spec, &Path::NIL, |container, _| {
        found |= bad(&container["resources"], "limits") || bad(&container["resources"], "requests");
    });
    found
}

/// Whether a pod's `resources` name anything that pods support.
pub fn has_pod_level(level: &Value) -> bool {
    entries(level, "requests").chain(entries(level, "limits")).any(|(name, _)| is_pod_level(name))
}

/// The defaults of pod-level requests and limits that follow from the containers (upstream's
/// `DefaultPodLevelResources`).
pub fn default_pod_level(spec: &mut Value) {
    if has_pod_level(&spec["resources"]) {
        default_huge_page_limits(spec);
        default_requests(spec);
        default_limits(spec);
    }
}

/// The defaults without the gate PodLevelResourcesFixDefaulting: requests only for a pod with limits.
pub fn default_pod_level_early(spec: &mut Value) {
    if has_pod_level(&spec["resources"]) {
        default_huge_page_limits(spec);
    }
    if entries(&spec["resources"], "limits").next().is_some() {
        default_requests(spec);
    }
}

fn pod_level_amounts(spec: &Value, list: &str) -> Vec<(String, Quantity)> {
    let supported = entries(&spec["resources"], list).filter(|(name, _)| is_pod_level(name));
    supported
        .filter_map(|(name, amount)| Some((name.to_string(), Quantity::from_value(amount).ok()?)))
        .collect()
}

fn default_huge_page_limits(spec: &mut Value) {
    let requests = spec["resources"]["requests"].clone();
    let limits = aggregate(spec, "limits").into_iter();
    fill(spec, "limits", limits.filter(|(name, _)| is_huge_page(name) && requests.get(name).is_none()));
}

fn default_requests(spec: &mut Value) {
    let requested = aggregate(spec, "requests").into_iter();
    fill(spec, "requests", requested.filter(|(name, _)| is_pod_level(name) && is_overcommit_allowed(name)));
    fill(spec, "requests", pod_level_amounts(spec, "limits").into_iter());
}

/// A requested resource that every container limits gets the containers' total, but at least the request.
fn default_limits(spec: &mut Value) {
    let mut requests = pod_level_amounts(spec, "requests");
    visit(spec, &Path::NIL, |container, _| {
        requests.retain(|(name, _)| container["resources"]["limits"].get(name).is_some());
    });
    let totals = aggregate(spec, "limits");
    let limits = requests.into_iter().filter_map(|(name, request)| {
        let total = totals.get(&name)?;
        Some((name, if request > *total { request } else { total.clone() }))
    });
    fill(spec, "limits", limits);
}

fn fill(spec: &mut Value, list: &str, amounts: impl Iterator<Item = (String, Quantity)>) {
    for (name, amount) in amounts {
        if spec["resources"][list].get(&name).is_none() {
            spec["resources"][list][&name] = amount.to_string().into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    #[test]
    fn sums() {
        let with = |cpu: &str, policy: &str| json!({"restartPolicy": policy, "resources": {"requests": {"cpu": cpu}}});
        let check = |init: Value, expect: &str| {
            let spec = json!({"containers": [with("1", ""), with("500m", "")], "initContainers": init});
            assert_eq!(aggregate(&spec, "requests")["cpu"].canonical(), expect);
        };
        check(json!([]), "1500m");
        check(json!([with("3", "")]), "3");
        check(json!([with("1", "Always"), with("3", "")]), "4");
        check(json!([with("3", ""), with("1", "Always")]), "3");
    }

    /// Upstream's `TestSetDefaultRequestsPod` at pod level.
    #[test]
    fn defaults_of_the_pod_level() {
        let check = |level: Value, container: Value, expect: Value| {
            let mut spec = json!({"resources": level, "containers": [{"resources": container}]});
            default_pod_level(&mut spec);
            assert_eq!(spec["resources"], expect);
        };
        check(json!({}), json!({"requests": {"cpu": "1"}}), json!({}));
        // The limit is the containers', or the request if that is higher.
        check(
            json!({"requests": {"cpu": "2", "memory": "1Gi"}}),
            json!({"limits": {"cpu": "1", "memory": "2Gi"}}),
            json!({"requests": {"cpu": "2", "memory": "1Gi"}, "limits": {"cpu": "2", "memory": "2Gi"}}),
        );
        check(
            json!({"limits": {"cpu": "4", "memory": "1Gi"}}),
            json!({"requests": {"cpu": "1"}}),
            json!({"limits": {"cpu": "4", "memory": "1Gi"}, "requests": {"cpu": "1", "memory": "1Gi"}}),
        );
        check(
            json!({"requests": {"cpu": "2"}}),
            json!({"limits": {"hugepages-2Mi": "4Mi"}}),
            json!({"requests": {"cpu": "2", "hugepages-2Mi": "4Mi"}, "limits": {"hugepages-2Mi": "4Mi"}}),
        );
    }
}
