//! Decides which pods start without a server, and what is saved for them. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::Read as _;
use api::core::v1::Pod;
use kinds::volume_binding::claim_name;
use kubelet::pod::{env, spec};
use network::dns::{CUSTOM_NAME, CUSTOM_NAMESPACE};
use ordered::CollectOrdered;
use tree::{Value, json};

use super::collection::{
    Collections, Kind, Objects, PEER_PODS, POLICIES, SERVICES, items, named, own_node, own_pods,
};

/// On a pod, it overrides the default. Whatever is not clearly true is false: the pod may be one that must not run twice.
const ANNOTATION: &str = "corten.dev/start-without-server";

fn objects<'a>(all: &'a Collections, key: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    all.get(key).into_iter().flat_map(Objects::values)
}

/// A pod as it starts without a server. It uses the images that it has run: the registry may be out of reach too.
fn offline_pod(object: &Value) -> Option<Pod> {
    let mut pod = Pod::read_exactly(&object.to_string()).ok()?;
    let spec = pod.spec.as_mut()?;
    spec.image_pull_secrets = None;
    let containers = spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten());
    let volumes = spec.volumes.iter_mut().flatten().filter_map(|volume| volume.image.as_mut());
    for policy in containers.map(|it| &mut it.image_pull_policy).chain(volumes.map(|it| &mut it.pull_policy))
    {
        if policy.as_deref() != Some("Never") {
            *policy = Some("IfNotPresent".into());
        }
    }
    Some(pod)
}

/// The keys of a pod's claims, and those of their volumes.
fn claims_and_volumes(all: &Collections, pod: &Pod) -> (Vec<String>, Vec<String>) {
    let names = spec::spec(pod).volumes.iter().flatten().filter_map(|volume| claim_name(pod, volume));
    let namespace = spec::namespace(pod);
    let claims = Vec::from_iter(
        names.map(|name| format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}")),
    );
    let bound =
        claims.iter().flat_map(|key| objects(all, key)).filter_map(|it| it["spec"]["volumeName"].as_str());
    let volumes = bound.map(|name| format!("/api/v1/persistentvolumes/{name}")).collect();
    (claims, volumes)
}

/// The keys of what the kubelet reads to start a pod.
fn references(all: &Collections, pod: &Pod) -> Vec<String> {
    let (names, namespace) = (env::references(pod), spec::namespace(pod));
    let (mut keys, volumes) = claims_and_volumes(all, pod);
    keys.extend(volumes);
    keys.extend(names.config_maps.iter().map(|name| named("configmaps", namespace, name)));
    keys.extend(names.secrets.iter().map(|name| named("secrets", namespace, name)));
    let class = spec::spec(pod).runtime_class_name.iter();
    keys.extend(class.map(|name| format!("/apis/node.k8s.io/v1/runtimeclasses/{name}")));
    keys
}

/// The cluster may have replaced the pod meanwhile. So by default it starts only if a second copy does no harm.
fn starts_without_server(all: &Collections, pod: &Pod) -> bool {
    let is_running = spec::status(pod).phase.as_deref() == Some("Running");
    if !is_running || pod.metadata.deletion_timestamp.is_some() || spec::is_mirror(pod) {
        return false;
    }
    if let Some(choice) = pod.metadata.annotations.as_ref().and_then(|it| it.get(ANNOTATION)) {
        return go_compat::parse_bool(choice.trim()) == Some(true);
    }
    let is_replica = pod.metadata.owner_references.iter().flatten().any(|owner| {
        owner.controller == Some(true)
            && owner.api_version == "apps/v1"
            && matches!(&*owner.kind, "ReplicaSet" | "DaemonSet")
    });
    let (_, volumes) = claims_and_volumes(all, pod);
    let mut bound = volumes.iter().flat_map(|key| objects(all, key));
    let has_network_volume = bound
        .any(|it| it["spec"]["local"].is_null() && it["spec"]["hostPath"].is_null())
        || spec::spec(pod).volumes.iter().flatten().any(|it| it.nfs.is_some() || it.csi.is_some());
    is_replica && !has_network_volume && env::references(pod).secrets.is_empty()
}

