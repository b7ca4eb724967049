//! `cargo xtask bench`: measures the cost of startup, requests, watches and pods. It prints numbers and
//! asserts none. `docs/performance.md` has the current figures.

mod backup;
mod cluster;
mod dashboard;
pub mod etcd;
mod fleet;
mod growth;
mod history;
mod idle;
mod import;
mod kubectl;
mod nodes;
mod proxy;
mod server;
mod servers;
mod test_clusters;
pub mod testbed;
pub mod traffic;
mod usage;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;

pub use self::nodes::cluster::{IMAGE as BUSYBOX_IMAGE, sleeping_pod};
pub use self::servers::lan::Lan;
use crate::packages;
use crate::run::{command, run as execute, step};
use testbed::{Testbed, cpu_seconds, memory_mib};

/// How long a process idles before its memory and CPU time are measured.
const IDLE: Duration = Duration::from_secs(60);

const NODE: &[&str] = &["ready", "pods", "memory", "idle-cpu"];

/// One line of the report. Upstream's figure is a constant, measured on a quiet machine of the same kind.
struct Row {
    measure: &'static str,
    here: String,
    upstream: &'static str,
}

#[derive(Default)]
struct Report(Vec<Row>);

impl Report {
    fn add(&mut self, measure: &'static str, here: String, upstream: &'static str) {
        println!("    {measure}: {here}");
        self.0.push(Row { measure, here, upstream });
    }

    fn print(&self) {
        println!("\n| measure | here | upstream |\n| --- | --- | --- |");
        for Row { measure, here, upstream } in &self.0 {
            println!("| {measure} | {here} | {upstream} |");
        }
    }
}

/// Builds `corten` and the load generator. They are always built together, because separate builds would
/// recompile the dependencies with other features.
pub fn build() -> Result<()> {
    execute(&mut command("cargo", &["build", "--release", "-p", "corten", "-p", "testkit"]))
}

/// The `corten` that `--program FILE` names, or else a release build.
fn program_or_build(benchmark: &str, words: &[String]) -> Result<PathBuf> {
    match words {
        [] => step("build (release)", build).map(|()| testbed::PROGRAM.into()),
        [flag, file] if flag == "--program" => Ok(file.into()),
        _ => bail!("bench {benchmark} takes --program FILE and nothing else"),
    }
}

/// Runs the named benchmarks, or all; after `backup`, `clusters`, `dashboard`, `etcd`, `fleet`, `growth`, `idle`, `import`, `kubectl`, `kubelet`, `proxy`, `runtime`,
/// `servers` or `traffic`, that module's. `--no-build` uses the programs in `target/release` as they are, and
/// `--dist` uses the one that [`crate::dist`] has built.
pub fn run(words: &[String]) -> Result<()> {
    match words {
        [first, rest @ ..] if first == "backup" => return backup::run(rest),
        [first, rest @ ..] if first == "clusters" => return test_clusters::run(rest),
        [first, rest @ ..] if first == "dashboard" => return dashboard::run(rest),
        [first, rest @ ..] if first == "etcd" => return etcd::run(rest),
        [first, rest @ ..] if first == "fleet" => return fleet::run(rest),
        [first, rest @ ..] if first == "growth" => return growth::run(rest),
        [first, rest @ ..] if first == "idle" => return idle::run(rest),
        [first, rest @ ..] if first == "import" => return import::run(rest),
        [first, rest @ ..] if first == "kubectl" => return kubectl::run(rest),
        [first, rest @ ..] if first == "kubelet" => return nodes::kubelet::run(rest),
        [first, rest @ ..] if first == "proxy" => return proxy::run(rest),
        [first, rest @ ..] if first == "runtime" => return nodes::runtime::run(rest),
        [first, rest @ ..] if first == "servers" => return servers::run(rest),
        [first, rest @ ..] if first == "traffic" => return traffic::run(rest),
        _ => {}
    }
    let (flags, names): (Vec<_>, Vec<_>) = words.iter().partition(|word| word.starts_with("--"));
    if let Some(flag) = flags.iter().find(|flag| !["--no-build", "--dist"].contains(&flag.as_str())) {
        bail!("unknown flag {flag}; the flags are --no-build and --dist");
    }
    let has = |name: &str| flags.iter().any(|flag| *flag == name);
    let program = if has("--dist") { crate::dist::program() } else { testbed::PROGRAM.into() };
    let known: Vec<&str> = NODE.iter().copied().chain(server::names()).chain(cluster::names()).collect();
    if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
        bail!("unknown benchmark {name}; the benchmarks are {}", known.join(" "));
    }
    let is_selected = |name: &str| names.is_empty() || names.iter().any(|is_selected| *is_selected == name);
    step("packages", || packages::install(&[packages::CLUSTER]))?;
    if !has("--no-build") {
        step("build (release)", build)?;
    }
    println!("{}", testbed::machine()?);
    if is_selected("decision") {
        cluster::decision()?;
    }
    if names.iter().all(|name| *name == "decision") && !names.is_empty() {
        return Ok(());
    }
    let mut report = Report::default();
    let mut bed = Testbed::new(program)?;
    let measured = node(&mut bed, &is_selected, &mut report).and_then(|()| {
        bed.down()?;
        server::measure(&mut bed, &is_selected, &mut report)?;
        cluster::measure(&mut bed, &is_selected, &mut report)
    });
    let cleared = bed.clear();
    report.print();
    println!("\n{}", testbed::machine()?);
    measured.and(cleared)
}

