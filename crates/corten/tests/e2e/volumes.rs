//! Tests persistent volumes: a claim gets a volume on a cluster with no storage set up, and the data outlives
//! its pods.

use std::path::Path;
use std::process::Command;

use super::cluster::{Cluster, eventually, run, step};

/// A claim that names no class, and a Deployment that writes into it as an ordinary user.
const DATABASE: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 2000}
      containers:
      - name: db
        image: e2e.local/busybox:1
        command: [sh, -c, "hostname >> /data/starts; exec sleep 100000"]
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: data, mountPath: /part, subPath: part/of/it}
      volumes:
      - name: data
        persistentVolumeClaim: {claimName: data}
"#;

/// A pod with a volume of its own.
const SCRATCH: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: scratch}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: e2e.local/busybox:1
    command: [sh, -c, "echo own > /scratch/file; exec sleep 100000"]
    volumeMounts: [{name: space, mountPath: /scratch}]
  volumes:
  - name: space
    ephemeral:
      volumeClaimTemplate:
        spec:
          accessModes: [ReadWriteOnce]
          resources: {requests: {storage: 1Gi}}
"#;

fn rollout(c: &Cluster) -> String {
    c.kubectl(&["rollout", "status", "deployment/db", "--timeout=110s"]).ok();
    let pods = c.words("default", "pods -l app=db", "{.items[*].metadata.name}");
    assert_eq!(pods.len(), 1, "{pods:?}");
    pods[0].clone()
}

/// The directories of volumes on the node.
fn directories(c: &Cluster) -> Vec<String> {
    let all = std::fs::read_dir(c.dir.join("volumes")).into_iter().flatten().flatten();
    all.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

#[test]
fn volumes() {
    let Some(c) = Cluster::start() else { return };
    step("a claim is served");
    c.kubectl(&["get", "storageclass"]).ok().has(&["local-path (default)", "WaitForFirstConsumer"]);
    c.apply(DATABASE);
    let first = rollout(&c);
    c.field("default", "pvc/data", "{.status.phase} {.spec.storageClassName}")
        .is("Bound local-path")
        .unwrap();
    let volume = c.field("default", "pvc/data", "{.spec.volumeName}").ok().out;
    assert_eq!(directories(&c), std::slice::from_ref(&volume));
    c.sh("default", &first, "echo kept > /data/file; echo part > /part/file; ls -ln /data/file")
        .ok()
        .has(&["1000     2000"]);

    step("the data outlives the pod");
    c.kubectl(&["delete", "pod", &first, "--wait", "--timeout=110s"]).ok();
    let second = rollout(&c);
    assert_ne!(first, second);
    c.sh("default", &second, "cat /data/file /data/part/of/it/file; cat /data/starts")
        .is(&format!("kept\npart\n{first}\n{second}"))
        .unwrap();

    step("and the cluster's restart");
    c.corten(&["down"], &[]).ok();
    c.up().ok();
    let third = rollout(&c);
    eventually("the file is there", || c.sh("default", &third, "cat /data/file").is("kept"));

    step("it grows");
    c.kubectl(&[
        "patch",
        "pvc",
        "data",
        "-p",
        r#"{"spec": {"resources": {"requests": {"storage": "2Gi"}}}}"#,
    ])
    .ok();
    c.until_field("default", "pvc/data", "{.status.capacity.storage}", "2Gi");

    step("a claim in use stays");
    c.kubectl(&["delete", "pvc", "data", "--wait=false"]).ok();
    c.field("default", "pvc/data", "{.status.phase}").is("Bound").unwrap();
    assert_eq!(directories(&c), [volume]);

    step("without its pods the claim goes, and all that it had");
    c.kubectl(&["delete", "deployment", "db"]).ok();
    eventually("claim, volume and directory are gone", || {
        let left = c.kubectl(&["get", "pvc,pv", "-o", "name"]).is("")?;
        if directories(&c).is_empty() { Ok(left) } else { Err(left) }
    });

    step("a pod with a volume of its own");
    c.apply(SCRATCH);
    c.until_field("default", "pod/scratch", "{.status.phase}", "Running");
    c.sh("default", "scratch", "cat /scratch/file").is("own").unwrap();
    c.kubectl(&["delete", "pod", "scratch"]).ok();
    eventually("its claim went with it", || c.kubectl(&["get", "pvc,pv", "-o", "name"]).is(""));

    step("the volume of a pod that keeps crashing is still measured, since it may be full");
    c.apply(&SCRATCH.replace("exec sleep 100000", "exit 1"));
    c.until_field(
        "default",
        "pod/scratch",
        "{.status.containerStatuses[0].state.waiting.reason}",
        "CrashLoopBackOff",
    );
    let node = c.field("default", "pod/scratch", "{.spec.nodeName}").ok().out;
    eventually("the summary has it while no container runs", || {
        let summary =
            c.kubectl(&["get", "--raw", &format!("/api/v1/nodes/{node}/proxy/stats/summary")]).ok().json();
        let pod = &summary["pods"][0];
        let has_it = pod["containers"][0].is_null() && pod["volume"][0]["pvcRef"]["name"] == "scratch-space";
        if has_it { Ok(()) } else { Err(summary) }
    });
    c.kubectl(&["delete", "pod", "scratch"]).ok();

    step("the class goes with --disable local-storage, and comes back");
    for (flags, expect) in [("--disable=local-storage", ""), ("--reset=disable", "local-path")] {
        c.corten(&["down"], &[]).ok();
        c.up_with(&[flags]).ok();
        c.field("default", "storageclass", "{.items[*].metadata.name}").is(expect).unwrap();
    }

    step("a deleted class stays deleted");
    c.kubectl(&["delete", "storageclass", "local-path"]).ok();
    c.corten(&["down"], &[]).ok();
    c.up().ok();
    c.kubectl(&["get", "storageclass", "-o", "name"]).is("").unwrap();
}

/// A pod that counts its starts in a volume, of the class `CLASS`.
const NOTES: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: NAME}
spec: {storageClassName: CLASS, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: e2e.local/busybox:1
    command: [sh, -c, "echo start >> /d/starts; exec sleep 100000"]
    volumeMounts: [{name: d, mountPath: /d, subPath: app}]
  volumes: [{name: d, persistentVolumeClaim: {claimName: NAME}}]
"#;

const CLASS: &str = r#"
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: ssd}
provisioner: corten.dev/local-path
parameters: {nodePath: PATH, pathPattern: "{{ .PVC.Name }}"}
"#;

