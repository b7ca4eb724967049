//! Preemption, exclusive CPUs, resizes with a restart, and credential providers.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use base64::Engine as _;
use kubelet::config::CredentialProviderPaths;
use linux::cgroup::{Cgroups, Version};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;
use tree::{Value, json};

use crate::node::{self, Node};
use crate::{WAIT, container, phase, ready, shell, until_event, until_ready};

/// Restarts the kubelet with one CPU for pods, and a configuration that `change` has adapted.
async fn restart_with_one_cpu(node: &mut Node, change: impl FnOnce(&mut kubelet::Config)) {
    node.stop_kubelet().await;
    node.config.reserved.insert("cpu".into(), (linux::sysinfo::cpu_count() - 1).to_string());
    change(&mut node.config);
    node.start_kubelet().await;
    let has_one = |own: &Value| own["status"]["allocatable"]["cpu"] == "1";
    let name = &node.config.node_name;
    node.api.until("one CPU", |api| api.get("api/v1", "nodes", "", name).filter(has_one)).await;
}

fn guaranteed(cpu: &str, memory: &str) -> Value {
    let amounts = json!({"cpu": cpu, "memory": memory});
    json!({"requests": amounts, "limits": amounts})
}

fn with(resources: Value) -> Value {
    let mut container = shell(WAIT);
    container["resources"] = resources;
    json!({"containers": [container]})
}

fn condition<'a>(pod: &'a Value, type_: &str) -> &'a Value {
    let all = pod["status"]["conditions"].as_array();
    all.and_then(|all| all.iter().find(|c| c["type"] == type_)).unwrap_or(&Value::Null)
}

async fn until_failed(node: &Node, name: &str) -> Value {
    node.api.until(&format!("{name} failed"), |api| api.pod(name).filter(|p| phase(p) == "Failed")).await
}

/// Gives all containers of a pod new resources.
fn resize(node: &Node, name: &str, generation: i64, resources: &Value) {
    let mut pod = node.api.pod(name).expect("a pod");
    pod["metadata"]["generation"] = json!(generation);
    for list in ["containers", "initContainers"] {
        pod["spec"][list]
            .as_array_mut()
            .into_iter()
            .flatten()
            .for_each(|c| c["resources"] = resources.clone());
    }
    node.api.put("api/v1", "pods", pod);
}

/// A file of the cgroup of a Guaranteed pod's container `c`, and the same file of the pod's cgroup.
fn cgroup_files(node: &Node, pod: &Value, controller: &str, [v1, v2]: [&str; 2]) -> [String; 2] {
    let groups = Cgroups::discover().expect("groups");
    let of_pod = format!(
        "{}/kubepods/pod{}",
        node.config.cgroup_root,
        pod["metadata"]["uid"].as_str().expect("a uid")
    );
    let id = container(pod, "c")["containerID"].as_str().expect("an ID").trim_start_matches("containerd://");
    [format!("{of_pod}/{id}"), of_pod].map(|group| {
        let file = groups
            .directory(controller, &group)
            .expect("a cgroup")
            .join(if groups.version() == Version::V1 { v1 } else { v2 });
        let text = std::fs::read_to_string(file).expect("a cgroup file");
        text.split_whitespace().next().unwrap_or_default().replace("max", "-1")
    })
}

const QUOTA: [&str; 2] = ["cpu.cfs_quota_us", "cpu.max"];