/// The benchmarks of a whole cluster. The cluster is always started, because it creates the certificates for
/// the other benchmarks.
fn node(bed: &mut Testbed, is_selected: &dyn Fn(&str) -> bool, report: &mut Report) -> Result<()> {
    let first = step("a cluster's first start", || bed.up())?;
    if is_selected("ready") {
        let mut again = Vec::new();
        for _ in 0..3 {
            bed.stop()?;
            again.push(step("start again", || bed.up())?);
        }
        again.sort_by(f64::total_cmp);
        // A restart finds the node's Ready condition in the store, so only the first start is meaningful.
        let here = format!("{first:.2} s (first start; a restart reports Ready after {:.2} s)", again[1]);
        report.add("start to node Ready, images present", here, "–");
    }
    if !["pods", "memory", "idle-cpu"].iter().any(|name| is_selected(name)) {
        return Ok(());
    }
    if is_selected("memory") {
        idle()?;
        let (all, anonymous) = node_memory_mib(bed)?;
        let here = format!("{all:.1} MiB ({anonymous:.1} of it anonymous)");
        report.add(
            "VmRSS after 60 s idle, whole process, no pods (more than the control plane in one process)",
            here,
            "504 MiB",
        );
    }
    let image = bed.import_image()?;
    if is_selected("pods") {
        let endpoint = format!("unix://{}", bed.path("containerd/containerd.sock").display());
        let got = bed.load(&["pods", "--endpoint", &endpoint, "--image", image])?;
        let here = format!(
            "{:.2} × its CRI calls alone ({:.0} ms against {:.0} ms; the slowest {:.0} ms)",
            number(&got, "ratio")?,
            number(&got, "podMillis")?,
            number(&got, "callsMillis")?,
            number(&got, "slowestPodMillis")?
        );
        report.add("pod created → Running, image present, 20 in a row", here, "–");
    }
    if is_selected("memory") || is_selected("idle-cpu") {
        bed.load(&["hold", "--image", image])?;
        idle()?;
        let pid = bed.cluster_pid()?;
        let (all, anonymous) = node_memory_mib(bed)?;
        let here = format!("{all:.1} MiB ({anonymous:.1} of it anonymous)");
        report.add("VmRSS after 60 s idle, whole process, 10 pods", here, "–");
        let (before, begin) = (cpu_seconds(pid)?, Instant::now());
        std::thread::sleep(IDLE);
        let share = (cpu_seconds(pid)? - before) / begin.elapsed().as_secs_f64() * 100.0;
        report.add("CPU, idle with 10 pods, over 60 s", format!("{share:.2} %"), "–");
    }
    Ok(())
}

/// The root process's, and the anonymous memory of the traffic process, which shares the rest with it.
fn node_memory_mib(bed: &Testbed) -> Result<(f64, f64)> {
    let ((all, anonymous), (_, of_traffic)) =
        (memory_mib(bed.cluster_pid()?)?, memory_mib(bed.traffic_pid()?)?);
    Ok((all + of_traffic, anonymous + of_traffic))
}

/// Waits for the idle period.
pub fn idle() -> Result<()> {
    step("60 s idle", || {
        std::thread::sleep(IDLE);
        Ok(())
    })
}

fn number(got: &Value, name: &str) -> Result<f64> {
    got[name].as_f64().with_context(|| format!("the load generator's result has no {name}: {got}"))
}