#[track_caller]
fn until_starts(volume: &Path, expect: usize) {
    eventually(&format!("{} has {expect} starts", volume.display()), || {
        let starts = std::fs::read_to_string(volume.join("app/starts")).unwrap_or_default();
        if starts.lines().count() == expect { Ok(()) } else { Err(starts) }
    });
}

#[track_caller]
fn until_warning(c: &Cluster, text: &str) {
    eventually(text, || {
        let events = c.kubectl(&["get", "events", "--field-selector=type=Warning"]);
        if events.out.contains(text) { Ok(()) } else { Err(events) }
    });
}

#[test]
fn volumes_follow_a_moved_data_directory_and_not_a_copy() {
    // A copy would share the original's objects.
    if !prerequisites::has_builtin_store() {
        return;
    }
    let Some(mut c) = Cluster::start() else { return };
    let [disk, ssd, moved, copy] = ["disk", "ssd", "moved", "copy"].map(|name| c.dir.with_file_name(name));
    let create = |c: &Cluster, name: &str, class: &str| {
        c.apply(&NOTES.replace("NAME", name).replace("CLASS", class));
        c.until_field("default", &format!("pvc/{name}"), "{.status.phase}", "Bound");
        c.field("default", &format!("pvc/{name}"), "{.spec.volumeName}").ok().out
    };
    let delete = |c: &Cluster, name: &str, volume: &str| {
        c.kubectl(&["delete", &format!("pod/{name}"), &format!("pvc/{name}")]).ok();
        let get = ["get", "pv", volume, "--ignore-not-found"];
        eventually("the volume is gone", || c.kubectl(&get).is(""));
    };

    step("one volume in the data directory, one where its class says");
    let inner = create(&c, "inner", "local-path");
    c.apply(&CLASS.replace("PATH", ssd.to_str().unwrap()));
    let fast = create(&c, "fast", "ssd");
    until_warning(&c, "StorageClass ssd: the parameter pathPattern is not supported");
    until_starts(&c.dir.join("volumes").join(&inner), 1);
    until_starts(&ssd.join(&fast), 1);

    step("moved, and with another place for new volumes");
    c.corten(&["down"], &[]).ok();
    std::fs::rename(&c.dir, &moved).unwrap();
    let old = std::mem::replace(&mut c.dir, moved.clone());
    c.up_with(&["--default-local-storage-path", disk.to_str().unwrap()]).ok();
    let outer = create(&c, "outer", "local-path");
    let inside = moved.join("volumes").join(&inner);
    until_starts(&inside, 2);
    until_starts(&ssd.join(&fast), 2);
    until_starts(&disk.join(&outer), 1);
    assert!(!old.exists());

    step("a copy uses its own data, and neither uses nor deletes the original's");
    c.corten(&["down"], &[]).ok();
    run(Command::new("cp").arg("-a").args([&moved, &copy]), "").ok();
    c.dir = copy.clone();
    c.up().ok();
    until_starts(&copy.join("volumes").join(&inner), 3);
    until_warning(&c, "of which this one is a copy");
    delete(&c, "inner", &inner);
    delete(&c, "outer", &outer);
    assert!(directories(&c).is_empty());
    c.corten(&["down"], &["--purge-all"]).ok();
    c.dir = moved.clone();
    until_starts(&inside, 2);
    until_starts(&ssd.join(&fast), 2);
    until_starts(&disk.join(&outer), 1);

    step("moved back behind a link; deleting a claim frees the disk");
    std::os::unix::fs::symlink(&moved, &old).unwrap();
    c.dir = old;
    c.up().ok();
    until_starts(&inside, 3);
    delete(&c, "inner", &inner);
    delete(&c, "fast", &fast);
    assert!(!inside.exists() && !ssd.join(&fast).exists());

    step("a purge keeps a retained volume and the one on the other disk, and a new cluster starts");
    c.corten(&["stop"], &[]).ok();
    c.up_with(&["--reset=default-local-storage-path"]).ok();
    let [retained, scratch] = ["retained", "scratch"].map(|name| create(&c, name, "local-path"));
    c.kubectl(&["patch", "pv", &retained, "-p", r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#])
        .ok();
    until_starts(&moved.join("volumes").join(&retained), 1);
    c.dir = moved;
    c.corten(&["down"], &["--purge"]).ok().has(&["the volume of the claim default/retained"]);
    let kept = std::fs::read_dir(c.dir.join("corten.kept")).unwrap().next().unwrap().unwrap().path();
    until_starts(&kept.join("volumes").join(&retained), 1);
    assert!(!kept.join("volumes").join(&scratch).exists() && disk.join(&outer).exists());
    c.up().ok();

    step("--purge-all deletes the cluster's volumes on the other disk, and nothing else");
    std::fs::create_dir(disk.join("pvc-of-another-cluster")).unwrap();
    c.corten(&["down"], &["--purge-all"]).ok();
    assert!(!disk.join(&outer).exists() && disk.join("pvc-of-another-cluster").exists());
}
