//! What follows the panic of each task of each role, and the spans in the log.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cluster::{
    BackgroundProcess, CORTEN, Cluster, CommandOutput, eventually, free_port, run, step, stop,
};
use crate::lan::{FREE_ADDRESS, Host, Lan};
use crate::task_panics::{self, SOCKET_VARIABLE};

/// Starts the tasks that exist only for a pod, a probe or an Ingress.
const WEB: &str = r#"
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
        image: e2e.local/busybox:1
        command: [sh, -c, "echo up > /tmp/index.html; exec httpd -f -p 80 -h /tmp"]
        readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
"#;

/// It needs the controllers, the scheduler, a kubelet, the DNS and the proxy.
const JOB: &str = r#"
apiVersion: batch/v1
kind: Job
metadata: {name: fetch}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: fetch, image: "e2e.local/busybox:1", command: [curl, -fsS, --retry, "30", --retry-all-errors, --retry-delay, "1", "http://web"]}]
"#;

/// One fails in its controller, and one in the kubelet.
const BROKEN: &str = r#"
apiVersion: v1
kind: ReplicationController
metadata: {name: no-account}
spec:
  template:
    metadata: {labels: {app: no-account}}
    spec: {serviceAccountName: missing, containers: [{name: a, image: "e2e.local/busybox:1"}]}
---
apiVersion: v1
kind: Pod
metadata: {name: no-volume}
spec:
  nodeName: a
  volumes: [{name: settings, configMap: {name: missing}}]
  containers: [{name: a, image: "e2e.local/busybox:1", volumeMounts: [{name: settings, mountPath: /settings}]}]
"#;

/// A machine whose Corten runs in the foreground, where its exit status can be seen.
struct Machine<'a> {
    host: &'a Host,
    socket: PathBuf,
    process: BackgroundProcess,
}

impl Machine<'_> {
    fn start(host: &Host) -> Machine<'_> {
        let socket = host.dir.with_extension("sock");
        let mut command = host.command(CORTEN, &["up"], &[]);
        let process =
            BackgroundProcess::start(command.env(SOCKET_VARIABLE, &socket).env("CORTEN_LOG", "info"));
        process.until("it has started", |output| {
            output.contains("ready after") || output.contains("running after")
        });
        Machine { host, socket, process }
    }

    fn until_logged(&self, parts: &[&str]) {
        eventually(&format!("a log line has {parts:?}"), || {
            let log = self.process.err();
            if log.lines().any(|line| parts.iter().all(|part| line.contains(part))) {
                Ok(())
            } else {
                Err(log)
            }
        });
    }

    /// One task alone, and then the others at once. The long form gives each a start of its own.
    fn exits_for_each_vital_task(self) {
        let (host, names) = (self.host, task_panics::vital_tasks(&self.socket));
        let rounds = if prerequisites::is_full_run() {
            Vec::from_iter(names.chunks(1))
        } else {
            vec![&names[1..], &names[..1]]
        };
        let mut running = Some(self);
        for names in rounds {
            let Machine { socket, process, .. } = running.take().unwrap_or_else(|| Machine::start(host));
            task_panics::process_exits(&socket, names, || Ok((process.ended()?, process.err())));
        }
    }
}

/// The flags of a server that also runs the tasks of optional features. Nothing listens at the URLs.
fn optional_features(directory: &Path) -> Vec<String> {
    let webhook =
        "{apiVersion: v1, kind: Config, current-context: a, contexts: [{name: a, context: {cluster: a}}],
        clusters: [{name: a, cluster: {server: 'http://127.0.0.1:1'}}]}";
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None}]}";
    std::fs::write(directory.join("webhook"), webhook).unwrap();
    std::fs::write(directory.join("policy"), policy).unwrap();
    let directory = directory.display();
    vec![
        format!("--kube-apiserver-arg=audit-policy-file={directory}/policy"),
        format!("--kube-apiserver-arg=audit-log-path={directory}/audit.log"),
        format!("--kube-apiserver-arg=audit-webhook-config-file={directory}/webhook"),
        format!("--vip={FREE_ADDRESS}"),
        "--acme-email=admin@example.com".to_owned(),
        "--acme-server=https://127.0.0.1:1/directory".to_owned(),
    ]
}

