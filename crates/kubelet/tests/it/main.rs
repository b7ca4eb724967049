//! Integration tests of the kubelet against a real containerd and an in-memory API server.

mod api;
mod certificates;
mod faults;
mod metrics;
mod node;
mod pods_api;
mod reservations;
mod resources;
mod selinux_mounts;
mod stop_pods;
mod volumes;

use std::time::Duration;

use node::Node;
use tree::{Value, json};

fn phase(pod: &Value) -> &str {
    pod["status"]["phase"].as_str().unwrap_or_default()
}

fn ready(pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array().cloned().unwrap_or_default();
    conditions.iter().any(|c| c["type"] == "Ready" && c["status"] == "True")
}

fn container<'a>(pod: &'a Value, name: &str) -> &'a Value {
    let list = pod["status"]["containerStatuses"].as_array();
    list.and_then(|l| l.iter().find(|c| c["name"] == name)).unwrap_or(&Value::Null)
}

/// A shell that exits at once on SIGTERM.
fn shell(script: &str) -> Value {
    json!({"name": "c", "command": ["sh", "-c", format!("trap 'exit 0' TERM; {script}")]})
}

const WAIT: &str = "while true; do sleep 0.1; done";

async fn until_ready(node: &Node, name: &str) -> Value {
    node.api.until(&format!("{name} ready"), |api| api.pod(name).filter(ready)).await
}

