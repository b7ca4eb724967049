//! Ingresses and Gateway API routes, down to their Services.

use std::collections::{BTreeMap, BTreeSet};

use ordered::CollectOrdered;
use tree::Value;

use super::{conditions, ingress_errors, services};
use crate::fields::Fields;
use crate::report::{Cause, ObjectRef, Problem};
use crate::resource::{INGRESS_CLASSES, SECRETS, SERVICES};
use crate::text::some_of;
use crate::view::{Lookup, View};

pub fn examine(view: &View, ingress: &Value) -> Vec<Problem> {
    let namespace = ingress.namespace();
    let mut problems: Vec<Problem> = no_address(view, ingress).into_iter().collect();
    let mut routes = vec![(ingress.at("spec.defaultBackend.service"), "the default backend".to_owned())];
    for rule in ingress.items("spec.rules") {
        let route = |path| {
            (Value::at(path, "backend.service"), format!("{}{}", rule.text("host"), path.text("path")))
        };
        routes.extend(rule.items("http.paths").iter().map(route));
    }
    let mut backends = BTreeMap::<(&str, String), Vec<String>>::new();
    for (service, route) in routes.into_iter().filter(|(service, _)| !service.is_null()) {
        let port = service.scalar("port.number") + service.text("port.name");
        backends.entry((service.text("name"), port)).or_default().push(route);
    }
    for ((name, port), routes) in backends {
        let finding = format!("{} goes to {name}:{port}", some_of(routes));
        let port = port_of_target(view, namespace, name, &port).unwrap_or(port);
        problems.extend(
            backend(view, ingress, namespace, name, &port).into_iter().map(|it| it.via(ingress, &finding)),
        );
    }
    let is_missing = |it: &Problem| matches!(it.cause, Cause::MissingService | Cause::PortMismatch);
    problems.extend(ingress_errors::examine(view, ingress, problems.iter().any(is_missing)));
    let names: BTreeSet<&str> =
        ingress.items("spec.tls").iter().map(|tls| tls.text("secretName")).collect_set();
    for name in names.into_iter().filter(|name| !name.is_empty()) {
        if view
            .metadata(&SECRETS, namespace)
            .is_some_and(|all| all.iter().all(|secret| secret.name() != name))
        {
            let (object, summary) =
                (ObjectRef::new(&SECRETS, namespace, name), format!("the Secret {name} does not exist"));
            let problem = Problem::new(Cause::MissingSecret, object, "does not exist", summary)
                .via(ingress, "needs a certificate for TLS")
                .fix("create it, or check what should issue the certificate");
            problems.push(problem.command(namespace, "create secret tls {} --cert=FILE --key=FILE", &[name]));
        }
    }
    problems
}

pub fn route(view: &View, route: &Value) -> Vec<Problem> {
    let mut backends = BTreeSet::new();
    for reference in route.items("spec.rules").iter().flat_map(|rule| rule.items("backendRefs")) {
        if reference.text("group").is_empty() && matches!(reference.kind(), "" | "Service") {
            let namespace = reference.at("namespace").as_str().unwrap_or(route.namespace());
            backends.insert((namespace, reference.text("name"), reference.scalar("port")));
        }
    }
    let mut problems = Vec::new();
    for (namespace, name, port) in backends {
        let found = backend(view, route, namespace, name, &port);
        problems
            .extend(found.into_iter().map(|problem| problem.via(route, format!("goes to {name}:{port}"))));
    }
    let is_explained = !problems.is_empty();
    let reported = route.items("status.parents").iter().flat_map(|parent| parent.items("conditions"));
    let reported =
        reported.filter(|condition| !(is_explained && condition.text("reason") == "BackendNotFound"));
    problems.extend(conditions::failing(view, route, reported));
    problems
}

/// The Service's port for an Ingress that names a `targetPort` instead, as ingress-nginx and Corten allow.
fn port_of_target(view: &View, namespace: &str, name: &str, target: &str) -> Option<String> {
    let Lookup::Found(service) = view.get(&SERVICES, namespace, name) else { return None };
    let port = service.items("spec.ports").iter().find(|port| port.scalar("targetPort") == target)?;
    services::find_ports(service, target).is_empty().then(|| port.scalar("port"))
}

fn backend(view: &View, route: &Value, namespace: &str, name: &str, port: &str) -> Vec<Problem> {
    match view.get(&SERVICES, namespace, name) {
        Lookup::Missing => vec![services::missing(view, namespace, name).command_on("edit", route)],
        Lookup::Found(service) if service.text("spec.type") == "ExternalName" => Vec::new(),
        Lookup::Found(service) if services::find_ports(service, port).is_empty() => {
            vec![services::no_such_port(service, port).command_on("edit", route)]
        }
        Lookup::Found(service) if !view.is_overview => services::backends(view, service, Some(port)),
        Lookup::Found(service) => services::outage(view, service, route).into_iter().collect(),
        Lookup::Unknown => Vec::new(),
    }
}

fn no_address(view: &View, ingress: &Value) -> Option<Problem> {
    if !ingress.items("status.loadBalancer.ingress").is_empty() {
        return None;
    }
    let class = ingress.text("spec.ingressClassName");
    let problem = |summary: String| Problem::new(Cause::NoAddress, ingress, "has no address", summary);
    if let Some(classes) = view.list(&INGRESS_CLASSES, "")
        && !class.is_empty()
        && classes.iter().all(|other| other.name() != class)
    {
        let fix = format!(
            "set ingressClassName to one that exists ({})",
            some_of(classes.iter().map(Fields::name))
        );
        return Some(
            problem(format!("the IngressClass {class} does not exist")).fix(fix).command_on("edit", ingress),
        );
    }
    // Some controllers serve an Ingress and publish no address.
    let problem = problem("no controller has published an address for it".to_owned())
        .warning()
        .detail(view.events(ingress).first().map(|event| event.text("message")).unwrap_or_default())
        .fix("check its ingressClassName, and that the class's controller runs");
    Some(problem.settling(view.age(ingress, "metadata.creationTimestamp")))
}
