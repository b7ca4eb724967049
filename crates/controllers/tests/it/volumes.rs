//! Claims, volumes and pods under the storage controllers. The tests act as the external provisioner and
//! attacher.

use tree::{Value, json};

use super::World;

const CLAIMS: &str = "persistentvolumeclaims";

fn claim(name: &str, class: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "n"}, "spec": {"accessModes": ["ReadWriteOnce"],
        "storageClassName": class, "resources": {"requests": {"storage": "1Gi"}}}, "status": {"phase": "Pending"}})
}

fn volume(name: &str, source: Value) -> Value {
    let mut spec = json!({"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"],
        "persistentVolumeReclaimPolicy": "Retain"});
    spec.as_object_mut().unwrap().extend(source.as_object().unwrap().clone());
    json!({"metadata": {"name": name}, "spec": spec, "status": {"phase": "Pending"}})
}

fn class(name: &str, mode: &str) -> Value {
    json!({"metadata": {"name": name}, "provisioner": "example.com/disks", "volumeBindingMode": mode})
}

fn pod(name: &str, node: Value, volume: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "n"}, "spec": {"nodeName": node, "containers": [],
        "volumes": [volume]}, "status": {"phase": "Running", "containerStatuses": [
            {"name": "c", "ready": true, "restartCount": 0, "image": "i", "imageID": "i",
                "state": {"running": {}}}]}})
}

fn phase(world: &World, plural: &str, namespace: &str, name: &str) -> String {
    let found = world.fake.get(plural, namespace, name).unwrap_or_default();
    found["status"]["phase"].as_str().unwrap_or("gone").to_owned()
}

