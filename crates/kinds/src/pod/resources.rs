//! Computes a pod's resource requests and limits (upstream's `component-helpers/resource`; KEP-753 for
//! sidecars, KEP-2837 for pod-level resources).

use std::collections::BTreeMap;

use api::core::v1::{Container, ContainerStatus, Pod, PodSpec, ResourceRequirements};
use api::resource::Quantity as Text;
use apimachinery::quantity::Quantity;
use ordered::CollectOrdered;

/// Resource name → amount.
pub type Amounts = BTreeMap<String, Quantity>;

/// The requests that the scheduler must fit: the sum over the containers, or the largest init container plus
/// the sidecars that run alongside it, whichever is higher. Pod-level requests replace that for CPU and
/// memory, and the overhead is added.
pub fn requests(spec: &PodSpec) -> Amounts {
    let mut amounts = requests_of_containers(spec);
    add(&mut amounts, &spec.overhead.as_ref().map(parsed).unwrap_or_default());
    amounts
}

/// The same for limits. A container without a limit adds nothing, so the result is a bound only when every
/// container has one.
pub fn limits(spec: &PodSpec) -> Amounts {
    let mut amounts = limits_of_containers(spec);
    raise_by_overhead(&mut amounts, spec);
    amounts
}

/// [`requests`] without the overhead.
pub fn requests_of_containers(spec: &PodSpec) -> Amounts {
    let mut amounts = effective(spec, |container| given(container, |r| r.requests.as_ref()));
    amounts.extend(of_pod_level(spec, |resources| resources.requests.as_ref()));
    amounts
}

/// [`limits`] without the overhead.
pub fn limits_of_containers(spec: &PodSpec) -> Amounts {
    let mut amounts = effective(spec, |container| given(container, |r| r.limits.as_ref()));
    amounts.extend(of_pod_level(spec, |resources| resources.limits.as_ref()));
    amounts
}

/// [`requests`] and [`limits`] during a resize (KEP-1287): the maximum of the pod's desired, allocated and actual
/// resources, each summed over the containers. The desired resources are ignored if the resize is infeasible.
pub fn with_status(pod: &Pod) -> (Amounts, Amounts) {
    type Reported = fn(&ContainerStatus) -> Option<&BTreeMap<String, Text>>;
    type Desired = fn(&ResourceRequirements) -> Option<&BTreeMap<String, Text>>;
    let Some(spec) = &pod.spec else { return Default::default() };
    let (statuses, is_infeasible) = (container_statuses(pod), is_infeasible(pod));
    let largest = |desired: Desired, reports: &[Reported]| {
        let desired =
            |container: &Container| if is_infeasible { Amounts::new() } else { given(container, desired) };
        let mut most = effective(spec, desired);
        for report in reports {
            let reported = |container: &Container| report(statuses.get(container.name.as_str())?).map(parsed);
            raise(&mut most, &effective(spec, |it| reported(it).unwrap_or_else(|| desired(it))));
        }
        most
    };
    let allocated: Reported = |status| status.allocated_resources.as_ref();
    let actual: Reported = |status| {
        status.resources.as_ref().and_then(|it| it.requests.as_ref()).or(status.allocated_resources.as_ref())
    };
    let mut requests = largest(|it| it.requests.as_ref(), &[allocated, actual]);
    let mut limits = largest(|it| it.limits.as_ref(), &[|status| status.resources.as_ref()?.limits.as_ref()]);
    requests.extend(of_pod_level(spec, |resources| resources.requests.as_ref()));
    limits.extend(of_pod_level(spec, |resources| resources.limits.as_ref()));
    add(&mut requests, &spec.overhead.as_ref().map(parsed).unwrap_or_default());
    raise_by_overhead(&mut limits, spec);
    (requests, limits)
}

