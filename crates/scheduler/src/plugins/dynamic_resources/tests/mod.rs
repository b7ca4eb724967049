//! A compact text notation for devices, claims and pods, and functions that check their allocation.

mod allocation;
mod plugin;
mod upstream;

use std::sync::Arc;

use api::dynamic_resources::v1::{AllocationResult, DeviceClass, ResourceClaim, ResourceSlice};
use client::Kind;
use tree::{Value, json};

use super::*;
use crate::framework::EnabledPlugin;
use crate::trial::{self, Trial};

const DRIVER: &str = "gpu.example.com";

fn put<K: Kind>(handle: &Handle, object: &Value) {
    let object = K::read(&object.to_string()).unwrap_or_else(|error| panic!("{object}: {error}"));
    handle.informers.get::<K>().store().put(Arc::new(object));
}

fn merge(into: &mut Value, more: Value) {
    into.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
}

/// Infers an attribute's type from its text.
fn attribute(text: &str) -> Value {
    match (text.parse::<i64>(), text) {
        (Ok(number), _) => json!({ "int": number }),
        (_, "true" | "false") => json!({"bool": text == "true"}),
        _ if text.matches('.').count() == 2 => json!({ "version": text }),
        _ => json!({ "string": text }),
    }
}

/// `name [key=value …]`: attributes, but for
/// `mem` (capacity), `taint`, `takes` (of the counter `parts` in a set: `set:2`), `waits` (for a condition), `node` and
/// `policy` (of the capacity: `default/min/step/max`), and the words `shared` and `binds`.
fn device(line: &str) -> Value {
    let mut words = line.split(' ');
    let mut device = json!({"name": words.next().unwrap(), "attributes": {}});
    for word in words {
        match word.split_once('=') {
            None if word == "shared" => device["allowMultipleAllocations"] = json!(true),
            None => device["bindsToNode"] = json!(word == "binds"),
            Some(("mem", value)) => device["capacity"]["memory"] = json!({ "value": value }),
            Some(("policy", value)) => {
                let parts: Vec<&str> = value.split('/').collect();
                device["capacity"]["memory"]["requestPolicy"] = json!({"default": parts[0],
                    "validRange": {"min": parts[1], "step": parts[2], "max": parts[3]}});
            }
            Some(("taint", value)) => device["taints"] = json!([{"key": value, "effect": "NoSchedule"}]),
            Some(("takes", value)) => {
                let (set, amount) = value.split_once(':').unwrap();
                device["consumesCounters"] =
                    json!([{"counterSet": set, "counters": {"parts": {"value": amount}}}]);
            }
            Some(("waits", value)) => {
                device["bindingConditions"] = json!([value]);
                device["bindingFailureConditions"] = json!([format!("no-{value}")]);
            }
            Some(("node", value)) => device["nodeName"] = json!(value),
            Some((name, value)) => device["attributes"][name] = attribute(value),
        }
    }
    device
}

/// `pool [key=value …]` and its devices: `of` (so many slices), `gen`, `node` (`b` unless it says otherwise; `*` for all,
/// `zone:z` for a label, `each` for what the devices say), `driver`, and `has` (counters `parts` of sets: `set:4`).
fn slice(head: &str, devices: &[&str]) -> Value {
    let mut words = head.split(' ');
    let pool = words.next().unwrap();
    let devices: tree::List = devices.iter().map(|line| device(line)).collect();
    let mut slice = json!({"metadata": {"name": format!("{head} {}", devices.len())},
        "spec": {"driver": DRIVER, "nodeName": "b", "devices": devices,
            "pool": {"name": pool, "generation": 1, "resourceSliceCount": 1}}});
    let spec = &mut slice["spec"];
    for (key, value) in words.map(|word| word.split_once('=').unwrap()) {
        let number = || json!(value.parse::<i64>().unwrap());
        match key {
            "of" => spec["pool"]["resourceSliceCount"] = number(),
            "gen" => spec["pool"]["generation"] = number(),
            "driver" => spec["driver"] = json!(value),
            "has" => {
                let set = |text: &str| {
                    let (set, amount) = text.split_once(':').unwrap();
                    json!({"name": set, "counters": {"parts": {"value": amount}}})
                };
                spec["sharedCounters"] = value.split(',').map(set).collect();
            }
            _ => {
                spec["nodeName"] = json!(null);
                match value.split_once(':') {
                    Some((label, value)) => {
                        let expression = json!({"key": label, "operator": "In", "values": [value]});
                        spec["nodeSelector"] =
                            json!({"nodeSelectorTerms": [{"matchExpressions": [expression]}]});
                    }
                    None if value == "*" => spec["allNodes"] = json!(true),
                    None if value == "each" => spec["perDeviceNodeSelection"] = json!(true),
                    None => spec["nodeName"] = json!(value),
                }
            }
        }
    }
    slice
}

