use std::os::unix::fs::{MetadataExt, PermissionsExt};

use super::*;
use tree::{Value, json};

fn claim(meta: Value, volume: &str, phase: &str) -> PersistentVolumeClaim {
    let claim = json!({"metadata": meta, "spec": {"volumeName": volume}, "status": {"phase": phase}});
    tree::from_value(claim).expect("a claim")
}

fn volume(spec: Value) -> PersistentVolume {
    tree::from_value(json!({"metadata": {"name": "pv"}, "spec": spec})).expect("a volume")
}

fn pod(spec: Value) -> Pod {
    tree::from_value(json!({"metadata": {"name": "p", "uid": "u"}, "spec": spec})).expect("a pod")
}

#[test]
fn claims_that_can_be_used() {
    let going =
        |finalizer: &str| json!({"deletionTimestamp": "2024-01-01T00:00:00Z", "finalizers": [finalizer]});
    for (meta, name, phase, expect) in [
        (json!({}), "pv", "Bound", Ok("pv")),
        (json!({}), "", "Pending", Err("PVC is not bound")),
        (json!({}), "pv", "Lost", Err("PVC is not bound")),
        (json!({}), "", "Bound", Err("PVC has empty pvc.Spec.VolumeName")),
        (going("x"), "pv", "Bound", Err("PVC is being deleted")),
        (going(CLAIM_FINALIZER), "pv", "Bound", Ok("pv")),
    ] {
        assert_eq!(bound(&claim(meta.clone(), name, phase)), expect, "{meta} {name} {phase}");
    }
}

#[test]
fn volumes_that_are_the_claims() {
    let mine = claim(json!({"uid": "1"}), "pv", "Bound");
    assert_eq!(returns(&volume(json!({"claimRef": {"uid": "1"}})), &mine), Ok(()));
    let other = "found PV object pv but its pv.Spec.ClaimRef.UID 2 does not point to claim.UID 1";
    assert_eq!(returns(&volume(json!({"claimRef": {"uid": "2"}})), &mine), Err(other.into()));
    let free =
        "found PV object pv but it has a nil pv.Spec.ClaimRef indicating it is not yet bound to the claim";
    assert_eq!(returns(&volume(json!({})), &mine), Err(free.into()));
}

#[test]
fn devices_and_file_systems() {
    let pod = pod(json!({
        "containers": [{"name": "c", "volumeMounts": [{"name": "a", "mountPath": "/a"}],
            "volumeDevices": [{"name": "b", "devicePath": "/dev/b"}]}],
        "initContainers": [{"name": "i", "volumeMounts": [{"name": "c", "mountPath": "/c"}]}],
        "volumes": [{"name": "b", "persistentVolumeClaim": {"claimName": "b", "readOnly": true}}]}));
    let used = VolumeUsage::by(&pod);
    assert_eq!(["a", "b", "c", "d"].map(|name| used.has(name)), [true, true, true, false]);
    let (disk, files) = (volume(json!({"volumeMode": "Block"})), volume(json!({})));
    for (volume, name, expect) in [
        (&files, "a", Ok(())),
        (&disk, "b", Ok(())),
        (&disk, "a", Err("volume a has volumeMode Block, but is specified in volumeMounts")),
        (&files, "b", Err("volume b has volumeMode Filesystem, but is specified in volumeDevices")),
    ] {
        assert_eq!(fits(volume, name, &used), expect.map_err(str::to_owned));
    }
    let container = &spec::spec(&pod).containers[0];
    let got =
        devices(&pod, container, &[("b".to_owned(), PathBuf::from("/dev/loop7"))].into()).expect("devices");
    let got: Vec<_> = got.iter().map(|d| [&*d.host_path, &*d.container_path, &*d.permissions]).collect();
    assert_eq!(got, [["/dev/loop7", "/dev/b", "r"]]);
    let missing = devices(&pod, container, &Default::default()).expect_err("no volume");
    assert_eq!(missing, "cannot find volume \"b\" to pass into container \"c\"");
}

