//! Describes Nodes.

use std::collections::{BTreeMap, BTreeSet};

use ordered::{CollectOrdered, StableSort};
use tree::Value;

use super::allocation;
use super::description::{ANNOTATIONS, CREATED, Description, LABELS, NAME};
use super::values::{join, or_none};
use crate::object::ValueExt as _;

const MAX_SHOWN_POOLS: usize = 10;

pub struct NodeContext {
    /// Those that have not finished; `None` if the user may not list them.
    pub pods: Option<Vec<Value>>,
    pub lease: crate::Result<Value>,
    pub resource_slices: Vec<Value>,
}

pub fn describe(out: &mut Description, node: &Value, context: &NodeContext) {
    let (spec, status) = (&node["spec"], &node["status"]);
    out.line(node, NAME);
    out.push(format_args!("Roles:\t{}", or_none(join(roles(&node["metadata"]["labels"]), ","))));
    out.lines(node, &[LABELS, ANNOTATIONS, CREATED]);
    let mut taints: Vec<_> = spec["taints"].items().iter().collect();
    taints.stable_sort_by_key(|taint| (taint["effect"].text(), taint["key"].text()));
    let taints = taints
        .iter()
        .map(|taint| ["{key}", "={value?}", ":{effect}"].map(|part| out.filled(taint, part)).concat());
    out.column("Taints", taints.collect::<Vec<_>>());
    out.line(spec, "Unschedulable:\t{unschedulable|false}");
    match &context.lease {
        Ok(lease) => out.lines(
            &lease["spec"],
            &[
                "Lease:",
                "  HolderIdentity:\t{holderIdentity|<unset>}",
                "  AcquireTime:\t{acquireTime:time|<unset>}",
                "  RenewTime:\t{renewTime:time|<unset>}",
            ],
        ),
        Err(error) => out.push(format_args!("Lease:\tFailed to get lease: {error}")),
    }
    out.table(
        &status["conditions"],
        "Conditions:\n  Type\tStatus\tLastHeartbeatTime\tLastTransitionTime\tReason\tMessage\n  \
         ----\t------\t-----------------\t------------------\t------\t-------",
        "  {type} \t{status} \t{lastHeartbeatTime:time} \t{lastTransitionTime:time} \t{reason} \t{message}",
    );
    out.push("Addresses:");
    out.rows(&status["addresses"], "  {type}:\t{address}");
    for (title, field) in [("Capacity:", "capacity"), ("Allocatable:", "allocatable")] {
        if status[field].entries().next().is_some() {
            out.push(title);
            out.fields("  ", &status[field]);
        }
    }
    device_pools(out, &context.resource_slices);
    out.lines(
        &status["nodeInfo"],
        &[
            "System Info:",
            "  Machine ID:\t{machineID}",
            "  System UUID:\t{systemUUID}",
            "  Boot ID:\t{bootID}",
            "  Kernel Version:\t{kernelVersion}",
            "  OS Image:\t{osImage}",
            "  Operating System:\t{operatingSystem}",
            "  Architecture:\t{architecture}",
            "  Container Runtime Version:\t{containerRuntimeVersion}",
            "  Kubelet Version:\t{kubeletVersion}",
        ],
    );
    out.lines(spec, &["PodCIDR:\t{podCIDR?}", "PodCIDRs:\t{podCIDRs:,?}", "ProviderID:\t{providerID?}"]);
    match &context.pods {
        Some(pods) => {
            allocation::describe(out, status.get("allocatable").unwrap_or(&status["capacity"]), pods)
        }
        None => out.push("Pods:\tnot authorized"),
    }
}

fn roles(labels: &Value) -> BTreeSet<&str> {
    let roles = labels.entries().filter_map(|(key, value)| match key {
        "kubernetes.io/role" => value.as_str(),
        _ => key.strip_prefix("node-role.kubernetes.io/"),
    });
    roles.filter(|role| !role.is_empty()).collect_set()
}

fn device_pools(out: &mut Description, resource_slices: &[Value]) {
    let mut pools = BTreeMap::new();
    for spec in resource_slices.iter().map(|slice| &slice["spec"]) {
        let (_, slices, devices) =
            pools.entry(out.filled(spec, "{driver}/{pool.name}")).or_insert((spec, 0, 0));
        *slices += 1;
        *devices += spec["devices"].items().len();
    }
    if !pools.is_empty() {
        out.push(
            "Node-Local ResourceSlices:\n  Driver\tPool\tSlices\tDevices\n  ------\t----\t------\t-------",
        );
    }
    for (spec, slices, devices) in pools.values().take(MAX_SHOWN_POOLS) {
        out.push(format_args!("  {}\t{slices}\t{devices}", out.filled(spec, "{driver}\t{pool.name}")));
    }
    if pools.len() > MAX_SHOWN_POOLS {
        out.push(format_args!("  ...and {} more pools", pools.len() - MAX_SHOWN_POOLS));
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::super::description::written;
    use super::*;

    #[test]
    fn slices_are_summed_by_pool_and_the_list_is_cut() {
        let slice = |pool: usize| json!({"spec": {"driver": "d", "pool": {"name": format!("p{pool:02}")}, "devices": [{}, {}]}});
        let text = written(|out| device_pools(out, &(0..12).chain([0]).map(slice).collect::<Vec<_>>()));
        assert!(text.contains("\n  d\tp00\t2\t4\n"), "{text}");
        assert!(text.ends_with("\n  d\tp09\t1\t2\n  ...and 2 more pools\n"), "{text}");
    }
}
