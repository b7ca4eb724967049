//! An idle cluster leaves its disks alone.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use crate::cluster::{IMAGE, eventually, run, step};
use crate::lan::{Host, Lan};

/// Each Lease is renewed in this time, and each loop of the kubelet runs. Unit tests cover the longer periods.
const QUIET_TIME: Duration = Duration::from_secs(12);

const APPLICATION: &str = r#"
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: web
        image: IMAGE
        command: [sh, -c, "exec httpd -f -p 8080 -h /settings"]
        readinessProbe: {httpGet: {path: /page, port: 8080}, periodSeconds: 2, timeoutSeconds: 30}
        livenessProbe: {exec: {command: [sh, -c, "echo probed >> /dev/shm/probes"]}, periodSeconds: 2, timeoutSeconds: 30}
        volumeMounts: [{name: settings, mountPath: /settings}]
      volumes: [{name: settings, configMap: {name: web}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web}
data: {page: hello}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 8080}]}
"#;

/// Each file with the time of its last change. A directory's shows the files that came and went.
fn files(host: &Host) -> BTreeSet<String> {
    let listing = run(Command::new("find").arg(&host.dir).args(["-xdev", "-printf", "%p %C@\\n"]), "");
    listing.out.lines().map(str::to_owned).collect()
}

#[test]
fn an_idle_server_and_worker_change_no_file() {
    let Some(lan) = Lan::new(&["server", "worker"]) else { return };
    let (server, worker) = (&lan.hosts[0], &lan.hosts[1]);
    step("two nodes with probed pods, one with crun and one with runc");
    server.found(&[]);
    worker.join(&[server.token(&[]), vec!["--default-runtime=runc".to_owned()]].concat()).ok();
    server.kubectl(&["apply", "-f", "-"], &APPLICATION.replace("IMAGE", IMAGE)).ok();
    let get = |args: &[&str]| server.kubectl(&[&["get"], args].concat(), "").ok().out;
    eventually("both pods are ready", || {
        let ready = get(&["daemonset/web", "-o=jsonpath={.status.numberReady}"]);
        if ready == "2" { Ok(()) } else { Err(ready) }
    });
    // Servers with one host name must not take turns at writing one Lease.
    assert_ne!(get(&["leases", "-n=kube-system", "-l=kubernetes.io/hostname=server", "-o=name"]), "");
    let pods = get(&["pods", "-o=name"]);
    let activity = || {
        let probes = |pod| server.kubectl(&["exec", pod, "--", "sh", "-c", "cat /dev/shm/probes"], "").out;
        let renewals = get(&["leases", "-n=kube-node-lease", "-o=jsonpath={.items[*].spec.renewTime}"]);
        Vec::from_iter(pods.lines().map(probes).chain(renewals.split(' ').map(str::to_owned)))
    };

    step("no file changes, once the start's own changes are saved");
    let at_start = activity();
    eventually("the disks are left alone", || {
        let before = [server, worker].map(files);
        assert!(before.iter().all(|files| files.iter().any(|file| file.contains("/logs/corten.log "))));
        std::thread::sleep(QUIET_TIME);
        let after = [server, worker].map(files);
        let changed = Vec::from_iter(after.iter().zip(&before).flat_map(|(now, then)| now.difference(then)));
        if changed.is_empty() { Ok(()) } else { Err(format!("{changed:#?}")) }
    });
    let at_end = activity();
    assert_eq!(at_end.len(), 4);
    assert!(at_start.iter().zip(&at_end).all(|(then, now)| then != now), "{at_start:?} {at_end:?}");
}