fn events(world: &World, reason: &str) -> Vec<String> {
    let of = |event: &&Value| event["reason"] == reason;
    world.fake.list("events").iter().filter(of).map(|e| e["message"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_claim_finds_a_volume_and_leaves_it() {
    let world = World::start().await;
    world.fake.put("persistentvolumeclaims", claim("c", ""));
    world.settle().await;
    assert_eq!(phase(&world, "persistentvolumeclaims", "n", "c"), "Pending");
    assert_eq!(events(&world, "FailedBinding").len(), 1);
    // A volume that is created later is bound too.
    world.fake.put("persistentvolumes", volume("v", json!({"nfs": {"server": "s", "path": "/"}})));
    world.settle().await;
    let bound = world.fake.get("persistentvolumeclaims", "n", "c").unwrap();
    assert_eq!((&bound["spec"]["volumeName"], &bound["status"]["phase"]), (&json!("v"), &json!("Bound")));
    assert_eq!(bound["status"]["capacity"]["storage"], "2Gi");
    assert_eq!(phase(&world, "persistentvolumes", "", "v"), "Bound");
    assert_eq!(bound["metadata"]["finalizers"], json!(["kubernetes.io/pvc-protection"]));

    // The claim is kept while a pod uses it, and the volume while it is bound.
    let named = json!({"name": "data", "persistentVolumeClaim": {"claimName": "c"}});
    world.fake.put("pods", pod("p", json!("node"), named));
    world.fake.delete("persistentvolumeclaims", "n", "c", json!({}));
    world.fake.delete("persistentvolumes", "", "v", json!({}));
    world.settle().await;
    assert_eq!(phase(&world, "persistentvolumeclaims", "n", "c"), "Bound");
    world.fake.delete("pods", "n", "p", json!({}));
    world.settle().await;
    assert_eq!(phase(&world, "persistentvolumeclaims", "n", "c"), "gone");
    assert_eq!(phase(&world, "persistentvolumes", "", "v"), "gone");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn two_claims_never_share_a_volume() {
    let world = World::start().await;
    for name in ["a", "b", "c"] {
        world.fake.put("persistentvolumeclaims", claim(name, ""));
    }
    world.fake.put("persistentvolumes", volume("v", json!({"nfs": {"server": "s", "path": "/v"}})));
    world.fake.put("persistentvolumes", volume("w", json!({"nfs": {"server": "s", "path": "/w"}})));
    world.settle().await;
    let claims = world.fake.list("persistentvolumeclaims");
    let mut volumes: Vec<&str> =
        claims.iter().filter_map(|claim| claim["spec"]["volumeName"].as_str()).collect();
    volumes.sort_unstable();
    assert_eq!(volumes, ["v", "w"]);
    // A claim whose volume is deleted becomes Lost.
    let owner = claims.iter().find(|claim| claim["spec"]["volumeName"] == "v").unwrap();
    world.fake.edit("persistentvolumes", "", "v", |volume| volume["metadata"]["finalizers"] = json!([]));
    world.fake.delete("persistentvolumes", "", "v", json!({}));
    world.settle().await;
    assert_eq!(
        phase(&world, "persistentvolumeclaims", "n", owner["metadata"]["name"].as_str().unwrap()),
        "Lost"
    );
    assert_eq!(events(&world, "ClaimLost").len(), 1);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_provisioner_is_notified_and_its_volume_is_bound() {
    let world = World::start().await;
    world.fake.put("storageclasses", class("disks", "WaitForFirstConsumer"));
    let own = json!({"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": {
        "accessModes": ["ReadWriteOnce"], "storageClassName": "disks",
        "resources": {"requests": {"storage": "1Gi"}}}}}});
    world.fake.put("pods", pod("p", json!("node"), own));
    world.settle().await;
    let made = world.fake.get("persistentvolumeclaims", "n", "p-data").expect("the pod's own claim");
    assert_eq!(made["metadata"]["ownerReferences"][0]["name"], "p");
    assert!(made["metadata"]["annotations"].is_null(), "no node has been selected");
    world.fake.edit("persistentvolumeclaims", "n", "p-data", |claim| {
        claim["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "node"});
    });
    world.settle().await;
    let requested = world.fake.get("persistentvolumeclaims", "n", "p-data").unwrap();
    let annotations = &requested["metadata"]["annotations"];
    assert_eq!(annotations["volume.kubernetes.io/storage-provisioner"], "example.com/disks");
    assert!(
        events(&world, "ExternalProvisioning")[0].contains("by the external provisioner 'example.com/disks'")
    );

    let mut disk = volume(
        "pvc-1",
        json!({"csi": {"driver": "d", "volumeHandle": "h"}, "storageClassName": "disks",
        "persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "n", "name": "p-data",
            "uid": requested["metadata"]["uid"]}}),
    );
    disk["metadata"]["annotations"] = json!({"pv.kubernetes.io/provisioned-by": "example.com/disks"});
    world.fake.put("persistentvolumes", disk);
    world.settle().await;
    assert_eq!(phase(&world, "persistentvolumeclaims", "n", "p-data"), "Bound");

    // The pod's claim is deleted with it, and its volume is released for the provisioner to delete.
    world.fake.delete("pods", "n", "p", json!({}));
    world.settle().await;
    assert_eq!(phase(&world, "persistentvolumeclaims", "n", "p-data"), "gone");
    assert_eq!(phase(&world, "persistentvolumes", "", "pvc-1"), "Released");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn claims_without_a_class_get_the_default_one() {
    let world = World::start().await;
    let mut silent = claim("c", "");
    silent["spec"].as_object_mut().unwrap().remove("storageClassName");
    world.fake.put("persistentvolumeclaims", silent);
    world.settle().await;
    let mut default = class("disks", "Immediate");
    default["metadata"]["annotations"] = json!({"storageclass.kubernetes.io/is-default-class": "true"});
    world.fake.put("storageclasses", default);
    world.settle().await;
    let claim = world.fake.get("persistentvolumeclaims", "n", "c").unwrap();
    assert_eq!(claim["spec"]["storageClassName"], "disks");
    assert_eq!(events(&world, "ExternalProvisioning").len(), 1);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_is_scrubbed_and_used_again() {
    let world = World::start().await;
    let recycled = json!({"hostPath": {"path": "/a"}, "persistentVolumeReclaimPolicy": "Recycle"});
    world.fake.put("persistentvolumes", volume("v", recycled));
    world.fake.put("persistentvolumeclaims", claim("c", ""));
    world.settle().await;
    assert_eq!(phase(&world, "persistentvolumes", "", "v"), "Bound");
    world.fake.delete("persistentvolumeclaims", "n", "c", json!({}));
    // The recycler pod is created in the namespace `default`, where this test acts as the kubelet.
    for _ in 0..100 {
        if world.fake.get("pods", "default", "recycler-for-v").is_some() {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    assert_eq!(phase(&world, "persistentvolumes", "", "v"), "Released");
    world.fake.edit("pods", "default", "recycler-for-v", |pod| {
        pod["spec"]["nodeName"] = json!("node");
        pod["status"] = json!({"phase": "Succeeded"});
    });
    world.settle().await;
    assert_eq!(phase(&world, "persistentvolumes", "", "v"), "Available");
    assert!(world.fake.get("persistentvolumes", "", "v").unwrap()["spec"]["claimRef"].is_null());
    assert_eq!(events(&world, "VolumeRecycled"), ["Volume recycled"]);
    assert!(world.fake.get("pods", "default", "recycler-for-v").is_none());
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_host_path_below_tmp_is_deleted_with_its_claim() {
    static REMOVED: std::sync::Mutex<Vec<std::path::PathBuf>> = std::sync::Mutex::new(Vec::new());
    let remove: controllers::RemoveTree = |path| {
        REMOVED.lock().unwrap().push(path.clone());
        Box::pin(async move {
            if path.ends_with("busy") { Err(std::io::Error::other("it is busy")) } else { Ok(()) }
        })
    };
    let world = World::with(|config| config.remove_host_path = Some(remove)).await;
    let volumes = [("plain", "/tmp/a"), ("held", "/tmp/b"), ("busy", "/tmp/busy"), ("outside", "/data")];
    for (name, path) in volumes {
        let source = json!({"hostPath": {"path": path}, "persistentVolumeReclaimPolicy": "Delete", "storageClassName": name});
        let mut volume = volume(name, source);
        if name == "held" {
            volume["metadata"]["annotations"] =
                json!({"pv.kubernetes.io/provisioned-by": "kubernetes.io/host-path"});
        }
        world.fake.put("persistentvolumes", volume);
        world.fake.put(CLAIMS, claim(name, name));
    }
    world.settle().await;
    let phases = || volumes.map(|(name, _)| phase(&world, "persistentvolumes", "", name));
    assert_eq!(phases(), ["Bound"; 4]);
    assert!(REMOVED.lock().unwrap().is_empty());

    for (name, _) in volumes {
        world.fake.delete(CLAIMS, "n", name, json!({}));
    }
    world.settle().await;
    assert_eq!(phases(), ["gone", "gone", "Failed", "Failed"]);
    let removed: std::collections::BTreeSet<_> = REMOVED.lock().unwrap().iter().cloned().collect();
    assert_eq!(removed, ["/tmp/a", "/tmp/b", "/tmp/busy"].map(Into::into).into());
    let mut messages = events(&world, "VolumeFailedDelete");
    messages.sort();
    let refusal = "host_path deleter only supports /tmp/.+ but received provided /data";
    assert_eq!(messages, [refusal, "removing /tmp/busy: it is busy"]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_follows_its_pods() {
    let world = World::start().await;
    let managed = json!({"volumes.kubernetes.io/controller-managed-attach-detach": "true"});
    world.fake.edit("nodes", "", "node", |node| node["metadata"]["annotations"] = managed.clone());
    world.fake.put("persistentvolumes", volume("v", json!({"csi": {"driver": "d", "volumeHandle": "h"}})));
    world.fake.put("persistentvolumeclaims", claim("c", ""));
    let named = json!({"name": "data", "persistentVolumeClaim": {"claimName": "c"}});
    world.fake.put("pods", pod("p", json!("node"), named));
    world.settle().await;
    let attachments = world.fake.list("volumeattachments");
    assert_eq!(attachments.len(), 1);
    assert_eq!(
        attachments[0]["spec"],
        json!({"attacher": "d", "nodeName": "node", "source":
        {"persistentVolumeName": "v"}})
    );
    let attachment = attachments[0]["metadata"]["name"].as_str().unwrap().to_owned();
    world.fake.edit("volumeattachments", "", &attachment, |attachment| {
        attachment["status"] = json!({"attached": true});
    });
    world.settle().await;
    let node = |world: &World| world.fake.get("nodes", "", "node").unwrap();
    let unique = "kubernetes.io/csi/d^h";
    assert_eq!(node(&world)["status"]["volumesAttached"], json!([{"name": unique, "devicePath": ""}]));
    assert_eq!(events(&world, "SuccessfulAttachVolume").len(), 1);

    // The node uses it until its kubelet says otherwise.
    world.fake.edit("nodes", "", "node", |node| node["status"]["volumesInUse"] = json!([unique]));
    world.settle().await;
    world.fake.delete("pods", "n", "p", json!({}));
    world.settle().await;
    assert_eq!(world.count("volumeattachments"), 1);
    world.fake.edit("nodes", "", "node", |node| node["status"]["volumesInUse"] = json!([]));
    world.settle().await;
    assert_eq!(world.count("volumeattachments"), 0);
    assert!(node(&world)["status"]["volumesAttached"].is_null());
    world.stop().await;
}

/// Only the controllers that bind and attach.
async fn storage() -> World {
    let names = ["persistentvolume-binder-controller", "persistentvolume-attach-detach-controller"];
    World::over(World::cluster(), &names).await
}

#[tokio::test(start_paused = true)]
async fn a_claim_keeps_its_volume_and_finds_it_again() {
    let world = storage().await;
    let nfs = || volume("v", json!({"nfs": {"server": "s", "path": "/"}}));
    world.fake.put("persistentvolumes", nfs());
    world.fake.put("persistentvolumeclaims", claim("c", ""));
    world.settle().await;
    world.fake.put("persistentvolumeclaims", claim("other", ""));
    world.settle().await;
    world.fake.edit("persistentvolumes", "", "v", |volume| volume["spec"]["claimRef"] = Value::Null);
    world.settle().await;
    assert_eq!(world.fake.get("persistentvolumes", "", "v").unwrap()["spec"]["claimRef"]["name"], "c");

    world.fake.delete("persistentvolumes", "", "v", json!({}));
    world.settle().await;
    assert_eq!(phase(&world, "persistentvolumeclaims", "n", "c"), "Lost");
    world.fake.put("persistentvolumes", nfs());
    world.settle().await;
    assert_eq!(phase(&world, "persistentvolumeclaims", "n", "c"), "Bound");
    assert_eq!(phase(&world, "persistentvolumeclaims", "n", "other"), "Pending");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_that_was_saved_a_moment_ago_is_not_scrubbed() {
    let world = storage().await;
    let named = json!({"name": "data", "persistentVolumeClaim": {"claimName": "c"}});
    world.fake.put("pods", pod("p", json!("node"), named));
    world.settle().await;
    let released = json!({"hostPath": {"path": "/a"}, "persistentVolumeReclaimPolicy": "Recycle",
        "claimRef": {"namespace": "n", "name": "c", "uid": "gone"}});
    world.fake.put("persistentvolumes", volume("v", released));
    world.settle().await;
    world.fake.mute("persistentvolumes");
    world.fake.edit("persistentvolumes", "", "v", |volume| volume["spec"]["claimRef"] = Value::Null);
    world.fake.delete("pods", "n", "p", json!({}));
    tokio::time::sleep(std::time::Duration::from_secs(20)).await;
    assert!(world.fake.get("pods", "default", "recycler-for-v").is_none());
    world.stop().await;
}

/// A CSI volume for one node at a time, bound to the claim `c`; nodes `node` and `a` leave attaching to the controller.
async fn attachable() -> World {
    let world = storage().await;
    world.fake.put("nodes", json!({"metadata": {"name": "a"}}));
    manage(&world, "node");
    manage(&world, "a");
    world.fake.put("persistentvolumes", volume("v", json!({"csi": {"driver": "d", "volumeHandle": "h"}})));
    world.fake.put("persistentvolumeclaims", claim("c", ""));
    world.settle().await;
    world
}

fn manage(world: &World, node: &str) {
    let managed = json!({"volumes.kubernetes.io/controller-managed-attach-detach": "true"});
    world.fake.edit("nodes", "", node, |node| node["metadata"]["annotations"] = managed);
}

async fn use_on(world: &World, name: &str, node: &str) {
    let named = json!({"name": "data", "persistentVolumeClaim": {"claimName": "c"}});
    world.fake.put("pods", pod(name, json!(node), named));
    world.settle().await;
}

#[tokio::test(start_paused = true)]
async fn an_attachment_counts_before_it_is_seen() {
    let world = attachable().await;
    world.fake.mute("volumeattachments");
    use_on(&world, "p", "node").await;
    use_on(&world, "q", "a").await;
    assert_eq!(world.count("volumeattachments"), 1);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_stays_with_a_node_that_has_just_begun_to_use_it() {
    let world = attachable().await;
    use_on(&world, "p", "node").await;
    world.fake.mute("nodes");
    let used = json!(["kubernetes.io/csi/d^h"]);
    world.fake.edit("nodes", "", "node", |node| node["status"]["volumesInUse"] = used);
    world.fake.delete("pods", "n", "p", json!({}));
    world.settle().await;
    assert_eq!(world.count("volumeattachments"), 1);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_comes_after_its_pod_gets_the_volume() {
    let world = attachable().await;
    use_on(&world, "p", "late").await;
    world.fake.put("nodes", json!({"metadata": {"name": "late"}}));
    manage(&world, "late");
    world.settle().await;
    assert_eq!(world.count("volumeattachments"), 1);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn two_volumes_with_one_handle_are_one_disk() {
    let world = attachable().await;
    world.fake.put("persistentvolumes", volume("w", json!({"csi": {"driver": "d", "volumeHandle": "h"}})));
    world.fake.put("persistentvolumeclaims", claim("twin", ""));
    use_on(&world, "p", "node").await;
    let only = |world: &World| {
        let all = world.fake.list("volumeattachments");
        assert_eq!(all.len(), 1);
        all[0].clone()
    };
    let first = only(&world);
    for (name, node) in [("near", "node"), ("far", "a")] {
        let named = json!({"name": "data", "persistentVolumeClaim": {"claimName": "twin"}});
        world.fake.put("pods", pod(name, json!(node), named));
        world.settle().await;
        assert_eq!(only(&world), first, "{name}");
    }
    // The volume that the disk was attached for is no longer needed, but the disk still is.
    world.fake.delete("pods", "n", "p", json!({}));
    world.settle().await;
    assert_eq!(only(&world), first);
    world.fake.delete("pods", "n", "near", json!({}));
    world.settle().await;
    let moved = json!({"attacher": "d", "nodeName": "a", "source": {"persistentVolumeName": "w"}});
    assert_eq!(only(&world)["spec"], moved);
    world.stop().await;
}

/// The volume is attached to `node` for the pod `p`, and mounted.
async fn mounted() -> World {
    let world = attachable().await;
    use_on(&world, "p", "node").await;
    let attachments = world.fake.list("volumeattachments");
    let name = attachments[0]["metadata"]["name"].as_str().unwrap();
    world.fake.edit("volumeattachments", "", name, |one| one["status"] = json!({"attached": true}));
    mount(&world, json!(["kubernetes.io/csi/d^h"])).await;
    world
}

async fn mount(world: &World, disks: Value) {
    world.fake.edit("nodes", "", "node", |node| node["status"]["volumesInUse"] = disks);
    world.settle().await;
}

/// The nodes that have attachments.
fn holders(world: &World) -> Vec<String> {
    let node = |one: &Value| one["spec"]["nodeName"].as_str().unwrap().to_owned();
    world.fake.list("volumeattachments").iter().map(node).collect()
}

#[tokio::test(start_paused = true)]
async fn a_volume_that_was_removed_by_force_is_let_go_after_its_pod() {
    let world = mounted().await;
    world.fake.delete("persistentvolumes", "", "v", json!({}));
    mount(&world, json!([])).await;
    assert_eq!(phase(&world, "persistentvolumeclaims", "n", "c"), "Lost");
    assert_eq!(holders(&world), ["node"]);
    // Until then, the disk is not attached to other nodes.
    world.fake.put("persistentvolumes", volume("w", json!({"csi": {"driver": "d", "volumeHandle": "h"}})));
    world.fake.put("persistentvolumeclaims", claim("twin", ""));
    let named = json!({"name": "data", "persistentVolumeClaim": {"claimName": "twin"}});
    world.fake.put("pods", pod("q", json!("a"), named));
    world.settle().await;
    assert_eq!(holders(&world), ["node"]);
    world.fake.delete("pods", "n", "p", json!({}));
    world.settle().await;
    assert_eq!(holders(&world), ["a"]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_that_was_removed_before_the_start_is_known_from_its_node() {
    let world = mounted().await;
    let fake = world.fake.clone();
    world.stop().await;
    fake.delete("persistentvolumes", "", "v", json!({}));
    // An attachment of an unknown volume belongs to another client.
    let foreign = json!({"attacher": "d", "nodeName": "a", "source": {"persistentVolumeName": "x"}});
    fake.put(
        "volumeattachments",
        json!({"metadata": {"name": "foreign"}, "spec": foreign, "status": {"attached": true}}),
    );
    let world = World::over(fake, &["persistentvolume-attach-detach-controller"]).await;
    assert_eq!(holders(&world), ["node", "a"]);
    mount(&world, json!([])).await;
    assert_eq!(holders(&world), ["a"]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_cannot_be_written_keeps_no_other_from_going() {
    let fake = World::cluster();
    for name in ["a", "b"] {
        let mut held = claim(name, "");
        held["metadata"]["finalizers"] = json!(["kubernetes.io/pvc-protection"]);
        fake.put(CLAIMS, held);
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": name}});
        fake.put("pods", pod(name, json!("node"), volume));
        fake.delete(CLAIMS, "n", name, json!({}));
    }
    let world = World::over(fake, &["pvc-protection"]).await;
    // From now on, every write of the first claim is a conflict.
    world.fake.mute(CLAIMS);
    world.fake.edit(CLAIMS, "n", "a", |_| ());
    for name in ["a", "b"] {
        world.fake.delete("pods", "n", name, json!({}));
    }
    world.settle().await;
    assert_eq!(["a", "b"].map(|name| world.fake.get(CLAIMS, "n", name).is_some()), [true, false]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_may_mount_again_when_a_failed_detach_is_called_off() {
    let world = mounted().await;
    let listed = || world.fake.get("nodes", "", "node").unwrap()["status"]["volumesAttached"].clone();
    mount(&world, json!([])).await;
    world.fake.spoil("/api/v1/nodes/node");
    world.fake.delete("pods", "n", "p", json!({}));
    world.settle().await;
    assert!(listed().is_null());
    assert_eq!(holders(&world), ["node"]);
    use_on(&world, "q", "node").await;
    assert_eq!(listed()[0]["name"], "kubernetes.io/csi/d^h");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_keeps_its_volume_if_force_is_disabled() {
    for (disabled, expect) in [(false, 0), (true, 1)] {
        let world = mounted().await;
        let fake = world.fake.clone();
        world.stop().await;
        fake.edit("nodes", "", "node", |node| node["status"]["conditions"] = json!([]));
        fake.delete("pods", "n", "p", json!({}));
        let world = World::of(fake, |config| {
            config.controllers = vec!["persistentvolume-attach-detach-controller".into()];
            config.disable_force_detach_on_timeout = disabled;
        })
        .await;
        tokio::time::sleep(std::time::Duration::from_secs(3600)).await;
        assert_eq!(world.count("volumeattachments"), expect, "{disabled}");
        let taints = json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]);
        world.fake.edit("nodes", "", "node", |node| node["spec"]["taints"] = taints);
        world.settle().await;
        assert_eq!(world.count("volumeattachments"), 0, "{disabled}");
        world.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_volume_is_released_though_its_claim_never_showed() {
    let world = World::over(World::cluster(), &["persistentvolume-binder"]).await;
    world.fake.mute(CLAIMS);
    world.fake.put(CLAIMS, claim("c", ""));
    let uid = world.fake.get(CLAIMS, "n", "c").unwrap()["metadata"]["uid"].clone();
    world.fake.put(
        "persistentvolumes",
        volume("v", json!({"claimRef": {"namespace": "n", "name": "c", "uid": uid}})),
    );
    world.settle().await;
    world.fake.delete(CLAIMS, "n", "c", json!({}));
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    assert_eq!(phase(&world, "persistentvolumes", "", "v"), "Released");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_keeps_the_volume_of_a_claim_that_was_removed_by_force() {
    let world = mounted().await;
    world.fake.delete("persistentvolumeclaims", "n", "c", json!({}));
    mount(&world, json!([])).await;
    assert_eq!(world.count("persistentvolumeclaims"), 0);
    assert_eq!(holders(&world), ["node"]);
    world.fake.delete("pods", "n", "p", json!({}));
    world.settle().await;
    assert!(holders(&world).is_empty());
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_bound_claim_says_since_when_it_is_unused() {
    for is_on in [true, false] {
        let world =
            World::with(|config| config.gates = crate::gate("PersistentVolumeClaimUnusedSinceTime", is_on))
                .await;
        let unused = || world.fake.get(CLAIMS, "n", "c").unwrap()["status"]["conditions"][0].clone();
        let check = |status: &str, reason: &str| {
            let expect = if is_on { json!(["Unused", status, reason]) } else { json!([null, null, null]) };
            assert_eq!(json!([unused()["type"], unused()["status"], unused()["reason"]]), expect);
        };
        world.fake.put(CLAIMS, claim("c", ""));
        world.settle().await;
        assert!(unused().is_null());
        world.fake.put("persistentvolumes", volume("v", json!({"hostPath": {"path": "/v"}})));
        world.settle().await;
        check("True", "NoPodsUsingPVC");
        let first = unused();
        for name in ["p", "q"] {
            world.fake.put(
                "pods",
                pod(name, json!("node"), json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}})),
            );
        }
        world.settle().await;
        world.fake.delete("pods", "n", "p", json!({}));
        world.settle().await;
        check("False", "PodUsingPVC");
        world.fake.edit("pods", "n", "q", |pod| pod["status"]["phase"] = json!("Succeeded"));
        world.settle().await;
        check("True", "NoPodsUsingPVC");
        let second = unused();
        assert_eq!(first != second, is_on);
        world.fake.delete("pods", "n", "q", json!({}));
        world.settle().await;
        assert_eq!(unused(), second);
        world.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn provisioning_and_deletion_are_timed() {
    let world = World::measured().await;
    let is_timed = |operation: &str| {
        let labels = format!("operation_name=\"{operation}\",plugin_name=\"example.com/disks\"");
        world.metrics.text().contains(&format!("volume_operation_total_seconds_count{{{labels}}} 1\n"))
    };
    world.fake.put("storageclasses", class("fast", "Immediate"));
    world.fake.put(CLAIMS, claim("c", "fast"));
    world.settle().await;
    assert!(!is_timed("provision"));
    let source = json!({"csi": {"driver": "d", "volumeHandle": "h"}, "storageClassName": "fast",
        "persistentVolumeReclaimPolicy": "Delete"});
    world.fake.put("persistentvolumes", volume("v", source));
    world.settle().await;
    world.fake.delete(CLAIMS, "n", "c", json!({}));
    world.settle().await;
    assert!(is_timed("provision") && !is_timed("delete"), "{}", world.metrics.text());
    world.fake.delete("persistentvolumes", "", "v", json!({}));
    world.settle().await;
    assert!(is_timed("delete"), "{}", world.metrics.text());
    world.stop().await;
}