/// The requests of [`with_status`], with pod-level requests treated the same way (KEP-5419). Upstream's
/// scheduler does this, but its quota does not.
pub fn requests_with_status(pod: &Pod) -> Amounts {
    let mut requests = with_status(pod).0;
    let (Some(spec), Some(status)) = (&pod.spec, &pod.status) else { return requests };
    let Some(has) = &status.resources else { return requests };
    let requested = of_pod_level(spec, |resources| resources.requests.as_ref());
    let mut most = has.requests.as_ref().map(parsed).unwrap_or_default();
    raise(&mut most, &status.allocated_resources.as_ref().map(parsed).unwrap_or_default());
    if !is_infeasible(pod) {
        raise(&mut most, &requested);
    }
    add(&mut most, &spec.overhead.as_ref().map(parsed).unwrap_or_default());
    most.retain(|name, _| requested.contains_key(name));
    requests.extend(most);
    requests
}

fn container_statuses(pod: &Pod) -> BTreeMap<&str, &ContainerStatus> {
    let all = pod
        .status
        .iter()
        .flat_map(|status| status.init_container_statuses.iter().chain(&status.container_statuses));
    all.flatten().map(|status| (status.name.as_str(), status)).collect_map()
}

fn is_infeasible(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let pending = conditions.find(|condition| condition.type_ == "PodResizePending");
    pending.is_some_and(|condition| condition.reason.as_deref() == Some("Infeasible"))
}

/// Whether the resource can be set at pod level (KEP-2837).
pub fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
}

/// Whether the pod has pod-level requests or limits.
pub fn has_pod_level(spec: &PodSpec) -> bool {
    let level = spec.resources.iter().flat_map(|level| [&level.requests, &level.limits]);
    level.flatten().flat_map(BTreeMap::keys).any(|name| is_pod_level(name))
}

fn of_pod_level(
    spec: &PodSpec,
    of: impl Fn(&ResourceRequirements) -> Option<&BTreeMap<String, Text>>,
) -> Amounts {
    let mut amounts = spec.resources.as_ref().and_then(of).map(parsed).unwrap_or_default();
    amounts.retain(|name, _| is_pod_level(name));
    amounts
}

fn given(
    container: &Container,
    of: impl Fn(&ResourceRequirements) -> Option<&BTreeMap<String, Text>>,
) -> Amounts {
    container.resources.as_ref().and_then(of).map(parsed).unwrap_or_default()
}

/// Adds the overhead, but only to resources that have a limit.
fn raise_by_overhead(limits: &mut Amounts, spec: &PodSpec) {
    for (name, amount) in spec.overhead.as_ref().map(parsed).unwrap_or_default() {
        if let Some(limit) = limits.get_mut(&name).filter(|limit| !limit.is_zero()) {
            limit.add(&amount);
        }
    }
}

fn effective(spec: &PodSpec, amounts_of: impl Fn(&Container) -> Amounts) -> Amounts {
    let first = spec.init_containers.iter().flatten().map(|it| (amounts_of(it), is_sidecar(it)));
    together(spec.containers.iter().map(&amounts_of), first)
}

/// The sum of the containers and sidecars, or the peak during init containers if that is higher (KEP-753).
/// `first` lists the init containers in order, and whether each is a sidecar.
pub(crate) fn together(
    containers: impl Iterator<Item = Amounts>,
    first: impl Iterator<Item = (Amounts, bool)>,
) -> Amounts {
    let mut sum = Amounts::new();
    containers.for_each(|own| add(&mut sum, &own));
    let (mut sidecars, mut peak) = (Amounts::new(), Amounts::new());
    for (own, is_sidecar) in first {
        // For resources that this container does not name, the sidecars need no more than before.
        let mut now: Amounts =
            own.keys().filter_map(|name| Some((name.clone(), sidecars.get(name)?.clone()))).collect_map();
        add(&mut now, &own);
        raise(&mut peak, &now);
        if is_sidecar {
            add(&mut sum, &own);
            sidecars.extend(now);
        }
    }
    raise(&mut sum, &peak);
    sum
}

/// Whether an init container keeps running (restartPolicy Always).
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// Parses a resource list. Invalid quantities, which validation has already rejected, are skipped.
pub fn parsed(list: &BTreeMap<String, Text>) -> Amounts {
    list.iter().filter_map(|(name, text)| Some((name.clone(), Quantity::parse(&text.0).ok()?))).collect_map()
}