/// Starts `corten cluster-dns` with the files and variables that it has in a pod.
fn start_cluster_dns(server: &Host, socket: &Path) -> BackgroundProcess {
    let binding = [
        "create",
        "clusterrolebinding",
        "dns",
        "--clusterrole=cluster-admin",
        "--serviceaccount=default:default",
    ];
    server.kubectl(&binding, "").ok();
    let token = server.kubectl(&["create", "token", "default"], "").ok().out;
    let ca = server
        .kubectl(&["get", "configmap", "kube-root-ca.crt", r"-o=jsonpath={.data.ca\.crt}"], "")
        .ok()
        .out;
    let script = r#"mount -t tmpfs tmpfs /run; account=/run/secrets/kubernetes.io/serviceaccount; mkdir -p $account
        printf %s "$1" >$account/token; printf %s "$2" >$account/ca.crt
        exec "$0" cluster-dns --address=127.0.0.1 --port=1053 --domain=cluster.local"#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", script, CORTEN, token.trim(), &ca]).env_clear();
    command.envs([("KUBERNETES_SERVICE_HOST", server.address.as_str()), ("KUBERNETES_SERVICE_PORT", "6443")]);
    command.env("PATH", std::env::var_os("PATH").unwrap());
    BackgroundProcess::start(command.env(SOCKET_VARIABLE, socket))
}

/// For the tests that have started a plugin: its vital tasks panic, and stop the cluster's process.
pub fn stops_when_tasks_panic(cluster: &Cluster, names: &[&str]) {
    step("the panic of a plugin's task stops the process");
    let (socket, program) = (cluster.task_socket(), PathBuf::from(format!("/proc/{}/exe", cluster.pid())));
    let vital = task_panics::vital_tasks(&socket);
    assert!(names.iter().all(|name| vital.iter().any(|task| task == name)), "{vital:?}");
    // The process may exit before it has closed the connection.
    let _ = task_panics::inject(&socket, names);
    eventually("the process exits", || if program.exists() { Err("it runs") } else { Ok(()) });
    let log = std::fs::read_to_string(cluster.dir.join("logs/corten.log")).unwrap();
    for name in names {
        assert!(log.contains(&format!("task {name} panicked: injected by a test")), "{name}: {log}");
    }
    cluster.up().ok();
}

