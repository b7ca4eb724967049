//! TCP throughput between two pods of one node, with and without 1,000 policies.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{ROUNDS, kubectl, median, send};
use crate::bench::testbed::{Process, Testbed, result};
use crate::run::{command, output};

/// Each selects both pods in both directions. Only the last one allows iperf3's port.
fn policies() -> impl Iterator<Item = Value> {
    (4202..=5201).map(|port| {
        let (peers, ports) = (json!([{"podSelector": {}}]), json!([{"port": port}]));
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": format!("p{port}")},
            "spec": {"podSelector": {}, "ingress": [{"from": peers, "ports": ports}], "egress": [{"to": peers, "ports": ports}]}})
    })
}

pub fn measure(bed: &Testbed) -> Result<()> {
    // The number of seconds identifies the pod's process.
    let (image, seconds) =
        (bed.import_image()?, [0, 1].map(|index| format!("{}00000{index}", std::process::id())));
    let pod = |seconds: &String| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("p{seconds}")}, "spec": {
            "terminationGracePeriodSeconds": 0, "containers": [{"name": "c", "image": image, "command": ["/sleep", seconds]}]}})
    };
    send(bed, "create", seconds.iter().map(pod))?;
    kubectl(bed, &["wait", "pods", "--all", "--for=condition=Ready", "--timeout=60s"])?;
    let address = kubectl(bed, &["get", &format!("pod/p{}", seconds[0]), "-o", "jsonpath={.status.podIP}"])?;
    let iperf = |seconds: &str, args: &[&str]| {
        let pid = output(&mut command("pgrep", &["-xf", &format!("/sleep {seconds}")]))?;
        let mut iperf = command("nsenter", &["-n", "-t", pid.trim(), "iperf3"]);
        iperf.args(args);
        anyhow::Ok(iperf)
    };
    let _server = Process::new(iperf(&seconds[0], &["-s"])?.stdout(Stdio::null()).spawn()?);
    let mut results = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (results, next) in results.iter_mut().zip(["create", "delete"]) {
            // For the rules to follow the policies.
            std::thread::sleep(Duration::from_secs(3));
            let report = result(&mut iperf(&seconds[1], &["-c", address.trim(), "-t3", "--json"])?)?;
            results.push(
                report["end"]["sum_received"]["bits_per_second"].as_f64().context("iperf3 has no result")?
                    / 1e9,
            );
            send(bed, next, policies())?;
        }
    }
    let [without, with] = results.map(median);
    println!("pod-to-pod throughput: {without:.1} Gbit/s without policies, {with:.1} with 1,000");
    Ok(())
}
