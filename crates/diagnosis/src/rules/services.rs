//! Services: a selector or port that matches nothing, and endpoints that are not ready.

use std::rc::Rc;

use apimachinery::labels::Selector;
use ordered::StableSort;
use tree::{Value, json};

use super::{owners, pods};
use crate::fields::Fields;
use crate::report::{Cause, ObjectRef, Problem};
use crate::resource::{DAEMON_SETS, DEPLOYMENTS, ENDPOINT_SLICES, PODS, SERVICES, STATEFUL_SETS};
use crate::text::{count, first_of, some_of};
use crate::typos::similar;
use crate::view::View;

pub fn examine(view: &View, service: &Value) -> Vec<Problem> {
    let mut problems = backends(view, service, None);
    if service.text("spec.type") == "LoadBalancer" && service.items("status.loadBalancer.ingress").is_empty()
    {
        let event = view.events(service).first().map(|event| event.text("message")).unwrap_or_default();
        let problem = Problem::new(
            Cause::NoAddress,
            service,
            "its external IP is pending",
            "no load balancer serves it",
        );
        let problem = problem
            .detail(event)
            .fix("check that the cluster has a load balancer, and that the ports are free");
        problems.push(problem.settling(view.age(service, "metadata.creationTimestamp")));
    }
    problems
}

/// The pods that a Service selects and that have not ended. `None` without a selector, or if they cannot be read.
pub fn selected_pods<'a>(view: &View<'a>, service: &Value) -> Option<Vec<&'a Value>> {
    let labels = Some(service.pairs("spec.selector")).filter(|labels| !labels.is_empty())?;
    let mut pods = view.selected(&PODS, service.namespace(), &Selector::from_set(labels))?;
    pods.retain(|pod| !pod.has_ended() && !pod.is_deleted());
    Some(pods)
}

pub fn slices<'a>(view: &View<'a>, service: &Value) -> Option<Vec<&'a Value>> {
    let selector = Selector::from_set([("kubernetes.io/service-name", service.name())]);
    view.selected(&ENDPOINT_SLICES, service.namespace(), &selector)
}

/// The ports that a pod declares.
pub fn declared_ports(pod: &Value) -> impl Iterator<Item = &Value> {
    let containers = pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"));
    containers.flat_map(|container| container.items("ports"))
}

/// The declared port of a pod that a name or number stands for.
pub fn declared_port<'a>(pod: &'a Value, port: &str, protocol: &str) -> Option<&'a Value> {
    declared_ports(pod).find(|it| is_port(it, "containerPort", port) && it.text("protocol") == protocol)
}

fn is_port(port: &Value, number_field: &str, port_name: &str) -> bool {
    port.text("name") == port_name || port.scalar(number_field) == port_name
}

/// The Service's ports that a name or number stands for: one for each protocol.
pub fn find_ports<'a>(service: &'a Value, port_name: &str) -> Vec<&'a Value> {
    service.items("spec.ports").iter().filter(|port| is_port(port, "port", port_name)).collect()
}

fn describe_port(port: &Value, number_field: &str) -> String {
    let protocol = Some(port.text("protocol")).filter(|it| *it != "TCP").map(|it| format!("/{it}"));
    let name = Some(port.text("name")).filter(|name| !name.is_empty()).map(|name| format!(" ({name})"));
    format!("{}{}{}", port.int(number_field), protocol.unwrap_or_default(), name.unwrap_or_default())
}

pub fn no_such_port(service: &Value, port: &str) -> Problem {
    let ports = some_of(service.items("spec.ports").iter().map(|port| describe_port(port, "port")));
    let summary = format!("the Service {} has no port {port}", service.name());
    Problem::new(Cause::PortMismatch, service, format!("its ports: {ports}"), summary)
        .fix("use one of its ports")
}

