//! `cargo xtask bench fleet`: the life of a large cluster of hollow nodes, on Corten and on upstream.
//!
//! Each run has namespaces of its own ([`isolation`]), a new control plane ([`control_plane`]) and the load generator
//! `fleet` of the test kit, which carries out each phase when it is asked to. This side measures what the phase
//! costs the control plane ([`meter`]), and prints it ([`report`]).

mod control_plane;
mod generator;
mod meter;
mod options;
mod report;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::nodes::isolation;
use super::servers::lan::Lan;
use super::testbed;
use crate::packages;
use crate::run::step;
use control_plane::ControlPlane;
use generator::{Completion, Generator};
use meter::Meter;
use options::{Options, Run};
use report::{Cost, PhaseResult, RunResult};

/// The longest wait for the work that follows a phase, such as Events and EndpointSlices.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
const SETTLE_SAMPLE: Duration = Duration::from_millis(500);

pub fn run(words: &[String]) -> Result<()> {
    if words.iter().any(|word| word == "--help" || word == "-h") {
        println!("{}", options::USAGE);
        return Ok(());
    }
    let options = Options::parse(words)?;
    if let Some(run) = options.isolated_run {
        return isolation::run_side(|| measure(&options, run));
    }
    if options.needs_build {
        step("build (release)", super::build)?;
    }
    options.check_files()?;
    step("packages", || packages::install(&[packages::CLUSTER]))?;
    println!("{}", testbed::machine()?);
    let (mut results, mut outcome) = (Vec::<RunResult>::new(), Ok(()));
    for run in &options.runs {
        // A run that fails does not cost the figures of the others.
        match step(&run.to_string(), || isolation::measure(&run.to_string(), Path::new(""))) {
            Ok(result) => results.push(result),
            Err(error) => outcome = outcome.and(Err(error.context(format!("measuring {run}")))),
        }
    }
    println!("\n{}\n{}", report::targets(&results), testbed::machine()?);
    outcome?;
    ensure!(results.iter().all(RunResult::is_finished), "a phase was not finished");
    Ok(())
}

fn measure(options: &Options, run: Run) -> Result<RunResult> {
    let lan = Lan::new(&options.program)?;
    let mut control_plane = ControlPlane::start(&lan, options, run)?;
    let mut generator = Generator::start(&lan, options, run)?;
    let meter = Meter::new(generator.pid(), control_plane.data_directories());
    let mut result =
        RunResult { run, nodes_per_connection: generator.nodes_per_connection, phases: Vec::new() };
    println!("{}", result.heading());
    // The end of its start is no cost of the first phase.
    settle(&meter, Some(0.0), run)?;
    for name in options.phases(run) {
        let (before, start) = (meter.read()?, Instant::now());
        let restarted = if name == "restart" { control_plane.restart_first_server() } else { Ok(()) };
        let completion = match restarted {
            Ok(()) => generator.run(name)?,
            Err(error) => Completion::Unfinished { unfinished: format!("because of this error: {error:#}") },
        };
        let seconds = start.elapsed().as_secs_f64();
        let cost = match completion {
            Completion::Unfinished { unfinished } => Err(unfinished),
            Completion::Finished { units, refused, seconds_since_reconnected } => {
                if !["idle", "list", "flood"].contains(&name) {
                    settle(&meter, result.idle_cores(), run)?;
                }
                let after = meter.read()?;
                Ok(Cost {
                    units,
                    refused,
                    reconnect_seconds: seconds_since_reconnected
                        .map(|ago| seconds - ago)
                        .filter(|it| *it > 0.0),
                    seconds,
                    metered_seconds: start.elapsed().as_secs_f64(),
                    cpu_seconds: after.cpu_seconds - before.cpu_seconds,
                    generator_cpu_seconds: after.generator_cpu_seconds - before.generator_cpu_seconds,
                    memory_mib: meter.memory_mib()?,
                    disk_mib: meter.disk_mib()?,
                })
            }
        };
        result.phases.push(PhaseResult { name: name.to_owned(), cost, observed: generator.report()? });
        println!("{}", result.last_row());
        if !result.is_finished() {
            break;
        }
    }
    println!("\n{}", result.summary());
    println!("- the load generator has {:.0} MiB", testbed::memory_mib(generator.pid())?.0);
    if !result.is_finished() {
        println!("{}", control_plane.end_of_log());
    }
    Ok(result)
}

/// Waits until the control plane uses little more CPU than its heartbeats need.
fn settle(meter: &Meter, idle_cores: Option<f64>, run: Run) -> Result<()> {
    /// Before the idle phase has measured it: 200 µs for each Lease.
    const CORES_PER_NODE: f64 = 2e-5;
    let quiet_cores = 0.1 + 1.25 * idle_cores.unwrap_or(run.nodes as f64 * CORES_PER_NODE);
    let start = Instant::now();
    while start.elapsed() < SETTLE_TIMEOUT {
        let before = meter.read()?.cpu_seconds;
        std::thread::sleep(SETTLE_SAMPLE);
        if meter.read()?.cpu_seconds - before <= quiet_cores * SETTLE_SAMPLE.as_secs_f64() {
            break;
        }
    }
    Ok(())
}
