//! Tests a running cluster: certificate renewal, kubeconfigs, progress messages, pods that terminated before
//! a stop, and sysctls.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::process::Command;
use std::sync::Arc;

use nix::sys::signal::Signal;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};

use super::cluster::{BackgroundProcess, CORTEN, Cluster, IMAGE, eventually, free_port, run, step};
use super::stalls::StallDetector;

/// The certificate that the API server presents to a new connection. It is an error if it is not valid now.
fn served(c: &Cluster) -> std::io::Result<Vec<u8>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(c.dir.join("pki/ca.crt")).unwrap()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(tls::provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::from(std::net::IpAddr::from(Ipv4Addr::LOCALHOST));
    let mut connection = ClientConnection::new(Arc::new(config), name).unwrap();
    let mut stream = TcpStream::connect(SocketAddr::from((Ipv4Addr::LOCALHOST, c.port))).unwrap();
    while connection.is_handshaking() {
        connection.complete_io(&mut stream)?;
    }
    Ok(connection.peer_certificates().unwrap()[0].to_vec())
}

#[test]
fn certificates() {
    let place = tempfile::tempdir().unwrap();
    let kubeconfig = place.path().join("config");
    let flag = format!("--write-kubeconfig={}", kubeconfig.display());
    let Some(c) = Cluster::with(&[&flag, "--certificate-validity-period=30s"]) else { return };
    let stalls = StallDetector::start();
    step("the kubeconfig where it was asked for");
    let read = || std::fs::read_to_string(&kubeconfig).unwrap();
    let first = read();
    assert_eq!(std::fs::metadata(&kubeconfig).unwrap().permissions().mode() & 0o777, 0o600);
    let with = ["--kubeconfig", kubeconfig.to_str().unwrap()];
    let admin = |args: &[&str]| {
        let args = [&with[..], args].concat();
        stalls.assert_ok("the kubeconfig works", || c.kubectl(&args).done())
    };
    admin(&["auth", "can-i", "*", "*"]).has(&["yes"]);
    stalls.assert_prints(with[1], || c.corten(&["status"], &[]));
    admin(&["run", "p", "--image=e2e.local/busybox:1", "--", "sh", "-c", "echo here; exec sleep 100000"]);
    // The certificate that kubectl has read may expire while it waits.
    eventually("the pod is ready", || c.kubectl(&["wait", "pod/p", "--for=condition=Ready"]).done());

    step("three certificates one after the other, each valid, in one process");
    let pid = c.pid();
    let mut seen = BTreeSet::new();
    eventually("three certificates were served", || {
        seen.insert(stalls.assert_ok("the API server's certificate is valid", || served(&c)));
        // The kubelet and the API server renew theirs too, and trust each other throughout.
        admin(&["logs", "p"]).has(&["here"]);
        if seen.len() < 3 { Err(format!("{} so far", seen.len())) } else { Ok(()) }
    });
    assert_eq!(c.pid(), pid);
    step("the kubeconfigs were rewritten, and the first one has expired");
    let now = read();
    assert_ne!(first, now);
    assert_eq!(std::fs::read_to_string(c.kubeconfig()).unwrap().lines().count(), now.lines().count());
    admin(&["get", "nodes"]);
    let old = place.path().join("old");
    std::fs::write(&old, first).unwrap();
    eventually("the first certificate is refused", || {
        let output = c.kubectl(&["--kubeconfig", old.to_str().unwrap(), "get", "nodes"]);
        if output.code == 0 { Err(output) } else { Ok(output) }
    });
    admin(&["exec", "p", "--", "echo", "still", "here"]).has(&["still here"]);

    step("longer ones again");
    c.corten(&["down"], &[]).ok();
    std::fs::remove_file(&kubeconfig).unwrap();
    let port = c.port.to_string();
    c.corten(&["up"], &["--secure-port", &port, "--detach", "--certificate-validity-period=8760h"]).ok();
    admin(&["get", "nodes"]);
    c.corten(&["up"], &["--cluster-domain=other.example"]).fails().has(&["is already running"]);
    c.corten(&["down"], &[]).ok();
    c.corten(&["up"], &["--cluster-domain=other.example"])
        .fails()
        .has(&["--cluster-domain is cluster.local in this cluster and cannot become other.example"]);
    for (period, words) in
        [("1s", "between 15s and"), ("99999h", "between 15s and"), ("soon", "invalid value")]
    {
        c.corten(&["up"], &["--certificate-validity-period", period]).fails().has(&[words]);
    }
}