/// What keeps a Service from serving one of its ports, or all of them.
pub fn backends(view: &View, service: &Value, only_port: Option<&str>) -> Vec<Problem> {
    if service.text("spec.type") == "ExternalName" {
        return Vec::new();
    }
    let age = view.age(service, "metadata.creationTimestamp");
    let Some(selected) = selected_pods(view, service) else {
        let fix = match service.pairs("spec.selector").len() {
            0 => "give it a selector, or create an EndpointSlice for it",
            _ => "check the pods that it selects",
        };
        return no_endpoints(view, service, fix, age).into_iter().collect();
    };
    if selected.is_empty() {
        return without_pods(view, service);
    }
    let ports = service.items("spec.ports").iter().enumerate();
    let ports = ports.filter(|(_, port)| only_port.is_none_or(|port_name| is_port(port, "port", port_name)));
    let mut problems: Vec<Problem> =
        ports.filter_map(|(index, _)| target_port(service, index, &selected)).collect();
    let ready_since = selected.iter().filter_map(|pod| pod.condition("Ready", "True"));
    if let Some(ready_for) = ready_since.map(|condition| view.age(condition, "lastTransitionTime")).max()
        && problems.is_empty()
    {
        let fix = "its pods are ready, so check that the controller manager runs";
        problems.extend(view.optional(|| no_endpoints(view, service, fix, age.min(ready_for))));
    }
    if !view.is_overview {
        let ready = selected.iter().filter(|pod| pod.is_ready()).count();
        let finding = format!("{ready} of {} ready", count(selected.len(), "endpoint"));
        problems.extend(pods::by_workload(view, &selected).into_iter().map(|it| it.via(service, &finding)));
    }
    problems
}

/// What the EndpointSlices say, which is what proxies act on.
fn no_endpoints(view: &View, service: &Value, fix: &str, age: i64) -> Option<Problem> {
    let slices = slices(view, service)?;
    let mut endpoints = slices.iter().flat_map(|slice| slice.items("endpoints"));
    let has_none = endpoints.all(|endpoint| endpoint.at("conditions.ready").as_bool() == Some(false));
    let summary = "the Service has no ready endpoint";
    has_none.then(|| {
        Problem::new(Cause::NoEndpoints, service, "0 endpoints ready", summary).fix(fix).settling(age)
    })
}

fn target_port(service: &Value, index: usize, pods: &[&Value]) -> Option<Problem> {
    let ports = service.items("spec.ports");
    let (port, target) = (&ports[index], ports[index].scalar("targetPort"));
    if pods.iter().any(|pod| declared_port(pod, &target, port.text("protocol")).is_some()) {
        return None;
    }
    let pod = *pods.first()?;
    let is_target = |it: &Value| {
        let is_used =
            |port: &Value| declared_port(pod, &port.scalar("targetPort"), port.text("protocol")) == Some(it);
        ports.iter().any(is_used)
    };
    let unused: Vec<&Value> = declared_ports(pod).filter(|it| !is_target(it)).collect();
    let is_named = port.at("targetPort").is_string();
    // A program can listen on a port that its pod does not declare, so a number is only suspect next to another.
    if !is_named && unused.is_empty() {
        return None;
    }
    let declared = some_of(declared_ports(pod).map(|it| describe_port(it, "containerPort")));
    let summary = format!("the targetPort {target} is not a port of the Service's pods");
    let problem = Problem::new(Cause::PortMismatch, pod, format!("its ports: {declared}"), summary)
        .via(service, format!("port {} goes to {target}", describe_port(port, "port")))
        .fix(if is_named {
            "set targetPort to a port of the pods"
        } else {
            "unless they do listen on it, correct targetPort"
        });
    let problem = if is_named { problem } else { problem.warning() };
    Some(match unused.as_slice() {
        [only] if only.text("protocol") == port.text("protocol") => {
            let path = format!("/spec/ports/{index}/targetPort");
            let patch =
                json!([{"op": "replace", "path": path, "value": only.int("containerPort")}]).to_string();
            problem.command(
                service.namespace(),
                "patch service/{} --type=json -p {}",
                &[service.name(), &patch],
            )
        }
        _ => problem.command_on("edit", service),
    })
}

/// For an overview, which reports a route's Service and pods by themselves: notes that the route fails if none is
/// ready. A workload without replicas is a problem only here, where a route needs it.
pub fn outage(view: &View, service: &Value, route: &Value) -> Option<Problem> {
    let selected = selected_pods(view, service).unwrap_or_default();
    if selected.iter().any(|pod| pod.is_ready()) {
        return None;
    }
    let workload = if selected.is_empty() { selected_workload(view, service) } else { None };
    if let Some(workload) =
        workload.filter(|it| it.int("spec.replicas") + it.int("status.desiredNumberScheduled") == 0)
    {
        return Some(no_replicas(workload).via(service, "no endpoints"));
    }
    let causes = selected
        .into_iter()
        .map(owners::workload)
        .chain(workload.into_iter().chain([service]).map(Into::into));
    for cause in causes {
        view.failing_routes.borrow_mut().entry(cause).or_default().insert(ObjectRef::from(route).to_string());
    }
    None
}