#[test]
fn each_task_of_each_role_is_restarted_or_stops_the_process() {
    let Some(lan) = Lan::new(&["a", "w", "v"]) else { return };
    let [a, worker, witness] = &lan.hosts[..] else { unreachable!() };
    let get = |path: &str| a.kubectl(&["get", "--raw", path], "");
    let ingress_serves = || {
        let url = format!("http://{}/", a.address);
        eventually("the Ingress serves", || {
            a.run(&["curl", "-sS", "--noproxy", "*", "-m", "10", &url], "").is("up")
        });
    };
    step("a server, a worker and a witness");
    a.found(&Vec::from_iter(optional_features(lan.directory.path()).iter().map(String::as_str)));
    worker.join(&a.token(&[])).ok();
    witness.join(&a.token(&["--witness"])).ok();
    eventually("the server is back", || a.kubectl(&["apply", "-f", "-"], WEB).done());
    let machines = [a, worker, witness].map(|host| {
        stop(&host.dir);
        Machine::start(host)
    });
    let ready = ["get", "daemonset", "web", "-o", "jsonpath={.status.numberReady}"];
    eventually("both pods are ready", || a.kubectl(&ready, "").is("2"));
    ingress_serves();
    get("/healthz/tasks").ok();
    let running = task_panics::lasting_tasks(&machines[0].socket);
    for name in ["audit-log", "audit-webhook", "ingress/acme", "virtual-ip/term"] {
        assert!(running.contains_key(name), "{name}: {:?}", running.keys());
    }
    let dns_socket = lan.directory.path().join("dns.sock");
    let dns = start_cluster_dns(a, &dns_socket);
    let api_address =
        a.kubectl(&["get", "service", "kubernetes", "-o=jsonpath={.spec.clusterIP}"], "").ok().out;
    let dns_serves = || {
        let query = ["@127.0.0.1", "-p", "1053", "+short", "kubernetes.default.svc.cluster.local"];
        eventually("cluster-dns serves", || {
            run(Command::new("dig").args(query), "")
                .is(&api_address)
                .map_err(|output| format!("{output}{}", dns.err()))
        });
    };
    dns_serves();

    step("every task that can be restarted panics");
    std::thread::scope(|threads| {
        for socket in machines.iter().map(|machine| &machine.socket).chain([&dns_socket]) {
            threads.spawn(move || task_panics::each_is_restarted(socket));
        }
    });

    step("the cluster works as before");
    a.kubectl(&["apply", "-f", "-"], JOB).ok();
    eventually("the Job succeeds", || {
        a.kubectl(&["get", "job", "fetch", "-o", "jsonpath={.status.succeeded}"], "").is("1")
    });
    ingress_serves();
    dns_serves();
    task_panics::process_exits(&dns_socket, &task_panics::vital_tasks(&dns_socket), || {
        Ok((dns.ended()?, dns.err()))
    });
    worker.corten(&["status"], &[]).has(&["warning: task proxy: it has failed once, and runs again"]);
    get("/api/v1/nodes/w/proxy/metrics").has(&["corten_task_failures_total{task=\"proxy\"} 1\n"]);

    step("a task that keeps failing shows in the status, the health checks and the metrics");
    let server = &machines[0];
    let shows = |text: &str, read: &dyn Fn() -> CommandOutput| {
        eventually(text, || {
            task_panics::inject(&server.socket, &["kubelet/log-rotation"]).unwrap();
            let output = read();
            if output.out.contains(text) || output.err.contains(text) { Ok(()) } else { Err(output) }
        });
    };
    shows("error: task kubelet/log-rotation: it has failed", &|| a.corten(&["status"], &[]));
    // Only a failure lists the checks.
    shows("[+]ping ok", &|| get("/healthz"));
    shows("restarting kubelet/log-rotation", &|| get("/healthz/tasks"));
    shows("[-]tasks failed: restarting kubelet/log-rotation", &|| get("/api/v1/nodes/a/proxy/healthz"));
    shows("corten_task_up{task=\"kubelet/log-rotation\"} 0", &|| get("/api/v1/nodes/a/proxy/metrics"));
    for path in ["/livez?verbose", "/readyz?verbose"] {
        assert!(!get(path).ok().out.contains("tasks"), "{path}");
    }

    step("a log line names its request, its controller's object or its pod");
    a.kubectl(&["apply", "-f", "-"], BROKEN).ok();
    server.until_logged(&["request{verb=get path=/healthz}", "a health check failed"]);
    server.until_logged(&["reconcile{controller=", " object=default/no-account}", "sync failed"]);
    server.until_logged(&["sync{pod=no-volume_default(", "MountVolume.SetUp failed"]);

    // The server goes last, since the others cannot start without it.
    for machine in machines.into_iter().rev() {
        step(&format!("every vital task of {} panics", machine.host.name));
        machine.exits_for_each_vital_task();
    }
}

#[test]
fn etcd_exits_when_any_of_its_tasks_panics() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("sock");
    let [client, peer] = [free_port(), free_port()].map(|port| format!("http://127.0.0.1:{port}"));
    let start = || {
        let mut etcd = Command::new(CORTEN);
        etcd.args(["etcd", "--listen-client-urls", &client, "--advertise-client-urls", &client]);
        etcd.args(["--listen-peer-urls", &peer, "--data-dir"]).arg(directory.path().join("data"));
        let process = BackgroundProcess::start(etcd.env(SOCKET_VARIABLE, &socket));
        eventually("it serves", || {
            process.err().contains("serving clients").then_some(()).ok_or(process.err())
        });
        process
    };
    let mut running = Some(start());
    for name in task_panics::vital_tasks(&socket) {
        let process = running.take().unwrap_or_else(start);
        task_panics::process_exits(&socket, &[name], || Ok((process.ended()?, process.err())));
    }
}
