//! `cargo xtask bench servers`: three servers of Corten and then upstream's, idle, writing and failing over.

pub mod lan;
pub mod upstream;

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use serde_json::{Value, json};

use super::testbed::{self, Process, cpu_seconds, memory_mib};
use super::traffic::median;
use crate::packages;
use crate::run::{command, output, step};
use lan::{HOSTS, Lan, address};
use upstream::Upstream;

const IDLE: Duration = Duration::from_secs(30);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(120);
const WRITES_PER_SERVER: usize = 2000;
/// A write that hangs is given up after this time, and tried again.
const ATTEMPT_TIMEOUT: &str = "--request-timeout=250ms";

const MEASURES: [&str; 4] = [
    "idle memory per server, MiB",
    "CPU time per write, all servers, µs",
    "leader's power cut until a write succeeds, s",
    "the same, until a new pod is scheduled, s",
];
type Figures = [f64; MEASURES.len()];

pub fn run(words: &[String]) -> Result<()> {
    let (mut program, mut directory, mut etcd, mut rounds) = (None, None, None, 3);
    for pair in words.chunks(2) {
        match pair {
            [flag, value] if flag == "--program" => program = Some(std::path::absolute(value)?),
            [flag, value] if flag == "--upstream" => directory = Some(PathBuf::from(value)),
            [flag, value] if flag == "--etcd" => etcd = Some(PathBuf::from(value)),
            [flag, value] if flag == "--rounds" => rounds = value.parse::<std::num::NonZeroUsize>()?.get(),
            _ => bail!("bench servers takes --upstream DIR --etcd FILE, --program FILE and --rounds N"),
        }
    }
    ensure!(directory.is_some() == etcd.is_some(), "give both --upstream DIR and --etcd FILE, or neither");
    let upstream = directory.zip(etcd).map(|(directory, etcd)| Upstream { directory, etcd });
    let program = program
        .map_or_else(|| step("build (release)", super::build).map(|()| testbed::PROGRAM.into()), Ok)?;
    step("packages", || packages::install(&[packages::CLUSTER]))?;

    let (mut gaps, mut ours, mut theirs) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let lan = Lan::new(&program)?;
        gaps.push(step("grow to three servers", || grow(&lan))?);
        let pid = |host| Ok(vec![std::fs::read_to_string(lan.path(host, "corten.pid"))?.trim().parse()?]);
        let pids = HOSTS.into_iter().map(pid).collect::<Result<Vec<_>>>()?;
        ours.push(step("Corten", || measure(&lan, &pids))?);
        let Some(upstream) = &upstream else { continue };
        for host in HOSTS {
            lan.corten(host, &["down", "--grace-period=0"])?;
        }
        lan.connect(0, true)?;
        let processes = step("start upstream", || upstream.start(&lan))?;
        let pids = processes.each_ref().map(|processes| processes.iter().map(Process::id).collect());
        theirs.push(step("upstream", || measure(&lan, &pids))?);
    }
    println!("| measure | Corten | upstream |\n| --- | --- | --- |");
    println!("| longest gap in writes while growing, s | {:.2} | |", median(gaps));
    for (index, measure) in MEASURES.iter().enumerate() {
        let [ours, theirs] = [&ours, &theirs].map(|rounds: &Vec<Figures>| match rounds.is_empty() {
            true => String::new(),
            false => format!("{:.2}", median(rounds.iter().map(|figures| figures[index]).collect())),
        });
        println!("| {measure} | {ours} | {theirs} |");
    }
    println!("{}", testbed::machine()?);
    Ok(())
}

fn succeeds(mut command: Command) -> bool {
    command.stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

/// Runs the command until it succeeds.
pub fn until(what: &str, timeout: Duration, command: impl Fn() -> Command) -> Result<()> {
    let start = Instant::now();
    while !succeeds(command()) {
        ensure!(start.elapsed() < timeout, "waited {timeout:?} for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

fn file(lan: &Lan, name: &str, objects: impl IntoIterator<Item = Value>) -> Result<String> {
    let path = lan.path(0, name);
    std::fs::write(&path, objects.into_iter().map(|object| format!("{object}\n")).collect::<String>())?;
    Ok(path)
}

fn config_map() -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "c-"}, "data": {"key": "x".repeat(256)}})
}

fn write(lan: &Lan, host: usize, file: &str) -> Command {
    lan.kubectl(host, &["create", ATTEMPT_TIMEOUT, "--raw=/api/v1/namespaces/default/configmaps", "-f", file])
}

