//! The steps of a backup under load, and of its restore. `s3.rs` runs them on its cluster.

use std::process::Command;

use nix::sys::signal::Signal;

use crate::cluster::{BackgroundProcess, CORTEN, Cluster, eventually, run, step};

/// It appends each number to a file on one volume, and then to a file on another. Its hooks leave a trace, and the
/// pre hook waits while the file `hold` exists.
const DATABASE: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: log}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata:
  name: db
  annotations:
    pre.hook.backup.velero.io/command: '["sh", "-c", "echo pre >>/data/hooks; while [ -e /data/hold ]; do sleep 0.1; done"]'
    pre.hook.backup.velero.io/timeout: 10m
    post.hook.backup.velero.io/command: '["sh", "-c", "echo post >>/data/hooks"]'
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: db
    image: e2e.local/busybox:1
    command:
    - sh
    - -c
    - |
      [ -e /data/numbers ] && exec sleep 100000
      for n in $(seq 100000); do echo $n >>/log/numbers; sleep 0.05; echo $n >>/data/numbers; done
    livenessProbe: {exec: {command: ["true"]}, periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 1}
    volumeMounts: [{name: log, mountPath: /log}, {name: data, mountPath: /data}]
  volumes:
  - {name: log, persistentVolumeClaim: {claimName: log}}
  - {name: data, persistentVolumeClaim: {claimName: data}}
"#;

const HOST_PATH_VOLUME: &str = "---\n{apiVersion: v1, kind: PersistentVolume, metadata: {name: by-hand}, \
    spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, storageClassName: none, hostPath: {path: /none}, \
    claimRef: {namespace: default, name: by-hand}}}";

fn last_number(cluster: &Cluster, volume: &str) -> u32 {
    eventually("the database has a number", || {
        let output = cluster.sh("default", "db", &format!("tail -n 1 /{volume}/numbers"));
        output.out.trim().parse().map_err(|_| output)
    })
}

/// Backs up a running cluster, destroys it, and restores it as `new`. `s3` has the flags that reach the bucket.
pub fn back_up_and_restore(cluster: &Cluster, new: &mut Cluster, s3: &[&str]) {
    let password = cluster.home.join("password");
    std::fs::write(&password, "\u{feff}a password\r\n").unwrap();
    let password = format!("--password-file={}", password.display());
    let remote = [&["--repository=s3://backups/my site/restic", &password], s3].concat();
    let local = format!("--repository={}/backups", cluster.home.display());
    let hooks = |cluster: &Cluster, expected: &str| {
        eventually("the hooks have run", || {
            cluster.sh("default", "db", "echo $(cat /data/hooks)").is(expected)
        })
    };
    cluster.apply(DATABASE);
    std::fs::create_dir_all(cluster.dir.join("manifests")).unwrap();
    std::fs::write(cluster.dir.join("manifests/notes.txt"), "kept").unwrap();
    cluster.kubectl(&["create", "serviceaccount", "deployer"]).ok();
    let token = cluster.kubectl(&["create", "token", "deployer"]).ok().out;
    last_number(cluster, "data");

    // Signals a backup during its pre hook.
    let interrupt = |signal, earlier_hooks: &str| {
        cluster.sh("default", "db", "touch /data/hold").ok();
        let mut create = Command::new(CORTEN);
        create.args(["backup", "create", "--freeze-timeout=8s", &local, &password, "--data-dir"]);
        let backup = BackgroundProcess::start(create.arg(&cluster.dir));
        hooks(cluster, &format!("{earlier_hooks}pre"));
        backup.signal(signal);
        cluster.sh("default", "db", "rm /data/hold");
        hooks(cluster, &format!("{earlier_hooks}pre post"));
        backup
    };

    step("pods are thawed when a backup is killed");
    interrupt(Signal::SIGKILL, "");

    step("a backup that hangs freezes for a bounded time without probes, and is partial");
    cluster.apply(HOST_PATH_VOLUME);
    let partial = interrupt(Signal::SIGSTOP, "pre post ");
    partial.signal(Signal::SIGCONT);
    assert_eq!(eventually("the backup ends", || partial.ended()).code(), Some(3));
    for expected in ["(by-hand) is missing", "took longer than 8s", "is partial"] {
        eventually(expected, || Some(partial.err()).filter(|it| !it.contains(expected)).map_or(Ok(()), Err));
    }
    cluster.until_field("default", "pod/db", "{.status.containerStatuses[0].restartCount}", "0");
    new.corten(&["backup", "restore"], &[&local, &password]).fails().has(&["is partial: give its ID"]);
    let mut restic = Command::new("restic");
    run(
        restic.args(["--no-cache", "check", "--read-data", &local.replace("repository", "repo"), &password]),
        "",
    )
    .ok();

    step("a backup goes to S3 while the database writes");
    cluster.kubectl(&["label", "pv", "by-hand", "velero.io/exclude-from-backup=true"]).ok();
    let acknowledged = last_number(cluster, "data");
    cluster.corten(&["backup", "create"], &remote).ok().has(&["(by-hand) is not included", "saved backup"]);
    cluster.corten(&["backup", "verify"], &remote).ok().has(&["1 complete, 0 partial"]);
    cluster.corten(&["backup", "restore"], &remote).fails().has(&["has a cluster", "nothing was changed"]);

    step("one command brings the cluster back");
    let old_kubeconfig = new.home.join("old.conf");
    std::fs::copy(cluster.kubeconfig(), &old_kubeconfig).unwrap();
    cluster.corten(&["down"], &["--purge-all"]).ok();
    new.corten(&["backup", "restore"], &remote).ok().has(&["ready after"]);
    let (log, data) = (last_number(new, "log"), last_number(new, "data"));
    assert!(data >= acknowledged && [data, data + 1].contains(&log), "{acknowledged} {log} {data}");
    hooks(new, "pre post pre post pre");
    new.kubectl(&["get", "pod", "db", "--kubeconfig", old_kubeconfig.to_str().unwrap()]).ok();
    new.port = cluster.port;
    assert_eq!(new.curl("/api", &["-H", &format!("Authorization: Bearer {}", token.trim())]).0, 200);
    assert_eq!(std::fs::read_to_string(new.dir.join("manifests/notes.txt")).unwrap(), "kept");
}
