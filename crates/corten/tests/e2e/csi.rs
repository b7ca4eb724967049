//! CSI volumes, with drivers of our own. The test plays their attacher and resizer.

mod devices;
mod driver;
mod fixture;

use std::fs;
use std::path::Path;

use plugin_api::csi::node_service_capability::rpc::Type;
use plugin_api::csi::volume_capability::AccessType;
use plugin_api::csi::volume_capability::access_mode::Mode;
use serde_json::{Value, json};
use tonic::Code;

use crate::cluster::{Cluster, eventually, step};
use crate::supervision::stops_when_tasks_panic;
use driver::{Call, Driver, Fault, Method};
use fixture::*;

/// The drivers, the directory with their volumes, and the cluster. The cluster is removed last.
fn start() -> Option<(Driver, Driver, std::path::PathBuf, Cluster)> {
    let c = Cluster::start()?;
    let (root, data) = (c.dir.join("kubelet"), c.home.join("volumes"));
    fs::create_dir(&data).unwrap();
    let files = json!({"attachRequired": false, "podInfoOnMount": true, "requiresRepublish": true,
        "volumeLifecycleModes": ["Ephemeral", "Persistent"], "tokenRequests": [{"audience": "vault"}], "fsGroupPolicy": "File"});
    let secret = |name: &str| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": {"secret": name}});
    let drivers = [
        object("CSIDriver", DISKS, json!({"nodeAllocatableUpdatePeriodSeconds": 10})),
        object("CSIDriver", FILES, files),
    ];
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": CLASS},
        "provisioner": DISKS, "allowVolumeExpansion": true});
    apply(&c, drivers.into_iter().chain([class]).chain(["stage", "publish", "expand"].map(secret)));
    let all = [
        Type::StageUnstageVolume,
        Type::GetVolumeStats,
        Type::VolumeCondition,
        Type::ExpandVolume,
        Type::SingleNodeMultiWriter,
    ];
    let disks = Driver::start(DISKS, &root, &data, &all);
    let files = Driver::start(FILES, &root, &data, &[Type::VolumeMountGroup, Type::GetVolumeStats]);
    eventually("the drivers are registered", || {
        let found = c.words("default", "csinodes", "{.items[*].spec.drivers[*].name}");
        if found == [DISKS, FILES] { Ok(()) } else { Err(found.join(" ")) }
    });
    Some((disks, files, data, c))
}

fn disk_with_secrets(name: &str) -> [Value; 2] {
    let secret = |name: &str| json!({"name": name, "namespace": "default"});
    let source = json!({"driver": DISKS, "volumeHandle": name, "fsType": "ext4", "volumeAttributes": {"tier": "fast"},
        "nodeStageSecretRef": secret("stage"), "nodePublishSecretRef": secret("publish"), "nodeExpandSecretRef": secret("expand")});
    volume(name, json!({"csi": source, "mountOptions": ["noatime"]}))
}

fn is_mounted(path: &Path) -> bool {
    linux::mount::is_mount_point(path).unwrap()
}

#[track_caller]
fn until_nothing_is_left(c: &Cluster, drivers: [&Driver; 2]) {
    eventually("no volume is in use", || {
        c.field("default", "nodes", "{.items[0].status.volumesInUse[*]}").is("")
    });
    let root = c.dir.join("kubelet");
    eventually("no mount or record is left", || {
        let mut find = std::process::Command::new("find");
        find.arg(&root).args([
            "-name",
            "vol_data.json",
            "-o",
            "-name",
            "kubernetes.io~csi",
            "-o",
            "-name",
            "globalmount",
        ]);
        crate::cluster::run(&mut find, "").is("")
    });
    assert_eq!(drivers.map(Driver::violations), [[""; 0]; 2]);
}

