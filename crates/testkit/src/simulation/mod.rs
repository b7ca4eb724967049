//! A deterministic simulation of the whole control plane in one thread, on virtual time. It runs the
//! production store, API server, controllers and scheduler with hollow nodes, random user requests and
//! injected faults.
//!
//! Start with [`run`]. [`world`] wires the components as `corten up` does, [`network`] injects request
//! faults, [`workloads`] has the user requests and their invariants, and [`checker`] checks every revision.
//! `cargo xtask simulate` runs it.
//!
//! It does not cover containers, webhooks or extension servers. Only `power_cuts`, which follows in each seed, restarts
//! an API server.
//!
//! **Invariant.** A seed always gives the same run. A component breaks this if it reads a real clock, uses
//! randomness other than the given `Entropy`, or lets the order of a randomly seeded map reach a request. The
//! tests detect that.

pub mod checker;
pub mod clock;
mod faults;
pub mod network;
mod power_cuts;
pub mod random;
pub mod state;
#[cfg(test)]
mod tests;
pub mod trace;
pub mod workloads;
pub mod world;

use std::cell::RefCell;
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use api::core::v1::Namespace;
use bytes::Bytes;
use client::Client;
use http::{Method, Request, header};
use tokio::time::sleep;

use checker::Checker;
use network::FaultRates;
use random::Random;
use trace::Trace;
use workloads::{UserRequest, rejected_pods};
use world::{Process, Role, World};

/// Seconds in which the cluster must converge after the faults stop. The longest waits are the backoffs of
/// work queues after many failures, and of informers after a lost connection.
const CONVERGENCE_SECONDS: u32 = 300;
/// After convergence and this pause, no component may write for a while.
const PAUSE: Duration = Duration::from_secs(15);
const IDLE_PERIOD: Duration = Duration::from_secs(30);
/// A controller whose pod creates were forbidden this often in a row, as while a namespace has no service
/// account, may take the maximum backoff longer. As upstream, no event tells it when they are allowed. From
/// 17 failures of any kind, the backoff exceeds the convergence timeout.
const MANY_FORBIDDEN_CREATES: u32 = 14;
const MAX_BACKOFF_SECONDS: u32 = 1000;
/// This many requests and changes in a minute indicate a hot loop.
const HOT_LOOP_THRESHOLD: u64 = 8000;

/// Unoptimized builds need a large stack, because a whole request is polled on it.
const STACK: usize = 16 << 20;

thread_local! {
    /// The first panic of this thread, and so of this run.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// How a run ended.
pub struct Report {
    pub seed: u64,
    /// The violated invariant, if any.
    pub violation: Option<String>,
    /// The hash of the whole trace.
    pub hash: u64,
    pub lines: u64,
    /// The newest lines of the trace, or all of them.
    pub trace: Vec<String>,
    /// The duration in virtual time.
    pub took: Duration,
}

/// A single-threaded runtime on virtual time, without I/O.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .context("starting the runtime")
}

/// Runs one seed to its end, on its own thread. With `whole`, the report has the whole trace.
///
/// # Errors
/// If the control plane cannot start. Later failures are in the report.
pub fn run(seed: u64, whole: bool) -> Result<Report> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANIC.with_borrow_mut(|first| first.get_or_insert_with(|| panic.to_string()).truncate(1000));
            before(panic);
        }));
    });
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK).spawn_scoped(scope, || play(seed, whole));
        thread.context("starting a thread")?.join().map_err(|_| anyhow!("the simulation has panicked"))?
    })
}

fn play(seed: u64, whole: bool) -> Result<Report> {
    let disk = world::disk()?;
    let report = play_workloads(&disk, seed, whole)?;
    if report.violation.is_some() {
        return Ok(report);
    }
    runtime()?.block_on(async {
        let trace = Arc::new(Trace::start(whole));
        let ended = power_cuts::run(&disk, Random::new(seed), trace.clone()).await;
        let violation = PANIC.take().or(ended.err().map(|error| format!("{error:#}")));
        let (hash, lines) = (report.hash ^ trace.hash(), report.lines + trace.count());
        Ok(Report { violation, hash, lines, trace: [report.trace, trace.lines()].concat(), ..report })
    })
}

fn play_workloads(disk: &etcd::disk::SimDisk, seed: u64, whole: bool) -> Result<Report> {
    runtime()?.block_on(async {
        let started = tokio::time::Instant::now();
        let trace = Arc::new(Trace::start(whole));
        let random = Random::new(seed);
        let world = World::start(disk, random.fork(), trace.clone()).await?;
        let checker = Checker::start(&world);
        let play = Scenario { user: world.user(), checker, processes: start_processes(&world), world, random };
        let ended = tokio::select! {
            biased;
            () = play.checker.broken.cancelled() => Err(anyhow!("a rule was broken")),
            () = detect_hot_loop(&trace) => Err(anyhow!("more than {HOT_LOOP_THRESHOLD} requests and changes in a minute")),
            ended = play.perform() => ended,
        };
        let violation = play.checker.violation().or(ended.err().map(|error| format!("{error:#}")));
        // A panic ends only its own task, so check for one here.
        let violation = PANIC.take().or(violation);
        let (hash, lines) = (trace.hash(), trace.count());
        Ok(Report { seed, violation, hash, lines, trace: trace.lines(), took: started.elapsed() })
    })
}