/// The workload whose pods the Service would select.
fn selected_workload<'a>(view: &View<'a>, service: &Value) -> Option<&'a Value> {
    let selector =
        Selector::from_set(Some(service.pairs("spec.selector")).filter(|labels| !labels.is_empty())?);
    let lists = [&DEPLOYMENTS, &STATEFUL_SETS, &DAEMON_SETS].map(|it| view.listing(it, service.namespace()));
    lists.into_iter().flatten().find_map(|workloads| workloads.with_template(service.namespace(), &selector))
}

fn no_replicas(workload: &Value) -> Problem {
    let problem = Problem::new(Cause::NoEndpoints, workload, "0 pods", "the Service's workload has no pods");
    match workload.kind() {
        "DaemonSet" => problem.fix("check the DaemonSet's node selector and tolerations"),
        _ => problem.fix("scale it up").command_on("scale --replicas=1", workload),
    }
}

/// Either the selector is wrong, or the workload that it means has no pods.
fn without_pods(view: &View, service: &Value) -> Vec<Problem> {
    let (namespace, labels) = (service.namespace(), service.pairs("spec.selector"));
    let selector = Selector::from_set(labels.iter().copied());
    if let Some(workload) = selected_workload(view, service) {
        if view.is_overview {
            return Vec::new();
        }
        let mut problems = super::examine(view, workload);
        if problems.is_empty() {
            problems.push(no_replicas(workload));
        }
        return problems.into_iter().map(|problem| problem.via(service, "no endpoints")).collect();
    }
    let summary = format!("the selector {selector} matches no pod");
    let problem = Problem::new(Cause::SelectorMismatch, service, "no endpoints", summary);
    let mut near =
        Vec::from_iter(labels.iter().map(|(key, value)| (*key, *value, label_values(view, service, key))));
    for (key, value, values) in &near {
        if let Some(other) = similar(value, values) {
            let patch = json!({"spec": {"selector": Value::from_iter([(*key, other)])}}).to_string();
            let problem =
                problem.fix(format!("there are pods with {key}={other}; if you meant those, select them"));
            return vec![problem.command(namespace, "patch service/{} -p {}", &[service.name(), &patch])];
        }
    }
    near.stable_sort();
    // A pod that is being deleted may have the selector's own value.
    let pairs = near.iter().flat_map(|(key, own, values)| {
        let others = values.iter().filter(move |value| *value != own);
        others.map(move |value| if value.is_empty() { format!("no {key}") } else { format!("{key}={value}") })
    });
    let hint = match near
        .iter()
        .map(|(_, own, all)| all.len() - usize::from(all.binary_search(own).is_ok()))
        .sum()
    {
        0 => String::new(),
        total => format!("the closest pods have {}", first_of(total, pairs)),
    };
    let problem = problem.detail(hint).fix("correct the selector, or start the pods that it is for");
    vec![problem.command(namespace, "get pods --show-labels", &[])]
}

/// The values that pods have for one label of a Service's selector, among those that match the rest of it.
fn label_values<'a>(view: &View<'a>, service: &Value, key: &str) -> Rc<[&'a str]> {
    let labels = service.pairs("spec.selector");
    let rest = Selector::from_set(labels.iter().copied().filter(|(other, _)| *other != key));
    view.names(format!("values of {key} in {} where {rest}", service.namespace()), || {
        let pods = view.selected(&PODS, service.namespace(), &rest).into_iter().flatten();
        let values = pods.filter(|pod| !pod.has_ended()).map(|pod| pod.label(key));
        values.filter(|value| labels.len() > 1 || !value.is_empty()).collect()
    })
}

/// A Service that a route refers to and that does not exist.
pub fn missing(view: &View, namespace: &str, name: &str) -> Problem {
    let others = view.names(format!("services in {namespace}"), || {
        view.optional(|| view.list(&SERVICES, namespace)).into_iter().flatten().map(Fields::name).collect()
    });
    let fix = match similar(name, &others) {
        Some(other) => format!("correct the name if you meant {other}, or create the Service"),
        None => "create the Service, or correct the name".to_owned(),
    };
    let object = ObjectRef::new(&SERVICES, namespace, name);
    Problem::new(
        Cause::MissingService,
        object,
        "does not exist",
        format!("the Service {name} does not exist"),
    )
    .fix(fix)
}