#[tokio::test(flavor = "multi_thread")]
async fn quotas_follow_the_configured_period() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("period").await;
    restart_with_one_cpu(&mut node, |config| config.cpu_cfs_quota_period = Duration::from_millis(20)).await;
    node.create("p", with(guaranteed("500m", "64Mi")));
    let pod = until_ready(&node, "p").await;
    assert_eq!(cgroup_files(&node, &pod, "cpu", QUOTA), ["10000", "10000"]);
    resize(&node, "p", 2, &guaranteed("250m", "64Mi"));
    node.api
        .until("the resize", |_| (cgroup_files(&node, &pod, "cpu", QUOTA) == ["5000", "5000"]).then_some(()))
        .await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guaranteed_pod_is_aligned_and_keeps_its_memory_across_a_restart() {
    if linux::sysinfo::cpu_count() < 2 {
        return prerequisites::skip_unsupported("two CPUs");
    }
    if !node::possible() {
        return;
    }
    let mut node = Node::start("numa").await;
    let align = |config: &mut kubelet::Config| {
        (config.cpu_manager.is_static, config.memory_manager.is_static) = (true, true);
        config.topology_manager.set_policy("single-numa-node").expect("a policy");
    };
    restart_with_one_cpu(&mut node, align).await;
    node.create("first", with(guaranteed("1", "64Mi")));
    let first = until_ready(&node, "first").await;
    let file = node.config.root_dir.join("memory_manager_state");
    let entries = || {
        serde_json::from_slice::<Value>(&std::fs::read(&file).expect("a checkpoint")).expect("JSON")["entries"].clone()
    };
    let (before, uid) = (entries(), first["metadata"]["uid"].as_str().expect("a uid"));
    let block = &before[uid]["c"][0];
    assert_eq!(block["size"], 64 << 20);
    let mems = cgroup_files(&node, &first, "cpuset", ["cpuset.mems"; 2]);
    assert_eq!(mems[0], block["numaAffinity"][0].to_string());

    restart_with_one_cpu(&mut node, |_| {}).await;
    resize(&node, "first", 2, &guaranteed("1", "80Mi"));
    until_event(&node, "first", "ResizeInfeasible", "Memory Manager policy").await;
    assert_eq!(entries(), before);

    // The successor of a force-deleted pod waits for its place.
    node.api.forget_pod("first");
    let mut spec = with(guaranteed("1", "32Mi"));
    spec["initContainers"] =
        json!([{"name": "i", "command": ["true"], "resources": guaranteed("1", "96Mi")}]);
    node.create("second", spec);
    let second = until_ready(&node, "second").await;
    let own = entries()[second["metadata"]["uid"].as_str().expect("a uid")].clone();
    assert_eq!((&own["c"][0]["size"], &own["i"]), (&json!(32 << 20), &Value::Null));
    node.api.until("the release", |_| entries()[uid].is_null().then_some(())).await;

    node.stop_kubelet().await;
    node.api.forget_pod("second");
    node.start_kubelet().await;
    node.api.until("the release of an orphan", |_| entries().is_null().then_some(())).await;
    node.end().await;
}

async fn allowed_cpus(node: &Node, name: &str) -> String {
    let status = node.exec(name, "c", &["cat", "/proc/1/status"]).await;
    status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).expect("a list").trim().to_owned()
}

async fn until_cpus(node: &Node, name: &str, is_right: impl Fn(&str) -> bool) {
    let moved = async {
        while !is_right(&allowed_cpus(node, name).await) {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), moved).await.expect("the cpuset changes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_static_pod_preempts_others() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("preempts").await;
    restart_with_one_cpu(&mut node, |_| {}).await;
    node.create("guaranteed", with(guaranteed("500m", "64Mi")));
    node.create("burstable", with(json!({"requests": {"cpu": "400m"}})));
    until_ready(&node, "guaranteed").await;
    until_ready(&node, "burstable").await;

    let mut too_large = with(json!({"requests": {"cpu": "1100m"}}));
    too_large["priority"] = json!(2_000_000_000);
    node.create("large", too_large);
    assert_eq!(until_failed(&node, "large").await["status"]["reason"], "UnexpectedAdmissionError");
    node.create("pages", with(json!({"requests": {"hugepages-2Mi": "1Pi"}})));
    assert_eq!(until_failed(&node, "pages").await["status"]["reason"], "OutOfhugepages-2Mi");

    let mut spec = with(json!({"requests": {"cpu": "300m"}}));
    spec["containers"][0]["image"] = json!("localhost/busybox:1");
    let manifest = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "static"}, "spec": spec});
    let manifests = node.config.static_pod_path.as_ref().expect("a directory");
    std::fs::create_dir_all(manifests).expect("a directory");
    std::fs::write(manifests.join("static.json"), manifest.to_string()).expect("write");
    until_ready(&node, "static-preempts").await;
    let victim = until_failed(&node, "burstable").await;
    assert_eq!(victim["status"]["reason"], "Preempting");
    assert_eq!(condition(&victim, "DisruptionTarget")["reason"], "TerminationByKubelet");
    until_event(&node, "burstable", "Preempting", "Preempted in order to admit critical pod").await;
    assert_eq!(node.exec("guaranteed", "c", &["echo", "alive"]).await, "alive\n");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_keeps_its_exclusive_cpu_across_a_restart() {
    if linux::sysinfo::cpu_count() < 2 {
        return prerequisites::skip_unsupported("two CPUs");
    }
    if !node::possible() {
        return;
    }
    let mut node = Node::start("cpus").await;
    let make_static = |config: &mut kubelet::Config| {
        config.cpu_manager.is_static = true;
        // Changes must not wait for the period.
        config.cpu_manager.reconcile_period = std::time::Duration::from_secs(3600);
    };
    restart_with_one_cpu(&mut node, make_static).await;
    node.create("shared", with(json!({})));
    until_ready(&node, "shared").await;
    let all = allowed_cpus(&node, "shared").await;
    node.create("first", with(guaranteed("1", "64Mi")));
    let first = until_ready(&node, "first").await;
    let own = allowed_cpus(&node, "first").await;
    assert!(own.parse::<u32>().is_ok(), "{own}");
    assert_eq!(cgroup_files(&node, &first, "cpu", QUOTA), ["-1", "-1"]);
    let file = node.config.root_dir.join("cpu_manager_state");
    let state =
        || serde_json::from_slice::<Value>(&std::fs::read(&file).expect("a checkpoint")).expect("JSON");
    let rest = state()["defaultCpuSet"].as_str().expect("a list").to_owned();
    assert_eq!(state()["entries"][first["metadata"]["uid"].as_str().expect("a uid")]["c"], own.as_str());
    assert_ne!(rest, all);
    until_cpus(&node, "shared", |cpus| cpus == rest).await;

    let before = state();
    restart_with_one_cpu(&mut node, |_| {}).await;
    resize(&node, "first", 2, &guaranteed("500m", "64Mi"));
    until_event(&node, "first", "ResizeInfeasible", "CPU Manager policy").await;
    let is_infeasible = |pod: &Value| condition(pod, "PodResizePending")["reason"] == "Infeasible";
    node.api.until("infeasible", |api| api.pod("first").filter(is_infeasible)).await;
    resize(&node, "first", 3, &guaranteed("1", "80Mi"));
    until_event(&node, "first", "ResizeCompleted", "80Mi").await;
    assert_eq!(cgroup_files(&node, &first, "cpu", QUOTA), ["-1", "-1"]);
    assert_eq!((allowed_cpus(&node, "first").await, state()), (own.clone(), before));

    // The successor of a force-deleted pod waits for its CPU.
    node.api.forget_pod("first");
    node.create("second", with(guaranteed("1", "64Mi")));
    until_ready(&node, "second").await;
    assert_eq!(allowed_cpus(&node, "second").await, own);

    // A pod that is deleted while no kubelet runs gives its CPU back.
    node.stop_kubelet().await;
    node.api.forget_pod("second");
    node.start_kubelet().await;
    until_cpus(&node, "shared", |cpus| cpus == all).await;
    assert!(state()["entries"].is_null());
    node.end().await;
}

