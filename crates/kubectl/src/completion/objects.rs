//! The candidates that come from the server. Any failure gives none.

use std::collections::BTreeSet;

use ordered::CollectOrdered;
use tree::Value;

use crate::discovery::Resource;
use crate::object::{ValueExt as _, with_group};
use crate::rest::ListOptions;
use crate::{Context, Result};

/// Only the metadata, if the server can do that: the objects may be large, or Secrets.
const METADATA_LIST: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

/// The resources that can be read, by group and name.
pub fn types(context: &Context) -> Vec<String> {
    let Ok(discovery) = context.discovery() else { return Vec::new() };
    let readable =
        discovery.resources.iter().filter(|resource| resource.verbs.iter().any(|verb| verb == "get"));
    let sorted: BTreeSet<_> = readable.map(|resource| (&resource.group, &resource.plural)).collect_set();
    sorted.into_iter().map(|(group, plural)| with_group(plural, group)).collect()
}

pub fn names(context: &Context, kind: &str) -> Vec<String> {
    context.namespace().map(|namespace| names_in(context, namespace, kind)).unwrap_or_default()
}

pub fn names_in(context: &Context, namespace: &str, kind: &str) -> Vec<String> {
    let list = || {
        let request = ListOptions::default().list_request(&*context.resource(kind)?, namespace)?;
        context.api()?.json(request.header("accept", METADATA_LIST))
    };
    list().unwrap_or_default()["items"].items().iter().map(|item| item.name().to_owned()).collect()
}

/// The object for `POD` or `TYPE/NAME`.
fn fetch(context: &Context, argument: &str) -> Result<Value> {
    let (kind, name) = argument.split_once('/').unwrap_or(("pods", argument));
    context.api()?.get(&*context.resource(kind)?, context.namespace()?, name)
}

/// The spec of a pod, of a workload's pods, or of a Service's first pod.
fn pod_spec(context: &Context, object: &Value) -> Result<Value> {
    let spec = &object["spec"];
    if object.kind() != "Service" {
        return Ok(spec.pointer("/template/spec").unwrap_or(spec).clone());
    }
    let labels: Vec<_> =
        spec["selector"].entries().map(|(key, value)| format!("{key}={}", value.text())).collect();
    let options = ListOptions::labels(labels.join(","));
    let pods = context.api()?.list(&Resource::builtin("v1", "pods"), object.namespace(), &options)?;
    Ok(pods.first().filter(|_| !labels.is_empty()).map(|pod| pod["spec"].clone()).unwrap_or_default())
}

pub fn containers(context: &Context, argument: &str) -> Vec<String> {
    let spec = fetch(context, argument).and_then(|object| pod_spec(context, &object)).unwrap_or_default();
    let all = spec["initContainers"].items().iter().chain(spec["containers"].items());
    all.map(|container| container["name"].text().to_owned()).collect()
}

/// A Service's ports, or those of the containers.
pub fn ports(context: &Context, argument: &str) -> Vec<i64> {
    let object = fetch(context, argument).unwrap_or_default();
    if object.kind() == "Service" {
        return object["spec"]["ports"].items().iter().map(|port| port["port"].int()).collect();
    }
    let spec = pod_spec(context, &object).unwrap_or_default();
    let ports = spec["containers"].items().iter().flat_map(|container| container["ports"].items());
    ports.map(|port| port["containerPort"].int()).collect()
}
