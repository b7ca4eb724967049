//! Runs the simulation's clients and checker against real processes: an existing cluster, or members in a
//! testbed (`testbed`) with injected faults (`faults`).

use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

mod certificates;
mod connection;
mod failover;
mod faults;
mod testbed;

use connection::MemberConnection;
use faults::FaultInjector;
use testbed::{Result, Testbed};

use crate::checker::{self, EventLog};
use crate::clients::{Clients, ClusterView};

/// All members must converge within this time after the run.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long faults are injected for one seed.
const FAULT_PERIOD: Duration = Duration::from_secs(40);
/// The interval between checks for convergence.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// What this process runs inside its own namespaces.
pub enum Task {
    Seed(u64),
    /// Kills the leader this many times.
    FailOvers(u64),
}

/// Re-executes this program in new namespaces, where it can create networks and disks that disappear when it
/// exits.
pub fn enter(corten: &Path, task: &Task) -> Result<bool> {
    let (flag, number) = match task {
        Task::Seed(seed) => ("--seed", seed),
        Task::FailOvers(count) => ("--fail-overs", count),
    };
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    command.arg(std::env::current_exe()?).args(["--real", "--inside", flag, &number.to_string()]);
    Ok(command.arg("--corten").arg(corten).status()?.success())
}

/// The entry point of the process that [`enter`] starts.
pub fn inside(corten: &Path, task: &Task) -> ExitCode {
    let logs = std::env::temp_dir().join("corten-members");
    let played = || {
        // Remove the previous run's logs.
        let _ = std::fs::remove_dir_all(&logs);
        std::fs::create_dir_all(&logs)?;
        let bed = Testbed::new(corten, &logs, 3)?;
        let runtime = tokio::runtime::Runtime::new()?;
        match task {
            Task::FailOvers(count) => runtime.block_on(failover::fail_over(bed, *count)),
            Task::Seed(seed) => {
                let mut trouble = FaultInjector::new(bed, *seed);
                let played = runtime.block_on(play(*seed, Vec::new(), Some(&mut trouble), FAULT_PERIOD));
                if played.is_err() {
                    trouble.log.iter().for_each(|line| println!("{line}"));
                }
                played
            }
        }
    };
    match (played(), task) {
        (Ok(summary), Task::Seed(seed)) => println!("seed {seed}: {summary}"),
        (Ok(summary), _) => println!("{summary}"),
        (Err(what), task) => {
            if let Task::Seed(seed) = task {
                println!("seed {seed} breaks a rule: {what}");
            } else {
                println!("{what}");
            }
            println!("the members' logs are in {}", logs.display());
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Tests an externally managed cluster.
pub fn run(endpoints: &[String], time: Duration) -> ExitCode {
    let played = || {
        let config = |endpoint: &String| etcd::client::Config {
            endpoints: vec![endpoint.clone()],
            ..etcd::client::Config::default()
        };
        let runtime = tokio::runtime::Runtime::new()?;
        let _entered = runtime.enter();
        let ways = endpoints
            .iter()
            .zip(1..)
            .map(|(endpoint, number)| MemberConnection::new(number, config(endpoint)));
        let ways = ways.collect::<Result<Vec<MemberConnection>>>()?;
        runtime.block_on(play(Instant::now().elapsed().subsec_nanos().into(), ways, None, time))
    };
    match played() {
        Ok(summary) => {
            println!("{summary}");
            ExitCode::SUCCESS
        }
        Err(what) => {
            println!("the cluster breaks a rule: {what}");
            ExitCode::FAILURE
        }
    }
}

/// Runs clients and watchers for this time, waits until the members converge, and checks the history.
async fn play(
    seed: u64,
    mut ways: Vec<MemberConnection>,
    mut trouble: Option<&mut FaultInjector>,
    time: Duration,
) -> Result<String> {
    let began = Instant::now();
    let mut clients = Clients::new(seed, 8);
    (clients.compacts, clients.large) = (false, trouble.is_some());
    let mut truth = EventLog::default();
    // The longest gap between writes, the time of the last write, and the recovery time after the faults.
    let (mut longest, mut last, mut looked, mut recovered) = (Duration::ZERO, Duration::ZERO, 0, None);
    let (mut healed, mut next_look) = (false, Duration::ZERO);
    let mut missing = "requests have no response".to_owned();
    loop {
        let mut now = began.elapsed();
        if let Some(trouble) = &mut trouble {
            if now < time {
                trouble.step(now).await?;
            } else if !std::mem::replace(&mut healed, true) {
                trouble.heal(now)?;
                // The other clients may be waiting for responses that were lost.
                clients.add();
            } else {
                trouble.bed.step(now)?;
            }
            now = began.elapsed();
            for machine in &trouble.bed.machines {
                let number = u64::from(machine.number);
                match ways.iter().position(|way| way.number == number) {
                    None if !machine.gone => {
                        ways.push(MemberConnection::new(number, trouble.bed.client([machine.number]))?);
                    }
                    Some(at) if machine.gone => ways[at].close(),
                    _ => {}
                }
            }
        }
        let mut open = Vec::new();
        for way in &mut ways {
            if way.is_open().await? {
                open.push(way.number);
            }
        }
        for number in open {
            if !clients.watchers.iter().any(|watcher| watcher.follows == Some(number)) {
                clients.add_watcher(&scene(&ways, now), Some(number));
            }
        }
        if clients.random.one_in(2000) && clients.watchers.len() < 40 {
            clients.add_watcher(&scene(&ways, now), None);
        }
        // Run a little longer, to see whether writes succeed again.
        clients.resting = now >= time && (trouble.is_none() || recovered.is_some());
        clients.step(&mut scene(&ways, now))?;
        // Use the time at which an event was seen, so that leases do not appear to expire early.
        truth.learn(&clients.watchers, began.elapsed())?;
        if truth.revisions.len() > looked {
            looked = truth.revisions.len();
            longest = longest.max(now.saturating_sub(last));
            last = now;
            if healed {
                recovered.get_or_insert(now.saturating_sub(time));
            }
        }
        if clients.resting && clients.are_done() && now >= next_look {
            next_look = now + CHECK_INTERVAL;
            let agreed = match &mut trouble {
                Some(trouble) => trouble.is_settled().await,
                None => Ok(()),
            };
            let stores: Vec<_> = ways.iter().filter_map(|way| way.store()).collect();
            let hash = |store: &etcd::Store| (store.hash().revision, store.hash().hash);
            let same = stores.windows(2).all(|pair| hash(pair[0]) == hash(pair[1]));
            match agreed {
                Ok(()) if same => break,
                Ok(()) => missing = "members report different data".into(),
                Err(what) => missing = what,
            }
        }
        if now > time + RECOVERY_TIMEOUT {
            return Err(format!("{} s after the end: {missing}", RECOVERY_TIMEOUT.as_secs()).into());
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    // Wait for events that are still on their way to watchers.
    tokio::time::sleep(Duration::from_secs(1)).await;
    clients.step(&mut scene(&ways, began.elapsed()))?;
    truth.learn(&clients.watchers, began.elapsed())?;
    checker::check(&clients.history, &clients.watchers, &truth, &Default::default())?;
    if truth.revisions.is_empty() {
        return Err("nothing was written".into());
    }
    let completed = clients.history.iter().filter(|operation| !operation.is_open()).count();
    let recovered =
        recovered.map_or(String::new(), |time| format!(", {} ms after the faults", time.as_millis()));
    Ok(format!(
        "{} requests, {completed} with a response, {} revisions, at most {} ms without one{recovered}: all checks passed",
        clients.history.len(),
        truth.revisions.len(),
        longest.as_millis()
    ))
}

fn scene(ways: &[MemberConnection], now: Duration) -> ClusterView {
    let open = ways.iter().filter_map(|way| Some((way.number, 1, way.store()?.clone())));
    let remotes = ways.iter().map(|way| (way.number, way.client.clone()));
    ClusterView { now, stores: open.collect(), remotes: remotes.collect(), log: vec![], asked: vec![] }
}
