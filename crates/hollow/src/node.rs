//! The Node object of a hollow node: its labels, status, taints and Lease. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use api::coordination::v1::{Lease, LeaseSpec};
use api::core::v1::{
    DaemonEndpoint, Node, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeSpec, NodeStatus,
    NodeSystemInfo, Taint,
};
use api::meta::v1::{MicroTime, ObjectMeta, OwnerReference, Time};
use api::resource::Quantity;
use jiff::Timestamp;
use kinds::volume_binding::annotation;
use ordered::CollectOrdered;

use crate::addresses::parse_all;
use crate::containers::later;
use crate::script::{SIMULATE, invalid_value};

/// A Node with this label set to `true` is a hollow node.
pub const SIMULATED_LABEL: &str = "corten.dev/simulated";
/// The value of [`SIMULATE`] that takes a node down.
pub const DOWN: &str = "down";
const NOT_READY: &str = "node.kubernetes.io/not-ready";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// How often the kubelet reports an unchanged status.
pub const STATUS_REPORT_INTERVAL: Duration = Duration::from_secs(300);
pub const LEASE_NAMESPACE: &str = "kube-node-lease";

/// The features without which the scheduler places some pods nowhere, and the API server refuses some resizes. Sorted.
const DECLARED_FEATURES: [&str; 3] = [
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "RestartAllContainersOnContainerExits",
];

/// The type, status, reason and message of a healthy node's conditions.
const HEALTHY: [[&str; 4]; 4] = [
    ["MemoryPressure", "False", "KubeletHasSufficientMemory", "kubelet has sufficient memory available"],
    ["DiskPressure", "False", "KubeletHasNoDiskPressure", "kubelet has no disk pressure"],
    ["PIDPressure", "False", "KubeletHasSufficientPID", "kubelet has sufficient PID available"],
    ["Ready", "True", "KubeletReady", "kubelet is posting ready status"],
];

/// A node to register. It gets its status from [`with_status`].
pub fn new(name: &str, labels: BTreeMap<String, String>, taints: Vec<Taint>) -> Node {
    let labels = default_labels(name).into_iter().chain(labels).collect_map();
    Node {
        metadata: ObjectMeta { name: Some(name.into()), labels: Some(labels), ..ObjectMeta::default() },
        spec: Some(NodeSpec { taints: (!taints.is_empty()).then_some(taints), ..NodeSpec::default() }),
        status: None,
    }
}

/// Sets an amount of the node's capacity, all of which is allocatable.
pub fn set_capacity(node: &mut Node, resource: &str, amount: &str) {
    let status = node.status.get_or_insert_default();
    for list in [&mut status.capacity, &mut status.allocatable] {
        list.get_or_insert_default().insert(resource.into(), Quantity(amount.into()));
    }
}

pub(crate) fn default_labels(name: &str) -> BTreeMap<String, String> {
    // A label's value is shorter than a node's name may be.
    let hostname = name.get(..63).unwrap_or(name).trim_end_matches(['-', '.']);
    let all = [
        ("kubernetes.io/hostname", hostname),
        ("kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", "amd64"),
        ("beta.kubernetes.io/os", "linux"),
        ("beta.kubernetes.io/arch", "amd64"),
        (SIMULATED_LABEL, "true"),
    ];
    all.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect_map()
}

pub fn is_hollow(node: &Node) -> bool {
    let value = node.metadata.labels.as_ref().and_then(|labels| labels.get(SIMULATED_LABEL));
    value.is_some_and(|value| value == "true")
}

pub fn is_down(node: &Node) -> bool {
    annotation(&node.metadata, SIMULATE) == Some(DOWN)
}

pub(crate) fn warning(node: &Node) -> Option<String> {
    let value = annotation(&node.metadata, SIMULATE).filter(|value| ![DOWN, "run"].contains(value))?;
    Some(invalid_value(SIMULATE, value, "down or run"))
}

