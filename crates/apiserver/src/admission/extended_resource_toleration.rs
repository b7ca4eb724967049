//! The ExtendedResourceToleration plugin lets a pod that requests an extended resource tolerate the taint of
//! that name, which dedicates nodes to such pods (upstream
//! `plugin/pkg/admission/extendedresourcetoleration`). Off by default.

use std::collections::BTreeSet;

use apimachinery::status::Status;
use ordered::CollectOrdered;
use tree::{Text, Value, json};

use super::{AdmissionAttributes, Operation, View, is_pod, items, list_mut};

pub fn mutate(_: &View<'_>, a: &AdmissionAttributes<'_>, pod: &mut Value) -> Result<(), Status> {
    if !is_pod(a) || !matches!(a.operation, Operation::Create | Operation::Update) {
        return Ok(());
    }
    let containers = items(pod, "/spec/containers").chain(items(pod, "/spec/initContainers"));
    let requests = containers.filter_map(|container| container.pointer("/resources/requests")?.as_object());
    let is_extended = |name: &&Text| {
        name.contains('/') && !name.contains("kubernetes.io/") && !name.starts_with("requests.")
    };
    let names: BTreeSet<Text> = requests.flat_map(|r| r.keys()).filter(is_extended).cloned().collect_set();
    for name in names {
        let toleration = json!({"key": name, "operator": "Exists", "effect": "NoSchedule"});
        let Some(all) = list_mut(&mut pod["spec"], "tolerations") else { continue };
        // An existing toleration of the same taint is replaced.
        let same = |t: &Value| ["key", "effect", "operator", "value"].iter().all(|f| t[f] == toleration[f]);
        match all.iter_mut().find(|t| same(t)) {
            Some(known) => *known = toleration,
            None => all.push(toleration),
        }
    }
    Ok(())
}
