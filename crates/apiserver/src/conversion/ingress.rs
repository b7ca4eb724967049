//! Conversion of Ingresses from the beta versions, which name a backend's Service in two flat fields, and
//! have another name for the default backend.

use tree::{Value, json};

/// Converts a stored beta Ingress to `v1`. In protobuf, its backends were converted while decoding.
pub fn to_v1(ingress: &mut Value) {
    let Some(spec) = ingress.get_mut("spec") else { return };
    if let Some(mut default) = spec.as_object_mut().and_then(|fields| fields.remove("backend")) {
        backend(&mut default);
        spec["defaultBackend"] = default;
    }
    for rule in spec.get_mut("rules").and_then(Value::as_array_mut).into_iter().flatten() {
        for path in rule.pointer_mut("/http/paths").and_then(Value::as_array_mut).into_iter().flatten() {
            backend(&mut path["backend"]);
            // Before v1.18 this was the only path type.
            if path["pathType"].is_null() {
                path["pathType"] = "ImplementationSpecific".into();
            }
        }
    }
}

fn backend(backend: &mut Value) {
    let Some(fields) = backend.as_object_mut() else { return };
    if let (Some(name), Some(port)) = (fields.remove("serviceName"), fields.remove("servicePort")) {
        let port = if port.as_str().is_some() { json!({"name": port}) } else { json!({"number": port}) };
        fields.insert("service".into(), json!({"name": name, "port": port}));
    }
}