/// Joins the machine as a server to the cluster of the first.
pub fn join_server(lan: &Lan, host: usize, flags: &[&str]) -> Result<()> {
    let (line, name) =
        (lan.corten(0, &["token", "create", "--control-plane"])?, format!("--node-name=s{host}"));
    let words = line.split_whitespace().skip(1).chain(["--detach", &name]).chain(flags.iter().copied());
    lan.corten(host, &Vec::from_iter(words)).map(drop)
}

/// Waits until all three servers vote.
pub fn wait_for_voters(lan: &Lan) -> Result<()> {
    let start = Instant::now();
    loop {
        let status: Value = serde_json::from_str(&lan.corten(0, &["status", "-o", "json"])?)?;
        if HOSTS.iter().all(|host| status["servers"][host]["voter"] == true) {
            return Ok(());
        }
        ensure!(start.elapsed() < FAILOVER_TIMEOUT, "the new servers were not promoted");
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Starts one server and joins two. Returns the longest time between two writes at the first, in seconds.
fn grow(lan: &Lan) -> Result<f64> {
    lan.corten(0, &["up", "--detach", "--node-name=s0", "--node-ip", &address(0)])?;
    let (one, grown) = (file(lan, "one.json", [config_map()])?, AtomicBool::new(false));
    std::thread::scope(|scope| {
        let joins = scope.spawn(|| {
            let joined = HOSTS[1..].iter().try_for_each(|host| join_server(lan, *host, &[]));
            let joined = joined.and_then(|()| wait_for_voters(lan));
            grown.store(true, Ordering::Relaxed);
            joined
        });
        let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
        while !grown.load(Ordering::Relaxed) {
            let is_written = succeeds(write(lan, 0, &one));
            longest = longest.max(last.elapsed());
            last = if is_written { Instant::now() } else { last };
            std::thread::sleep(Duration::from_millis(10));
        }
        joins.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map(|()| longest.as_secs_f64())
    })
}

/// `pids` are each machine's processes. The first machine leads, and ends up dead.
fn measure(lan: &Lan, pids: &[Vec<u32>]) -> Result<Figures> {
    let total =
        |of: &dyn Fn(u32) -> Result<f64>| pids.iter().flatten().map(|pid| of(*pid)).sum::<Result<f64>>();
    std::thread::sleep(IDLE);
    let memory = total(&|pid| Ok(memory_mib(pid)?.0))? / pids.len() as f64;

    let many = file(lan, "many.json", std::iter::repeat_n(config_map(), WRITES_PER_SERVER))?;
    let before = total(&cpu_seconds)?;
    let writers = HOSTS.map(|host| lan.kubectl(host, &["create", "-f", &many]).stdout(Stdio::null()).spawn());
    for writer in writers {
        ensure!(writer?.wait()?.success(), "the writes failed");
    }
    let cpu = (total(&cpu_seconds)? - before) * 1e6 / (HOSTS.len() * WRITES_PER_SERVER) as f64;

    // A node without a kubelet, so that both sides only schedule.
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "hollow", "labels": {"hollow": "true"}},
        "status": {"allocatable": {"pods": "10"}}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "new"}, "spec": {"nodeSelector": {"hollow": "true"},
        "tolerations": [{"operator": "Exists"}], "containers": [{"name": "app", "image": "example.com/app:1"}]}});
    let (one, pod) = (file(lan, "one.json", [config_map()])?, file(lan, "pod.json", [pod])?);
    output(&mut lan.kubectl(1, &["create", "-f", &file(lan, "node.json", [node])?]))?;
    lan.connect(0, false)?;
    let cut = Instant::now();
    output(command("kill", &["-KILL"]).args(pids[0].iter().map(u32::to_string)))?;
    until("a write", FAILOVER_TIMEOUT, || write(lan, 1, &one))?;
    let writes = cut.elapsed();
    until("a pod", FAILOVER_TIMEOUT, || lan.kubectl(1, &["apply", "--request-timeout=1s", "-f", &pod]))?;
    until("the scheduler", FAILOVER_TIMEOUT, || {
        lan.kubectl(1, &["wait", "pod/new", "--for=condition=PodScheduled"])
    })?;
    let figures = [memory, cpu, writes.as_secs_f64(), cut.elapsed().as_secs_f64()];
    println!("    {figures:.2?}");
    Ok(figures)
}
