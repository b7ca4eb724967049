//! Checks the kubelet's metrics against what kube-prometheus's rules and dashboards read.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use tree::{Value, json};

use crate::node::{self, Node};
use crate::{WAIT, https, phase, ready, shell, until_ready};

/// By endpoint, each name with the labels that the queries select or group by. `LABEL="VALUE"` asks for that
/// value. The process around the kubelet adds `process_*`, `rest_client_*` and the renewal of certificates,
/// which the end-to-end test of monitoring checks.
const KUBE_PROMETHEUS: &[(&str, &[&str])] = &[
    (
        "/metrics",
        &[
            "kubelet_certificate_manager_server_ttl_seconds",
            r#"kubelet_cgroup_manager_duration_seconds_bucket operation_type="create" le="10""#,
            r#"kubelet_cgroup_manager_duration_seconds_count operation_type="destroy""#,
            r#"kubelet_evictions eviction_signal="emptydirfs.limit""#,
            r#"kubelet_node_name node="metrics""#,
            r#"kubelet_pleg_relist_duration_seconds_bucket le="0.005""#,
            "kubelet_pleg_relist_duration_seconds_count",
            r#"kubelet_pleg_relist_interval_seconds_bucket le="2.5""#,
            r#"kubelet_pod_start_duration_seconds_bucket le="3600""#,
            "kubelet_pod_start_duration_seconds_count",
            r#"kubelet_pod_worker_duration_seconds_bucket operation_type="create" le"#,
            r#"kubelet_pod_worker_duration_seconds_count operation_type="sync""#,
            r#"kubelet_running_containers container_state="running""#,
            "kubelet_running_pods",
            r#"kubelet_runtime_operations_duration_seconds_bucket operation_type="run_podsandbox" le="0.0125""#,
            "kubelet_runtime_operations_errors_total operation_type",
            r#"kubelet_runtime_operations_total operation_type="image_status""#,
            r#"kubelet_volume_stats_available_bytes namespace="default" persistentvolumeclaim="claim""#,
            "kubelet_volume_stats_capacity_bytes namespace persistentvolumeclaim",
            "kubelet_volume_stats_inodes namespace persistentvolumeclaim",
            "kubelet_volume_stats_inodes_free namespace persistentvolumeclaim",
            "kubelet_volume_stats_inodes_used namespace persistentvolumeclaim",
            "kubelet_volume_stats_used_bytes namespace persistentvolumeclaim",
            "storage_operation_duration_seconds_bucket operation_name volume_plugin le",
            "storage_operation_duration_seconds_count operation_name volume_plugin",
            r#"volume_manager_total_volumes state="actual_state_of_world""#,
            r#"volume_manager_total_volumes state="desired_state_of_world""#,
        ],
    ),
    (
        "/metrics/cadvisor",
        &[
            "container_cpu_cfs_periods_total namespace pod container",
            "container_cpu_cfs_throttled_periods_total namespace pod container",
            "container_cpu_usage_seconds_total namespace pod container image",
            "container_fs_reads_bytes_total namespace pod container device",
            "container_fs_reads_total namespace pod container device",
            "container_fs_writes_bytes_total namespace pod container device",
            "container_fs_writes_total namespace pod container device",
            "container_memory_cache namespace pod container image",
            "container_memory_rss namespace pod container image",
            "container_memory_swap namespace pod container image",
            "container_memory_working_set_bytes namespace pod container image",
            "container_network_receive_bytes_total namespace pod",
            "container_network_receive_packets_dropped_total namespace pod",
            "container_network_receive_packets_total namespace pod",
            "container_network_transmit_bytes_total namespace pod",
            "container_network_transmit_packets_dropped_total namespace pod",
            "container_network_transmit_packets_total namespace pod",
        ],
    ),
];

/// The kubelet's part of upstream's list of stable metrics.
const STABLE: &[(&str, &[&str])] = &[
    (
        "/metrics/resource",
        &[
            "container_cpu_usage_seconds_total namespace pod container",
            "container_memory_working_set_bytes namespace pod container",
            "container_start_time_seconds namespace pod container",
            "node_cpu_usage_seconds_total",
            "node_memory_working_set_bytes",
            "pod_cpu_usage_seconds_total namespace pod",
            "pod_memory_working_set_bytes namespace pod",
            "resource_scrape_error",
        ],
    ),
    (
        "/metrics/slis",
        &["kubernetes_healthcheck name type", "kubernetes_healthchecks_total name status type"],
    ),
];