/// A container runtime that accepts connections and never responds.
#[test]
fn waits() {
    let Some(c) = Cluster::prepare(&[]) else { return };
    let socket = c.home.join("silent.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let endpoint = format!("unix://{}", socket.display());
    let mut up = Command::new(CORTEN);
    up.args(["up", "--data-dir"]).arg(&c.dir).args(["--secure-port", &free_port().to_string()]);
    up.args(["--container-runtime-endpoint", &endpoint]);
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        step(&format!("up says what it waits for, and {signal} ends it"));
        let up = BackgroundProcess::start(&mut up);
        up.until("it says what it waits for", |out| {
            out.contains("still waiting for node") && out.contains("to be Ready: container runtime")
        });
        up.signal(signal);
        let out = up.until("it stops", |out| out.contains("stopped"));
        assert!(!out.contains("ready after"), "{out}");
        eventually("it ends", || up.ended());
    }
    step("so does one that waits for a process of its own");
    up.arg("--detach");
    let up = BackgroundProcess::start(&mut up);
    up.until("it says what it waits for", |out| out.contains("still waiting for node"));
    up.signal(Signal::SIGINT);
    eventually("it ends", || up.ended());
    c.corten(&["status"], &[]).fails().has(&["stopped"]);
    drop(listener);
}

#[test]
fn a_start_waits_for_iptables_but_not_for_ever() {
    let Some(c) = Cluster::prepare(&[]) else { return };
    let hanging = c.home.join("iptables");
    std::fs::write(&hanging, "#!/bin/sh\nexec sleep 600\n").unwrap();
    std::fs::set_permissions(&hanging, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut up = Command::new(CORTEN);
    up.args(["up", "--detach", "--data-dir"]).arg(&c.dir).args(["--secure-port", &c.port.to_string()]);
    let output = run(up.env("PATH", &c.home), "").ok();
    let at = |words: &str| output.out.find(words).unwrap_or_else(|| panic!("no {words:?} in {output}"));
    assert!(at("still waiting for iptables") < at("kubelet, proxy and DNS"), "{output}");
    let log = std::fs::read_to_string(c.dir.join("logs/corten.log")).unwrap();
    assert!(log.contains("iptables does not respond"), "{log}");
}

const ENDED: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: done}
spec:
  restartPolicy: Never
  containers: [{name: c, image: "e2e.local/busybox:1", command: [sh, -c, "echo said > /dev/termination-log"]}]
---
apiVersion: v1
kind: Pod
metadata: {name: failed}
spec:
  restartPolicy: Never
  containers:
  - {name: a, image: "e2e.local/busybox:1", command: [sh, -c, "exit 4"]}
  - {name: b, image: "e2e.local/busybox:1", command: [sh, -c, "exit 0"]}
---
apiVersion: v1
kind: Pod
metadata: {name: startless}
spec:
  restartPolicy: Never
  containers: [{name: c, image: "e2e.local/busybox:1", command: [/no/such/program]}]
---
apiVersion: v1
kind: Pod
metadata: {name: half}
spec:
  restartPolicy: Never
  containers:
  - {name: a, image: "e2e.local/busybox:1", command: [/no/such/program]}
  - {name: b, image: "e2e.local/busybox:1", command: [sh, -c, "exit 0"]}
---
apiVersion: v1
kind: Pod
metadata: {name: uninitialized}
spec:
  restartPolicy: Never
  initContainers: [{name: i, image: "e2e.local/busybox:1", command: [sh, -c, "exit 3"]}]
  containers: [{name: c, image: "e2e.local/busybox:1"}]
---
apiVersion: v1
kind: Pod
metadata: {name: late}
spec:
  restartPolicy: Never
  activeDeadlineSeconds: 1
  terminationGracePeriodSeconds: 0
  containers: [{name: c, image: "e2e.local/busybox:1", command: [sleep, "100000"]}]
---
apiVersion: v1
kind: Pod
metadata: {name: running}
spec:
  restartPolicy: Never
  containers:
  - {name: a, image: "e2e.local/busybox:1", command: [/no/such/program]}
  - {name: b, image: "e2e.local/busybox:1", command: [sleep, "100000"]}
"#;