/// Whether the node's Ready condition and its taints show that it is up, or down, as its annotation says.
pub fn is_settled(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let expected = if is_down(node) { "Unknown" } else { "True" };
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == expected)
        && taints(node, Timestamp::UNIX_EPOCH).is_none()
}

pub(crate) fn node_ips(node: &Node) -> Vec<IpAddr> {
    let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    parse_all(addresses.filter(|address| address.type_ == "InternalIP").map(|address| &address.address))
}

/// The node with the status to report. What a client has written there is kept, such as more capacity or a
/// pressure condition. `now` is in whole seconds.
pub fn with_status(mut node: Node, node_ips: &[IpAddr], now: Timestamp) -> Node {
    let (name, is_down) = (node.metadata.name.clone().unwrap_or_default(), is_down(&node));
    let has_ips = !self::node_ips(&node).is_empty();
    let status = node.status.get_or_insert_default();
    if !has_ips {
        let address = |kind: &str, address: String| NodeAddress { type_: kind.into(), address };
        let ips = node_ips.iter().map(|ip| address("InternalIP", ip.to_string()));
        status.addresses = Some(ips.chain([address("Hostname", name.clone())]).collect());
    }
    let capacity = status.capacity.get_or_insert_default();
    for (resource, amount) in
        [("cpu", "32"), ("memory", "256Gi"), ("ephemeral-storage", "100Gi"), ("pods", "110")]
    {
        capacity.entry(resource.into()).or_insert_with(|| Quantity(amount.into()));
    }
    for (resource, amount) in capacity.iter() {
        status.allocatable.get_or_insert_default().entry(resource.clone()).or_insert_with(|| amount.clone());
    }
    if status.node_info.as_ref().is_none_or(|info| info.kubelet_version.is_empty()) {
        let kubelet_endpoint = Some(DaemonEndpoint { port: 10250 });
        status.daemon_endpoints = Some(NodeDaemonEndpoints { kubelet_endpoint });
        status.node_info = Some(system_info(&name));
        status.declared_features.get_or_insert_with(|| DECLARED_FEATURES.map(String::from).into());
    }
    report_conditions(status, is_down, now);
    node
}

fn system_info(name: &str) -> NodeSystemInfo {
    NodeSystemInfo {
        architecture: "amd64".into(),
        operating_system: "linux".into(),
        kubelet_version: apimachinery::version::UPSTREAM.into(),
        container_runtime_version: "hollow://1".into(),
        os_image: "hollow".into(),
        kernel_version: "6.1.0".into(),
        machine_id: name.into(),
        system_uuid: name.into(),
        boot_id: name.into(),
        ..NodeSystemInfo::default()
    }
}

fn report_conditions(status: &mut NodeStatus, is_down: bool, now: Timestamp) {
    let all = status.conditions.get_or_insert_default();
    for healthy @ [kind, ..] in HEALTHY {
        if !all.iter().any(|condition| condition.type_ == kind) {
            all.push(NodeCondition { type_: kind.into(), ..NodeCondition::default() });
        }
        let Some(condition) = all.iter_mut().find(|condition| condition.type_ == kind) else { continue };
        let lost = [kind, "Unknown", "NodeStatusUnknown", "Kubelet stopped posting node status."];
        let [_, value, reason, message] = if is_down { lost } else { healthy };
        let is_pressure = !is_down && kind != "Ready" && condition.status == "True";
        let changes = condition.status != value && !is_pressure;
        if changes {
            (condition.reason, condition.message) = (Some(reason.into()), Some(message.into()));
            (condition.status, condition.last_transition_time) = (value.into(), Some(Time(now)));
        }
        let reported = condition.last_heartbeat_time.as_ref();
        if !is_down && (changes || reported.is_none_or(|time| later(time.0, STATUS_REPORT_INTERVAL) <= now)) {
            condition.last_heartbeat_time = Some(Time(now));
        }
    }
}

