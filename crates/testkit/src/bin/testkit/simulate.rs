//! `testkit simulate`: runs seeds of the simulated control plane, and reports the first that violates an invariant.

use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use clap::Args;
use testkit::simulation::{self, Report};

/// Lines of the trace that are shown before a violation.
const TRACE_LINES_SHOWN: usize = 150;

#[derive(Args)]
pub struct Options {
    /// How many seeds to run
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Start no new seed after this many seconds
    #[arg(long)]
    seconds: Option<u64>,
    /// Run only this seed and show its whole trace; RUST_LOG adds the components' logs
    #[arg(long, conflicts_with_all = ["seeds", "from", "seconds"])]
    seed: Option<u64>,
    /// Seeds to run in parallel; by default the number of CPUs
    #[arg(long)]
    threads: Option<usize>,
}

pub fn run(options: Options) -> Result<ExitCode> {
    if let Some(seed) = options.seed {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).without_time().init();
        let report = simulation::run(seed, true)?;
        report.trace.iter().for_each(|line| println!("{line}"));
        println!("{} lines, {:016x}, {} s of virtual time", report.lines, report.hash, report.took.as_secs());
        return Ok(conclude(&report));
    }
    let began = Instant::now();
    let (next, last) = (AtomicU64::new(options.from), options.from.saturating_add(options.seeds));
    let until = options.seconds.map(Duration::from_secs);
    let failed: Mutex<Option<Report>> = Mutex::new(None);
    let done = AtomicU64::new(0);
    let work = || -> Result<()> {
        while until.is_none_or(|until| began.elapsed() < until) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= last || failed.lock().map_or(true, |failed| failed.is_some()) {
                break;
            }
            let report = simulation::run(seed, false)?;
            done.fetch_add(1, Ordering::Relaxed);
            if report.violation.is_some()
                && let Ok(mut failed) = failed.lock()
            {
                // Of two concurrent failures keep the lower seed, so that the output is reproducible.
                if failed.as_ref().is_none_or(|other| seed < other.seed) {
                    *failed = Some(report);
                }
            }
        }
        Ok(())
    };
    let threads = options.threads.unwrap_or(std::thread::available_parallelism().map_or(1, usize::from));
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().map_err(|_| anyhow!("a seed has panicked"))?)
    })?;
    let (done, seconds) = (done.into_inner(), began.elapsed().as_secs_f64());
    println!("{done} seeds in {seconds:.1} s, {:.0} a minute", done as f64 * 60.0 / seconds);
    let Ok(Some(report)) = failed.into_inner() else { return Ok(ExitCode::SUCCESS) };
    let skipped = report.trace.len().saturating_sub(TRACE_LINES_SHOWN);
    report.trace.iter().skip(skipped).for_each(|line| println!("{line}"));
    Ok(conclude(&report))
}

fn conclude(report: &Report) -> ExitCode {
    let Some(violation) = &report.violation else { return ExitCode::SUCCESS };
    println!("seed {} breaks a rule: {violation}", report.seed);
    println!("again: cargo xtask simulate --seed {}", report.seed);
    ExitCode::FAILURE
}