#[test]
fn pods_get_their_volumes_and_a_bad_driver_holds_up_only_its_own() {
    let Some((disks, files, data, c)) = start() else { return };
    let c = &c;
    let entry = |field: &str| format!("{{.items[0].spec.drivers[?(@.name==\"{DISKS}\")].{field}}} ");
    let fields = ["nodeID", "allocatable.count", "topologyKeys[*]"].map(entry).concat();
    assert_eq!(c.field("default", "csinodes", &fields).ok().out, "node-1 20 e2e.test/zone ");
    disks.set_max_volumes(30);
    assert_eq!(node_field(c, r".metadata.labels.e2e\.test/zone"), "a");
    let ids = node_field(c, r".metadata.annotations.csi\.volume\.kubernetes\.io/nodeid");
    assert_eq!(ids, json!({DISKS: "node-1", FILES: "node-1"}).to_string());

    step("bad replies, which last while the other steps run");
    let faults = [
        ("silent", Fault::Silence),
        ("elsewhere", Fault::FalseSuccess),
        ("huge", Fault::HugeError),
        ("refused", Fault::Error(Code::InvalidArgument)),
    ];
    let bad = faults.map(|(name, _)| name);
    faults.iter().for_each(|(name, fault)| files.set_fault(Method::Publish, name, Some(*fault)));
    apply(
        c,
        bad.iter()
            .flat_map(|name| volume(name, csi(FILES, name)).into_iter().chain([pod(name, claim(name))])),
    );
    until_event(c, "elsewhere", "FailedMount", "the driver reported success, but");
    until_event(c, "huge", "FailedMount", "MountVolume.SetUp failed for volume \"huge\" : rpc error");
    until_event(c, "refused", "FailedMount", "code = InvalidArgument desc = Publish is broken");
    files.set_fault(Method::Publish, "huge", None);

    shared_volume(c, &disks);
    inline_and_ephemeral_volumes(c, &files);
    one_pod_only(c, &disks);
    devices::block_devices(c, &disks, &data);
    devices::mount_options(c);

    step("what may be mounted is unpublished, and what was refused is not");
    until_event(c, "silent", "SlowVolumeOperation", FILES);
    delete(c, &bad);
    until_gone(c, &bad[1..]);
    assert!(is_mounted(&files.until_call(Method::Publish, "silent", Some(Fault::Silence)).path));
    files.set_fault(Method::Publish, "silent", None);
    until_gone(c, &bad);
    assert_eq!(bad.map(|name| files.calls(Method::Unpublish, name).len()), [1, 1, 1, 0]);
    until_nothing_is_left(c, [&disks, &files]);

    step("the CSINode follows a driver's limit, and its removal");
    c.until_field("default", "csinodes", &entry("allocatable.count"), "30");
    files.deregister();
    c.until_field("default", "csinodes", "{.items[0].spec.drivers[*].name}", DISKS);

    stops_when_tasks_panic(c, &["kubelet/csi-volume-limit"]);
}

