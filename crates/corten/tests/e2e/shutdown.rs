//! Graceful node shutdown, against a fake logind on a private bus.

use std::io::{ErrorKind, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};

use futures::StreamExt as _;

use super::cluster::{
    BackgroundProcess, CORTEN, Cluster, IMAGE, container_processes, eventually, free_port, run, step,
};

const SERVICE: &str = "org.freedesktop.login1";

struct FakeLogind {
    address: String,
    connection: zbus::Connection,
    /// The other ends of the inhibitor locks.
    locks: Arc<Mutex<Vec<UnixStream>>>,
    runtime: tokio::runtime::Runtime,
    _bus: BackgroundProcess,
}

impl FakeLogind {
    fn start(dir: &Path) -> FakeLogind {
        let (address, config) = (format!("unix:path={}/bus", dir.display()), dir.join("bus.conf"));
        let policy = r#"<allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/>"#;
        let text = format!(
            r#"<busconfig><listen>{address}</listen><policy context="default">{policy}</policy></busconfig>"#
        );
        std::fs::write(&config, text).unwrap();
        let bus = BackgroundProcess::start(
            Command::new("dbus-daemon").arg("--print-address").arg("--config-file").arg(config),
        );
        bus.until("the bus listens", |out| !out.is_empty());
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let locks = Arc::new(Mutex::new(Vec::new()));
        let connection = runtime.block_on(async {
            let connection = zbus::connection::Builder::address(address.as_str()).build().await.unwrap();
            tokio::spawn(serve(connection.clone(), zbus::MessageStream::from(&connection), locks.clone()));
            let bus = Some("org.freedesktop.DBus");
            connection
                .call_method(bus, "/org/freedesktop/DBus", bus, "RequestName", &(SERVICE, 0u32))
                .await
                .unwrap();
            connection
        });
        FakeLogind { address, connection, locks, runtime, _bus: bus }
    }

    fn prepare_for_shutdown(&self, begins: bool) {
        let (path, interface) = ("/org/freedesktop/login1", "org.freedesktop.login1.Manager");
        let signal =
            self.connection.emit_signal(None::<&str>, path, interface, "PrepareForShutdown", &begins);
        self.runtime.block_on(signal).unwrap();
    }

    #[track_caller]
    fn until_locks(&self, expect: usize) {
        eventually(&format!("{expect} inhibitor locks are held"), || {
            let mut locks = self.locks.lock().unwrap();
            locks.retain_mut(|lock| lock.read(&mut [0]).is_err_and(|e| e.kind() == ErrorKind::WouldBlock));
            if locks.len() == expect { Ok(()) } else { Err(locks.len()) }
        });
    }
}

async fn serve(
    connection: zbus::Connection,
    mut calls: zbus::MessageStream,
    locks: Arc<Mutex<Vec<UnixStream>>>,
) {
    while let Some(Ok(call)) = calls.next().await {
        let header = call.header();
        match header.member().map(|member| member.as_str()) {
            // InhibitDelayMaxUSec: an hour, so that no drop-in is written.
            Some("Get") => connection.reply(&header, &zbus::Variant::from(3_600_000_000u64)).await.unwrap(),
            Some("Inhibit") => {
                let (kept, lock) = UnixStream::pair().unwrap();
                kept.set_nonblocking(true).unwrap();
                locks.lock().unwrap().push(kept);
                connection.reply(&header, &zbus::OwnedFd::from(OwnedFd::from(lock))).await.unwrap();
            }
            _ => {}
        }
    }
}

/// Its hook and its handler of SIGTERM write to `journal`. `on_term` follows the handler.
fn pod(c: &Cluster, name: &str, node: &str, on_term: &str, more: &str) -> String {
    let home = c.home.display();
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  nodeName: {node}
  automountServiceAccountToken: false
  volumes: [{{name: out, hostPath: {{path: {home}}}}}]
  {more}
  containers:
  - name: c
    image: {IMAGE}
    command: [sh, -c, 'trap \"echo {name}-term >>/out/journal; {on_term}\" TERM; touch /up; while :; do sleep 0.2; done']
    readinessProbe: {{exec: {{command: [test, -e, /up]}}, periodSeconds: 2, timeoutSeconds: 30}}
    lifecycle: {{preStop: {{exec: {{command: [sh, -c, 'echo {name}-hook >>/out/journal']}}}}}}
    volumeMounts: [{{name: out, mountPath: /out}}]
"
    )
}