/// `name [count|all|admin|@class|~taint|mem=amount …] [? expression]`.
fn request(line: &str) -> Value {
    let (head, expression) = line.split_once(" ? ").unwrap_or((line, ""));
    let mut words = head.split(' ');
    let mut request = json!({"name": words.next().unwrap(), "deviceClassName": "gpu", "count": 1,
        "allocationMode": "ExactCount"});
    for word in words {
        match (word.chars().next().unwrap(), word) {
            ('@', _) => request["deviceClassName"] = json!(&word[1..]),
            ('~', _) => request["tolerations"] = json!([{"key": &word[1..], "operator": "Exists"}]),
            (_, "all") => merge(&mut request, json!({"allocationMode": "All", "count": null})),
            (_, "admin") => request["adminAccess"] = json!(true),
            ('m', _) => request["capacity"] = json!({"requests": {"memory": &word[4..]}}),
            _ => request["count"] = json!(word.parse::<i64>().unwrap()),
        }
    }
    if !expression.is_empty() {
        request["selectors"] = json!([{"cel": {"expression": expression}}]);
    }
    request
}

/// Its requests, with alternatives as `name | request | request`; and constraints: `same attribute [requests]` and
/// `distinct attribute [requests]`.
fn claim(name: &str, lines: &[&str]) -> Value {
    let (mut requests, mut constraints) = (Vec::new(), Vec::new());
    for line in lines {
        let words: Vec<&str> = line.split(' ').collect();
        if let "same" | "distinct" = words[0] {
            let attribute = format!("{DRIVER}/{}", words[1]);
            let kind = if words[0] == "same" { "matchAttribute" } else { "distinctAttribute" };
            constraints.push(json!({kind: attribute, "requests": words[2..]}));
        } else if let Some((name, others)) = line.split_once(" | ") {
            let others: tree::List = others.split(" | ").map(request).collect();
            requests.push(json!({"name": name, "firstAvailable": others}));
        } else {
            let mut exactly = request(line);
            let name = exactly["name"].take();
            exactly.as_object_mut().unwrap().remove("name");
            requests.push(json!({"name": name, "exactly": exactly}));
        }
    }
    json!({"metadata": {"name": name, "namespace": "n", "uid": name, "resourceVersion": "1"},
        "spec": {"devices": {"requests": requests, "constraints": constraints}}})
}

/// Allocates devices of a pool to another claim: `device` or `device=share`, with a trailing `!` for admin
/// access.
fn allocated(claim: &Value, pool: &str, devices: &[&str], users: &[&str]) -> Value {
    let result = |text: &&str| {
        let (name, share) = text.split_once('=').unwrap_or((text, ""));
        let mut result =
            json!({"request": "r", "driver": DRIVER, "pool": pool, "device": name.trim_end_matches('!')});
        if !share.is_empty() {
            merge(&mut result, json!({"shareID": "s", "consumedCapacity": {"memory": share}}));
        }
        result["adminAccess"] = json!(name.ends_with('!'));
        result
    };
    let results: tree::List = devices.iter().map(result).collect();
    let field = json!({"key": "metadata.name", "operator": "In", "values": [pool]});
    let users: tree::List =
        users.iter().map(|uid| json!({"resource": "pods", "name": uid, "uid": uid})).collect();
    let mut claim = claim.clone();
    claim["status"] = json!({"reservedFor": users, "allocation": {"devices": {"results": results},
        "nodeSelector": {"nodeSelectorTerms": [{"matchFields": [field]}]}}});
    claim
}