async fn until_event(node: &Node, name: &str, reason: &str, words: &str) {
    let fits = |(r, message): &(String, String)| r == reason && message.contains(words);
    node.api
        .until(&format!("{reason} of {name}"), |api| api.events(name).iter().any(fits).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_runs_and_goes() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("n1").await;
    let api_node = node.api.until("the node ready", |api| api.get("api/v1", "nodes", "", "n1").filter(ready));
    let api_node = api_node.await;
    assert_eq!(api_node["status"]["nodeInfo"]["kubeletVersion"], apimachinery::version::UPSTREAM);
    assert_eq!(api_node["status"]["nodeInfo"]["kubeProxyVersion"].as_str().unwrap_or_default(), "");
    assert_eq!(api_node["status"]["capacity"]["pods"], "110");
    let is_rootless = linux::own_ids::is_in_user_namespace();
    assert_eq!(api_node["status"]["nodeInfo"]["runningInUserNamespace"], is_rootless);
    node.api
        .until("the lease", |api| api.get("apis/coordination.k8s.io/v1", "leases", "kube-node-lease", "n1"))
        .await;
    let csi_node =
        node.api.until("the CSINode", |api| api.get("apis/storage.k8s.io/v1", "csinodes", "", "n1"));
    assert_eq!(csi_node.await["metadata"]["ownerReferences"][0]["uid"], api_node["metadata"]["uid"]);

    node.api.put(
        "api/v1",
        "configmaps",
        json!({"metadata": {"name": "m", "namespace": "default"}, "data": {"k": "v1"}}),
    );
    node.create("web", json!({
        "serviceAccountName": "sa", "terminationGracePeriodSeconds": 5, "hostname": "web", "subdomain": "sub",
        "imagePullSecrets": [{"name": "absent"}],
        "containers": [{
            "name": "c", "command": ["sh", "-c", format!("trap 'exit 0' TERM; echo started $VAR; sleep 0.1; echo oops >&2; {WAIT}")],
            "env": [{"name": "VAR", "valueFrom": {"configMapKeyRef": {"name": "m", "key": "k"}}},
                    {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}],
            "resources": {"limits": {"memory": "64Mi", "cpu": "500m"}},
            "livenessProbe": {"exec": {"command": ["true"]}, "periodSeconds": 1, "timeoutSeconds": 30},
            "volumeMounts": [{"name": "m", "mountPath": "/m"}, {"name": "e", "mountPath": "/e", "subPath": "part"}, {"name": "p", "mountPath": "/p"}]}],
        "volumes": [{"name": "m", "configMap": {"name": "m"}}, {"name": "e", "emptyDir": {}},
            {"name": "p", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}}]}));
    let pod = until_ready(&node, "web").await;
    let ip = pod["status"]["podIP"].as_str().expect("an address").to_owned();
    assert_eq!(phase(&pod), "Running");
    assert_eq!(pod["status"]["qosClass"], "Guaranteed");
    assert_eq!(node.exec("web", "c", &["cat", "/m/k", "/p/token"]).await, "v1token-of-sa");
    let env = node.exec("web", "c", &["env"]).await;
    assert!(
        env.contains(&format!("IP={ip}\n")) && env.contains("KUBERNETES_SERVICE_HOST=10.96.0.1\n"),
        "{env}"
    );
    assert_eq!(node.exec("web", "c", &["hostname"]).await, "web\n");
    let hosts = node.exec("web", "c", &["cat", "/etc/hosts"]).await;
    assert!(hosts.ends_with(&format!("{ip}\tweb.sub.default.svc.cluster.local\tweb\n")), "{hosts}");
    let uid = pod["metadata"]["uid"].as_str().expect("a uid").to_owned();
    let group = format!("{}/kubepods/pod{uid}", node.config.cgroup_root);
    let groups = linux::cgroup::Cgroups::discover().expect("groups");
    assert_eq!(groups.stats(&group).expect("stats").memory_limit, Some(64 << 20));

    // Other users of the node cannot access any pod's files.
    let all = std::fs::metadata(node.config.root_dir.join("pods")).expect("the pods' directory");
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&all) & 0o777, 0o750);

    // A ConfigMap update reaches the running pod.
    node.api.put(
        "api/v1",
        "configmaps",
        json!({"metadata": {"name": "m", "namespace": "default", "uid": "x"}, "data": {"k": "v2"}}),
    );
    let file = node.config.root_dir.join(format!("pods/{uid}/volumes/kubernetes.io~configmap/m/k"));
    node.api.until("the new value", |_| std::fs::read_to_string(&file).ok().filter(|t| t == "v2")).await;

    // A restart of the kubelet restarts nothing.
    let before = container(&pod, "c")["containerID"].clone();
    node.stop_kubelet().await;
    node.config.log_rotation.max_size = Some(1000);
    node.config.log_rotation.interval = Duration::from_millis(100);
    node.start_kubelet().await;
    tokio::time::sleep(Duration::from_millis(700)).await;
    let pod = until_ready(&node, "web").await;
    assert_eq!(
        (&container(&pod, "c")["containerID"], &container(&pod, "c")["restartCount"]),
        (&before, &json!(0))
    );

    let first_log = node.config.pod_logs_dir.join(format!("default_web_{uid}/c/0.log"));
    let has_both_lines = |text: &String| text.contains("started v1\n") && text.contains("oops\n");
    node.api.until("the log", |_| std::fs::read_to_string(&first_log).ok().filter(has_both_lines)).await;
    let get = |path: &str, token: &str| https(node.address, path.to_owned(), token.to_owned());
    assert_eq!(get("/containerLogs/default/web/c", "good").await, (200, "started v1\noops\n".into()));
    assert_eq!(get("/containerLogs/default/web/c?tailLines=1", "good").await, (200, "oops\n".into()));
    // A followed log waits for more output until the byte limit is reached.
    let follow = get("/containerLogs/default/web/c?follow=true&limitBytes=17", "good");
    let (followed, _) = tokio::join!(follow, async {
        tokio::time::sleep(Duration::from_millis(400)).await;
        node.exec("web", "c", &["sh", "-c", "echo more > /proc/1/fd/1"]).await
    });
    assert_eq!(followed, (200, "started v1\noops\nm".into()));
    // A large log is rotated, and the runtime writes to a new file.
    let logs = node.config.pod_logs_dir.join(format!("default_web_{uid}/c"));
    node.exec("web", "c", &["sh", "-c", &format!("echo {} > /proc/1/fd/1", "x".repeat(1000))]).await;
    node.api.until("two files", |_| (std::fs::read_dir(&logs).ok()?.count() == 2).then_some(())).await;
    node.exec("web", "c", &["sh", "-c", "echo anew > /proc/1/fd/1"]).await;
    let written = || std::fs::read_to_string(logs.join("0.log")).ok().filter(|text| text.ends_with("anew\n"));
    node.api.until("the new line", |_| written()).await;
    assert_eq!(get("/containerLogs/default/web/c", "good").await, (200, "anew\n".into()));
    assert_eq!(get("/containerLogs/default/web/x", "good").await.0, 404);
    assert_eq!(get("/pods", "").await, (401, "Unauthorized".into()));
    assert_eq!(get("/pods", "bad").await.0, 401);
    assert_eq!((get("/logs/", "").await.0, get("/logs/", "good").await.0), (401, 200));
    for absent in ["/debug/pprof/", "/logs/..%2f..%2fetc%2fpasswd"] {
        assert_eq!(get(absent, "good").await.0, 404, "{absent}");
    }
    assert!(get("/pods", "good").await.1.contains("\"web\""));
    // The runtime's stream passes through: WebSocket frames with the command's output.
    let out = upgraded(
        node.address,
        "/exec/default/web/c?output=1&error=1&command=echo&command=over%20there",
        WEBSOCKET,
    )
    .await;
    assert!(out.contains("HTTP/1.1 101") && out.contains("over there"), "{out}");
    assert!(
        upgraded(node.address, "/exec/default/web/none?output=1&command=echo", WEBSOCKET)
            .await
            .contains("500")
    );
    for path in [
        "/exec/default/web/c?input=1&output=1&command=cat",
        "/attach/default/web/c?output=1",
        "/portForward/default/web",
    ] {
        let out = upgraded(node.address, path, SPDY).await;
        assert!(
            out.contains("HTTP/1.1 101") && out.to_lowercase().contains("upgrade: spdy/3.1"),
            "{path}: {out}"
        );
    }
    assert_eq!(get("/portForward/default/web/other", "good").await, (404, "pod not found".into()));
    assert_eq!(
        get("/attach/default/web/other/c?output=1", "good").await,
        (500, "pod web_default not found".into())
    );
    assert!(get("/metrics", "good").await.1.contains("kubelet_running_pods 1"));
    let figures = get("/metrics/resource", "good").await.1;
    for line in [
        "container_memory_working_set_bytes{container=\"c\",namespace=\"default\",pod=\"web\"} ",
        "pod_cpu_usage_seconds_total{namespace=\"default\",pod=\"web\"} ",
        "node_memory_working_set_bytes ",
        "resource_scrape_error 0\n",
    ] {
        assert!(figures.contains(line), "{line}: {figures}");
    }
    let figures = get("/metrics/cadvisor", "good").await.1;
    for (start, end) in [
        ("container_spec_memory_limit_bytes{container=\"c\"", " 67108864"),
        ("container_cpu_cfs_periods_total{container=\"c\"", ""),
        ("container_network_receive_errors_total{container=\"\"", "interface=\"eth0\"} 0"),
    ] {
        let fits =
            |line: &str| line.starts_with(start) && line.contains("pod=\"web\"") && line.ends_with(end);
        assert!(figures.lines().any(fits), "{start}: {figures}");
    }
    let probed = format!("pod=\"web\",pod_uid=\"{uid}\",probe_type=\"Liveness\",result=\"successful\"}} ");
    let counted = async {
        while !get("/metrics/probes", "good").await.1.contains(&probed) {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), counted).await.expect(&probed);
    assert!(
        !node.api.events("web").iter().any(|(_, message)| message.contains("absent")),
        "no pull has failed"
    );
    let summary = get("/stats/summary?only_cpu_and_memory=true", "good").await.1;
    let summary: Value = serde_json::from_str(&summary).expect("JSON");
    let container = &summary["pods"][0]["containers"][0];
    assert_eq!((&summary["pods"][0]["podRef"]["name"], &container["name"]), (&json!("web"), &json!("c")));
    for used in [&summary["node"]["cpu"]["usageNanoCores"], &container["memory"]["workingSetBytes"]] {
        assert!(used.as_u64().is_some_and(|used| used > 0), "{summary}");
    }
    assert!(container["cpu"]["usageNanoCores"].is_u64(), "{container}");

    node.api.delete_pod("web", 5);
    node.api.until("web gone", |api| api.pod("web").is_none().then_some(())).await;
    assert!(!groups.exists(&group), "its group is gone");
    assert!(!node.config.root_dir.join(format!("pods/{uid}")).exists(), "its directory is gone");
    assert!(node.cri.list_containers(None).await.expect("list").is_empty());
    let reasons: Vec<String> = node.api.events("web").into_iter().map(|(r, _)| r).collect();
    for reason in ["Pulled", "Created", "Started", "Killing"] {
        assert!(reasons.iter().any(|r| r == reason), "{reason} of {reasons:?}");
    }
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_end_in_their_ways() {
    if !node::possible() {
        return;
    }
    let node = Node::start("n2").await;
    node.create("crash", json!({"containers": [{"name": "c", "command": ["sh", "-c", "exit 3"]}]}));
    node.create("done", json!({"restartPolicy": "Never",
        "initContainers": [{"name": "i", "command": ["sh", "-c", "echo made > /d/f"], "volumeMounts": [{"name": "d", "mountPath": "/d"}]}],
        "containers": [{"name": "c", "command": ["sh", "-c", "cat /d/f > /dev/termination-log"], "volumeMounts": [{"name": "d", "mountPath": "/d"}]}],
        "volumes": [{"name": "d", "emptyDir": {"medium": "Memory"}}]}));
    node.create("failed", json!({"restartPolicy": "OnFailure", "activeDeadlineSeconds": 2, "terminationGracePeriodSeconds": 1, "containers": [shell(WAIT)]}));
    node.create(
        "never",
        json!({"containers": [{"name": "c", "image": "localhost/none:1", "imagePullPolicy": "Never"}]}),
    );
    let mut filler = shell(&format!("cat /bin/busybox > /d/f; {WAIT}"));
    filler["volumeMounts"] = json!([{"name": "d", "mountPath": "/d"}]);
    let small = json!([{"name": "d", "emptyDir": {"sizeLimit": "64Ki"}}]);
    node.create("full", json!({"containers": [filler], "volumes": small}));
    node.create("invalid", json!({"containers": [{"name": "c", "image": "Not A Name"}]}));
    node.create("waiting", json!({"containers": [{"name": "c", "command": ["sh", "-c", WAIT], "envFrom": [{"configMapRef": {"name": "late"}}]}]}));

    let done = node.api.until("done", |api| api.pod("done").filter(|p| phase(p) == "Succeeded")).await;
    assert_eq!(container(&done, "c")["state"]["terminated"]["message"], "made\n", "{done:#}");
    assert_eq!(container(&done, "c")["state"]["terminated"]["reason"], "Completed");

    let waiting = |name: &'static str, reason: &'static str| {
        node.api.until(reason, move |api| {
            api.pod(name).filter(|p| container(p, "c")["state"]["waiting"]["reason"] == reason)
        })
    };
    let crash = waiting("crash", "CrashLoopBackOff").await;
    let c = container(&crash, "c");
    assert_eq!(c["lastState"]["terminated"]["exitCode"], 3, "{crash:#}");
    let message = c["state"]["waiting"]["message"].as_str().unwrap_or_default().to_owned();
    assert!(
        message.starts_with("back-off 10s restarting failed container=c pod=crash_default("),
        "{message}"
    );
    assert_eq!(c["restartCount"], 1);
    waiting("never", "ErrImageNeverPull").await;
    waiting("invalid", "InvalidImageName").await;
    let late = waiting("waiting", "CreateContainerConfigError").await;
    assert_eq!(container(&late, "c")["state"]["waiting"]["message"], "configmap \"late\" not found");
    node.api.put(
        "api/v1",
        "configmaps",
        json!({"metadata": {"name": "late", "namespace": "default"}, "data": {}}),
    );
    until_ready(&node, "waiting").await;

    let failed = node.api.until("deadline", |api| api.pod("failed").filter(|p| phase(p) == "Failed")).await;
    assert_eq!(failed["status"]["reason"], "DeadlineExceeded");

    let full = node.api.until("evicted", |api| api.pod("full").filter(|p| phase(p) == "Failed")).await;
    assert_eq!(full["status"]["reason"], "Evicted");
    until_event(&node, "full", "Evicted", "EmptyDir volume \"d\" exceeds the limit \"64Ki\"").await;
    // The pod's logs are removed last.
    let uid = full["metadata"]["uid"].as_str().expect("a uid");
    let logs = node.config.pod_logs_dir.join(format!("default_full_{uid}"));
    node.api.until("its logs gone", |_| (!logs.exists()).then_some(())).await;
    assert!(!node.config.root_dir.join("pods").join(uid).exists(), "its volume is gone");
    let left = node.cri.list_containers(None).await.expect("list");
    assert!(!left.iter().any(|c| c.labels.values().any(|label| label == "full")), "its container is gone");

    // Mark the pod not ready, as the node controller does for an unreachable node.
    let mut unready = until_ready(&node, "waiting").await;
    unready["status"]["conditions"] = json!([{"type": "Ready", "status": "False"}]);
    node.api.put("api/v1", "pods", unready);
    until_ready(&node, "waiting").await;
    // Restore the pod as it would be in a snapshot from before it terminated.
    let mut earlier = done;
    earlier["status"] = json!({"phase": "Running"});
    node.api.put("api/v1", "pods", earlier);
    node.api.until("done again", |api| api.pod("done").filter(|p| phase(p) == "Succeeded")).await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn its_own_status_does_not_make_a_worker_try_again() {
    if !node::possible() {
        return;
    }
    let node = Node::start("refused").await;
    let began = tokio::time::Instant::now();
    let missing = json!({"seccompProfile": {"type": "Localhost", "localhostProfile": "missing.json"}});
    node.create("p", json!({"securityContext": missing, "containers": [shell(WAIT)]}));
    let is_refused =
        |pod: &Value| container(pod, "c")["state"]["waiting"]["reason"] == "CreateContainerError";
    let pod = node.api.until("refused", |api| api.pod("p").filter(is_refused)).await;
    // Each error contains a new ID, and so causes a new status.
    tokio::time::sleep(Duration::from_secs(3)).await;
    // Each attempt leaves a termination message file.
    let uid = pod["metadata"]["uid"].as_str().unwrap();
    let attempts = node.config.root_dir.join(format!("pods/{uid}/containers/c")).read_dir().unwrap().count();
    // A few syncs follow the new sandbox. After that, only the retry delay and the relist trigger one.
    assert!((1..=6 + began.elapsed().as_secs() / 5).contains(&(attempts as u64)), "{attempts}");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_status_outlasts_refusals() {
    if !node::possible() {
        return;
    }
    let node = Node::start("last").await;
    let waits = shell("until test -e /tmp/end; do sleep 0.1; done; sleep 1");
    node.create("p", json!({"restartPolicy": "Never", "containers": [waits]}));
    until_ready(&node, "p").await;
    node.api.refuse_patches([404, 409].repeat(3));
    node.exec("p", "c", &["touch", "/tmp/end"]).await;
    node.api.until("its end", |api| api.pod("p").filter(|pod| phase(pod) == "Succeeded")).await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_stays_started_when_the_kubelet_starts_again() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("started").await;
    let probe =
        |command: Value| json!({"exec": {"command": command}, "periodSeconds": 1, "timeoutSeconds": 30});
    let mut once = shell(WAIT);
    once["startupProbe"] = probe(json!(["sh", "-c", "test ! -e /tmp/once && touch /tmp/once"]));
    once["readinessProbe"] = probe(json!(["test", "-e", "/tmp/ready"]));
    node.create("p", json!({"restartPolicy": "Never", "containers": [once]}));
    node.api.until("started", |api| api.pod("p").filter(|pod| container(pod, "c")["started"] == true)).await;
    node.stop_kubelet().await;
    node.start_kubelet().await;
    // Let probes run before the container is ready, because a ready container always counts as started.
    tokio::time::sleep(Duration::from_secs(4)).await;
    node.exec("p", "c", &["touch", "/tmp/ready"]).await;
    until_ready(&node, "p").await;
    assert!(!node.api.events("p").iter().any(|(_, message)| message.contains("Startup probe")));
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_container_restarts_all() {
    if !node::possible() {
        return;
    }
    let node = Node::start("all").await;
    let mounts = json!([{"name": "e", "mountPath": "/e"}]);
    let once = format!("test -e /e/once || {{ touch /e/once; exit 42; }}; trap 'exit 0' TERM; {WAIT}");
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    let init =
        json!({"name": "i", "command": ["sh", "-c", "echo ran >> /e/log"], "volumeMounts": mounts.clone()});
    let cause = json!({"name": "cause", "command": ["sh", "-c", once], "volumeMounts": mounts,
        "restartPolicy": "Never", "restartPolicyRules": rules});
    node.create(
        "p",
        json!({"restartPolicy": "Never", "volumes": [{"name": "e", "emptyDir": {}}],
        "initContainers": [init], "containers": [shell(WAIT), cause]}),
    );
    let again = |pod: &Value| ready(pod) && container(pod, "c")["restartCount"] == json!(1);
    let pod = node.api.until("all restarted", |api| api.pod("p").filter(again)).await;
    assert_eq!(container(&pod, "c")["lastState"]["terminated"]["reason"], "RestartingAllContainers");
    assert_eq!(node.exec("p", "cause", &["cat", "/e/log"]).await, "ran\nran\n");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_does_not_run_without_what_it_asks_for() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("asks").await;
    node.create("users", json!({"hostUsers": false, "containers": [shell(WAIT)]}));
    let sysctls = json!({"sysctls": [{"name": "kernel.msgmax", "value": "10000"}]});
    node.create("sysctl", json!({"securityContext": sysctls, "containers": [shell(WAIT)]}));
    let (mut mounts, volume) = (shell(WAIT), json!({"name": "git", "gitRepo": {"repository": "/none"}}));
    mounts["volumeMounts"] = json!([{"name": "git", "mountPath": "/git"}]);
    node.create("git", json!({"containers": [mounts], "volumes": [volume]}));
    until_event(&node, "git", "FailedMount", "git").await;
    until_event(&node, "users", "FailedCreatePodSandBox", "spec.hostUsers").await;
    node.api.until("pending", |api| api.pod("users").filter(|p| phase(p) == "Pending")).await;
    let failed = node.api.until("failed", |api| api.pod("sysctl").filter(|p| phase(p) == "Failed")).await;
    assert_eq!(failed["status"]["reason"], "SysctlForbidden");
    assert!(node.cri.list_pod_sandboxes(None).await.expect("list").is_empty());

    // A pod that an earlier kubelet started keeps running.
    node.create("old", json!({"containers": [shell(WAIT)]}));
    let mut old = until_ready(&node, "old").await;
    node.stop_kubelet().await;
    old["spec"]["hostUsers"] = json!(false);
    node.api.put("api/v1", "pods", old);
    node.start_kubelet().await;
    until_event(&node, "old", "UnsupportedSpec", "spec.hostUsers").await;
    assert_eq!(node.exec("old", "c", &["echo", "alive"]).await, "alive\n");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_variable_comes_from_what_an_init_container_wrote() {
    if !node::possible() {
        return;
    }
    let node = Node::start("envfile").await;
    let writer = json!({"name": "writer", "command": ["sh", "-c", "echo \"K='from a file'\" > /e/f"],
        "volumeMounts": [{"name": "e", "mountPath": "/e"}]});
    let mut reader = shell(WAIT);
    reader["env"] =
        json!([{"name": "V", "valueFrom": {"fileKeyRef": {"volumeName": "e", "path": "f", "key": "K"}}}]);
    let volumes = json!([{"name": "e", "emptyDir": {}}]);
    node.create("p", json!({"initContainers": [writer], "containers": [reader], "volumes": volumes}));
    until_ready(&node, "p").await;
    assert_eq!(node.exec("p", "c", &["sh", "-c", "echo $V"]).await, "from a file\n");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reacts_to_what_others_write_into_its_status() {
    if !node::possible() {
        return;
    }
    let node = Node::start("answers").await;
    let is_ready = |c: &Value| c["type"] == "Ready" && c["status"] == "True";
    let until = async |what: &str, dongles: Value| {
        let is_desired = |own: &Value| {
            own["status"]["conditions"].as_array().is_some_and(|all| all.iter().any(is_ready))
                && own["status"]["allocatable"]["example.com/dongle"] == dongles
        };
        node.api.until(what, |api| api.get("api/v1", "nodes", "", "answers").filter(is_desired)).await
    };
    // Mark the node as the node controller does after it was disconnected.
    let mut own = until("ready", Value::Null).await;
    own["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]);
    node.api.put("api/v1", "nodes", own);
    let mut own = until("ready again", Value::Null).await;

    own["status"]["capacity"]["example.com/dongle"] = json!("4");
    node.api.put("api/v1", "nodes", own);
    let mut own = until("allocatable", json!("4")).await;
    own["status"]["capacity"].as_object_mut().expect("capacity").remove("example.com/dongle");
    node.api.put("api/v1", "nodes", own);
    let mut own = until("gone", Value::Null).await;

    // Restore the values of an older snapshot.
    let endpoints = own["status"]["daemonEndpoints"].clone();
    own["status"]["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": 1}});
    node.api.put("api/v1", "nodes", own);
    let is_right = |own: &Value| own["status"]["daemonEndpoints"] == endpoints;
    node.api.until("its port", |api| api.get("api/v1", "nodes", "", "answers").filter(is_right)).await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_goes_by_its_watch_and_does_not_depend_on_it() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("watches").await;
    node.stop_kubelet().await;
    // The lease is renewed as often as the status is checked.
    node.config.node_lease_duration = node.config.node_status_update_frequency * 4;
    node.start_kubelet().await;
    let own = || node.api.get("api/v1", "nodes", "", "watches").filter(ready);
    node.api.until("ready", |_| own()).await;
    let request_count = || (node.api.request_count("GET", "nodes"), node.api.request_count("PUT", "leases"));
    let mut since = request_count();
    let is_quiet = |_: &crate::api::Api| {
        let now = request_count();
        if now.0 != since.0 {
            since = now;
        }
        (now.1 >= since.1 + 3).then_some(())
    };
    node.api.until("renewals without a read", is_quiet).await;

    // No pod is rejected because of a stale watch.
    node.api.mute("nodes");
    let mut labelled = own().expect("ready");
    labelled["metadata"]["labels"]["new"] = json!("yes");
    node.api.put("api/v1", "nodes", labelled);
    node.create("p", json!({"nodeSelector": {"new": "yes"}, "containers": [shell(WAIT)]}));
    until_ready(&node, "p").await;

    // While the node is disconnected, the node controller marks it.
    node.api.set_down(true);
    let before = node.api.request_count("GET", "leases");
    node.api
        .until("a failed renewal", |api| (api.request_count("GET", "leases") > before).then_some(()))
        .await;
    let mut unknown = own().expect("ready");
    unknown["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]);
    node.api.put("api/v1", "nodes", unknown);
    node.api.set_down(false);
    node.api.until("ready again", |_| own()).await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_starts_only_on_a_node_that_it_selects() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("selects").await;
    let on = |os: &str| json!({"nodeSelector": {"kubernetes.io/os": os}, "containers": [shell(WAIT)]});
    node.create("other", on("windows"));
    let failed = node.api.until("failed", |api| api.pod("other").filter(|p| phase(p) == "Failed")).await;
    assert_eq!(failed["status"]["reason"], "NodeAffinity");
    assert!(node.cri.list_pod_sandboxes(None).await.expect("list").is_empty());

    // A running pod keeps running when it no longer fits. The event about `hostUsers` shows that admission
    // has run.
    node.create("old", on("linux"));
    let mut old = until_ready(&node, "old").await;
    node.stop_kubelet().await;
    old["spec"]["nodeSelector"] = json!({"gone": "yes"});
    old["spec"]["hostUsers"] = json!(false);
    node.api.put("api/v1", "pods", old);
    node.start_kubelet().await;
    until_event(&node, "old", "UnsupportedSpec", "spec.hostUsers").await;
    assert_eq!(node.exec("old", "c", &["echo", "alive"]).await, "alive\n");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_that_has_lost_its_source_holds_nothing_up() {
    if !node::possible() {
        return;
    }
    let node = Node::start("stale").await;
    let put = |name: &str, data: Value| {
        let map = json!({"metadata": {"name": name, "namespace": "default"}, "data": data});
        node.api.put("api/v1", "configmaps", map);
    };
    put("a", json!({"k": "old"}));
    put("b", json!({"k": "v"}));
    // The container exits once, when the second volume signals it.
    let mut once = shell(&format!(
        "test -e /e/ended || {{ until test -e /b/end; do sleep 0.1; done; touch /e/ended; exit 1; }}; {WAIT}"
    ));
    once["volumeMounts"] = json!([{"name": "a", "mountPath": "/a"}, {"name": "b", "mountPath": "/b"},
        {"name": "e", "mountPath": "/e"}]);
    let volumes = json!([{"name": "a", "configMap": {"name": "a", "items": [{"key": "k", "path": "k"}]}},
        {"name": "b", "configMap": {"name": "b"}}, {"name": "e", "emptyDir": {}}]);
    node.create("p", json!({"containers": [once], "volumes": volumes}));
    until_ready(&node, "p").await;
    put("a", json!({"other": "new"}));
    until_event(&node, "p", "FailedMount", "volume \"a\"").await;
    put("b", json!({"end": "now"}));
    let again = |pod: &Value| ready(pod) && container(pod, "c")["restartCount"] == json!(1);
    node.api.until("a restart", |api| api.pod("p").filter(again)).await;
    assert_eq!(node.exec("p", "c", &["cat", "/a/k"]).await, "old");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_in_memory_is_sticky() {
    if !node::possible() {
        return;
    }
    let node = Node::start("sticky").await;
    let mut container = shell(WAIT);
    container["volumeMounts"] = json!([{"name": "m", "mountPath": "/m"}, {"name": "d", "mountPath": "/d"}]);
    let volumes = json!([{"name": "m", "emptyDir": {"medium": "Memory"}}, {"name": "d", "emptyDir": {}}]);
    node.create(
        "p",
        json!({"securityContext": {"fsGroup": 123}, "containers": [container], "volumes": volumes}),
    );
    until_ready(&node, "p").await;
    assert_eq!(
        node.exec("p", "c", &["busybox", "stat", "-c", "%a %g", "/m", "/d"]).await,
        "3777 123\n2777 123\n"
    );
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_drains_is_ready_only_while_its_probe_says_so() {
    if !node::possible() {
        return;
    }
    let node = Node::start("drains").await;
    let mut drains = shell(&format!("trap 'sleep 2; rm /up' TERM; touch /up; {WAIT}"));
    drains["readinessProbe"] =
        json!({"exec": {"command": ["cat", "/up"]}, "periodSeconds": 1, "failureThreshold": 1});
    node.create("p", json!({"containers": [drains]}));
    until_ready(&node, "p").await;
    node.api.delete_pod("p", 3600);
    let pod = node.api.until("not ready", |api| api.pod("p").filter(|p| !ready(p))).await;
    assert_eq!(phase(&pod), "Running");
    node.api.delete_pod("p", 1);
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_readiness_is_probed_while_a_pod_terminates() {
    if !node::possible() {
        return;
    }
    let node = Node::start("ends").await;
    let probe = |script: &str| json!({"exec": {"command": ["sh", "-c", script]}, "periodSeconds": 1, "failureThreshold": 1000});
    let script = format!("trap 'touch /term; sleep 3; touch /late' TERM; touch /up; {WAIT}");
    let (mut live, mut starting) = (shell(&script), shell(&script));
    live["livenessProbe"] = probe("test ! -e /term || { echo terminating; false; }");
    live["readinessProbe"] = probe("test ! -e /late || { echo late; false; }");
    starting["name"] = json!("starting");
    starting["startupProbe"] = probe("test -e /up && echo up; test -e /term && echo terminating; false");
    node.create("p", json!({"containers": [live, starting]}));
    until_event(&node, "p", "Unhealthy", "Startup probe failed: up").await;
    node.api.delete_pod("p", 3600);
    until_event(&node, "p", "Unhealthy", "Readiness probe failed: late").await;
    let events = node.api.events("p");
    assert!(!events.iter().any(|(_, message)| message.contains("terminating")), "{events:?}");
    node.api.delete_pod("p", 1);
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_runtime_class_names_the_handler() {
    if !node::possible() {
        return;
    }
    let node = Node::start("classes").await;
    for (name, handler) in [("usual", "runc"), ("walled", "not-installed")] {
        let class = json!({"metadata": {"name": name}, "handler": handler});
        node.api.put("apis/node.k8s.io/v1", "runtimeclasses", class);
    }
    for name in ["usual", "walled", "missing"] {
        node.create(name, json!({"runtimeClassName": name, "containers": [shell(WAIT)]}));
    }
    until_ready(&node, "usual").await;
    until_event(&node, "walled", "FailedCreatePodSandBox", "not-installed").await;
    until_event(&node, "missing", "FailedCreatePodSandBox", "RuntimeClass").await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_container_runs_without_its_apparmor_profile() {
    if !node::possible() {
        return;
    }
    let node = Node::start("armor").await;
    let missing = json!({"appArmorProfile": {"type": "Localhost", "localhostProfile": "not-loaded"}});
    node.create("p", json!({"securityContext": missing, "containers": [shell(WAIT)]}));
    until_event(&node, "p", "Failed", "apparmor").await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_failed_start_is_shown_before_the_third() {
    if !node::possible() {
        return;
    }
    let node = Node::start("twice").await;
    node.create("p", json!({"containers": [{"name": "c", "command": ["/missing"]}]}));
    let waits = |pod: &Value| container(pod, "c")["state"]["waiting"]["reason"] == "CrashLoopBackOff";
    let pod = node.api.until("the back-off", |api| api.pod("p").filter(waits)).await;
    assert_eq!(container(&pod, "c")["restartCount"], 1, "{pod:#}");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_restarts_a_container_after_the_configured_back_off() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("rules").await;
    node.stop_kubelet().await;
    node.config.max_container_restart_period = Duration::from_secs(2);
    node.start_kubelet().await;
    for (name, code) in [("again", 42), ("once", 1)] {
        let rule = json!({"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}});
        node.create(
            name,
            json!({"restartPolicy": "Never", "containers": [{"name": "c", "restartPolicy": "Never",
            "restartPolicyRules": [rule], "command": ["sh", "-c", format!("exit {code}")]}]}),
        );
    }
    let waits_again = |pod: &Value| {
        let (status, message) = (container(pod, "c"), &container(pod, "c")["state"]["waiting"]["message"]);
        status["restartCount"].as_u64() >= Some(2)
            && message.as_str().is_some_and(|it| it.contains("back-off 2s "))
    };
    node.api.until("the second back-off", |api| api.pod("again").filter(waits_again)).await;
    let once = node.api.until("failed", |api| api.pod("once").filter(|pod| phase(pod) == "Failed")).await;
    assert_eq!(container(&once, "c")["restartCount"], 0);
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kubelet_that_may_not_create_its_node_uses_the_one_that_exists() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("given").await;
    node.api.until("the Node", |api| api.get("api/v1", "nodes", "", "given")).await;
    node.stop_kubelet().await;
    node.api.forbid_creating("nodes");
    node.config.node_labels.insert("new".into(), "label".into());
    node.start_kubelet().await;
    let is_labelled = |own: &Value| own["metadata"]["labels"]["new"] == "label";
    node.api.until("the label", |api| api.get("api/v1", "nodes", "", "given").filter(is_labelled)).await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_decide() {
    if !node::possible() {
        return;
    }
    let node = Node::start("n3").await;
    let exec = |script: &str| json!({"exec": {"command": ["sh", "-c", script]}, "periodSeconds": 1, "failureThreshold": 1});
    let mut probe = exec("test ! -e /tmp/dead");
    probe["timeoutSeconds"] = json!(30);
    node.create(
        "live",
        json!({"terminationGracePeriodSeconds": 1, "containers": [{"name": "c",
        "command": ["sh", "-c", WAIT], "livenessProbe": probe}]}),
    );
    node.create("gate", json!({"terminationGracePeriodSeconds": 1, "containers": [{"name": "c",
        "command": ["sh", "-c", "httpd -f -p 8080 -h /tmp"],
        "startupProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1, "failureThreshold": 99},
        "readinessProbe": {"httpGet": {"path": "/page", "port": 8080}, "periodSeconds": 1, "failureThreshold": 1}}]}));
    let mut slow = shell(WAIT);
    slow["readinessProbe"] = exec("sleep 1000");
    node.create("slow", json!({"containers": [slow]}));
    until_event(&node, "slow", "Unhealthy", "timed out").await;
    until_ready(&node, "live").await;
    let gate = node
        .api
        .until("gate started", |api| api.pod("gate").filter(|p| container(p, "c")["started"] == true))
        .await;
    assert_eq!((phase(&gate), ready(&gate)), ("Running", false));
    node.exec("gate", "c", &["touch", "/tmp/page"]).await;
    until_ready(&node, "gate").await;
    node.exec("gate", "c", &["rm", "/tmp/page"]).await;
    let gate = node.api.until("gate unready", |api| api.pod("gate").filter(|p| !ready(p))).await;
    assert_eq!(container(&gate, "c")["restartCount"], 0);

    node.exec("live", "c", &["touch", "/tmp/dead"]).await;
    let live = node.api.until("live restarted", |api| {
        api.pod("live").filter(|p| container(p, "c")["restartCount"] == 1 && ready(p))
    });
    let live = live.await;
    assert!(live["status"]["containerStatuses"][0]["lastState"]["terminated"].is_object(), "{live:#}");
    let events = node.api.events("live");
    assert!(events.iter().any(|(r, _)| r == "Unhealthy"), "{events:?}");
    assert!(
        events.iter().any(|(_, m)| m == "Container c failed liveness probe, will be restarted"),
        "{events:?}"
    );
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_on_the_node_s_network_is_probed_at_the_node_s_address() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("first").await;
    node.stop_kubelet().await;
    node.config.node_name = "second".into();
    node.config.node_ips = vec![[127, 0, 0, 2].into()];
    node.start_kubelet().await;
    let listener = std::net::TcpListener::bind("127.0.0.2:0").expect("a port");
    let port = i64::from(listener.local_addr().expect("an address").port());
    let mut probed = shell(WAIT);
    probed["readinessProbe"] = json!({"tcpSocket": {"port": port}, "periodSeconds": 1});
    node.create("host", json!({"hostNetwork": true, "containers": [probed]}));
    assert_eq!(until_ready(&node, "host").await["status"]["podIP"], "127.0.0.2");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_others_made_and_what_came_from_files() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("n4").await;
    let manifest = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "s"}, "spec": {"hostNetwork": true,
        "terminationGracePeriodSeconds": 1, "containers": [{"name": "c", "image": "localhost/busybox:1", "command": ["sh", "-c", WAIT]}]}});
    let dir = node.dir.path().join("manifests");
    std::fs::create_dir_all(&dir).expect("dir");
    std::fs::write(dir.join("s.yaml"), manifest.to_string()).expect("write");
    let mirror = node.api.until("the mirror ready", |api| api.pod("s-n4").filter(ready)).await;
    assert_eq!(mirror["metadata"]["annotations"]["kubernetes.io/config.source"], "file");
    assert_eq!(mirror["status"]["podIP"], "127.0.0.1");

    // A sandbox of another owner, and one of our pods that is deleted while no kubelet runs.
    let foreign = cri::v1::PodSandboxConfig {
        metadata: Some(cri::v1::PodSandboxMetadata {
            name: "f".into(),
            uid: "f".into(),
            namespace: "f".into(),
            attempt: 0,
        }),
        labels: [("io.kubernetes.pod.uid".to_owned(), "f".to_owned())].into(),
        linux: Some(cri::v1::LinuxPodSandboxConfig {
            cgroup_parent: node.config.cgroup_root.clone(),
            security_context: Some(cri::v1::LinuxSandboxSecurityContext {
                namespace_options: Some(cri::v1::NamespaceOption {
                    network: cri::v1::NamespaceMode::Node as i32,
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        }),
        ..Default::default()
    };
    let foreign = node.cri.run_pod_sandbox(foreign, "").await.expect("a sandbox");
    node.create("gone", json!({"terminationGracePeriodSeconds": 1, "containers": [shell(WAIT)]}));
    let gone = until_ready(&node, "gone").await;
    node.stop_kubelet().await;
    let uid = gone["metadata"]["uid"].as_str().expect("a uid").to_owned();
    node.api.forget_pod("gone");
    // One of the three images is unused. The runtime may not have pinned the pause image.
    node.import(oci::Image::new("localhost/spare:1").directory("/spare", 0o755)).await;
    // Any file system exceeds these thresholds.
    let gc = &mut node.config.image_gc;
    (gc.high_percent, gc.low_percent, gc.min_age) = (1, 0, Duration::ZERO);
    node.start_kubelet().await;
    let dir_of = node.config.root_dir.join("pods").join(&uid);
    node.api.until("the orphan gone", |_| (!dir_of.exists()).then_some(())).await;
    let sandboxes = node.cri.list_pod_sandboxes(None).await.expect("list");
    assert!(sandboxes.iter().any(|s| s.id == foreign), "a foreign sandbox stays");
    assert!(!sandboxes.iter().any(|s| s.labels.get("io.kubernetes.pod.uid") == Some(&uid)));
    until_event(&node, "n4", "FreeDiskSpaceFailed", "nearly full").await;
    let images = node.cri.list_images().await.expect("list");
    let mut tags: Vec<String> = images.into_iter().flat_map(|image| image.repo_tags).collect();
    tags.sort();
    assert_eq!(tags, ["localhost/busybox:1", "localhost/pause:1"]);

    // A deleted mirror pod is recreated, and its static pod keeps running.
    node.api.delete_pod("s-n4", 30);
    let is_new = |pod: &Value| ready(pod) && pod["metadata"]["deletionTimestamp"].is_null();
    let anew = node.api.until("a new mirror", |api| api.pod("s-n4").filter(is_new)).await;
    assert_eq!(container(&anew, "c")["containerID"], container(&mirror, "c")["containerID"]);

    // The file reappears while its container, which ignores the signal, is still being stopped.
    std::fs::remove_file(dir.join("s.yaml")).expect("remove");
    node.api.until("the mirror gone", |api| api.pod("s-n4").is_none().then_some(())).await;
    std::fs::write(dir.join("s.yaml"), manifest.to_string()).expect("write");
    let first = &container(&mirror, "c")["containerID"];
    let is_other = |pod: &Value| container(pod, "c")["containerID"] != *first;
    let second = node
        .api
        .until("the static pod anew", |api| api.pod("s-n4").filter(|pod| ready(pod) && is_other(pod)))
        .await;

    // The pod of a changed file starts once its predecessor is gone.
    let logs_of = |pod: &Value| {
        let uid = pod["metadata"]["annotations"]["kubernetes.io/config.hash"].as_str().expect("a hash");
        node.config.pod_logs_dir.join(format!("default_s-n4_{uid}"))
    };
    let former = logs_of(&second);
    assert!(former.exists());
    std::fs::write(dir.join(".next"), format!("{manifest}\n")).expect("write");
    std::fs::rename(dir.join(".next"), dir.join("s.yaml")).expect("rename");
    let has_begun = |pod: &Value| logs_of(pod) != former && logs_of(pod).exists();
    node.api.until("the changed pod", |api| api.pod("s-n4").filter(has_begun)).await;
    assert!(!former.exists(), "the former has gone");
    until_ready(&node, "s-n4").await;

    std::fs::remove_file(dir.join("s.yaml")).expect("remove");
    node.api.until("the mirror gone", |api| api.pod("s-n4").is_none().then_some(())).await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_comes_while_orphans_go_is_none_of_them() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("orphans").await;
    let spec = json!({"terminationGracePeriodSeconds": 1, "containers": [shell(WAIT)]});
    let all = node.config.root_dir.join("pods");
    let dir_of = |pod: Value| all.join(pod["metadata"]["uid"].as_str().expect("a uid"));
    let names = ["a", "b", "c", "d"];
    let mut orphans = Vec::new();
    for name in names {
        node.create(name, spec.clone());
        orphans.push(dir_of(until_ready(&node, name).await));
    }
    node.stop_kubelet().await;
    for name in names {
        node.api.forget_pod(name);
    }
    node.start_kubelet().await;
    // Wait until the first of them is gone.
    for _ in 0..1000 {
        if node.cri.list_pod_sandboxes(None).await.expect("list").len() < names.len() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    node.create("new", spec);
    let mark = dir_of(node.api.pod("new").expect("a pod")).join("mark");
    node.api.until("its directory", |_| std::fs::write(&mark, "").ok()).await;
    node.api.until("the orphans gone", |_| orphans.iter().all(|dir| !dir.exists()).then_some(())).await;
    until_ready(&node, "new").await;
    assert!(mark.exists());
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_static_pod_with_its_own_uid_is_changed_in_place() {
    if !node::possible() {
        return;
    }
    let node = Node::start("uid").await;
    let dir = node.dir.path().join("manifests");
    std::fs::create_dir_all(&dir).expect("dir");
    let write = |image: &str| {
        let mut c = shell(WAIT);
        c["image"] = json!(image);
        c["imagePullPolicy"] = json!("Never");
        let manifest = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "s", "uid": "own"},
            "spec": {"hostNetwork": true, "containers": [c]}});
        std::fs::write(dir.join(".next"), manifest.to_string()).expect("write");
        std::fs::rename(dir.join(".next"), dir.join("s.yaml")).expect("rename");
    };
    write("localhost/busybox:1");
    until_ready(&node, "s-uid").await;
    write("localhost/none:1");
    until_event(&node, "s-uid", "Killing", "definition changed").await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_static_pod_gets_its_mirror_behind_a_slow_webhook() {
    if !node::possible() {
        return;
    }
    let node = Node::start("slow").await;
    node.api.admit_pods_after(Duration::from_secs(6));
    manifest(&node);
    until_ready(&node, "s-slow").await;
    node.end().await;
}

/// Writes the static pod `s`, and returns its directory.
fn manifest(node: &Node) -> std::path::PathBuf {
    let mut c = shell(WAIT);
    c["image"] = json!("localhost/busybox:1");
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "s"},
        "spec": {"hostNetwork": true, "containers": [c]}});
    let dir = node.dir.path().join("manifests");
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join("s.yaml"), pod.to_string()).unwrap();
    dir
}

/// Sends one GET over TLS, accepting any certificate.
async fn https(address: std::net::SocketAddr, path: String, token: String) -> (u16, String) {
    let mut command = tokio::process::Command::new("curl");
    command.args(["-sk", "-w", "\n%{http_code}", &format!("https://{address}{path}")]);
    if !token.is_empty() {
        command.args(["-H", &format!("Authorization: Bearer {token}")]);
    }
    let output = command.output().await.expect("curl");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let (body, code) = text.rsplit_once('\n').expect("a code");
    (code.parse().expect("a number"), body.to_owned())
}

const WEBSOCKET: &[&str] = &[
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
    "Sec-WebSocket-Protocol: v4.channel.k8s.io",
];
const SPDY: &[&str] = &[
    "Upgrade: SPDY/3.1",
    "X-Stream-Protocol-Version: v4.channel.k8s.io",
    "X-Stream-Protocol-Version: portforward.k8s.io",
];

/// Sends an upgrade request, and returns the headers and frames that arrive within a second.
async fn upgraded(address: std::net::SocketAddr, path: &str, headers: &[&str]) -> String {
    let mut command = tokio::process::Command::new("curl");
    command.args([
        "-sk",
        "-i",
        "-N",
        "--http1.1",
        "-m",
        "1",
        "-H",
        "Authorization: Bearer good",
        "-H",
        "Connection: Upgrade",
    ]);
    for header in headers {
        command.args(["-H", header]);
    }
    if headers == SPDY {
        command.args(["-X", "POST", "-H", "Content-Length: 0"]);
    }
    let output = command.arg(format!("https://{address}{path}")).output().await.expect("curl");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
