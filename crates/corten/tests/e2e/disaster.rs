//! The volumes of three servers and a worker: moved, backed up under load, and restored after each kind of loss.

use std::process::Command;

use nix::sys::signal::Signal;

use crate::cluster::{BackgroundProcess, CORTEN, IMAGE, busybox_archive, eventually, run, step};
use crate::lan::{Host, Lan};

/// The database writes each number to its log, then to its data, and so acknowledges it. At its start, it notes the
/// last number of both. `notes` is a pod without a controller, on a server.
const SHOP: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: Secret
metadata: {name: password, namespace: shop}
stringData: {password: kept}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: log, namespace: shop, annotations: {volume.kubernetes.io/selected-node: w}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: shop, annotations: {volume.kubernetes.io/selected-node: w}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: notes, namespace: shop, annotations: {volume.kubernetes.io/selected-node: b}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec: {selector: {app: db}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata:
      labels: {app: db}
      annotations: {pre.hook.backup.velero.io/command: '["touch", "/data/hooked"]'}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: db
        image: e2e.local/busybox:1
        envFrom: [{secretRef: {name: password}}]
        command:
        - sh
        - -c
        - |
          touch /log/numbers /data/numbers
          n=$(wc -l </data/numbers)
          echo $password $(wc -l </log/numbers) $n >/tmp/start
          cp /data/numbers /log/numbers
          while :; do n=$((n + 1)); echo $n >>/log/numbers; sleep 0.05; echo $n >>/data/numbers; done
        volumeMounts: [{name: log, mountPath: /log}, {name: data, mountPath: /data}]
      volumes:
      - {name: log, persistentVolumeClaim: {claimName: log}}
      - {name: data, persistentVolumeClaim: {claimName: data}}
---
apiVersion: v1
kind: Pod
metadata: {name: notes, namespace: shop}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: notes
    image: e2e.local/busybox:1
    command: [sleep, "100000"]
    volumeMounts: [{name: notes, mountPath: /notes}]
  volumes: [{name: notes, persistentVolumeClaim: {claimName: notes}}]
"#;

/// Its pod holds the last pass of a move up, until the file `release` exists.
const SLOW_TO_STOP: &str = r#"
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: slow, namespace: shop}
spec:
  selector: {matchLabels: {app: slow}}
  template:
    metadata: {labels: {app: slow}}
    spec:
      terminationGracePeriodSeconds: 600
      containers:
      - name: slow
        image: e2e.local/busybox:1
        command: [sh, -c, "touch /data/slow; until [ -e /data/release ]; do sleep 0.1; done"]
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
"#;

/// So the servers reach the worker only through its tunnels.
const NAT: &str = r#"table inet nat-gateway { chain input { type filter hook input priority -10; iifname "eth0" ct state new reject; }; }"#;

const ENCRYPTION: &str = r#"
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources: [{resources: [secrets], providers: [{aesgcm: {keys: [{name: one, secret: MDEyMzQ1Njc4OWFiY2RlZg==}]}}]}]
"#;

#[track_caller]
fn exec(server: &Host, pod: &str, script: &str) -> String {
    eventually(script, || server.kubectl(&["exec", "-n", "shop", pod, "--", "sh", "-ec", script], "").done())
        .out
}

fn acknowledged(server: &Host) -> u32 {
    exec(server, "db-0", "test -s /data/numbers; tail -n 1 /data/numbers").trim().parse().unwrap()
}

/// Checks that the database has started on this node with every write up to `number`, and with a matching log.
/// Returns the last write that it has found.
#[track_caller]
fn check_database(server: &Host, node: &str, number: u32) -> u32 {
    let place = ["get", "pod", "-n", "shop", "db-0", "-o", "jsonpath={.spec.nodeName} {.status.phase}"];
    eventually("the database runs", || server.kubectl(&place, "").is(&format!("{node} Running")));
    let start = exec(server, "db-0", "test -s /tmp/start; cat /tmp/start");
    let [password, log, data] = Vec::from_iter(start.split_whitespace())[..] else { panic!("{start}") };
    let (log, data): (u32, u32) = (log.parse().unwrap(), data.parse().unwrap());
    assert!(password == "kept" && data >= number && [data, data + 1].contains(&log), "{number}: {start}");
    let numbers = exec(server, "db-0", &format!("head -n {data} /data/numbers"));
    assert!(numbers.lines().map(|line| line.parse::<u32>().unwrap()).eq(1..=data), "{numbers}");
    data
}

