//! `cargo xtask bench proxy`: the CPU time and memory of kube-proxy in each mode, beside upstream's, and beside
//! that of another build with `--baseline FILE`.
//!
//! It runs in a network namespace of its own, with a cluster whose built-in proxy is disabled.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::testbed::{self, Process, Testbed, memory_mib};
use super::traffic::send;
use crate::packages;
use crate::run::{command, output, run as execute, step};

const MODES: [&str; 4] = ["nftables", "iptables", "ipvs", "userspace"];
const IN_NAMESPACE: &str = "CORTEN_BENCH_IN_NAMESPACE";
const FEW_SERVICES: usize = 100;
const ENDPOINTS: usize = 5;
/// In turns, an endpoint is removed, added and replaced.
const CHANGES: usize = 18;
/// The targets of the nftables mode: a change among many Services to one among few, and the first sync to the
/// baseline's.
const MAX_CHANGE_RATIO: f64 = 2.0;
const MAX_FIRST_SYNC_RATIO: f64 = 0.1;
/// A proxy that uses less CPU time than this in [`QUIET`] has finished.
const IDLE_SECONDS: f64 = 0.000_5;
/// Longer than upstream's minimum sync period.
const QUIET: Duration = Duration::from_millis(1500);
const TIMEOUT: Duration = Duration::from_secs(1800);

struct Figures {
    first_sync_seconds: f64,
    change_seconds: f64,
    memory_mib: f64,
}

pub fn run(words: &[String]) -> Result<()> {
    let (mut program, mut upstream, mut services, mut modes) = (None, None, 10_000, Vec::new());
    let (mut baseline, mut rest) = (None, words.iter());
    while let Some(word) = rest.next() {
        let mut value = || rest.next().with_context(|| format!("{word} needs a value"));
        match word.as_str() {
            "--program" => program = Some(PathBuf::from(value()?)),
            "--baseline" => baseline = Some(PathBuf::from(value()?)),
            "--upstream" => upstream = Some(PathBuf::from(value()?)),
            "--services" => services = value()?.parse().context("--services")?,
            mode if MODES.contains(&mode) => modes.push(mode),
            other => bail!(
                "{other} is not --program, --baseline, --upstream, --services or one of {}",
                MODES.join(" ")
            ),
        }
    }
    ensure!((FEW_SERVICES..=50_000).contains(&services), "--services must be from {FEW_SERVICES} to 50000");
    if std::env::var_os(IN_NAMESPACE).is_none() {
        packages::find("kubectl").context("this benchmark uses kubectl")?;
        step("packages", || packages::install(&[packages::CLUSTER]))?;
        if program.is_none() {
            step("build (release)", super::build)?;
        }
        let mut again = command("unshare", &["--net"]);
        return execute(
            again.arg(std::env::current_exe()?).args(["bench", "proxy"]).args(words).env(IN_NAMESPACE, "1"),
        );
    }
    for words in [
        "link set lo up",
        "link add lan up type bridge",
        "address add 192.0.2.2/24 dev lan",
        "route add default dev lan",
    ] {
        execute(command("ip", &[]).args(words.split(' ')))?;
    }
    let program = program.unwrap_or_else(|| testbed::PROGRAM.into());
    let modes = if modes.is_empty() { &MODES[..2] } else { &modes };
    let bed = Testbed::new(program.clone())?;
    let compared = compare(&bed, &program, baseline.as_deref(), upstream.as_deref(), modes, services);
    println!("{}", testbed::machine()?);
    compared.and(bed.clear())
}

fn compare(
    bed: &Testbed,
    corten: &Path,
    baseline: Option<&Path>,
    upstream: Option<&Path>,
    modes: &[&str],
    services: usize,
) -> Result<()> {
    bed.up_with(&[
        "--node-name=bench",
        "--disable=kube-proxy,dns",
        "--service-cluster-ip-range=10.96.0.0/16",
    ])?;
    let (mut rows, mut figures) = (Vec::new(), BTreeMap::new());
    for (created, count) in
        [(0, FEW_SERVICES), (FEW_SERVICES, services)].into_iter().filter(|(from, to)| from < to)
    {
        step(&format!("{count} Services"), || {
            send(bed, "create", (created..count).flat_map(|n| [service(n), slice(n, 0)]))
        })?;
        for mode in modes {
            let upstream =
                upstream.filter(|_| *mode != "userspace").map(|program| ("upstream", Command::new(program)));
            let builds =
                [("Corten", corten)].into_iter().chain(baseline.map(|program| ("baseline", program)));
            let builds = builds.map(|(name, program)| {
                let mut proxy = Command::new(program);
                proxy.arg("kube-proxy");
                (name, proxy)
            });
            for (name, proxy) in builds.chain(upstream) {
                let found = step(&format!("{mode}, {name}"), || measure(bed, proxy, mode))?;
                execute(Command::new(corten).args(["kube-proxy", "--cleanup"]))?;
                let (first, change, memory) =
                    (found.first_sync_seconds, found.change_seconds * 1000.0, found.memory_mib);
                let row = format!(
                    "| {count} | {mode} | {name} | {first:.2} s | {change:.1} ms | {memory:.0} MiB |"
                );
                // At once too, because a later measurement can take very long.
                println!("    {row}");
                rows.push(row);
                figures.insert((*mode, name, count), found);
            }
        }
    }
    println!("\n| Services | mode | proxy | CPU, first sync | CPU, one endpoint changes | memory |");
    println!("| --- | --- | --- | --- | --- | --- |\n{}\n", rows.join("\n"));
    let of = |name, count| figures.get(&("nftables", name, count));
    if let (Some(few), Some(many)) = (of("Corten", FEW_SERVICES), of("Corten", services)) {
        let what = format!("one endpoint changes among {services} Services, to one among {FEW_SERVICES}");
        print_target(&what, many.change_seconds / few.change_seconds, MAX_CHANGE_RATIO);
        match of("baseline", services) {
            Some(before) => {
                let ratio = many.first_sync_seconds / before.first_sync_seconds;
                print_target("first sync, to the baseline's", ratio, MAX_FIRST_SYNC_RATIO);
            }
            None => println!("nftables, first sync: its target needs --baseline FILE"),
        }
    }
    Ok(())
}