pub fn pods_to_start(all: &Collections, node_name: &str) -> Vec<Pod> {
    let pods = objects(all, &own_pods(node_name)).filter_map(offline_pod);
    pods.filter(|pod| starts_without_server(all, pod)).collect()
}

/// The keys of what the node needs to run these pods.
fn needed(all: &Collections, pods: impl Iterator<Item = Pod>) -> BTreeSet<String> {
    let has_policies = objects(all, POLICIES).next().is_some();
    let is_for_node = |key: &&String| match Kind::of(key) {
        Some(Kind::Peers) => has_policies,
        Some(Kind::Named) => **key == named("configmaps", CUSTOM_NAMESPACE, CUSTOM_NAME),
        Some(Kind::Single) | None => false,
        Some(_) => true,
    };
    all.keys().filter(is_for_node).cloned().chain(pods.flat_map(|pod| references(all, &pod))).collect_set()
}

/// The keys of what stays in memory. Any pod may get the annotation later.
pub fn to_remember(all: &Collections, node_name: &str) -> BTreeSet<String> {
    needed(all, objects(all, &own_pods(node_name)).filter_map(offline_pod))
}

/// What goes to disk. Nothing, if the node has been removed from the cluster.
pub fn to_save(all: &Collections, node_name: &str) -> Collections {
    if objects(all, &own_node(node_name)).next().is_none() {
        return Collections::new();
    }
    let pods = pods_to_start(all, node_name);
    let names: BTreeSet<_> =
        pods.iter().map(|pod| format!("{}/{}", spec::namespace(pod), spec::name(pod))).collect_set();
    let keys = needed(all, pods.into_iter()).into_iter();
    let mut saved: Collections =
        keys.filter_map(|key| all.get(&key).map(|objects| (key, objects.clone()))).collect_map();
    if let Some(pods) = saved.get_mut(&own_pods(node_name)) {
        pods.retain(|name, _| names.contains(name));
    }
    saved
}

/// Whether two states differ only in what changes with the pods of all nodes.
pub fn differ_only_cluster_wide(old: &Collections, new: &Collections) -> bool {
    let is_same = |key: &String| Kind::of(key).is_some_and(Kind::is_cluster_wide) || old[key] == new[key];
    old.keys().eq(new.keys()) && old.keys().all(is_same)
}

/// One of `addresses` that policies know as the IP of another pod than `uid`.
pub fn foreign_address(all: &Collections, uid: &str, addresses: &[IpAddr]) -> Option<IpAddr> {
    let others = objects(all, PEER_PODS).filter(|pod| pod["metadata"]["uid"] != uid);
    let alive = others.filter(|pod| !spec::is_terminal(pod["status"]["phase"].as_str()));
    let mut taken = alive
        .flat_map(|pod| items(&pod["status"]["podIPs"]))
        .filter_map(|it| it["ip"].as_str()?.parse().ok());
    taken.find(|address| addresses.contains(address))
}

/// An EndpointSlice in which this node's pods are ready if they are among `ready_pods`, as its controller would set it.
pub fn with_own_readiness(
    all: &Collections,
    slice: &Value,
    node_name: &str,
    ready_pods: &BTreeSet<String>,
) -> Value {
    let service = format!(
        "{}/{}",
        slice["metadata"]["namespace"].as_str().unwrap_or_default(),
        slice["metadata"]["labels"]["kubernetes.io/service-name"].as_str().unwrap_or_default()
    );
    let service = all.get(SERVICES).and_then(|services| services.get(&service));
    let publishes_all =
        service.is_some_and(|it| it["spec"]["publishNotReadyAddresses"].as_bool() == Some(true));
    let mut slice = slice.clone();
    for endpoint in slice.get_mut("endpoints").and_then(Value::as_array_mut).into_iter().flatten() {
        if endpoint["nodeName"] == node_name && endpoint["targetRef"]["kind"] == "Pod" {
            let is_ready = endpoint["targetRef"]["uid"].as_str().is_some_and(|uid| ready_pods.contains(uid));
            endpoint["conditions"] =
                json!({"ready": is_ready || publishes_all, "serving": is_ready, "terminating": false});
        }
    }
    slice
}
