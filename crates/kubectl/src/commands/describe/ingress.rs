//! Describes Ingresses and IngressClasses.

use std::collections::{BTreeMap, BTreeSet};

use ordered::CollectOrdered;
use tree::Value;

use super::description::{ANNOTATIONS, Description, LABELS, NAME, NAMESPACE};
use super::services::{balancer_address, ready_endpoints};
use super::storage::typed_reference;
use super::values::join;
use crate::object::ValueExt as _;

pub struct BackendService {
    pub service: Value,
    pub slices: Vec<Value>,
}

/// By name, each Service or the reason why it could not be read.
pub type BackendServices<'a> = BTreeMap<&'a str, crate::Result<BackendService>>;

pub fn service_names(ingress: &Value) -> BTreeSet<&str> {
    let paths = ingress["spec"]["rules"].items().iter().flat_map(|rule| rule["http"]["paths"].items());
    let backends = paths.map(|path| &path["backend"]).chain([&ingress["spec"]["defaultBackend"]]);
    backends.filter_map(|backend| backend["service"]["name"].as_str()).collect_set()
}

pub fn describe(out: &mut Description, ingress: &Value, services: &BackendServices) {
    let spec = &ingress["spec"];
    out.lines(ingress, &[NAME, LABELS, NAMESPACE]);
    let addresses = ingress["status"]["loadBalancer"]["ingress"].items().iter().map(balancer_address);
    let addresses: BTreeSet<_> = addresses.filter(|address| !address.is_empty()).collect_set();
    out.push(format_args!("Address:\t{}", join(addresses, ",")));
    out.line(spec, "Ingress Class:\t{ingressClassName|<none>}");
    let default =
        spec.get("defaultBackend").map_or("<default>".to_owned(), |found| backend(out, found, services));
    out.push(format_args!("Default backend:\t{default}"));
    if !spec["tls"].items().is_empty() {
        out.push("TLS:");
    }
    for tls in spec["tls"].items() {
        out.line(
            tls,
            if tls["secretName"].is_null() {
                "  SNI routes {hosts:,}"
            } else {
                "  {secretName} terminates {hosts:,}"
            },
        );
    }
    out.push("Rules:\n  Host\tPath\tBackends\n  ----\t----\t--------");
    let rules: Vec<_> = spec["rules"].items().iter().filter(|rule| rule["http"].is_object()).collect();
    if rules.is_empty() {
        out.push(format_args!("  *\t*\t{default}"));
    }
    for rule in rules {
        out.line(rule, "  {host|*}\t");
        for path in rule["http"]["paths"].items() {
            out.push(format_args!(
                "    \t{} \t{}",
                path["path"].text(),
                backend(out, &path["backend"], services)
            ));
        }
    }
    out.line(ingress, ANNOTATIONS);
}

fn backend(out: &Description, backend: &Value, services: &BackendServices) -> String {
    let Some((name, found)) =
        backend["service"]["name"].as_str().and_then(|name| services.get_key_value(name))
    else {
        return out.filled(&backend["resource"], "APIGroup: {apiGroup|<none>}, Kind: {kind?}, Name: {name}");
    };
    let backend_port = &backend["service"]["port"];
    let (field, port) =
        backend_port.get("number").map_or(("name", &backend_port["name"]), |number| ("port", number));
    let endpoints = match found {
        Ok(BackendService { service, slices }) => {
            let matching =
                service["spec"]["ports"].items().iter().rfind(|candidate| candidate[field] == *port);
            ready_endpoints(slices, matching.map_or("", |port| port["name"].text()))
        }
        Err(error) => format!("<error: {error}>"),
    };
    format!("{name}:{} ({endpoints})", out.filled(port, "{}"))
}

pub fn class(out: &mut Description, class: &Value) {
    out.lines(class, &[NAME, LABELS, ANNOTATIONS, "Controller:\t{spec.controller}"]);
    if let Some(parameters) = class["spec"].get("parameters") {
        out.push("Parameters:");
        typed_reference(out, "", parameters);
    }
}
