//! `discovery.k8s.io/v1beta1` has an endpoint's zone, and its node once more, in a map.

use tree::Value;

const ZONE: &str = "topology.kubernetes.io/zone";
const HOSTNAME: &str = "kubernetes.io/hostname";

/// A slice that is stored in that version, as `v1` says it. In the map stays what no field says.
pub fn to_v1(slice: &mut Value) {
    let endpoints = slice.get_mut("endpoints").and_then(Value::as_array_mut);
    for endpoint in endpoints.into_iter().flatten().filter_map(Value::as_object_mut) {
        // Protobuf knows no names: read from there, the map has the one of `v1` already.
        let topology = endpoint.remove("topology").or_else(|| endpoint.remove("deprecatedTopology"));
        let Some(Value::Object(mut topology)) = topology else { continue };
        if let Some(zone) = topology.remove(ZONE) {
            endpoint.insert("zone".into(), zone);
        }
        if topology.get(HOSTNAME) == endpoint.get("nodeName") {
            topology.remove(HOSTNAME);
        }
        endpoint.insert("deprecatedTopology".into(), Value::Object(topology));
    }
}
