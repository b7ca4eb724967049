//! Preserves a Service's allocated IPs and node ports when an update omits them.

use std::collections::BTreeSet;

use kinds::check::{Lookup, items, text};
use ordered::CollectOrdered;

use super::{Value, json, needs_health_check, node_port, strings};

/// Keeps `clusterIP` and `clusterIPs` consistent, also for clients that know only the former. `old` is null
/// for a new Service.
pub(super) fn addresses(service: &mut Value, old: &Value) {
    let (spec, before) = (&mut service["spec"], &old["spec"]);
    let first = |spec: &Value| spec["clusterIP"].as_str().unwrap_or_default().to_owned();
    let addressed = |spec: &Value| spec["type"] != "ExternalName";
    if first(spec).is_empty() && !first(before).is_empty() && addressed(spec) && addressed(before) {
        spec["clusterIP"] = before["clusterIP"].clone();
    }
    let (given, all, had) = (first(spec), strings(&spec["clusterIPs"]), strings(&before["clusterIPs"]));
    if !all.is_empty() && all != had {
        return;
    }
    if had.first() == Some(&given) {
        spec["clusterIPs"] = json!(had);
    } else if !given.is_empty() {
        spec["clusterIPs"] = json!([given]);
    } else if let Some(spec) = spec.as_object_mut() {
        spec.remove("clusterIPs");
    }
}

/// A port keeps the node port that it had under the same name, unless another port requests that.
pub(super) fn ports(service: &mut Value, old: &Value) {
    if needs_health_check(service)
        && service["spec"]["healthCheckNodePort"].is_null()
        && let Some(had) = old["spec"].get("healthCheckNodePort")
    {
        service["spec"]["healthCheckNodePort"] = had.clone();
    }
    if !allocates(&service["spec"]) || !allocates(&old["spec"]) {
        return;
    }
    let Some(ports) = service.pointer_mut("/spec/ports").and_then(Value::as_array_mut) else { return };
    let requested: BTreeSet<u16> = ports.iter().map(node_port).collect_set();
    let known = Lookup::by("name", items(&old["spec"], "ports"));
    for port in ports.iter_mut().filter(|port| port["nodePort"].is_null()) {
        let before = known.get(text(port, "name"));
        if let Some(had) = before.map(node_port).filter(|had| *had != 0 && !requested.contains(had)) {
            port["nodePort"] = json!(had);
        }
    }
}

/// Whether node ports are allocated automatically.
fn allocates(spec: &Value) -> bool {
    spec["type"] == "NodePort"
        || spec["type"] == "LoadBalancer" && spec["allocateLoadBalancerNodePorts"] != false
}
