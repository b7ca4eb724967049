//! Conversion between `resource.k8s.io/v1beta1` and later versions. In `v1beta1`, the fields of `exactly` are
//! inline in the request, and a device's properties are under `basic` (upstream's
//! `pkg/apis/resource/v1beta1/conversion.go`).

use tree::{Map, Value};

/// The fields of `exactly` in the later versions.
const EXACTLY: [&str; 8] = [
    "deviceClassName",
    "selectors",
    "allocationMode",
    "count",
    "adminAccess",
    "tolerations",
    "capacity",
    "derivedAttributes",
];

pub fn to_v1(kind: &str, object: &mut Value) {
    for request in requests(kind, object) {
        let mut exactly = Map::new();
        for key in EXACTLY {
            if let Some(value) = request.remove(key).filter(|value| !value.is_null()) {
                exactly.insert(key.into(), value);
            }
        }
        // An absent string decodes as empty.
        if exactly.iter().any(|(key, value)| key != "deviceClassName" || value != "") {
            request.insert("exactly".into(), exactly.into());
        }
    }
    for device in devices(kind, object) {
        if let Some(Value::Object(basic)) = device.remove("basic") {
            device.extend(basic);
        }
    }
}

pub fn to_v1beta1(kind: &str, object: &mut Value) {
    for request in requests(kind, object) {
        if let Some(Value::Object(exactly)) = request.remove("exactly") {
            request.extend(exactly);
        }
    }
    for device in devices(kind, object) {
        let name = device.remove("name");
        let basic = std::mem::take(device);
        device.extend(name.map(|name| ("name".to_owned(), name)));
        device.insert("basic".into(), basic.into());
    }
}

fn list<'a>(object: &'a mut Value, pointer: &str) -> Vec<&'a mut Map> {
    let list = object.pointer_mut(pointer).and_then(Value::as_array_mut);
    list.into_iter().flatten().filter_map(Value::as_object_mut).collect()
}

fn requests<'a>(kind: &str, object: &'a mut Value) -> Vec<&'a mut Map> {
    match kind {
        "ResourceClaim" => list(object, "/spec/devices/requests"),
        "ResourceClaimTemplate" => list(object, "/spec/spec/devices/requests"),
        _ => Vec::new(),
    }
}

fn devices<'a>(kind: &str, object: &'a mut Value) -> Vec<&'a mut Map> {
    if kind == "ResourceSlice" { list(object, "/spec/devices") } else { Vec::new() }
}
