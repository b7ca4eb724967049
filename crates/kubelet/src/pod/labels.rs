//! The labels and annotations of sandboxes and containers, in which the kubelet stores its state in the
//! runtime. The names are upstream's, so that either kubelet can take over the other's pods.

use std::collections::BTreeMap;
use std::time::Duration;

use api::core::v1::{Container, ContainerPort, LifecycleHandler, Pod};
use cri::v1;

use super::spec;

pub const POD_NAME: &str = "io.kubernetes.pod.name";
pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
pub const POD_UID: &str = "io.kubernetes.pod.uid";
pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";

const HASH: &str = "io.kubernetes.container.hash";
const RESTART_COUNT: &str = "io.kubernetes.container.restartCount";
pub const MESSAGE_PATH: &str = "io.kubernetes.container.terminationMessagePath";
pub const MESSAGE_POLICY: &str = "io.kubernetes.container.terminationMessagePolicy";
const PRE_STOP: &str = "io.kubernetes.container.preStopHandler";
const PORTS: &str = "io.kubernetes.container.ports";
const DELETION_GRACE: &str = "io.kubernetes.pod.deletionGracePeriod";
pub const TERMINATION_GRACE: &str = "io.kubernetes.pod.terminationGracePeriod";

/// The root directory of the kubelet that created a sandbox. Several kubelets may share one runtime, and each
/// garbage-collects only its own sandboxes.
pub const OWNER: &str = "corten.dev/kubelet-root";
/// A sidecar's index among the init containers.
const SIDECAR_INDEX: &str = "corten.dev/sidecar-index";

type Map = BTreeMap<String, String>;

/// A sandbox's labels.
pub fn sandbox_labels(pod: &Pod) -> Map {
    let mut labels = pod.metadata.labels.clone().unwrap_or_default();
    labels.insert(POD_NAME.into(), spec::name(pod).into());
    labels.insert(POD_NAMESPACE.into(), spec::namespace(pod).into());
    labels.insert(POD_UID.into(), spec::uid(pod).into());
    labels
}

/// A sandbox's annotations: the pod's, and the owner.
pub fn sandbox_annotations(pod: &Pod, owner: &str) -> Map {
    let mut annotations = pod.metadata.annotations.clone().unwrap_or_default();
    annotations.insert(OWNER.into(), owner.into());
    annotations
}

/// A container's labels.
pub fn container_labels(pod: &Pod, container: &Container) -> Map {
    ordered::btree_map([
        (POD_NAME.into(), spec::name(pod).into()),
        (POD_NAMESPACE.into(), spec::namespace(pod).into()),
        (POD_UID.into(), spec::uid(pod).into()),
        (CONTAINER_NAME.into(), container.name.clone()),
    ])
}

/// A container's annotations.
pub fn container_annotations(pod: &Pod, container: &Container, restart_count: i32) -> Map {
    let mut map = ordered::btree_map([
        (HASH.into(), format!("{:x}", hash(container))),
        (RESTART_COUNT.into(), restart_count.to_string()),
        (MESSAGE_PATH.into(), container.termination_message_path.clone().unwrap_or_default()),
        (MESSAGE_POLICY.into(), container.termination_message_policy.clone().unwrap_or_default()),
    ]);
    if let Some(seconds) = pod.metadata.deletion_grace_period_seconds {
        map.insert(DELETION_GRACE.into(), seconds.to_string());
    }
    if let Some(seconds) = spec::spec(pod).termination_grace_period_seconds {
        map.insert(TERMINATION_GRACE.into(), seconds.to_string());
    }
    let hook = container.lifecycle.as_ref().and_then(|l| l.pre_stop.as_ref());
    if let Some(text) = hook.and_then(|h| serde_json::to_string(h).ok()) {
        map.insert(PRE_STOP.into(), text);
    }
    let ports = container.ports.as_ref().filter(|p| !p.is_empty());
    if let Some(text) = ports.and_then(|p| serde_json::to_string(p).ok()) {
        map.insert(PORTS.into(), text);
    }
    if let Some(index) =
        spec::init_containers(pod).iter().position(|c| c.name == container.name && spec::is_sidecar(c))
    {
        map.insert(SIDECAR_INDEX.into(), index.to_string());
    }
    map
}

/// The grace period of a container's pod.
pub fn grace_of(annotations: &Map) -> Duration {
    let seconds = |key: &str| annotations.get(key)?.parse::<u32>().ok();
    Duration::from_secs(seconds(DELETION_GRACE).or_else(|| seconds(TERMINATION_GRACE)).unwrap_or(30).into())
}

pub fn pre_stop_of(annotations: &Map) -> Option<LifecycleHandler> {
    serde_json::from_str(annotations.get(PRE_STOP)?).ok()
}

pub fn ports_of(annotations: &Map) -> Option<Vec<ContainerPort>> {
    serde_json::from_str(annotations.get(PORTS)?).ok()
}

/// Lower ranks stop first: ordinary containers, then sidecars from the last to the first.
pub fn stop_rank(annotations: &Map) -> Option<std::cmp::Reverse<usize>> {
    annotations.get(SIDECAR_INDEX)?.parse().ok().map(std::cmp::Reverse)
}

/// The hash that detects changes to a container's spec. As upstream, it is 32-bit FNV-1a over the printed
/// byte slice of the JSON of name and image, because no other field of a running container may change.
pub fn hash(container: &Container) -> u64 {
    let fields =
        tree::json!({"image": container.image.as_deref().unwrap_or_default(), "name": container.name});
    let json = fields.to_string();
    let bytes: Vec<String> = json.bytes().map(|b| b.to_string()).collect();
    let printed = format!("([]uint8)[{}]", bytes.join(" "));
    go_compat::fnv32a(printed.as_bytes()).into()
}

pub fn hash_of(annotations: &Map) -> Option<u64> {
    annotations.get(HASH).and_then(|text| u64::from_str_radix(text, 16).ok())
}

pub fn restart_count_of(annotations: &Map) -> i32 {
    annotations.get(RESTART_COUNT).and_then(|text| text.parse().ok()).unwrap_or_default()
}

pub fn container_name(labels: &Map, metadata: Option<&v1::ContainerMetadata>) -> String {
    let by_label = labels.get(CONTAINER_NAME).cloned();
    by_label.or_else(|| metadata.map(|m| m.name.clone())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The value is upstream's own, in container_hash_test.go.
    #[test]
    fn the_hash_is_upstreams() {
        let container = Container {
            name: "test_container".into(),
            image: Some("foo/image:v1".into()),
            ..Container::default()
        };
        assert_eq!(hash(&container), 0x8e45_cbd0);
    }
}
