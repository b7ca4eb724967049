//! `cargo xtask bench runtime`: `corten up` with the built-in runtime and with containerd, and upstream's
//! whole node with its control plane.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::cluster::{Cluster, OWN_NODE, sleeping_pod};
use super::{Figures, Options, add, compare, isolation, registry, upstream};
use crate::packages;
use crate::run::{output, step};

/// How long the node rests before its memory is read.
const SETTLE_SECONDS: u64 = 10;
const FEW_PODS: usize = 20;

pub fn run(words: &[String]) -> Result<()> {
    let options = Options::prepare(words)?;
    if let Some(side) = &options.side {
        return isolation::run_side(|| measure(&options, side));
    }
    ensure!(
        options.upstream.is_some() == options.etcd.is_some(),
        "give both --upstream DIR and --etcd FILE, or neither"
    );
    packages::find("docker-registry").context("this benchmark pulls from Debian's docker-registry")?;
    let shared = tempfile::tempdir()?;
    step("image", || registry::write_image(shared.path(), image_megabytes(&options)))?;
    let sides = ["builtin", "containerd", "upstream"];
    compare(&sides[..if options.upstream.is_some() { 3 } else { 2 }], shared.path())
}

fn image_megabytes(options: &Options) -> usize {
    options.size(200, 4)
}

fn measure(options: &Options, side: &str) -> Result<Figures> {
    if let ("upstream", Some(directory), Some(etcd)) = (side, &options.upstream, &options.etcd) {
        let cluster = Cluster::start(&options.program, &[])?;
        let _processes = upstream::replace(&cluster, directory, etcd)?;
        return measure_few_pods(options, &cluster).map(|(figures, _)| figures);
    }
    let mirror = format!("--registry-mirror=bench.local={}", registry::URL);
    let cluster = Cluster::start(&options.program, &["--runtime", side, "--max-pods=200", &mirror])?;
    let mut import = Command::new(&options.program);
    output(import.args(["image", "import", "--data-dir", &cluster.path(""), &cluster.write_image()?]))?;
    let mut figures = measure_pods(options, &cluster)?;
    let _registry = registry::start(&cluster, &options.shared)?;
    let measure = format!("pull and unpack of a {} MB image, ms", image_megabytes(options));
    add(&mut figures, measure, pull_millis(&cluster)?);
    Ok(figures)
}

fn pods(range: std::ops::Range<usize>) -> impl Iterator<Item = serde_json::Value> {
    range.map(|index| sleeping_pod(&format!("pod-{index}")))
}

/// What is compared with upstream's node too. Also returns the PSS.
fn measure_few_pods(options: &Options, cluster: &Cluster) -> Result<(Figures, f64)> {
    let few = options.size(FEW_PODS, 2);
    let mut figures = Figures::new();
    add(&mut figures, "one pod created → Running, ms".into(), cluster.start_pods(pods(0..few), 1)?);
    let before = overhead_mib(options, few)?;
    add(&mut figures, format!("PSS of everything but the workloads with {few} pods, MiB"), before);
    Ok((figures, before))
}

fn measure_pods(options: &Options, cluster: &Cluster) -> Result<Figures> {
    let (few, many) = options.size((FEW_PODS, 100), (2, 3));
    let (mut figures, before) = measure_few_pods(options, cluster)?;
    let millis = cluster.start_pods(pods(few..few + many), many)?;
    add(&mut figures, format!("{many} pods at once, created → Running, ms"), millis);
    let each = (overhead_mib(options, few + many)? - before) / many as f64;
    add(&mut figures, "PSS for each further pod, MiB".into(), each);
    Ok(figures)
}

/// The PSS of all processes except the pods' `sleep`. Pause containers count.
fn overhead_mib(options: &Options, pods: usize) -> Result<f64> {
    options.wait(SETTLE_SECONDS);
    let (workloads, others): (Vec<_>, Vec<_>) =
        isolation::processes()?.into_iter().partition(|(name, _)| name == "sleep");
    ensure!(workloads.len() == pods, "{} containers run instead of {pods}", workloads.len());
    let mut by_name = BTreeMap::<String, f64>::new();
    for (name, pss) in others {
        *by_name.entry(name).or_default() += pss;
    }
    println!("    PSS in MiB with {pods} pods: {by_name:.1?}");
    Ok(by_name.values().sum())
}

/// The duration of the CRI call, as the kubelet has measured it.
fn pull_millis(cluster: &Cluster) -> Result<f64> {
    let mut pod = sleeping_pod("pull");
    pod["spec"]["containers"][0]["image"] = registry::IMAGE.into();
    pod["spec"]["containers"][0]["imagePullPolicy"] = "IfNotPresent".into();
    cluster.start_pods([pod], 1)?;
    let metrics = cluster.kubectl(&["get", "--raw", &format!("/api/v1/nodes/{OWN_NODE}/proxy/metrics")])?;
    let value = |suffix: &str| {
        let series =
            format!("kubelet_runtime_operations_duration_seconds_{suffix}{{operation_type=\"pull_image\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&series)?.parse::<f64>().ok())
    };
    ensure!(value("count") == Some(1.0), "the image took {:?} pulls instead of one", value("count"));
    Ok(value("sum").context("the kubelet's metrics have no pull")? * 1e3)
}