#[test]
fn a_directory_belongs_to_the_pods_group() {
    let dir = tempfile::tempdir().expect("tempdir");
    let data = dir.path().join("data");
    fs::create_dir(&data).expect("data");
    fs::write(data.join("file"), "").expect("file");
    fs::set_permissions(data.join("file"), fs::Permissions::from_mode(0o600)).expect("mode");
    let local = volume(json!({"local": {"path": data}}));
    // The test's own group, to which it may `chown` files.
    let group = fs::metadata(&data).expect("data").gid();
    let mut pod = pod(json!({"containers": [], "securityContext": {"fsGroup": group}}));
    pod.metadata.uid = Some("first".into());
    let mode = |path: &Path| fs::metadata(path).expect("metadata").mode() & 0o7777;
    assert_eq!(set_up(dir.path(), &pod, &local, true), Ok(data.clone()));
    assert_eq!(mode(&data.join("file")), 0o600, "left alone, since it is only read");
    fs::remove_dir_all(dir.path().join("pods")).expect("the mark");
    assert_eq!(set_up(dir.path(), &pod, &local, false), Ok(data.clone()));
    assert_eq!((mode(&data.join("file")), mode(&data) & 0o2770), (0o660, 0o2770));
    fs::set_permissions(data.join("file"), fs::Permissions::from_mode(0o600)).expect("mode");
    set_up(dir.path(), &pod, &local, false).expect("again");
    assert_eq!(mode(&data.join("file")), 0o600, "done once for a pod");
    pod.metadata.uid = Some("second".into());
    set_up(dir.path(), &pod, &local, false).expect("shared");
    assert_eq!(mode(&data.join("file")), 0o600, "not under another pod");
    for uid in ["first", "second"] {
        let boot = linux::sysinfo::boot_id().expect("an id");
        fs::remove_dir(mark(&pod_dir(dir.path(), uid), &local).join(boot)).expect("a reboot");
    }
    pod.metadata.uid = Some("third".into());
    set_up(dir.path(), &pod, &local, false).expect("alone");
    assert_eq!(mode(&data.join("file")), 0o660);
    assert_eq!(check_disk(dir.path(), &local), Ok(()));
    fs::remove_dir_all(&data).expect("remove");
    assert!(check_disk(dir.path(), &local).is_err(), "the runtime would make an empty one");
}

#[test]
fn the_annotation_overrides_the_mount_options() {
    let mut volume = volume(json!({"mountOptions": ["hard", "nfsvers=4.1,noatime"]}));
    assert_eq!(mount_options(&volume, true), ["hard", "nfsvers=4.1", "noatime", "ro"]);
    volume.metadata.annotations =
        Some([("volume.beta.kubernetes.io/mount-options".into(), "a,,b".into())].into());
    assert_eq!(mount_options(&volume, false), ["a", "b"]);
}

#[test]
fn sources() {
    let dir = tempfile::tempdir().expect("tempdir");
    let pod = pod(json!({"containers": []}));
    let check = |spec: Value, expect: &str| {
        let got = set_up(dir.path(), &pod, &volume(spec), false);
        let got = got.unwrap_or_else(|why| why.into());
        assert!(got.to_string_lossy().contains(expect), "{got:?}");
    };
    check(json!({"local": {"path": "/nowhere/at/all"}}), "path \"/nowhere/at/all\" does not exist");
    check(json!({"local": {"path": "/dev/null"}}), "is neither a directory nor a block device");
    check(json!({"local": {"path": dir.path()}, "volumeMode": "Block"}), "is not a block device");
    check(json!({"hostPath": {"path": dir.path().join("new"), "type": "Directory"}}), "is not a directory");
    check(json!({"hostPath": {"path": dir.path().join("new"), "type": "DirectoryOrCreate"}}), "/new");
    assert!(dir.path().join("new").is_dir());
    check(json!({"fc": {}}), "is not supported");
}