/// The taints that the node lifecycle controller would arrive at, without its delays. `None` if they are up to date.
pub(crate) fn taints(node: &Node, now: Timestamp) -> Option<Vec<Taint>> {
    let current = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    let is_kept = |taint: &&Taint| taint.key != NOT_READY && (taint.key != UNREACHABLE || is_down(node));
    let mut desired: Vec<Taint> = current.iter().filter(is_kept).cloned().collect();
    for effect in ["NoSchedule", "NoExecute"].into_iter().filter(|_| is_down(node)) {
        if !desired.iter().any(|taint| taint.key == UNREACHABLE && taint.effect == effect) {
            let (key, effect) = (UNREACHABLE.into(), effect.into());
            desired.push(Taint { key, effect, time_added: Some(Time(now)), value: None });
        }
    }
    (desired != current).then_some(desired)
}

/// The Lease of a node that renews it at this interval.
pub fn lease(name: &str, node_uid: &str, interval: Duration, now: Timestamp) -> Lease {
    let owner = OwnerReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: name.into(),
        uid: node_uid.into(),
        ..OwnerReference::default()
    };
    let metadata = ObjectMeta {
        name: Some(name.into()),
        namespace: Some(LEASE_NAMESPACE.into()),
        owner_references: Some(vec![owner]),
        ..ObjectMeta::default()
    };
    let spec = LeaseSpec {
        holder_identity: Some(name.into()),
        lease_duration_seconds: i32::try_from(4 * interval.as_secs()).ok(),
        renew_time: Some(MicroTime(now)),
        ..LeaseSpec::default()
    };
    Lease { metadata, spec: Some(spec) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settle(node: Node, second: i64) -> Node {
        let now = Timestamp::from_second(second).unwrap();
        let mut node = with_status(node, &[[198, 18, 0, 2].into()], now);
        if let Some(taints) = taints(&node, now) {
            node.spec.get_or_insert_default().taints = Some(taints);
        }
        assert!(is_settled(&node));
        node
    }

    fn taint_keys(node: &Node) -> Vec<&str> {
        node.spec
            .iter()
            .flat_map(|spec| spec.taints.iter().flatten())
            .map(|taint| taint.key.as_str())
            .collect()
    }

    #[test]
    fn a_node_goes_down_and_comes_back() {
        let taint = |key: &str| Taint { key: key.into(), effect: "NoSchedule".into(), ..Taint::default() };
        let mut node = settle(new("n", BTreeMap::new(), vec![taint("own"), taint(NOT_READY)]), 0);
        assert_eq!(taint_keys(&node), ["own"]);
        assert_eq!(settle(node.clone(), 299), node);
        assert_ne!(settle(node.clone(), 300), node);

        node.metadata.annotations = Some([(SIMULATE.into(), DOWN.into())].into());
        assert!(!is_settled(&node));
        let mut node = settle(node, 1);
        assert_eq!(taint_keys(&node), ["own", UNREACHABLE, UNREACHABLE]);
        assert_eq!(settle(node.clone(), 1000), node);

        node.metadata.annotations = None;
        assert_eq!(taint_keys(&settle(node, 2)), ["own"]);
    }

    #[test]
    fn it_declares_the_features_that_pods_can_need() {
        let declared = settle(new("n", BTreeMap::new(), Vec::new()), 0).status.unwrap().declared_features;
        let declared = declared.unwrap_or_default();
        assert!(declared.iter().any(|feature| feature == "RestartAllContainersOnContainerExits"));
        assert!(declared.is_sorted(), "the API server refuses another order");
    }

    #[test]
    fn what_a_client_has_written_is_kept() {
        let mut node = settle(new("n", BTreeMap::new(), Vec::new()), 0);
        set_capacity(&mut node, "cpu", "1");
        node.status.as_mut().unwrap().conditions.as_mut().unwrap()[0].status = "True".into();
        assert_eq!(settle(node.clone(), 1), node);
    }
}
