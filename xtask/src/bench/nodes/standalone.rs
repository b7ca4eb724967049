//! A standalone kubelet with a containerd of its own. Corten's and upstream's get the same configuration.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::json;

use super::cluster::{Cluster, retry};
use super::isolation::{NODE_IP, cgroup_root, hierarchies};
use crate::bench::testbed::Process;
use crate::run::{command, output};

pub const NODE: &str = "standalone";
/// Below the data directory.
pub const ROOT_DIR: &str = "k";
const PAUSE_IMAGE: &str = "bench.local/pause:1";

pub struct StandaloneNode {
    pub kubelet: Process,
    _containerd: Process,
}

impl StandaloneNode {
    /// Returns once the node is Ready. `kubelet` is the command without flags.
    pub fn start(cluster: &Cluster, mut kubelet: Command) -> Result<StandaloneNode> {
        let containerd = start_containerd(cluster)?;
        let config = json!({
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": format!("unix://{}", cluster.path("c.sock")),
            "port": 10350,
            "maxPods": 300,
            "podLogsDir": cluster.path("k-logs"),
            "volumePluginDir": cluster.path("k-plugins"),
            "resolvConf": "",
            "clusterDNS": ["10.96.0.10"],
            "cgroupDriver": "cgroupfs",
            "cgroupRoot": format!("/{}", cgroup_root()),
            "failCgroupV1": false,
            "failSwapOn": false,
            "makeIPTablesUtilChains": false,
            "oomScoreAdj": 0,
            "maxOpenFiles": 20000,
            "imageGCHighThresholdPercent": 100,
            "evictionHard": {"memory.available": "100Mi", "nodefs.available": "100Mi", "imagefs.available": "100Mi"},
        });
        std::fs::write(cluster.path("kubelet.json"), config.to_string())?;
        let groups = create_cgroups()?;
        kubelet.args(["--hostname-override", NODE, "--node-ip", NODE_IP]);
        for (flag, name) in [
            ("config", "kubelet.json"),
            ("kubeconfig", "admin.conf"),
            ("root-dir", ROOT_DIR),
            ("cert-dir", "k-pki"),
        ] {
            kubelet.arg(format!("--{flag}={}", cluster.path(name)));
        }
        let kubelet = cluster.spawn("kubelet", &mut kubelet)?;
        for group in groups {
            std::fs::write(group.join("cgroup.procs"), kubelet.pid())?;
        }
        let ready = format!("node {NODE} -o jsonpath={{.status.conditions[?(@.type==\"Ready\")].status}}");
        cluster.wait_for(&ready, "True")?;
        Ok(StandaloneNode { kubelet, _containerd: containerd })
    }

    /// The CPU time of the kubelet and the programs that it has run. It comes from the kubelet's cgroup, because
    /// `/proc` counts in hundredths of a second.
    pub fn kubelet_cpu_seconds(&self) -> Result<f64> {
        let files = [("cpuacct/", "cpuacct.usage", "", 1e9), ("", "cpu.stat", "usage_usec ", 1e6)];
        let read = |(hierarchy, file, key, unit): (&str, &str, &str, f64)| {
            let text = std::fs::read_to_string(format!(
                "/sys/fs/cgroup/{hierarchy}{}/kubelet/{file}",
                cgroup_root()
            ))
            .ok()?;
            Some(text.lines().find_map(|line| line.strip_prefix(key))?.parse::<f64>().ok()? / unit)
        };
        files.into_iter().find_map(read).context("reading the CPU time of the kubelet's cgroup")
    }
}

/// Creates the cgroup root, which upstream's kubelet does not do, and returns the kubelet's own cgroups in it.
fn create_cgroups() -> Result<Vec<PathBuf>> {
    let mut groups = Vec::new();
    for mut parent in hierarchies()? {
        for name in [&cgroup_root(), "kubelet"] {
            let group = parent.join(name);
            std::fs::create_dir(&group).with_context(|| format!("creating {}", group.display()))?;
            // A new cpuset of cgroup v1 accepts no process until it has CPUs and memory nodes.
            for file in ["cpuset.cpus", "cpuset.mems"]
                .into_iter()
                .filter(|_| group.join("cpuset.cpu_exclusive").exists())
            {
                std::fs::write(group.join(file), std::fs::read(parent.join(file))?)?;
            }
            parent = group;
        }
        groups.push(parent);
    }
    Ok(groups)
}

fn start_containerd(cluster: &Cluster) -> Result<Process> {
    let plugins = ["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"];
    let plugins = plugins.iter().find(|directory| PathBuf::from(directory).join("bridge").exists());
    let plugins = plugins.context("the CNI plugins are not installed")?;
    let [root, socket, cni, file] = ["c", "c.sock", "c-cni", "c.toml"].map(|name| cluster.path(name));
    let network = json!({"cniVersion": "0.4.0", "name": "bench", "plugins": [{"type": "bridge", "bridge": "bench0",
        "isDefaultGateway": true, "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.212.0.0/22"}]]}}]});
    std::fs::create_dir(&cni)?;
    std::fs::write(format!("{cni}/bench.conflist"), network.to_string())?;
    let config = format!(
        r#"version = 2
root = {root:?}
state = "/run/bench-containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
grpc.address = {socket:?}
[plugins."io.containerd.grpc.v1.cri"]
restrict_oom_score_adj = true
sandbox_image = {PAUSE_IMAGE:?}
cni = {{ bin_dir = {plugins:?}, conf_dir = {cni:?} }}
"#
    );
    std::fs::write(&file, config)?;
    let containerd =
        cluster.spawn("standalone-containerd", &mut command("containerd", &["--config", &file]))?;
    oci::pause(PAUSE_IMAGE)?.write_to(&cluster.bed.path("pause.tar"))?;
    for archive in [cluster.path("pause.tar"), cluster.write_image()?] {
        retry(|| {
            output(&mut command("ctr", &["-a", &socket, "-n", "k8s.io", "images", "import", &archive]))
                .map(drop)
        })?;
    }
    Ok(containerd)
}