/// The steps of upstream's tests for Guaranteed pods whose resize policy is `RestartContainer`.
#[tokio::test(flavor = "multi_thread")]
async fn a_guaranteed_pod_is_resized_with_restarts_and_back() {
    if !node::possible() {
        return;
    }
    let node = Node::start("resizes").await;
    let (original, resized) = (guaranteed("400m", "70Mi"), guaranteed("450m", "60Mi"));
    let mut spec = with(original.clone());
    let main = &mut spec["containers"][0];
    // It fails when it is stopped.
    main["command"][2] = json!(format!("trap 'exit 1' TERM; {WAIT}"));
    main["resizePolicy"] = ["cpu", "memory"]
        .iter()
        .map(|name| json!({"resourceName": name, "restartPolicy": "RestartContainer"}))
        .collect();
    let mut sidecar = main.clone();
    (sidecar["name"], sidecar["restartPolicy"]) = (json!("s"), json!("Always"));
    (spec["initContainers"], spec["restartPolicy"]) = (json!([sidecar]), json!("OnFailure"));
    spec["terminationGracePeriodSeconds"] = json!(0);
    node.create("p", spec);
    until_ready(&node, "p").await;
    for (generation, resources, quotas, mebibytes) in
        [(2, &resized, ["45000", "90000"], 60), (3, &original, ["40000", "80000"], 70)]
    {
        resize(&node, "p", generation, resources);
        let is_done = |pod: &Value| {
            let conditions = ["PodResizePending", "PodResizeInProgress"].map(|name| condition(pod, name));
            pod["status"]["observedGeneration"] == generation
                && ready(pod)
                && conditions.iter().all(|c| c.is_null())
        };
        let pod = node.api.until("resized", |api| api.pod("p").filter(is_done)).await;
        for status in [container(&pod, "c"), &pod["status"]["initContainerStatuses"][0]] {
            assert_eq!(status["restartCount"], generation - 1, "{pod:#}");
            assert_eq!(
                (&status["resources"], &status["allocatedResources"]),
                (resources, &resources["requests"])
            );
        }
        assert_eq!(cgroup_files(&node, &pod, "cpu", QUOTA), quotas);
        let limits = cgroup_files(&node, &pod, "memory", ["memory.limit_in_bytes", "memory.max"]);
        assert_eq!(limits, [1, 2].map(|count| ((count * mebibytes) << 20).to_string()));
    }
    node.end().await;
}

