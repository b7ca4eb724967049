//! `cargo xtask bench kubelet`: Corten's kubelet and upstream's, each standalone, with Corten's control plane
//! and containerd.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::cluster::{Cluster, sleeping_pod};
use super::standalone::{NODE, ROOT_DIR, StandaloneNode};
use super::{Figures, Options, add, compare, isolation};
use crate::bench::testbed::memory_mib;

const DRIVER: &str = "csi.bench.local";
/// One period of the kubelet's resync, so that it counts every pod once.
const WINDOW_SECONDS: u64 = 60;

pub fn run(words: &[String]) -> Result<()> {
    let options = Options::prepare(words)?;
    ensure!(options.etcd.is_none(), "bench kubelet takes no --etcd");
    match options.side.as_deref() {
        Some(side) => isolation::run_side(|| measure(&options, side)),
        None if options.upstream.is_some() => compare(&["Corten", "upstream"], &std::env::temp_dir()),
        None => compare(&["Corten"], &std::env::temp_dir()),
    }
}

fn measure(options: &Options, side: &str) -> Result<Figures> {
    let cluster = Cluster::start(&options.program, &[])?;
    let upstream = options.upstream.as_ref().filter(|_| side == "upstream");
    let mut kubelet = Command::new(upstream.map_or(options.program.clone(), |it| it.join("kubelet")));
    kubelet.args(upstream.is_none().then_some("kubelet"));
    let node = StandaloneNode::start(&cluster, kubelet)?;

    let mut figures = Figures::new();
    let millis = start_pods_with_volumes(&cluster, options.size(11, 2))?;
    add(&mut figures, "pod with a CSI volume, created → Running, ms".into(), millis);

    // Upstream's is only compared at 110 pods.
    let counts = options.size([0, 25, 110, 250], [0, 2, 4, 6]);
    let (mut running, mut costs) = (0, Vec::new());
    for &count in if upstream.is_some() { &counts[2..3] } else { &counts } {
        cluster.start_pods((running..count).map(probed_pod), count)?;
        running = count;
        let ready = "pods -o jsonpath={.items[*].status.containerStatuses[0].ready}";
        cluster.wait_for(ready, &vec!["true"; count].join(" "))?;
        options.wait(5);
        let (before, begin) = (node.kubelet_cpu_seconds()?, Instant::now());
        options.wait(if count == 0 { WINDOW_SECONDS / 3 } else { WINDOW_SECONDS });
        let cpu = (node.kubelet_cpu_seconds()? - before) / begin.elapsed().as_secs_f64() * 1e3;
        let (memory, anonymous) = memory_mib(node.kubelet.id()).context("the kubelet has exited")?;
        add(&mut figures, format!("{count} probed pods: kubelet's CPU, millicores"), cpu);
        add(&mut figures, format!("{count} probed pods: kubelet's RSS, MiB"), memory);
        costs.push([cpu * 1e3, anonymous * 1024.0]);
    }
    if let ([empty, few, _, many], [_, few_pods, _, many_pods]) = (&costs[..], counts) {
        for (index, name) in ["CPU per pod, microcores", "anonymous memory per pod, KiB"].iter().enumerate() {
            let few = (few[index] - empty[index]) / few_pods as f64;
            let many = (many[index] - empty[index]) / many_pods as f64;
            add(&mut figures, format!("{name} above an empty node, at {few_pods} pods"), few);
            add(&mut figures, format!("{name} above an empty node, at {many_pods} pods"), many);
            add(&mut figures, format!("{name}: ratio of {many_pods} pods to {few_pods}"), many / few);
        }
    }
    Ok(figures)
}

/// Returns the median time in milliseconds. Each pod has a bound claim that must be staged and published.
fn start_pods_with_volumes(cluster: &Cluster, count: usize) -> Result<f64> {
    let mut objects = vec![json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver",
        "metadata": {"name": DRIVER}, "spec": {"attachRequired": false}})];
    let mut pods = Vec::new();
    for name in (0..count).map(|index| format!("csi-{index}")) {
        let (modes, size) = (["ReadWriteOnce"], json!({"storage": "1Mi"}));
        objects.push(json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
            "spec": {"accessModes": modes, "capacity": size, "csi": {"driver": DRIVER, "volumeHandle": name}}}));
        objects.push(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
            "spec": {"accessModes": modes, "resources": {"requests": size}, "storageClassName": "", "volumeName": name}}));
        let mut pod = sleeping_pod(&name);
        pod["spec"]["nodeName"] = NODE.into();
        pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
        pods.push(pod);
    }
    cluster.create(objects)?;
    let mut driver = cluster.bed.load_command(&["csi-driver", &cluster.path(ROOT_DIR), DRIVER]);
    let _driver = cluster.spawn("csi-driver", &mut driver)?;
    cluster.wait_for(&format!("csinode {NODE} -o jsonpath={{.spec.drivers[*].name}}"), DRIVER)?;
    cluster.wait_for("pvc -o jsonpath={.items[*].status.phase}", &vec!["Bound"; count].join(" "))?;
    let millis = cluster.start_pods(pods, 1)?;
    cluster.kubectl(&["delete", "pods", "--all", "--timeout=120s"])?;
    cluster.wait_for(&format!("node {NODE} -o jsonpath={{.status.volumesInUse[*]}}"), "")?;
    Ok(millis)
}

/// A web server with a service account token, and HTTP probes for liveness and readiness every 10 s.
fn probed_pod(index: usize) -> Value {
    let mut pod = sleeping_pod(&format!("probed-{index}"));
    pod["spec"]["nodeName"] = NODE.into();
    pod["spec"]["automountServiceAccountToken"] = true.into();
    let container = &mut pod["spec"]["containers"][0];
    container["command"] = json!(["httpd", "-f", "-p", "8080", "-h", "/www"]);
    // The long timeout keeps containers from being restarted while hundreds start.
    let probe = json!({"httpGet": {"port": 8080, "path": "/"}, "timeoutSeconds": 10});
    (container["livenessProbe"], container["readinessProbe"]) = (probe.clone(), probe);
    pod
}
