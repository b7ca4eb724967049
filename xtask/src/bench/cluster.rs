//! Benchmarks of the controllers and the scheduler, with fake nodes. Each has its own cluster.

use anyhow::{Context, Result};

use super::testbed::{self, Process, Testbed, memory_mib};
use super::{Report, number};
use crate::run::{command, output, step};

type Measure = fn(&mut Testbed, &mut Report) -> Result<()>;

/// The benchmarks by name, in run order.
const ALL: &[(&str, Measure)] = &[
    ("rollout", rollout),
    ("parts", parts),
    ("waiting", waiting),
    ("binding", binding),
    ("lost", lost),
    ("namespace", namespace),
    ("history", super::history::measure),
];
/// The runs per benchmark. The median is reported.
const RUNS: usize = 3;

pub fn names() -> impl Iterator<Item = &'static str> {
    ALL.iter().map(|(name, _)| *name).chain(["decision"])
}

/// Runs the selected benchmarks.
pub fn measure(bed: &mut Testbed, is_selected: &dyn Fn(&str) -> bool, report: &mut Report) -> Result<()> {
    ALL.iter().filter(|(name, _)| is_selected(name)).try_for_each(|(_, run)| run(bed, report))
}

/// A workload's wall time, and the CPU time of all processes, in seconds.
#[derive(Clone, Copy)]
struct Timing {
    seconds: f64,
    cpu_seconds: f64,
}

/// The median run of a workload, each in a fresh cluster that is one process.
fn in_one_process(bed: &mut Testbed, workload: &str) -> Result<Timing> {
    let mut runs = Vec::new();
    for _ in 0..RUNS {
        bed.renew()?;
        let pid = bed.cluster_pid()?.to_string();
        let got = step(workload, || bed.load(&[workload, "--pid", &pid]))?;
        println!("    {got}");
        runs.push(Timing {
            seconds: number(&got, "seconds")?,
            cpu_seconds: number(&got, "processorSeconds")?,
        });
    }
    bed.down()?;
    Ok(median(runs))
}

fn median(mut runs: Vec<Timing>) -> Timing {
    runs.sort_by(|one, other| one.seconds.total_cmp(&other.seconds));
    runs[runs.len() / 2]
}

fn rollout(bed: &mut Testbed, report: &mut Report) -> Result<()> {
    let Timing { seconds, cpu_seconds } = in_one_process(bed, "rollout")?;
    let here = format!("{seconds:.2} s; {:.2} ms of CPU time per pod", cpu_seconds / 5.0);
    report.add(
        "Deployment of 5,000 pods on 500 fake nodes, all bound; one process",
        here,
        "49 s, 18.8 ms without its client rate limits; 251 s as shipped",
    );
    Ok(())
}

/// The control plane as separate processes, as upstream runs it, and its memory use.
fn parts(bed: &mut Testbed, report: &mut Report) -> Result<()> {
    let (mut runs, mut memory) = (Vec::new(), Vec::new());
    for run in 0..RUNS {
        let server = bed.api_server(&format!("parts-{run}"))?;
        let others = ["kube-controller-manager", "kube-scheduler"].map(|name| bed.component(name));
        let [controllers, scheduler] = others;
        let (controllers, scheduler) = (controllers?, scheduler?);
        let pids = [server.pid(), controllers.pid(), scheduler.pid()];
        let mut args = vec!["rollout", "--stay", "10"];
        args.extend(pids.iter().flat_map(|pid| ["--pid", pid]));
        let got = step("rollout in three processes", || bed.load(&args))?;
        runs.push(Timing {
            seconds: number(&got, "seconds")?,
            cpu_seconds: number(&got, "processorSeconds")?,
        });
        let (one, other) = (memory_mib(controllers.id())?, memory_mib(scheduler.id())?);
        // Both processes share the pages of the program's text.
        let text = (one.0 - one.1).max(other.0 - other.1);
        memory.push((one.1 + other.1 + text, one, other));
        [scheduler, controllers, server].into_iter().try_for_each(Process::stop)?;
    }
    let Timing { seconds, cpu_seconds } = median(runs);
    report.add(
        "the same as three processes over TLS",
        format!("{seconds:.2} s; {:.2} ms of CPU time per pod", cpu_seconds / 5.0),
        "–",
    );
    memory.sort_by(|one, other| one.0.total_cmp(&other.0));
    let (all, one, other) = memory[memory.len() / 2];
    let here = format!(
        "{all:.1} MiB (anonymous: controllers {:.1}, scheduler {:.1}; the rest is the program's text, \
         counted once)",
        one.1, other.1
    );
    report.add("controllers and scheduler, resident, with 5,000 pods", here, "361 MiB");
    Ok(())
}

fn waiting(bed: &mut Testbed, report: &mut Report) -> Result<()> {
    let mut runs = Vec::new();
    for run in 0..RUNS {
        let server = bed.api_server(&format!("waiting-{run}"))?;
        let controllers = bed.component("kube-controller-manager")?;
        let program = bed.component_command("kube-scheduler");
        let mut args = vec!["waiting", "--"];
        args.extend(program.iter().map(String::as_str));
        let got = step("waiting", || bed.load(&args))?;
        runs.push(Timing {
            seconds: number(&got, "seconds")?,
            cpu_seconds: number(&got, "schedulerSeconds")?,
        });
        [controllers, server].into_iter().try_for_each(Process::stop)?;
    }
    let Timing { seconds, cpu_seconds } = median(runs);
    let here = format!("{seconds:.2} s; the scheduler itself {cpu_seconds:.2} s of CPU time");
    report.add("5,000 pending pods, from the scheduler's start until all are bound", here, "21 s");
    Ok(())
}

fn binding(bed: &mut Testbed, report: &mut Report) -> Result<()> {
    let mut runs = Vec::new();
    for run in 0..RUNS {
        let store = bed.path(&format!("binding-{run}"));
        let got = step("binding", || testbed::result(command(testbed::TESTKIT, &["binding"]).arg(&store)))?;
        runs.push((number(&got, "perSecond")?, number(&got, "processorMicrosEach")?));
    }
    runs.sort_by(|one, other| one.0.total_cmp(&other.0));
    let (rate, micros) = runs[runs.len() / 2];
    report.add(
        "durable bindings with 5,000 nodes and 50,000 pods, scheduler and API server in one process",
        format!("{rate:.0} a second; {micros:.0} µs of CPU time each"),
        "threshold 810, on bigger machines",
    );
    Ok(())
}

fn lost(bed: &mut Testbed, report: &mut Report) -> Result<()> {
    let Timing { seconds, cpu_seconds } = in_one_process(bed, "lost")?;
    report.add(
        "node lost with 1,000 pods of deployments, from its taint until all have another node",
        format!("{cpu_seconds:.2} s of CPU time, {seconds:.2} s"),
        "–",
    );
    Ok(())
}

fn namespace(bed: &mut Testbed, report: &mut Report) -> Result<()> {
    let Timing { seconds, cpu_seconds } = in_one_process(bed, "namespace")?;
    let here = format!("{seconds:.2} s; {cpu_seconds:.2} s of CPU time");
    report.add("deleting a namespace with 10,000 objects", here, "–");
    Ok(())
}

/// Scheduling decisions alone, as the scheduler's own benchmark prints them.
pub fn decision() -> Result<()> {
    let result = output(&mut command("cargo", &["bench", "-p", "scheduler", "--bench", "decision"]))
        .context("running the scheduler's bench")?;
    println!("{result}");
    Ok(())
}