/// Terminated pods keep their last observed status in the API, even after their containers are gone.
#[test]
fn ended() {
    let Some(c) = Cluster::with(&["--allowed-unsafe-sysctls=net.core.somaxconn,kernel.shm*"]) else { return };
    c.apply(ENDED);
    for (pod, phase) in [
        ("done", "Succeeded"),
        ("failed", "Failed"),
        ("startless", "Failed"),
        ("half", "Failed"),
        ("uninitialized", "Failed"),
        ("late", "Failed"),
        ("running", "Running"),
    ] {
        c.until_field("default", &format!("pod/{pod}"), "{.status.phase}", phase);
    }
    let status = || {
        let path = "jsonpath={range .items[*]}{.metadata.name} {.status}{\"\\n\"}{end}";
        c.kubectl(&["get", "pods", "-o", path]).ok().out
    };
    let before = eventually("nothing changes any more", || {
        let first = status();
        std::thread::sleep(std::time::Duration::from_secs(3));
        let second = status();
        if first == second { Ok(first) } else { Err(second) }
    });
    assert!(before.contains("StartError") && before.contains("said"), "{before}");
    assert!(!before.contains("ContainerStatusUnknown"), "{before}");
    step("down and up: the containers are gone, what is known of them is not");
    c.corten(&["down"], &[]).ok();
    c.up().ok();
    c.kubectl(&["run", "after", "--image=e2e.local/busybox:1", "--restart=Never", "--", "true"]).ok();
    c.until_field("default", "pod/after", "{.status.phase}", "Succeeded");
    c.kubectl(&["delete", "pod", "after"]).ok();
    let after = status();
    for (before, after) in before.lines().zip(after.lines()).filter(|(line, _)| !line.starts_with("running "))
    {
        assert_eq!(before, after);
    }
    step("what ran is lost, as upstream says it; what had ended beside it stays what it was");
    let path = "{.status.phase} {range .status.containerStatuses[*]}{.name} {.state.terminated.reason} \
                {.state.terminated.exitCode} {end}";
    let expect = "Failed a StartError 128 b ContainerStatusUnknown 137";
    c.until_field("default", "pod/running", path, expect);

    unsafe_sysctls_are_set_only_where_they_are_allowed(&c);
}

const WEBHOOK: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: down}
webhooks:
- name: down.example.com
  sideEffects: None
  admissionReviewVersions: [v1]
  clientConfig: {service: {namespace: default, name: none}}
  rules: [{operations: ["*"], apiGroups: ["*"], apiVersions: ["*"], resources: ["*/*"]}]
"#;

#[test]
fn a_webhook_that_is_down_does_not_block_a_start() {
    let Some(c) = Cluster::start() else { return };
    let dns = |verb: &str| c.kubectl(&[verb, "--namespace=kube-system", "service/kube-dns"]).done();
    eventually("the Service of the DNS is there, and goes", || dns("delete"));
    c.apply(WEBHOOK);
    c.corten(&["down"], &[]).ok();
    // Heartbeats have whole seconds, so one from the same second would pass for the next run's.
    std::thread::sleep(std::time::Duration::from_secs(1));
    c.up().ok().has(&["error: node status", "creating the Service kube-system/kube-dns", "running after"]);
    c.kubectl(&["delete", "validatingwebhookconfiguration/down"]).ok();
    eventually("the Service is back", || dns("get"));
    eventually("the problems are gone", || c.corten(&["check"], &[]).done());
}

fn unsafe_sysctls_are_set_only_where_they_are_allowed(c: &Cluster) {
    step("unsafe sysctls are set only where they are allowed");
    for (pod, sysctl) in [("allowed", "net.core.somaxconn"), ("forbidden", "kernel.msgmax")] {
        c.apply(&format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {pod}}}\nspec:\n  terminationGracePeriodSeconds: 0\n  \
             securityContext: {{sysctls: [{{name: {sysctl}, value: '777'}}]}}\n  \
             containers: [{{name: c, image: '{IMAGE}', command: [sleep, '100000']}}]\n"
        ));
    }
    c.until_field("default", "pod/forbidden", "{.status.reason}", "SysctlForbidden");
    c.until_field("default", "pod/allowed", "{.status.phase}", "Running");
    c.sh("default", "allowed", "cat /proc/sys/net/core/somaxconn").ok().has(&["777"]);
}
