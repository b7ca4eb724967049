//! Tests a node that boots after a power cut, while the first server does not run.

use std::fs;

use super::cluster::{IMAGE, busybox_archive, eventually, step};
use super::isolated_machine::{IsolatedMachine, Switch};

/// Only `client` may connect to `web`.
const OBJECTS: &str = r#"
{apiVersion: v1, kind: ConfigMap, metadata: {name: page}, data: {index.html: reached}}
---
{apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {key: hidden}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 8080, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{podSelector: {matchLabels: {app: client}}}, {ipBlock: {cidr: 192.168.77.0/24}}]}]
"#;

/// Each pod serves its page, and keeps writing what it gets from `web` to a file of the machine.
const WORKLOAD: &str = r#"
---
apiVersion: apps/v1
kind: KIND
metadata: {name: NAME}
spec:
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      nodeSelector: {kubernetes.io/hostname: node-2}
      terminationGracePeriodSeconds: 0
      containers:
      - name: c
        image: IMAGE
        command:
        - sh
        - -c
        - |
          httpd -p 8080 -h /www; hostname -i >> /run/out/NAME.starts
          while :; do
            curl -sf --max-time 1 http://web:8080/ > /tmp/got || echo "failed with $?" > /tmp/got
            cp /tmp/got /run/out/NAME; sleep 1
          done
        readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
        volumeMounts: [{name: page, mountPath: /www}, {name: out, mountPath: /run/out}, {name: own, mountPath: /own}]
      volumes:
      - {name: page, configMap: {name: page}}
      - {name: out, hostPath: {path: /run/out, type: DirectoryOrCreate}}
      - {name: own, VOLUME}
"#;

const STATE: &str = "/var/lib/corten/corten.state/saved-state.jsonl";

fn add_image(machine: &IsolatedMachine) {
    busybox_archive(IMAGE, &machine.path("busybox.tar"));
    machine
        .sh("rm -rf /etc/corten; mkdir -p /var/lib/corten/images; mv busybox.tar /var/lib/corten/images")
        .ok();
}

#[test]
fn a_worker_that_boots_without_its_server_runs_what_it_safely_can() {
    boot_without_first_server("", "max-pods: 50");
}

#[test]
fn a_server_that_boots_without_a_majority_runs_what_it_safely_can() {
    boot_without_first_server("--control-plane", "snapshot-retention: 7");
}

/// `role` is a flag of `corten token create`, and `config` the configuration file of the node that joins.
fn boot_without_first_server(role: &str, config: &str) {
    let Some(switch) = Switch::new().filter(|_| prerequisites::has_builtin_store()) else { return };
    let [server, node] = [1, 2].map(|number| switch.boot(number));
    let kubectl =
        |words: &str| server.sh(&format!("KUBECONFIG=/var/lib/corten/admin.conf corten kubectl {words}"));
    let until = |machine: &IsolatedMachine, script: &str, expected: &str| {
        eventually(&format!("`{script}` prints {expected}"), || machine.sh(script).is(expected));
    };
    add_image(&server);
    add_image(&node);
    server.sh("corten up --detach").ok();
    node.sh(&format!("mkdir /etc/corten; echo '{config}' > /etc/corten/config.yaml")).ok();
    server.sh(&format!("test ! -e {STATE}")).ok();
    let join = server.sh(&format!("corten token create {role}")).ok().out;
    node.sh(&format!("corten {} --detach", join.split_once("corten ").unwrap().1.trim())).ok();
    let workloads = [
        ("Deployment", "web", "persistentVolumeClaim: {claimName: data}"),
        ("DaemonSet", "client", "emptyDir: {}"),
        ("Deployment", "outsider", "emptyDir: {}"),
        ("Deployment", "with-secret", "secret: {secretName: key}"),
        ("StatefulSet", "database", "emptyDir: {}"),
    ];
    let workloads = workloads.map(|(kind, name, volume)| {
        WORKLOAD.replace("KIND", kind).replace("NAME", name).replace("IMAGE", IMAGE).replace("VOLUME", volume)
    });
    fs::write(server.path("all.yaml"), OBJECTS.to_owned() + &workloads.concat()).unwrap();
    kubectl("apply -f all.yaml").ok();
    until(&node, "ls /run/out/*.starts | wc -l", "5");
    until(&node, "cat /run/out/client", "reached");
    kubectl("wait pod --all --for=condition=Ready --timeout=110s").ok();
    kubectl("exec database-0 -- touch /own/kept").ok();
    // Changes of a policy are saved with all earlier ones.
    kubectl("label networkpolicy web last=change").ok();
    until(&node, &format!("grep -c '\"last\":\"change\"' {STATE}"), "1");
    let starts = "cd /run/out; cat client.starts outsider.starts web.starts";
    let addresses = node.sh(starts).ok().out;
    let state = node.sh(&format!("cat {STATE}")).ok().out;
    // The key of a watched Secret, and the value of `key` in base64.
    assert!(!state.contains("/secrets?") && !state.contains("aGlkZGVu"), "{state}");

    step("after the boot the replicas have their addresses, Services, names and policies");
    server.sh("corten stop").ok();
    let node = switch.cut_power_and_boot(node, 2);
    node.sh("corten up --detach").ok().has(&["runs from its saved state"]);
    until(&node, "cat /run/out/client", "reached");
    until(&node, "cat /run/out/outsider", "failed with 28");
    until(&node, "curl -s --max-time 2 http://192.168.77.2:30080/", "reached");
    until(&node, starts, addresses.trim());
    node.sh("ls /run/out/*.starts | wc -l").is("3").unwrap();
    node.sh("corten status").has(&["runs from its saved state"]);

    step("with the server the other pods start, and the restored ones go on and get their tokens");
    server.sh("corten up --detach").ok();
    until(&node, "ls /run/out/*.starts | wc -l", "5");
    eventually("web has a token", || {
        kubectl("exec deployment/web -- test -s /var/run/secrets/kubernetes.io/serviceaccount/token").done()
    });
    eventually("the emptyDir is kept", || kubectl("exec database-0 -- test -e /own/kept").done());
    node.sh(starts).is(addresses.trim()).unwrap();
    assert!(!node.sh("corten status").out.contains("saved state"));

    step("a pod that was deleted meanwhile is stopped");
    node.sh("corten stop").ok();
    kubectl("delete daemonset client").ok();
    kubectl("delete pod --selector app=client --force --ignore-not-found").ok();
    server.sh("corten stop").ok();
    let node = switch.cut_power_and_boot(node, 2);
    node.sh("corten up --detach").ok();
    until(&node, "cat /run/out/client", "reached");
    server.sh("corten up --detach").ok();
    until(&node, "pgrep -fc 'out/client[.]starts' || true", "0");

    node.sh(&format!("corten down --grace-period 0; test ! -e {STATE}")).ok();
}