/// `corten kubelet` as the node `second`, beside the cluster's own and on its runtime.
fn second_kubelet(c: &Cluster, logind: &FakeLogind) -> BackgroundProcess {
    let (home, dir) = (c.home.display(), c.dir.display());
    let settings: serde_json::Value =
        serde_json::from_slice(&std::fs::read(c.dir.join("cluster.json")).unwrap()).unwrap();
    let id = settings["id"].as_str().unwrap();
    let config = format!(
        "apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix://{dir}/corten.runtime/cri.sock
cgroupRoot: /corten-{id}/second
podLogsDir: {home}/logs
address: 127.0.0.1
port: {}
healthzPort: 0
evictionHard: {{}}
imageGCHighThresholdPercent: 100
shutdownGracePeriod: 30s
",
        free_port()
    );
    std::fs::write(c.home.join("kubelet.yaml"), config).unwrap();
    // Its links in /var/log/containers stay in a mount namespace.
    BackgroundProcess::start(
        Command::new("unshare")
            .args(["-m", "sh", "-c", "mount -t tmpfs none /var/log && exec \"$@\"", "sh", CORTEN, "kubelet"])
            // Of the other family, so that the first node adds no route to it.
            .args(["--hostname-override=second", "--node-ip=::1"])
            .args([format!("--config={home}/kubelet.yaml"), format!("--kubeconfig={dir}/admin.conf")])
            .args([format!("--root-dir={home}/kubelet"), format!("--cert-dir={home}/pki")])
            .arg("--register-with-taints=second:NoSchedule")
            .env("DBUS_SYSTEM_BUS_ADDRESS", &logind.address),
    )
}

const READY: &str = "{.status.conditions[?(@.type==\"Ready\")].status}";

#[test]
fn pods_stop_before_a_shutdown_and_resume_when_it_is_cancelled() {
    let Some(c) = Cluster::prepare(&[]) else { return };
    prerequisites::require_programs(&["dbus-daemon"]);
    let logind = FakeLogind::start(&c.home);
    let mut up = Command::new(CORTEN);
    up.args(["up", "--detach", "--node-name=first", "--cgroup-driver=cgroupfs"]);
    up.arg(format!("--secure-port={}", c.port)).arg("--data-dir").arg(&c.dir);
    run(up.env("DBUS_SYSTEM_BUS_ADDRESS", &logind.address), "").ok();
    let _second = second_kubelet(&c, &logind);
    logind.until_locks(2);
    let pods = [
        ("bare", "first", "sleep 1; exit 0", ""),
        ("deaf", "first", "true", "terminationGracePeriodSeconds: 8"),
        ("critical", "first", "exit 0", "priorityClassName: system-cluster-critical"),
        ("once", "first", "exit 0", "restartPolicy: Never"),
        ("retry", "first", "exit 0", "restartPolicy: OnFailure"),
        ("upstream", "second", "exit 0", "hostNetwork: true"),
    ];
    c.apply(&pods.map(|(name, node, on_term, more)| pod(&c, name, node, on_term, more)).join("---\n"));
    let until_pod =
        |name: &str, path: &str, expect: &str| c.until_field("default", &format!("pod/{name}"), path, expect);
    for (name, ..) in pods {
        until_pod(name, READY, "True");
    }
    let ids = c.words("default", "pods", "{.items[*].status.containerStatuses[*].containerID}");

    step("the locks are released when hooks have run and no container is left");
    logind.prepare_for_shutdown(true);
    logind.until_locks(0);
    for id in &ids {
        assert_eq!(container_processes(id.trim_start_matches("corten://")), [0; 0], "{id}");
    }
    let journal = std::fs::read_to_string(c.home.join("journal")).unwrap();
    let line = |text: &str| journal.lines().position(|line| line == text).expect(text);
    for (name, node, ..) in pods {
        let term = line(&format!("{name}-term"));
        assert!(line(&format!("{name}-hook")) < term, "{journal}");
        assert!(name == "critical" || node == "second" || term < line("critical-hook"), "{journal}");
    }

    step("the nodes are not ready and admit no pod");
    for node in ["first", "second"] {
        let message = "{.status.conditions[?(@.type==\"Ready\")].message}";
        c.until_field("default", &format!("node/{node}"), message, "node is shutting down");
        c.apply(&pod(&c, &format!("late-{node}"), node, "exit 0", ""));
    }
    until_pod("late-second", "{.status.phase} {.status.reason}", "Failed NodeShutdown");
    until_pod("late-first", "{.status.phase}{.status.startTime}", "Pending");

    step("the pods of corten kubelet fail; of those of up, only one that is never restarted");
    let end = "{.status.phase} {.status.reason} {.status.conditions[?(@.type==\"DisruptionTarget\")].reason}";
    until_pod("upstream", end, "Failed Terminated TerminationByKubelet");
    until_pod("once", "{.status.phase}", "Failed");
    until_pod("bare", &format!("{{.status.phase}} {READY}"), "Running False");

    step("a cancelled shutdown resumes");
    logind.prepare_for_shutdown(false);
    logind.until_locks(2);
    for name in ["bare", "deaf", "critical", "retry"] {
        until_pod(name, &format!("{READY} {{.status.containerStatuses[0].restartCount}}"), "True 1");
    }
    until_pod("late-first", READY, "True");
    c.until_field("default", "node/first", READY, "True");
}
