//! Conversion of EndpointSlices from `discovery.k8s.io/v1beta1`, which has an endpoint's zone and a copy of
//! its node name in a topology map.

use tree::Value;

const ZONE: &str = "topology.kubernetes.io/zone";
const HOSTNAME: &str = "kubernetes.io/hostname";

/// Converts a stored slice to `v1`. Entries that have no field of their own stay in the map.
pub fn to_v1(slice: &mut Value) {
    let endpoints = slice.get_mut("endpoints").and_then(Value::as_array_mut);
    for endpoint in endpoints.into_iter().flatten().filter_map(Value::as_object_mut) {
        // Protobuf has no field names, so a map decoded from it already has the `v1` name.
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
