//! A deterministic simulation of an etcd cluster: one thread, virtual time, one seed. It runs the production
//! log, store, leases, watches and Raft on simulated disks and a simulated network, and checks the clients'
//! history.
//!
//! `cluster` has the members and their faults, `clients` and `administrator` the workload, `checker` the invariants, and `run`
//! runs one seed to its verdict. In every fourth seed the cluster is nearly idle, and defers `renewals`.
//! `real_cluster` applies the same clients and checker to members that are real
//! processes, and injects faults there.

#![allow(
    clippy::disallowed_methods,
    reason = "how long seeds take is measured, and real members have real time"
)]

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;

mod administrator;
mod checker;
mod clients;
mod cluster;
mod damage;
#[allow(dead_code, reason = "only the tests use all of it")]
#[path = "../tests/it/model.rs"]
mod model;
#[path = "../tests/it/random.rs"]
mod random;
mod real_cluster;
mod renewals;
mod run;

use run::Report;

/// The number of trace lines printed before a violation.
const TRACE_LINES_SHOWN: usize = 150;

#[derive(Parser)]
struct Cli {
    /// How many seeds to run
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Start no new seed after this many seconds
    #[arg(long)]
    seconds: Option<u64>,
    /// Run only this seed, and print its whole trace
    #[arg(long, conflicts_with_all = ["seeds", "from", "seconds"])]
    seed: Option<u64>,
    /// Client URLs of a real, new cluster. Send it requests for --seconds, whatever happens to it, and check
    /// the responses
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["seeds", "from", "seed"])]
    endpoints: Vec<String>,
    /// Run members as processes with their own networks and disks, and inject seeded faults: kills,
    /// partitions, full disks, membership changes. Needs root
    #[arg(long, conflicts_with = "endpoints")]
    real: bool,
    /// Kill the leader this many times, and report how long writes were unavailable
    #[arg(long, value_name = "N", requires = "real")]
    fail_overs: Option<u64>,
    /// The binary whose `etcd` command the members run
    #[arg(long, value_name = "FILE", requires = "real")]
    corten: Option<PathBuf>,
    /// This process is already inside the namespaces for the members
    #[arg(long, hide = true)]
    inside: bool,
    /// How many seeds run in parallel [default: the number of CPUs]
    #[arg(long)]
    threads: Option<usize>,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    if cli.real {
        return play_real(&cli);
    }
    if let Some(seed) = cli.seed {
        let report = run::run(seed);
        report.trace.iter().for_each(|line| println!("{line}"));
        println!(
            "{} requests, {} revisions, {} lost renewals, {:016x}",
            report.operations, report.revisions, report.lost_renewals, report.hash
        );
        return conclude(&report);
    }
    if !cli.endpoints.is_empty() {
        return real_cluster::run(&cli.endpoints, Duration::from_secs(cli.seconds.unwrap_or(60)));
    }
    let began = Instant::now();
    let (next, last) = (AtomicU64::new(cli.from), cli.from.saturating_add(cli.seeds));
    let until = cli.seconds.map(Duration::from_secs);
    let failed: Mutex<Option<Report>> = Mutex::new(None);
    // Seeds, requests, revisions, and the longest time without a write after the faults ended, in
    // milliseconds.
    let [seeds, operations, revisions, longest] = [const { AtomicU64::new(0) }; 4];
    let work = || {
        while until.is_none_or(|until| began.elapsed() < until) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= last || failed.lock().map_or(true, |failed| failed.is_some()) {
                break;
            }
            let report = run::run(seed);
            seeds.fetch_add(1, Ordering::Relaxed);
            operations.fetch_add(report.operations as u64, Ordering::Relaxed);
            revisions.fetch_add(report.revisions as u64, Ordering::Relaxed);
            longest.fetch_max(report.recovered.as_millis() as u64, Ordering::Relaxed);
            if report.violation.is_some()
                && let Ok(mut failed) = failed.lock()
            {
                // If two seeds fail, keep the lower one, so that the same command always reports the same
                // seed.
                if failed.as_ref().is_none_or(|other| seed < other.seed) {
                    *failed = Some(report);
                }
            }
        }
    };
    let threads = cli.threads.unwrap_or(std::thread::available_parallelism().map_or(1, usize::from));
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let seconds = began.elapsed().as_secs_f64();
    let [seeds, operations, revisions, longest] =
        [seeds, operations, revisions, longest].map(AtomicU64::into_inner);
    println!(
        "{seeds} seeds in {seconds:.1} s: {operations} requests, {revisions} revisions; at most {longest} ms of"
    );
    println!("virtual time without a write after the faults ended");
    let Ok(Some(report)) = failed.into_inner() else { return ExitCode::SUCCESS };
    let skipped = report.trace.len().saturating_sub(TRACE_LINES_SHOWN);
    report.trace.iter().skip(skipped).for_each(|line| println!("{line}"));
    conclude(&report)
}

/// Runs the seeds in sequence, or only the requested one.
fn play_real(cli: &Cli) -> ExitCode {
    let corten = cli.corten.clone().unwrap_or_else(|| "target/debug/corten".into());
    let task = cli.fail_overs.map(real_cluster::Task::FailOvers).or(cli.seed.map(real_cluster::Task::Seed));
    if let (true, Some(task)) = (cli.inside, &task) {
        return real_cluster::inside(&corten, task);
    }
    let (began, until) = (Instant::now(), cli.seconds.map(Duration::from_secs));
    let seeds = (cli.from..cli.from.saturating_add(cli.seeds)).map(real_cluster::Task::Seed);
    let tasks: Box<dyn Iterator<Item = real_cluster::Task>> = match task {
        Some(task) => Box::new(std::iter::once(task)),
        None => Box::new(seeds.take_while(|_| until.is_none_or(|until| began.elapsed() < until))),
    };
    for task in tasks {
        match real_cluster::enter(&corten, &task) {
            Ok(true) => {}
            Ok(false) => return ExitCode::FAILURE,
            Err(error) => {
                eprintln!("creating namespaces for the members: {error}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

fn conclude(report: &Report) -> ExitCode {
    let Some(violation) = &report.violation else { return ExitCode::SUCCESS };
    println!("seed {} breaks a rule: {}", report.seed, violation.replace('\n', " "));
    println!("again: cargo xtask simulate etcd --seed {}", report.seed);
    ExitCode::FAILURE
}

#[cfg(test)]
mod tests {
    use super::run::run;

    /// Runs every second seed from `first`: a few, or more under `cargo xtask test --full`.
    fn check(first: u64) {
        let count = if prerequisites::is_full_run() { 600 } else { 40 };
        for seed in (first..).step_by(2).take(count) {
            let report = run(seed);
            assert_eq!(report.violation, None, "seed {seed}");
            assert!(report.operations > 20, "seed {seed} did nothing");
        }
    }

    // Split into two tests so that they run in parallel.
    #[test]
    fn rules_hold_0() {
        check(0);
    }

    #[test]
    fn rules_hold_1() {
        check(1);
    }

    #[test]
    fn some_seeds_lose_renewals() {
        assert!((3..100).step_by(4).any(|seed| run(seed).lost_renewals > 0));
    }

    #[test]
    fn the_same_seed_does_the_same() {
        for seed in 0..10 {
            assert_eq!(run(seed).hash, run(seed).hash, "seed {seed}");
        }
    }
}