/// The value of the first series that matches. As in Prometheus, an empty label is absent.
fn value(page: &str, selector: &str) -> Option<f64> {
    let mut words = selector.split(' ');
    let name = words.next()?;
    page.lines().find_map(|line| {
        let (series, rest) = line.split_once(' ')?;
        let parts: Vec<&str> =
            series.split(['{', ',', '}']).filter(|part| !part.ends_with("=\"\"")).collect();
        let has = |word: &str| parts.iter().any(|part| *part == word || part.split('=').next() == Some(word));
        (parts[0] == name && words.clone().all(has)).then(|| rest.split(' ').next()?.parse().ok())?
    })
}

async fn get(node: &Node, path: &str) -> String {
    let (status, body) = https(node.address, path.to_owned(), "good".to_owned()).await;
    assert_eq!(status, 200, "{path}: {body}");
    body
}

/// Scrapes until `missing` finds nothing, and returns that response.
async fn scrape_until(node: &Node, path: &str, missing: impl Fn(&str) -> Vec<String>) -> String {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(90);
    loop {
        let page = get(node, path).await;
        let missing = missing(&page);
        if missing.is_empty() {
            return page;
        }
        assert!(tokio::time::Instant::now() < deadline, "{page}\n{path} lacks {missing:#?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn until_values(node: &Node, path: &str, expected: &[(&str, Option<f64>)]) {
    let wrong = |page: &str| {
        let wrong = expected.iter().filter(|(selector, expected)| value(page, selector) != *expected);
        wrong.map(|(selector, expected)| format!("{selector} = {expected:?}")).collect()
    };
    scrape_until(node, path, wrong).await;
}

/// A block device that only this test uses, so that its I/O is known exactly.
struct LoopDevice(String);

impl LoopDevice {
    fn new(node: &Node) -> LoopDevice {
        let file = node.dir.path().join("device");
        std::fs::File::create(&file).unwrap().set_len(1 << 20).unwrap();
        let output = Command::new("losetup").args(["--find", "--show"]).arg(file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        LoopDevice(String::from_utf8(output.stdout).unwrap().trim().to_owned())
    }

    /// With cgroup v1, newer kernels count the I/O of a device only once it has had a limit.
    fn start_counting(&self, node: &Node) {
        let cgroups = linux::cgroup::Cgroups::discover().unwrap();
        if cgroups.version() == linux::cgroup::Version::V1 {
            let name = self.0.trim_start_matches("/dev/");
            let number = std::fs::read_to_string(format!("/sys/class/block/{name}/dev")).unwrap();
            let directory = cgroups.directory("blkio", &node.config.cgroup_root).unwrap();
            let limit = format!("{} {}", number.trim(), 1u64 << 30);
            std::fs::write(directory.join("blkio.throttle.write_bps_device"), limit).unwrap();
        }
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _ = Command::new("losetup").args(["--detach", &self.0]).status();
    }
}

/// The claim `claim`, bound to a local volume of 1 MiB.
fn create_claim(node: &Node) {
    let path = node.dir.path().join("volume");
    std::fs::create_dir(&path).unwrap();
    linux::mount::tmpfs(&path, Some(1 << 20), 0o755).unwrap();
    std::fs::write(path.join("file"), [1; 1 << 16]).unwrap();
    let claim = json!({"metadata": {"name": "claim", "namespace": "default"},
        "spec": {"volumeName": "volume"}, "status": {"phase": "Bound"}});
    let uid = node.api.put("api/v1", "persistentvolumeclaims", claim)["metadata"]["uid"].clone();
    let volume = json!({"metadata": {"name": "volume"}, "spec": {"local": {"path": path},
        "claimRef": {"name": "claim", "namespace": "default", "uid": uid}}});
    node.api.put("api/v1", "persistentvolumes", volume);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metrics_that_monitoring_reads_exist_and_count_right() {
    if !node::possible() {
        return;
    }
    let node = Node::start("metrics").await;
    let device = LoopDevice::new(&node);
    create_claim(&node);
    let mut web = shell(WAIT);
    web["resources"] = json!({"limits": {"cpu": "500m"}});
    web["securityContext"] = json!({"privileged": true});
    web["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "claim"}}]);
    node.create("web", json!({"containers": [web], "volumes": volumes}));
    let mut filler =
        shell(&format!("until test -e /d/go; do sleep 0.1; done; cat /bin/busybox > /d/f; {WAIT}"));
    filler["volumeMounts"] = json!([{"name": "d", "mountPath": "/d"}]);
    node.create(
        "full",
        json!({"containers": [filler], "volumes": [{"name": "d", "emptyDir": {"sizeLimit": "64Ki"}}]}),
    );
    let broken = json!({"name": "c", "command": ["/no-such-program"]});
    node.create("broken", json!({"restartPolicy": "Never", "containers": [broken]}));
    until_ready(&node, "web").await;
    node.api.until("full ready", |api| api.pod("full").filter(ready)).await;
    node.exec("full", "c", &["touch", "/d/go"]).await;
    for name in ["full", "broken"] {
        node.api.until(name, |api| api.pod(name).filter(|pod| phase(pod) == "Failed")).await;
    }
    device.start_counting(&node);
    let output = format!("of={}", device.0);
    node.exec("web", "c", &["busybox", "dd", "if=/dev/zero", &output, "bs=4096", "count=8", "oflag=direct"])
        .await;
    assert_eq!(get(&node, "/healthz").await, "ok");

    for (path, selectors) in KUBE_PROMETHEUS.iter().chain(STABLE) {
        let missing = |page: &str| {
            selectors
                .iter()
                .filter(|selector| value(page, selector).is_none())
                .map(ToString::to_string)
                .collect()
        };
        let page = scrape_until(&node, path, missing).await;
        let mut seen = BTreeSet::new();
        for line in page.lines() {
            let series = if line.starts_with('#') { line } else { line.split(' ').next().unwrap() };
            assert!(seen.insert(series), "{path} has {series} twice");
        }
    }

    let mounted = r#"volume_manager_total_volumes plugin_name="kubernetes.io/local-volume" state="actual_state_of_world""#;
    let expected = [
        ("kubelet_running_pods", Some(1.0)),
        (r#"kubelet_running_containers container_state="running""#, Some(1.0)),
        ("kubelet_evictions", Some(1.0)),
        ("kubelet_pod_start_duration_seconds_count", Some(2.0)),
        (r#"kubelet_pod_worker_duration_seconds_count operation_type="create""#, Some(3.0)),
        (r#"kubelet_runtime_operations_total operation_type="start_container""#, Some(3.0)),
        (r#"kubelet_runtime_operations_errors_total operation_type="start_container""#, Some(1.0)),
        ("kubelet_volume_stats_capacity_bytes", Some(1048576.0)),
        ("kubelet_volume_stats_used_bytes", Some(65536.0)),
        (mounted, Some(1.0)),
        (r#"volume_manager_total_volumes plugin_name="kubernetes.io/empty-dir""#, None),
    ];
    until_values(&node, "/metrics", &expected).await;
    let [count, bytes] = ["total", "bytes_total"]
        .map(|suffix| format!(r#"container_fs_writes_{suffix} container="c" device="{}""#, device.0));
    until_values(&node, "/metrics/cadvisor", &[(&count, Some(8.0)), (&bytes, Some(32768.0))]).await;
    let summary: Value = serde_json::from_str(&get(&node, "/stats/summary").await).unwrap();
    assert!(summary["node"]["swap"]["swapAvailableBytes"].is_u64(), "{summary}");
    assert!(get(&node, "/metrics/resource").await.contains("\npod_swap_usage_bytes{"));
    let volume = &summary["pods"][0]["volume"][0];
    assert_eq!(
        (&volume["pvcRef"]["name"], &volume["usedBytes"]),
        (&json!("claim"), &json!(65536)),
        "{summary}"
    );

    node.api.delete_pod("web", 5);
    let gone =
        [("kubelet_running_pods", Some(0.0)), ("kubelet_volume_stats_used_bytes", None), (mounted, None)];
    until_values(&node, "/metrics", &gone).await;
    node.end().await;
}