fn pod(name: &str, claims: &[&str]) -> Value {
    let claims: tree::List =
        claims.iter().map(|name| json!({"name": name, "resourceClaimName": name})).collect();
    json!({"metadata": {"name": name, "namespace": "n"}, "spec": {"containers": [], "resourceClaims": claims}})
}

/// Nodes `a` and `b` in zones of their names, and classes: `gpu` and `also` for the driver's devices, `net` for those of
/// another one.
fn cluster(handle: &Handle, slices: &[Value], claims: &[Value]) -> Trial {
    for (name, driver) in [("gpu", DRIVER), ("also", DRIVER), ("net", "net.example.com")] {
        let selector = json!({"cel": {"expression": format!("device.driver == {driver:?}")}});
        let opaque = json!({"driver": driver, "parameters": {"of": name}});
        put::<DeviceClass>(
            handle,
            &json!({"metadata": {"name": name},
                "spec": {"selectors": [selector], "config": [{"opaque": opaque}],
                    "extendedResourceName": format!("example.com/{name}")}}),
        );
    }
    handle.device_classes.set(&handle.informers.get::<DeviceClass>().store().list());
    slices.iter().for_each(|slice| put::<ResourceSlice>(handle, slice));
    claims.iter().for_each(|claim| put::<ResourceClaim>(handle, claim));
    let plugin = Arc::new(DynamicResources::new(handle, &Value::Null).unwrap());
    let mut trial = Trial::new(vec![EnabledPlugin { plugin, weight: 2 }]);
    for name in ["a", "b"] {
        trial.set_node(&json!({"metadata": {"name": name, "labels": {"zone": name}}}));
    }
    trial
}

/// The allocations for a pod on a node.
fn find(trial: &mut Trial, pod: &PodInfo, node: &str) -> Result<Vec<AllocationResult>, Rejection> {
    let plugin = trial.profile.plugins().next().unwrap();
    let (mut state, id) = (CycleState::default(), trial.cluster.find(node).unwrap().id);
    plugin.pre_filter(&mut state, pod, &mut trial.cluster)?;
    plugin.filter(&state, pod, trial.cluster.node(id), &trial.cluster)?;
    let Some(ClaimsState(claimed)) = state.get::<ClaimsState>() else { return Ok(Vec::new()) };
    let Some(found) = claimed.found(id) else { return Ok(Vec::new()) };
    let mut kept = found.results.iter().flat_map(|result| &result.devices);
    assert!(kept.all(|devices| devices.config.is_none()), "configuration is not kept for each node");
    Ok(claimed.take(id).unwrap().iter().filter_map(|taken| taken.allocation.clone()).collect())
}

/// Formats each claim's devices as `device+device device …`, with the alternative before and the share after
/// each.
fn shown(results: &[AllocationResult]) -> String {
    let devices = |found: &AllocationResult| {
        let results = found.devices.iter().flat_map(|devices| devices.results.iter().flatten());
        let shown = results.map(|result| {
            let chosen = result.request.split_once('/').map(|(_, name)| format!("{name}:"));
            let share = result.consumed_capacity.iter().flatten().map(|(_, it)| format!("={}", it.0));
            format!("{}{}{}", chosen.unwrap_or_default(), result.device, share.collect::<String>())
        });
        shown.collect::<Vec<_>>().join("+")
    };
    results.iter().map(devices).collect::<Vec<_>>().join(" ")
}

/// A pod with all the claims but those whose names begin with `other`.
fn pod_with(trial: &Trial, claims: &[Value]) -> Arc<PodInfo> {
    let names = claims.iter().filter_map(|claim| claim["metadata"]["name"].as_str());
    let names: Vec<&str> = names.filter(|name| !name.starts_with("other")).collect();
    trial.pod(pod("p", &names))
}

/// Checks where such a pod fits and what its claims get, or why it fits nowhere.
fn check(slices: &[Value], claims: &[Value], expect: &str) {
    let handle = trial::handle();
    let mut trial = cluster(&handle, slices, claims);
    let pod = pod_with(&trial, claims);
    let got = match trial.schedule(&pod, 0) {
        Err(why) => why.strip_prefix("0/2 nodes are available: ").unwrap_or(&why).to_owned(),
        Ok(node) => format!("{node}: {}", shown(&find(&mut trial, &pod, &node).unwrap())),
    };
    assert_eq!(got, expect, "{claims:?}");
}
