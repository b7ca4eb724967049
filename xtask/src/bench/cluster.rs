//! The measures of the controllers and the scheduler, with fake nodes. Each has a cluster of its own.

use anyhow::{Context, Result};

use super::bed::{self, Bed, Process, memory_mib};
use super::{Report, number};
use crate::run::{command, output, step};

type Measure = fn(&mut Bed, &mut Report) -> Result<()>;

/// The measures by name, in their order.
const ALL: &[(&str, Measure)] = &[
    ("rollout", rollout),
    ("parts", parts),
    ("waiting", waiting),
    ("binding", binding),
    ("lost", lost),
    ("namespace", namespace),
];
/// Of each measure so many runs; the median counts.
const RUNS: usize = 3;

pub fn names() -> impl Iterator<Item = &'static str> {
    ALL.iter().map(|(name, _)| *name).chain(["decision"])
}

/// Runs what is wanted.
pub fn measure(bed: &mut Bed, wanted: &dyn Fn(&str) -> bool, report: &mut Report) -> Result<()> {
    ALL.iter().filter(|(name, _)| wanted(name)).try_for_each(|(_, run)| run(bed, report))
}

/// What a workload took, in all processes: seconds, and of processor.
#[derive(Clone, Copy)]
struct Taken {
    seconds: f64,
    processor: f64,
}

/// The median run of a workload, each in a fresh cluster that is one process.
fn in_one_process(bed: &mut Bed, workload: &str) -> Result<Taken> {
    let mut runs = Vec::new();
    for _ in 0..RUNS {
        bed.renew()?;
        let pid = bed.cluster_pid()?.to_string();
        let got = step(workload, || bed.load(&[workload, "--pid", &pid]))?;
        println!("    {got}");
        runs.push(Taken { seconds: number(&got, "seconds")?, processor: number(&got, "processorSeconds")? });
    }
    bed.down()?;
    Ok(median(runs))
}

fn median(mut runs: Vec<Taken>) -> Taken {
    runs.sort_by(|one, other| one.seconds.total_cmp(&other.seconds));
    runs[runs.len() / 2]
}

fn rollout(bed: &mut Bed, report: &mut Report) -> Result<()> {
    let Taken { seconds, processor } = in_one_process(bed, "rollout")?;
    let here = format!("{seconds:.2} s; {:.2} ms of processor per pod", processor / 5.0);
    report.add(
        "Deployment of 5,000 pods on 500 fake nodes, all bound; one process",
        "≤ 5 s, ≤ 1.2 ms per pod",
        here,
        "49 s, 18.8 ms without its client limits; 251 s as shipped",
    );
    Ok(())
}

/// The control plane as upstream runs it, and what it holds.
fn parts(bed: &mut Bed, report: &mut Report) -> Result<()> {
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
        runs.push(Taken { seconds: number(&got, "seconds")?, processor: number(&got, "processorSeconds")? });
        let (one, other) = (memory_mib(controllers.id())?, memory_mib(scheduler.id())?);
        // The program's text is one file, whose pages both share.
        let text = (one.0 - one.1).max(other.0 - other.1);
        memory.push((one.1 + other.1 + text, one, other));
        [scheduler, controllers, server].into_iter().try_for_each(Process::stop)?;
    }
    let Taken { seconds, processor } = median(runs);
    report.add(
        "the same as three processes over TLS",
        "–",
        format!("{seconds:.2} s; {:.2} ms of processor per pod", processor / 5.0),
        "–",
    );
    memory.sort_by(|one, other| one.0.total_cmp(&other.0));
    let (all, one, other) = memory[memory.len() / 2];
    let here = format!(
        "{all:.1} MiB ({:.1} of controllers and {:.1} of scheduler anonymous, the rest the program's text, once)",
        one.1, other.1
    );
    report.add("controllers and scheduler, resident, with 5,000 pods", "≤ 60 MiB", here, "361 MiB");
    Ok(())
}

fn waiting(bed: &mut Bed, report: &mut Report) -> Result<()> {
    let mut runs = Vec::new();
    for run in 0..RUNS {
        let server = bed.api_server(&format!("waiting-{run}"))?;
        let controllers = bed.component("kube-controller-manager")?;
        let program = bed.component_command("kube-scheduler");
        let mut args = vec!["waiting", "--"];
        args.extend(program.iter().map(String::as_str));
        let got = step("waiting", || bed.load(&args))?;
        runs.push(Taken { seconds: number(&got, "seconds")?, processor: number(&got, "schedulerSeconds")? });
        [controllers, server].into_iter().try_for_each(Process::stop)?;
    }
    let Taken { seconds, processor } = median(runs);
    let here = format!("{seconds:.2} s; the scheduler itself {processor:.2} s of processor");
    report.add("5,000 pods that wait, scheduler started, all bound", "≤ 2 s", here, "21 s");
    Ok(())
}

fn binding(bed: &mut Bed, report: &mut Report) -> Result<()> {
    let mut runs = Vec::new();
    for run in 0..RUNS {
        let store = bed.path(&format!("binding-{run}"));
        let got = step("binding", || bed::result(command(bed::BINDING, &[]).arg(&store)))?;
        runs.push((number(&got, "perSecond")?, number(&got, "processorMicrosEach")?));
    }
    runs.sort_by(|one, other| one.0.total_cmp(&other.0));
    let (rate, micros) = runs[runs.len() / 2];
    report.add(
        "5,000 nodes, 50,000 pods: more bound, durably, scheduler and API server in one process",
        "≥ 3,000 a second",
        format!("{rate:.0} a second; {micros:.0} µs of processor each"),
        "threshold 810, on bigger machines",
    );
    Ok(())
}

fn lost(bed: &mut Bed, report: &mut Report) -> Result<()> {
    let Taken { seconds, processor } = in_one_process(bed, "lost")?;
    report.add(
        "node lost with 1,000 pods of deployments, from its taint until all have another node",
        "≤ 1 s of processor",
        format!("{processor:.2} s of processor, {seconds:.2} s"),
        "–",
    );
    Ok(())
}

fn namespace(bed: &mut Bed, report: &mut Report) -> Result<()> {
    let Taken { seconds, processor } = in_one_process(bed, "namespace")?;
    let here = format!("{seconds:.2} s; {processor:.2} s of processor");
    report.add("deleting a namespace with 10,000 objects", "≤ 3 s", here, "–");
    Ok(())
}

/// Decisions alone, as the scheduler's own bench prints them.
pub fn decision() -> Result<()> {
    let said = output(&mut command("cargo", &["bench", "-p", "scheduler", "--bench", "decision"]))
        .context("running the scheduler's bench")?;
    println!("{said}");
    Ok(())
}