pub fn add(to: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        match to.get_mut(name) {
            Some(present) => present.add(amount),
            None => {
                to.insert(name.clone(), amount.clone());
            }
        }
    }
}

/// Raises every amount to at least the other one.
fn raise(to: &mut Amounts, least: &Amounts) {
    for (name, amount) in least {
        match to.get_mut(name) {
            Some(present) if *present >= *amount => {}
            _ => {
                to.insert(name.clone(), amount.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    fn check(spec: tree::Value, expect: &[(&str, &str)]) {
        let spec: PodSpec = tree::from_value(spec).unwrap();
        let got: Vec<(String, String)> =
            requests(&spec).into_iter().map(|(name, amount)| (name, amount.canonical())).collect();
        let expect: Vec<(String, String)> =
            expect.iter().map(|(name, amount)| ((*name).into(), (*amount).into())).collect();
        assert_eq!(got, expect);
    }

    fn container(cpu: &str) -> tree::Value {
        json!({"name": "c", "resources": {"requests": {"cpu": cpu}}})
    }

    fn init(cpu: &str, policy: Option<&str>) -> tree::Value {
        let mut container = container(cpu);
        if let Some(policy) = policy {
            container["restartPolicy"] = policy.into();
        }
        container
    }

    #[test]
    fn sums_and_peaks() {
        check(json!({"containers": [container("100m"), container("200m")]}), &[("cpu", "300m")]);
        check(
            json!({"containers": [container("100m")], "initContainers": [init("2", None)]}),
            &[("cpu", "2")],
        );
        // A sidecar runs alongside the containers that start after it.
        check(
            json!({"containers": [container("1")],
                   "initContainers": [init("1", Some("Always")), init("3", None)]}),
            &[("cpu", "4")],
        );
        check(
            json!({"containers": [container("3")],
                   "initContainers": [init("3", None), init("1", Some("Always"))]}),
            &[("cpu", "4")],
        );
        check(
            json!({"containers": [container("3")], "overhead": {"cpu": "1", "memory": "1Mi"}}),
            &[("cpu", "4"), ("memory", "1Mi")],
        );
        check(
            json!({"containers": [container("3")], "resources": {"requests": {"cpu": "5"}}}),
            &[("cpu", "5")],
        );
    }

    #[test]
    fn resizes() {
        let pod = |reason: &str| {
            let pod = json!({
                "spec": {"containers": [container("1"), {"name": "d"}], "overhead": {"cpu": "100m"}},
                "status": {"conditions": [{"type": "PodResizePending", "status": "True", "reason": reason}],
                    "containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                        "allocatedResources": {"cpu": "500m"}, "resources": {"requests": {"cpu": "700m"}}}]},
            });
            tree::from_value::<Pod>(pod).unwrap()
        };
        for (reason, expect) in [("Deferred", "1100m"), ("Infeasible", "800m")] {
            assert_eq!(with_status(&pod(reason)).0["cpu"].canonical(), expect, "{reason}");
        }
    }

    #[test]
    fn what_moves_between_containers_counts_once() {
        let cpu = |amount: &str| json!({"requests": {"cpu": amount}, "limits": {"cpu": amount}});
        let status = |name: &str, amount: &str| {
            json!({"name": name, "image": "", "imageID": "", "ready": true, "restartCount": 0,
                "allocatedResources": {"cpu": amount}, "resources": cpu(amount)})
        };
        let pod = json!({
            "spec": {"containers": [{"name": "a", "resources": cpu("3")}, {"name": "b", "resources": cpu("1")}]},
            "status": {"containerStatuses": [status("a", "1"), status("b", "3")]},
        });
        let (requests, limits) = with_status(&tree::from_value(pod).unwrap());
        assert_eq!([requests["cpu"].canonical(), limits["cpu"].canonical()], ["4", "4"]);
    }
}