fn shared_volume(c: &Cluster, disks: &Driver) {
    step("a volume is marked as in use, attached and staged once for two pods");
    let mut reader = pod("reader", claim("shared"));
    reader["spec"]["volumes"][0]["persistentVolumeClaim"]["readOnly"] = json!(true);
    apply(c, disk_with_secrets("shared").into_iter().chain([pod("writer", claim("shared")), reader]));
    eventually("it is in use", || is_in_use(c, "shared").then_some(()).ok_or("not yet"));
    assert!(disks.calls(Method::Stage, "shared").is_empty(), "it is not attached yet");
    step("it was resized while it was unused");
    resize(c, "shared", "2Gi");
    attach(c, "shared");
    until_output(c, "writer", "echo hello > /v/f; busybox stat -c %g /v/f", "1234");
    assert_eq!(c.field("default", "pvc/shared", "{.status.capacity.storage}").ok().out, "2Gi");
    until_output(c, "reader", "cat /v/f; echo no > /v/f || echo read-only", "hello\nread-only");
    let staged = disks.calls(Method::Stage, "shared");
    let [Call { values, capability: Some(capability), .. }] = &staged[..] else { panic!("{staged:?}") };
    assert_eq!(json!(values), json!({"lun": "7", "secret": "stage", "tier": "fast"}));
    assert_eq!(capability.access_mode.unwrap().mode(), Mode::SingleNodeMultiWriter);
    let Some(AccessType::Mount(mount)) = &capability.access_type else { panic!("{capability:?}") };
    assert_eq!(
        (&*mount.fs_type, mount.mount_flags.join(","), &*mount.volume_mount_group),
        ("ext4", "noatime".into(), "")
    );
    let published = disks.until_call(Method::Publish, "shared", None);
    assert_eq!(json!(published.values), json!({"lun": "7", "secret": "publish", "tier": "fast"}));

    step("statistics, although another volume's reply is huge");
    until_output(c, "huge", "echo up", "up");
    let path = format!("/api/v1/nodes/{}/proxy/metrics", node_field(c, ".metadata.name"));
    let used = r#"kubelet_volume_stats_used_bytes{namespace="default",persistentvolumeclaim="shared"} 42"#;
    let page = eventually("the volume's usage", || {
        Some(c.kubectl(&["get", "--raw", &path]).ok()).filter(|page| page.out.contains(used)).ok_or("not yet")
    });
    assert!(!page.out.contains(r#"persistentvolumeclaim="huge""#));
    page.has(&[
        "csi_operations_seconds_count{driver_name=",
        "storage_operation_duration_seconds_count{",
        "health_status_abnormal{namespace=\"default\",persistentvolumeclaim=\"shared\"} 1",
    ]);

    step("it stays staged until its last pod is gone");
    delete(c, &["writer"]);
    until_gone(c, &["writer"]);
    assert!(disks.calls(Method::Unstage, "shared").is_empty() && is_in_use(c, "shared"));
    delete(c, &["reader"]);
    disks.until_call(Method::Unstage, "shared", None);
}

fn inline_and_ephemeral_volumes(c: &Cluster, files: &Driver) {
    step("an inline volume gets the pod's identity, and is published again");
    let [_, volume] = volume("generic", csi(FILES, "generic"));
    let template = json!({"ephemeral": {"volumeClaimTemplate": {"spec": claim_spec(&volume)}}});
    let inline = json!({"csi": {"driver": FILES, "nodePublishSecretRef": {"name": "publish"}}});
    let unsupported = json!({"csi": {"driver": DISKS}});
    apply(c, [volume, pod("generic", template), pod("inline", inline), pod("unsupported", unsupported)]);
    // The driver has taken over fsGroup, and ignores it.
    until_output(c, "inline", "busybox stat -c %g /v", "0");
    let call = files.until_call(Method::Publish, "inline", None);
    let value = |key: &str| call.values[&format!("csi.storage.k8s.io/{key}")].as_str();
    assert_eq!(
        [value("pod.name"), value("ephemeral"), &call.values["secret"]],
        ["inline", "true", "publish"]
    );
    assert!(
        matches!(&call.capability.as_ref().unwrap().access_type, Some(AccessType::Mount(it)) if it.volume_mount_group == "1234")
    );
    let tokens: Value = serde_json::from_str(value("serviceAccount.tokens")).unwrap();
    assert!(tokens["vault"]["expirationTimestamp"].as_str().unwrap().ends_with('Z'));
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview",
        "spec": {"token": tokens["vault"]["token"], "audiences": ["vault"]}});
    let reviewed = c.kubectl_with(&["create", "-o", "json", "-f", "-"], &review.to_string()).ok().json();
    assert_eq!(reviewed["status"]["user"]["username"], "system:serviceaccount:default:default");
    let count = files.calls(Method::Publish, "inline").len();
    c.kubectl(&["annotate", "pod", "inline", "sync=now"]).ok();
    eventually("it is republished", || {
        (files.calls(Method::Publish, "inline").len() > count).then_some(()).ok_or("not yet")
    });
    until_event(c, "unsupported", "FailedMount", "volume mode \"Ephemeral\" not supported");
    until_output(c, "generic", "echo a > /v/f; cat /v/f", "a");
    delete(c, &["inline", "generic", "unsupported"]);
}

fn one_pod_only(c: &Cluster, disks: &Driver) {
    step("ReadWriteOncePod, for a pod that bypasses the scheduler");
    let once = volume("once", merge(csi(DISKS, "once"), json!({"accessModes": ["ReadWriteOncePod"]})));
    let pods = [pod("first", claim("once")), pod("excess", claim("excess"))];
    apply(c, once.into_iter().chain(volume("excess", csi(DISKS, "excess"))).chain(pods));
    attach(c, "once");
    let full = json!({"message": "too many disks", "errorCode": Code::ResourceExhausted as i32});
    set_attachment(c, "excess", json!({"attached": false, "attachError": full}));
    disks.until_call(Method::Publish, "once", None);
    let mut second = pod("second", claim("once"));
    second["spec"]["nodeName"] = json!(node_field(c, ".metadata.name"));
    apply(c, [second]);
    until_event(
        c,
        "second",
        "FailedMount",
        "ReadWriteOncePod access mode and is already in use by another pod",
    );
    delete(c, &["first"]);
    until_output(c, "second", "echo up", "up");
    step("a pod fails if the node can attach no more volumes");
    c.until_field("default", "pod/excess", "{.status.reason}", "VolumeAttachmentLimitExceeded");
    delete(c, &["second", "excess"]);
}

