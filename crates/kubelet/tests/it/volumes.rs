//! Tests of nested volumes, and of volumes that change while their pod runs.

use std::fs;
use std::path::Path;

use tree::{Value, json};

use crate::faults::{kill, processes, until_restarted};
use crate::node::{self, Node};
use crate::{until_event, until_ready};

/// Pod `p`, with one container.
fn create(node: &Node, mounts: Value, volumes: Value) {
    let sleeps = json!({"name": "c", "command": ["sleep", "100000"], "volumeMounts": mounts,
        "resources": {"limits": {"memory": "64Mi"}}});
    node.create("p", json!({"terminationGracePeriodSeconds": 1, "containers": [sleeps], "volumes": volumes}));
}

fn disk(path: &Path) {
    fs::create_dir_all(path).unwrap();
    linux::mount::tmpfs(path, None, 0o755).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn mounts_within_a_config_map_and_parts_of_it_outlast_its_change() {
    if !node::possible() {
        return;
    }
    let node = Node::start("nested").await;
    let map = |k: &str| json!({"metadata": {"name": "a", "namespace": "default"}, "data": {"k": k}});
    node.api.put("api/v1", "configmaps", map("old"));
    let mounts = json!([{"name": "a", "mountPath": "/a"}, {"name": "b", "mountPath": "/a/in/b"},
        {"name": "a", "mountPath": "/part", "subPath": "k"}]);
    let volumes = json!([{"name": "a", "configMap": {"name": "a"}}, {"name": "b", "emptyDir": {"medium": "Memory"}},
        {"name": "unused", "secret": {"secretName": "none"}}]);
    create(&node, mounts, volumes);
    let pod = until_ready(&node, "p").await;
    node.api.put("api/v1", "configmaps", map("new"));
    let dir = node.config.root_dir.join("pods").join(pod["metadata"]["uid"].as_str().unwrap());
    let file = dir.join("volumes/kubernetes.io~configmap/a/k");
    node.api.until("the change", |_| fs::read(&file).ok().filter(|k| k == b"new")).await;
    let inner = node.exec("p", "c", &["busybox", "grep", "/a/in/b", "/proc/mounts"]).await;
    assert!(inner.contains("size=65536k"), "as large as the pod's memory: {inner}");
    assert_eq!(node.exec("p", "c", &["cat", "/part"]).await, "old");
    kill(&processes(&pod, "sleep")[0].0);
    until_restarted(&node).await;
    assert_eq!(node.exec("p", "c", &["cat", "/part"]).await, "new");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_outlasts_a_host_path_and_the_hosts_disks_outlast_the_pod() {
    if !node::possible() {
        return;
    }
    let node = Node::start("host").await;
    let (media, goes) = (node.dir.path().join("media"), node.dir.path().join("goes"));
    fs::create_dir(&goes).unwrap();
    disk(&media);
    linux::mount::set_propagation(&media, linux::mount::Propagation::Shared, false).unwrap();
    let mounts = json!([{"name": "m", "mountPath": "/a", "subPath": "a"}, {"name": "g", "mountPath": "/g"},
        {"name": "m", "mountPath": "/b", "subPath": "b", "mountPropagation": "HostToContainer"}]);
    let volumes = json!([{"name": "m", "hostPath": {"path": media}}, {"name": "g", "hostPath": {"path": goes, "type": "Directory"}}]);
    create(&node, mounts, volumes);
    let pod = until_ready(&node, "p").await;
    fs::remove_dir(&goes).unwrap();
    kill(&processes(&pod, "sleep")[0].0);
    until_restarted(&node).await;
    let disks = [media.join("a"), media.join("b/below")];
    disks.iter().for_each(|path| disk(path));
    node.api.delete_pod("p", 1);
    node.api.until("the end", |api| api.pod("p").is_none().then_some(())).await;
    assert_eq!(disks.map(|path| linux::mount::is_mount_point(&path).unwrap()), [true, true]);
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_does_not_start_again_without_its_local_disk() {
    if !node::possible() {
        return;
    }
    let node = Node::start("local").await;
    let path = node.dir.path().join("disk");
    disk(&path);
    let claim = json!({"metadata": {"name": "c", "namespace": "default", "uid": "u"}, "spec": {"volumeName": "v"},
        "status": {"phase": "Bound"}});
    node.api.put("api/v1", "persistentvolumeclaims", claim);
    let volume =
        json!({"metadata": {"name": "v"}, "spec": {"local": {"path": path}, "claimRef": {"uid": "u"}}});
    node.api.put("api/v1", "persistentvolumes", volume);
    let volumes = json!([{"name": "d", "persistentVolumeClaim": {"claimName": "c"}}]);
    create(&node, json!([{"name": "d", "mountPath": "/d"}]), volumes);
    let pod = until_ready(&node, "p").await;
    linux::mount::unmount(&path).unwrap();
    kill(&processes(&pod, "sleep")[0].0);
    until_event(&node, "p", "Failed", "no longer mounted").await;
    disk(&path);
    until_restarted(&node).await;
    node.end().await;
}