/// Returns when it detects a hot loop.
async fn detect_hot_loop(trace: &Trace) {
    loop {
        let before = trace.count();
        for _ in 0..60 {
            sleep(Duration::from_secs(1)).await;
            if trace.count() - before > HOT_LOOP_THRESHOLD {
                return;
            }
        }
    }
}

fn start_processes(world: &Arc<World>) -> Vec<Arc<Process>> {
    let copies = if world.elects { 2 } else { 1 };
    let mut processes = Vec::new();
    for number in 1..=copies {
        processes.push(world.supervise(&format!("manager-{number}"), Role::Manager));
        processes.push(world.supervise(&format!("scheduler-{number}"), Role::Scheduler));
    }
    for number in 1..=4 {
        processes.push(world.supervise(&format!("node-{number}"), Role::Node(number)));
    }
    processes
}

struct Scenario {
    world: Arc<World>,
    checker: Arc<Checker>,
    processes: Vec<Arc<Process>>,
    user: Client,
    random: Random,
}

impl Scenario {
    async fn perform(&self) -> Result<()> {
        let home: Namespace =
            tree::from_value(tree::json!({"metadata": {"name": workloads::MAIN_NAMESPACE}}))?;
        self.user.create(&home).await.context("creating the workloads' namespace")?;
        for _ in 0..self.random.of(1..=3) {
            self.world.network.set_fault_rates(self.fault_rates());
            for _ in 0..self.random.of(6..=24) {
                sleep(self.random.millis(3000)).await;
                if self.random.chance(250) {
                    self.inject_fault().await;
                } else if let Some(user_request) = self.checker.user_request(&self.random) {
                    self.ask(user_request).await?;
                }
            }
            self.settle().await?;
        }
        if self.random.chance(300) {
            self.reject_pods().await?;
        }
        Ok(())
    }

    /// A round with owners whose pods every node rejects.
    async fn reject_pods(&self) -> Result<()> {
        self.world.trace.line(format_args!("nodes reject pods from here"));
        self.world.network.set_fault_rates(FaultRates { stall: 0, ..self.fault_rates() });
        for creation in rejected_pods::creations() {
            self.ask(creation).await?;
        }
        sleep(Duration::from_secs(30)).await;
        self.world.network.stop_faults().await;
        sleep(Duration::from_secs(180)).await;
        self.checker.with(rejected_pods::check_count).map_err(anyhow::Error::msg)?;
        for deletion in rejected_pods::deletions() {
            self.ask(deletion).await?;
        }
        self.settle().await
    }

    /// Chooses a subset of faults for a whole round. With all faults at once, nothing gets far enough to fail
    /// in an interesting way.
    fn fault_rates(&self) -> FaultRates {
        let some = |most: u32| if self.random.chance(400) { self.random.of(1..=most) } else { 0 };
        FaultRates {
            slow: some(100),
            lost: some(60),
            response_lost: some(60),
            refused: some(60),
            throttled: some(40),
            conflict: some(60),
            lag: some(100),
            stall: some(20),
            cut: some(30),
            gone: some(300),
        }
    }

    async fn ask(&self, user_request: UserRequest) -> Result<()> {
        let mut next = Some(user_request);
        while let Some(UserRequest { method, path, body, then }) = next {
            let kind = match method {
                Method::PATCH => "application/merge-patch+json",
                _ => "application/json",
            };
            let request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, kind);
            // A rejected request is not an error. The trace has its status.
            self.user.raw(request.body(Bytes::from(body.to_string()))?).await?;
            next = then.map(|then| *then);
        }
        Ok(())
    }

    /// Stops all faults, and checks that the cluster converges and then stays idle.
    async fn settle(&self) -> Result<()> {
        self.world.network.stop_faults().await;
        self.processes.iter().for_each(|process| process.restore());
        for user_request in self.checker.convergence_requests() {
            self.ask(user_request).await?;
        }
        self.world.trace.line(format_args!("faults stop here"));
        let forbidden = self.world.network.request_log().take_forbidden();
        let timeout = if forbidden < MANY_FORBIDDEN_CREATES {
            CONVERGENCE_SECONDS
        } else {
            CONVERGENCE_SECONDS + MAX_BACKOFF_SECONDS
        };
        // The state must hold for a while, so that a transient match does not count.
        let (mut waited, mut held) = (0, 0);
        while held < 5 {
            sleep(Duration::from_secs(1)).await;
            waited += 1;
            held += 1;
            if let Some(missing) = self.checker.divergence(&self.world) {
                held = 0;
                if waited > timeout {
                    return Err(anyhow!("after {timeout} s without faults: {missing}"));
                }
            }
        }
        self.world.trace.line(format_args!("the cluster has converged"));
        sleep(PAUSE).await;
        let before = self.world.network.writes();
        sleep(IDLE_PERIOD).await;
        let written = self.world.network.writes() - before;
        if written > 0 {
            return Err(anyhow!("{written} writes after the cluster had converged"));
        }
        if let Some(missing) = self.checker.divergence(&self.world) {
            return Err(anyhow!("the cluster did not stay converged: {missing}"));
        }
        self.checker.settled();
        Ok(())
    }
}