#[test]
fn every_step_survives_a_failure_and_a_killed_kubelet() {
    let Some((mut disks, files, data, c)) = start() else { return };
    let c = &c;
    let broken = Some(Fault::Error(Code::Internal));
    let steps = [Method::Stage, Method::Publish, Method::Expand, Method::Unpublish];
    steps.iter().for_each(|method| disks.set_fault(*method, "a", broken));
    // The call fails. Then it takes effect, but the kubelet is killed before the reply. The next one repeats it.
    let survive = |disks: &Driver, method: Method, object: &str, reason: &str| {
        step(&format!("{method:?}"));
        until_event(c, object, reason, &format!("{method:?} is broken"));
        disks.set_fault(method, "a", Some(Fault::Silence));
        disks.until_call(method, "a", Some(Fault::Silence));
        assert!(is_in_use(c, "a"));
        kill(c);
        disks.set_fault(method, "a", None);
        c.up().ok();
        disks.until_call(method, "a", None)
    };
    apply(c, disk_with_secrets("a").into_iter().chain([pod("p", claim("a"))]));
    attach(c, "a");
    survive(&disks, Method::Stage, "p", "FailedMount");
    survive(&disks, Method::Publish, "p", "FailedMount");
    until_output(c, "p", "echo precious > /v/f; cat /v/f", "precious");
    resize(c, "a", "2Gi");
    c.kubectl(&["annotate", "pod", "p", "sync=now"]).ok();
    c.until_field(
        "default",
        "pvc/a",
        "{.status.conditions[?(@.type!='Unused')].type}",
        "FileSystemResizePending NodeResizeError",
    );
    let call = survive(&disks, Method::Expand, "p", "VolumeResizeFailed");
    assert_eq!(json!(call.values), json!({"bytes": "2147483648", "secret": "expand"}));
    let status = "{.status.capacity.storage}{.status.conditions[?(@.type!='Unused')].type}{.status.allocatedResourceStatuses.storage}";
    c.until_field("default", "pvc/a", status, "2Gi");
    assert_eq!(c.field("default", "pod/p", "{.status.containerStatuses[0].restartCount}").ok().out, "0");
    // Not earlier: a volume that a restarted kubelet finds only staged may be unstaged before its pod is known.
    disks.set_fault(Method::Unstage, "a", broken);
    delete(c, &["p"]);
    survive(&disks, Method::Unpublish, "p", "FailedUnmount");
    until_gone(c, &["p"]);
    survive(&disks, Method::Unstage, &node_field(c, ".metadata.name"), "FailedUnmount");
    until_nothing_is_left(c, [&disks, &files]);
    eventually("it is detached", || c.kubectl(&["get", "volumeattachments", "-o", "name"]).is(""));

    step("after a reboot, volumes are staged and published again");
    apply(c, [pod("stays", claim("a")), pod("orphan", claim("a"))]);
    attach(c, "a");
    until_output(c, "orphan", "cat /v/f", "precious");
    let target = disks.until_call(Method::Publish, "a", None).path;
    c.corten(&["down"], &[]).ok();
    assert!(!is_mounted(&target));
    c.up().ok();
    for pod in ["stays", "orphan"] {
        until_output(c, pod, "cat /v/f", "precious");
    }

    step("while the driver is dead, a pod keeps its volume, and an orphan's is not touched");
    let uid = c.field("default", "pod/orphan", "{.metadata.uid}").ok().out;
    let orphan = c.dir.join("kubelet/pods").join(uid);
    disks.crash();
    c.kubectl(&["delete", "pod", "orphan", "--force"]).ok();
    kill(c);
    c.up().ok();
    until_output(c, "stays", "cat /v/f", "precious");
    let restarts = || c.field("default", "pod/stays", "{.status.containerStatuses[0].restartCount}");
    let before: u32 = restarts().ok().out.parse().unwrap();
    c.sh("default", "stays", "kill 1");
    eventually("the container restarts", || restarts().is(&(before + 1).to_string()));
    until_output(c, "stays", "cat /v/f", "precious");
    assert!(is_mounted(&orphan.join("volumes/kubernetes.io~csi/a/mount")) && is_in_use(c, "a"));

    step("nothing is deleted through a mount that the driver claims to have removed");
    disks.set_fault(Method::Unpublish, "a", Some(Fault::FalseSuccess));
    disks.serve();
    until_event(c, &node_field(c, ".metadata.name"), "FailedUnmount", "is still mounted");
    disks.set_fault(Method::Unpublish, "a", None);
    eventually("the orphan's directory is gone", || if orphan.exists() { Err("it exists") } else { Ok(()) });
    delete(c, &["stays"]);
    until_nothing_is_left(c, [&disks, &files]);
    assert_eq!(fs::read_to_string(data.join("a/f")).unwrap(), "precious\n");
}