fn volumes_of(host: &Host) -> usize {
    std::fs::read_dir(host.dir.join("volumes")).map_or(0, Iterator::count)
}

/// Leaves a bare machine, but for the image that a registry would have.
fn destroy(hosts: &[&Host]) {
    hosts.iter().for_each(|host| host.kill());
    for host in hosts {
        host.corten(&["down"], &["--purge-all", "--grace-period=0"]).ok();
        std::fs::create_dir_all(host.dir.join("images")).unwrap();
        busybox_archive(IMAGE, &host.dir.join("images/busybox.tar"));
    }
}

#[test]
fn every_acknowledged_write_survives_moves_and_the_loss_of_all_machines() {
    let Some(lan) = Lan::new(&["a", "b", "c", "w"]) else { return };
    prerequisites::require_programs(&["restic"]);
    let [a, b, c, w] = &lan.hosts[..] else { unreachable!() };
    let file = |name: &str| lan.directory.path().join(name).display().to_string();
    std::fs::write(file("password"), "a password").unwrap();
    std::fs::write(file("encryption.yaml"), ENCRYPTION).unwrap();
    let (repository, password) = (file("repository"), format!("--password-file={}", file("password")));
    let with_backups = |host: &Host, words: &str| {
        let words = Vec::from_iter(words.split(' '));
        host.corten(&words[..2], &[&words[2..], &["--from", &repository, &password]].concat())
    };

    step("three servers and a worker run a database");
    a.found(&["--encryption-provider-config", &file("encryption.yaml")]);
    w.run(&["nft", "-f", "-"], NAT).ok();
    w.join(&a.token(&[])).ok();
    for server in [b, c] {
        server.join(&a.token(&["--control-plane"])).ok();
    }
    a.until_servers("a:voter b:voter c:voter");
    eventually("the shop exists", || a.kubectl(&["apply", "-f", "-"], SHOP).done());
    exec(a, "notes", "echo written >/notes/file");
    a.corten(&["user", "add"], &["maria", "--role=view"]).ok();
    let number = acknowledged(a);

    step("a move is reported in its last pass, and a second command makes it lose no data");
    a.kubectl(&["apply", "-f", "-"], SLOW_TO_STOP).ok();
    exec(a, "db-0", "test -e /data/slow");
    let mut command = a.command(CORTEN, &["volume", "move"], &["shop/data", "--to", "c"]);
    let first = BackgroundProcess::start(&mut command);
    let until_in_shop = |what: &str, expected: &str| {
        let words = Vec::from_iter(["get", "-n", "shop"].into_iter().chain(what.split(' ')));
        eventually(what, || a.kubectl(&words, "").is(expected))
    };
    until_in_shop("pvc/data -o jsonpath={.status.phase}", "Lost");
    until_in_shop("pods -l app=slow -o jsonpath={..deletionGracePeriodSeconds}", "600");
    b.kubectl(&["delete", "-n", "shop", "replicaset/slow"], "").ok();
    b.corten(&["why"], &["-n", "shop", "pvc/data"]).has(&["corten volume move shop/data --to c"]);
    b.corten(&["status"], &[]).has(&["are stopped until its move from w to c is finished"]);
    b.corten(&["volume", "ls"], &[]).ok().has(&["Moving"]);
    with_backups(a, "volume move shop/log --to c").fails().has(&["another move in namespace shop"]);
    with_backups(b, "volume move shop/data --to c").fails().has(&["the volume stays on w"]);
    exec(a, "db-0", "touch /data/release");
    assert!(!eventually("it has ended", || first.ended()).success());
    check_database(a, "w", number);
    until_in_shop("pods -l app=slow -o name", "");
    with_backups(b, "volume move shop/data --to w").ok().has(&["cancelled the move to c"]);
    assert_eq!([w, c].map(volumes_of), [2, 0]);

    step("a move takes all volumes of the pod, and continues after a cut");
    let cut_off = BackgroundProcess::start(&mut command);
    cut_off.until("the last pass begins", |output| output.contains("stopping the pods"));
    cut_off.signal(Signal::SIGKILL);
    eventually("it has ended", || cut_off.ended());
    b.corten(&["volume", "move"], &["shop/data", "--to", "c"]).ok().has(&["shop/data is on c"]);
    check_database(a, "c", number);
    assert_eq!([w, c].map(volumes_of), [0, 2]);
    a.kubectl(&["describe", "-n", "shop", "pvc/data"], "").ok().has(&["VolumeMoving"]);
    with_backups(a, "volume move shop/data --to nowhere").fails().has(&["there is no node nowhere"]);
    let number = acknowledged(a);
    let back =
        BackgroundProcess::start(&mut a.command(CORTEN, &["volume", "move"], &["shop/log", "--to", "w"]));
    let output = back.until("the last pass begins", |output| output.contains("stopping the pods"));
    assert!(output.contains("shop/data") && output.contains("restarts shop/db-0"), "{output}");
    back.signal(Signal::SIGHUP);
    assert!(eventually("it outlasts its terminal", || back.ended()).success(), "{}", back.err());
    check_database(a, "w", number);
    assert_eq!([w, c].map(volumes_of), [2, 0]);

    step("a backup under load has the volumes of all nodes");
    let number = acknowledged(a);
    with_backups(a, "backup create").ok().has(&["froze shop/db-0", "from w", "from b", "saved backup"]);
    run(
        Command::new("restic").args(["--no-cache", "check", "--read-data", "--repo", &repository, &password]),
        "",
    )
    .ok();
    std::fs::rename(&repository, file("unmounted")).unwrap();
    with_backups(b, "backup create --scheduled").fails().has(&["mount its disk"]);
    assert!(!std::fs::exists(&repository).unwrap());
    std::fs::rename(file("unmounted"), &repository).unwrap();
    with_backups(a, "volume move shop/data --to a --from-backup").fails().has(&["node w still has"]);

    step("a namespace comes back into the running cluster");
    a.kubectl(&["delete", "namespace", "shop", "--wait=false"], "").ok();
    eventually("it is gone", || a.kubectl(&["get", "namespace", "shop", "--ignore-not-found"], "").is(""));
    with_backups(c, "backup restore --namespace none").fails().has(&["has no namespace"]);
    with_backups(c, "backup restore --namespace shop").ok().has(&["restored shop/data", "on w"]);
    check_database(a, "w", number);
    assert_eq!(exec(a, "notes", "cat /notes/file").trim(), "written");
    exec(a, "db-0", "test -e /data/hooked");
    // The volume has another name than in the only backup, and is found there all the same.
    with_backups(a, "volume move shop/data --to a --from-backup").fails().has(&["node w still has"]);

    step("the servers are lost, and the worker keeps its newer data");
    let number = acknowledged(a);
    let saved = with_backups(a, "backup create").ok().out;
    let id = &saved.split_once("saved backup ").unwrap().1[..8];
    std::fs::copy(a.dir.join("admin.conf"), file("old.conf")).unwrap();
    exec(a, "db-0", "touch /data/newer");
    with_backups(a, "volume move shop/notes --to w --existing").fails().has(&["w has no copy of shop/notes"]);
    with_backups(a, "volume move shop/notes --to w").ok();
    exec(a, "notes", "touch /notes/newer");
    destroy(&[a, b, c]);
    let restored = with_backups(a, "backup restore --node-timeout=2m").fails();
    restored.has(&["corten volume move shop/notes --to w --existing"]).has(&[
        "maria",
        "w has survived",
        "b is lost",
        "rotate them again",
    ]);
    a.corten(&["status"], &[]).has(&[id]);
    a.kubectl(&["get", "nodes", "--kubeconfig", &file("old.conf")], "").ok();
    exec(a, "db-0", "test -e /data/newer");
    assert_eq!(exec(a, "notes", "cat /notes/file").trim(), "written");
    assert_eq!(volumes_of(a), 1);
    exec(a, "notes", "test ! -e /notes/newer");
    for _ in 0..2 {
        with_backups(a, "volume move shop/notes --to w --existing").ok().has(&["shop/notes is on w"]);
    }
    exec(a, "notes", "test -e /notes/newer");
    assert_eq!([a, w].map(volumes_of), [1, 3]);

    step("the worker is lost too, and its volumes come from the backup");
    destroy(&[w]);
    let not_ready = r#"{"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}"#;
    a.kubectl(&["patch", "node", "w", "--subresource=status", "-p", not_ready], "").ok();
    with_backups(a, "volume move shop/data --to a --from-backup").ok().has(&["shop/data is on a"]);
    check_database(a, "a", number);

    step("every machine is lost, and one command on another brings all back");
    destroy(&[a]);
    with_backups(c, "backup restore --node-timeout=1s").ok().has(&["w is lost", "restored backup"]);
    let found = check_database(c, "a", number);
    assert_eq!(exec(c, "notes", "cat /notes/file").trim(), "written");
    eventually("it takes writes", || if acknowledged(c) > found { Ok(()) } else { Err("none") });
}