/// A registry that serves one empty image under any name, to the user `u` with this password.
async fn registry(password: &str) -> (String, AbortOnDropHandle<()>) {
    let digest = |text: &str| {
        format!("sha256:{}", Sha256::digest(text).iter().map(|b| format!("{b:02x}")).collect::<String>())
    };
    let blob = |kind: &str, text: &str| json!({"mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest(text), "size": text.len()});
    let layer = "\0".repeat(1024);
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let config = json!({"os": "linux", "architecture": architecture, "rootfs": {"type": "layers", "diff_ids": [digest(&layer)]}}).to_string();
    let manifest = json!({"schemaVersion": 2, "config": blob("config.v1+json", &config), "layers": [blob("layer.v1.tar", &layer)]}).to_string();
    let login = base64::engine::general_purpose::STANDARD.encode(format!("u:{password}"));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let serving = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.is_ok_and(|length| length > 2) {}
            let body =
                [&config, &layer].into_iter().find(|blob| head.contains(&digest(blob))).unwrap_or(&manifest);
            let reply = match head.contains(&login) {
                false => {
                    "401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"r\"\r\nContent-Length: 0\r\n\r\n"
                        .to_owned()
                }
                true => format!(
                    "200 OK\r\nContent-Type: application/vnd.oci.image.manifest.v1+json\r\nDocker-Content-Digest: {}\r\n\
                     Content-Length: {}\r\n\r\n{}",
                    digest(body),
                    body.len(),
                    if head.starts_with("HEAD") { "" } else { body }
                ),
            };
            let reply = reply.replacen("\r\n", "\r\nConnection: close\r\n", 1);
            let _ = stream.write_all(format!("HTTP/1.1 {reply}").as_bytes()).await;
        }
    });
    (address, AbortOnDropHandle::new(serving))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_credential_provider_opens_a_registry_to_one_service_account() {
    // It exchanges the token of the account `allowed` for the registry's password.
    const PLUGIN: &str = r#"#!/bin/sh
grep -q token-of-allowed || { echo "no $PASSWORD for you" >&2; exit 1; }
cat <<END
{"kind": "CredentialProviderResponse", "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
 "cacheKeyType": "Registry", "auth": {"$1": {"username": "u", "password": "$PASSWORD"}}}
END
"#;
    if !node::possible() {
        return;
    }
    let (mut node, (address, _serving)) = (Node::start("pulls").await, registry("sesame").await);
    let dir = node.dir.path().to_owned();
    let hosts = cri::containerd::Config::below(&dir.join("c")).certs_dir().join(&address);
    std::fs::create_dir_all(&hosts).expect("a directory");
    std::fs::write(hosts.join("hosts.toml"), format!("server = \"http://{address}\"\n")).expect("write");
    std::fs::write(dir.join("plugin"), PLUGIN).expect("write");
    std::fs::set_permissions(dir.join("plugin"), std::fs::Permissions::from_mode(0o755)).expect("mode");
    let provider = json!({"name": "plugin", "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
        "matchImages": [address], "defaultCacheDuration": "1h", "args": [address],
        "env": [{"name": "PASSWORD", "value": "sesame"}],
        "tokenAttributes": {"serviceAccountTokenAudience": "r", "cacheType": "ServiceAccount", "requireServiceAccount": true}});
    let file = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [provider]});
    std::fs::write(dir.join("providers.json"), file.to_string()).expect("write");
    node.stop_kubelet().await;
    node.config.credential_providers =
        Some(CredentialProviderPaths { config: dir.join("providers.json"), bin_dir: dir });
    node.start_kubelet().await;

    for name in ["allowed", "other"] {
        node.api.put(
            "api/v1",
            "serviceaccounts",
            json!({"metadata": {"name": name, "namespace": "default"}}),
        );
    }
    for (name, account, reason, words) in [
        ("first", "allowed", "Pulled", "Successfully pulled"),
        ("second", "allowed", "Pulled", "already present"),
        ("third", "other", "FailedCredentialProvider", "exit status: 1"),
    ] {
        let containers = json!([{"name": "c", "image": format!("{address}/private:1"), "command": ["none"]}]);
        node.create(
            name,
            json!({"serviceAccountName": account, "restartPolicy": "Never", "containers": containers,
                "imagePullSecrets": [{"name": "absent"}]}),
        );
        until_event(&node, name, reason, words).await;
    }
    until_event(&node, "third", "Failed", "Failed to pull image").await;
    until_event(&node, "third", "FailedToRetrieveImagePullSecret", "absent").await;
    let events = format!("{:?}", ["first", "second", "third"].map(|name| node.api.events(name)));
    assert!(!events.contains("sesame") && !events.contains("token-of"), "{events}");
    node.end().await;
}