fn print_target(what: &str, ratio: f64, max: f64) {
    println!("nftables, {what}: {ratio:.3}; at most {max}: {}", if ratio <= max { "met" } else { "MISSED" });
}

fn service(number: usize) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": format!("s{number}"), "namespace": "default"},
        "spec": {"ports": [{"port": 80}]}})
}

/// Each `version` has another last endpoint, or lacks it.
fn slice(number: usize, version: usize) -> Value {
    let endpoint = |index: usize| {
        let index = if index + 1 == ENDPOINTS { index + version % 9 } else { index };
        json!({"addresses": [format!("10.{}.{}.{}", 193 + index % 15, number / 250, number % 250 + 1)], "nodeName": "other"})
    };
    let (name, count) = (format!("s{number}"), ENDPOINTS - usize::from(version % 3 == 1));
    json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": name, "namespace": "default", "labels": {"kubernetes.io/service-name": name}},
        "ports": [{"name": "", "port": 8080}], "endpoints": Vec::from_iter((0..count).map(endpoint))})
}

fn measure(bed: &Testbed, mut proxy: Command, mode: &str) -> Result<Figures> {
    // No periodic sync falls into a measurement.
    let period = format!("--{}-sync-period=1h", if mode == "ipvs" { "ipvs" } else { "iptables" });
    proxy.args(["--proxy-mode", mode, &period, "--hostname-override=bench", "--cluster-cidr=10.192.0.0/12"]);
    proxy
        .args(["--conntrack-max-per-core=0", "--oom-score-adj=0", "--kubeconfig"])
        .arg(bed.path("admin.conf"));
    let proxy = Process::new(
        proxy.stdout(Stdio::null()).stderr(Stdio::null()).spawn().context("starting the proxy")?,
    );
    let begin = Instant::now();
    let health = ["-sf", "--noproxy", "*", "http://127.0.0.1:10256/healthz"];
    while !output(&mut command("curl", &health)).is_ok_and(|body| body.contains("\"IPv4\"")) {
        ensure!(
            begin.elapsed() < TIMEOUT && child_usage(proxy.id())?.1 != 'Z',
            "the proxy does not work in the mode {mode}"
        );
        std::thread::sleep(QUIET);
    }
    let mut meter = CpuMeter { pid: proxy.id(), threads: BTreeMap::new() };
    let first_sync_seconds = meter.when_quiet()?;
    let mut total = first_sync_seconds;
    for change in 1..=CHANGES {
        send(bed, "replace", [slice(0, change)])?;
        total = meter.when_quiet()?;
    }
    let memory_mib = memory_mib(proxy.id())?.0;
    proxy.stop()?;
    Ok(Figures {
        first_sync_seconds,
        change_seconds: (total - first_sync_seconds) / CHANGES as f64,
        memory_mib,
    })
}

/// The CPU seconds of the children that a process has waited for, and its state.
fn child_usage(pid: u32) -> Result<(f64, char)> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = text.rsplit_once(") ").context("reading the proxy's CPU time")?.1;
    let ticks: f64 = fields.split(' ').skip(13).take(2).filter_map(|word| word.parse::<f64>().ok()).sum();
    Ok((ticks / testbed::TICKS, fields.chars().next().unwrap_or('Z')))
}

/// A change takes less than a tick, so the process's own time comes from its threads' `schedstat`.
struct CpuMeter {
    pid: u32,
    /// The nanoseconds of each thread, also of those that have exited since.
    threads: BTreeMap<PathBuf, f64>,
}

impl CpuMeter {
    fn seconds(&mut self) -> Result<f64> {
        for thread in std::fs::read_dir(format!("/proc/{}/task", self.pid))?.flatten() {
            let text = std::fs::read_to_string(thread.path().join("schedstat")).unwrap_or_default();
            let nanoseconds = text.split(' ').next().and_then(|word| word.parse().ok());
            self.threads.extend(nanoseconds.map(|nanoseconds| (thread.path(), nanoseconds)));
        }
        ensure!(!self.threads.is_empty(), "the kernel has no schedstat for the proxy's threads");
        Ok(self.threads.values().sum::<f64>() / 1e9 + child_usage(self.pid)?.0)
    }

    /// Waits until the process has no child and uses no CPU, and returns its CPU seconds.
    fn when_quiet(&mut self) -> Result<f64> {
        let (begin, mut last) = (Instant::now(), self.seconds()?);
        while begin.elapsed() < TIMEOUT {
            std::thread::sleep(QUIET);
            let has_child = output(&mut command("pgrep", &["--parent", &self.pid.to_string()])).is_ok();
            let now = self.seconds()?;
            if now - last < IDLE_SECONDS && !has_child {
                return Ok(now);
            }
            last = now;
        }
        bail!("the proxy is still busy after {} s", TIMEOUT.as_secs())
    }
}
