//! The whole control plane in one thread, on virtual time, from one seed: the store, the API server, all
//! controllers and the scheduler, as they are built for production, with hollow nodes, users and bad luck.
//!
//! Start with [`run`]. [`world`] puts the parts together as `corten up` does, [`network`] is where requests get
//! lost, [`workloads`] has what users ask for and what must hold of it, [`checker`] looks at every revision.
//! `cargo xtask simulate` runs it; a seed does the same whenever it is run.
//!
//! What it does not have: containers, webhooks, extension servers, an API server that restarts.

pub mod checker;
pub mod clock;
mod disturbance;
pub mod network;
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
use network::Weather;
use random::Random;
use trace::Trace;
use workloads::Wish;
use world::{Process, Role, World};

/// Once nothing goes wrong any more, everything must be as it was asked for after this time. The longest waits are
/// the queues' back-offs after many failures and the informers' after a lost connection.
const PATIENCE: u32 = 300;
/// After that, and this pause, nothing may write for a while.
const PAUSE: Duration = Duration::from_secs(15);
const REST: Duration = Duration::from_secs(30);
/// Whose pods were forbidden so often in a row, as while a namespace has no account, may take the longest back-off more:
/// nothing tells it when they are allowed, nor upstream's. It outlasts the patience from 17 failures on, of whatever sort.
const OFTEN: u32 = 14;
const LONGEST_BACK_OFF: u32 = 1000;
/// So many requests and changes in a minute are somebody's loop.
const STORM: u64 = 8000;

/// Without optimisation a request goes deep: everything is polled in one stack.
const STACK: usize = 16 << 20;

thread_local! {
    /// The first panic of this thread, and with it of this run.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// How a run ended.
pub struct Report {
    pub seed: u64,
    /// What was violated, if anything was.
    pub violation: Option<String>,
    /// Of the whole trace.
    pub hash: u64,
    pub lines: u64,
    /// The newest lines of the trace, or all of them.
    pub trace: Vec<String>,
    /// Virtual time.
    pub took: Duration,
}

/// One thread on virtual time, without a network.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .context("starting the runtime")
}

/// Runs one seed to its end, in a thread of its own. `whole`: the report has the whole trace.
///
/// # Errors
/// When the control plane cannot even be started; what goes wrong later is in the report.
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
    runtime()?.block_on(async {
        let started = tokio::time::Instant::now();
        let trace = Arc::new(Trace::start(whole));
        let random = Random::new(seed);
        let world = World::start(&disk, random.fork(), trace.clone()).await?;
        let checker = Checker::start(&world);
        let play = Play { user: world.user(), checker, processes: staff(&world), world, random };
        let ended = tokio::select! {
            biased;
            () = play.checker.broken.cancelled() => Err(anyhow!("a rule was broken")),
            () = storm(&trace) => Err(anyhow!("more than {STORM} requests and changes in a minute")),
            ended = play.perform() => ended,
        };
        let violation = play.checker.violation().or(ended.err().map(|error| format!("{error:#}")));
        // A task that panics ends by itself, and the rest goes on.
        let violation = PANIC.take().or(violation);
        let (hash, lines) = (trace.hash(), trace.count());
        Ok(Report { seed, violation, hash, lines, trace: trace.lines(), took: started.elapsed() })
    })
}

/// Ends when there is one.
async fn storm(trace: &Trace) {
    loop {
        let before = trace.count();
        for _ in 0..60 {
            sleep(Duration::from_secs(1)).await;
            if trace.count() - before > STORM {
                return;
            }
        }
    }
}

fn staff(world: &Arc<World>) -> Vec<Arc<Process>> {
    let copies = if world.elects { 2 } else { 1 };
    let mut staff = Vec::new();
    for number in 1..=copies {
        staff.push(world.keep(&format!("manager-{number}"), Role::Manager));
        staff.push(world.keep(&format!("scheduler-{number}"), Role::Scheduler));
    }
    for number in 1..=4 {
        staff.push(world.keep(&format!("node-{number}"), Role::Node(number)));
    }
    staff
}

struct Play {
    world: Arc<World>,
    checker: Arc<Checker>,
    processes: Vec<Arc<Process>>,
    user: Client,
    random: Random,
}

impl Play {
    async fn perform(&self) -> Result<()> {
        let home: Namespace = tree::from_value(tree::json!({"metadata": {"name": workloads::HOME}}))?;
        self.user.create(&home).await.context("making the namespace for the load")?;
        for _ in 0..self.random.of(1..=3) {
            self.world.network.set_weather(self.weather());
            for _ in 0..self.random.of(6..=24) {
                sleep(self.random.millis(3000)).await;
                if self.random.chance(250) {
                    self.disturb().await;
                } else if let Some(wish) = self.checker.wish(&self.random) {
                    self.ask(wish).await?;
                }
            }
            self.settle().await?;
        }
        Ok(())
    }

    /// Some sorts of trouble, the same throughout a round: with all of them at once nothing gets far enough to go
    /// wrong in an interesting way.
    fn weather(&self) -> Weather {
        let some = |most: u32| if self.random.chance(400) { self.random.of(1..=most) } else { 0 };
        Weather {
            slow: some(100),
            lost: some(60),
            unanswered: some(60),
            refused: some(60),
            throttled: some(40),
            conflict: some(60),
            lag: some(100),
            stall: some(20),
            cut: some(30),
            gone: some(300),
        }
    }

    async fn ask(&self, wish: Wish) -> Result<()> {
        let mut next = Some(wish);
        while let Some(Wish { method, path, body, then }) = next {
            let kind = match method {
                Method::PATCH => "application/merge-patch+json",
                _ => "application/json",
            };
            let request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, kind);
            // What is refused was not to be had at this moment: the trace has the answer.
            self.user.raw(request.body(Bytes::from(body.to_string()))?).await?;
            next = then.map(|then| *then);
        }
        Ok(())
    }

    /// Nothing goes wrong any more: it must become as it was asked for, and then rest.
    async fn settle(&self) -> Result<()> {
        self.world.network.clear_up().await;
        self.processes.iter().for_each(|process| process.restore());
        for wish in self.checker.calm() {
            self.ask(wish).await?;
        }
        self.world.trace.line(format_args!("nothing goes wrong from here on"));
        let forbidden = self.world.network.acts().take_forbidden();
        let patience = if forbidden < OFTEN { PATIENCE } else { PATIENCE + LONGEST_BACK_OFF };
        // It must hold for a while: a state that only passes by is not a settled one.
        let (mut waited, mut held) = (0, 0);
        while held < 5 {
            sleep(Duration::from_secs(1)).await;
            waited += 1;
            held += 1;
            if let Some(missing) = self.checker.missing(&self.world) {
                held = 0;
                if waited > patience {
                    return Err(anyhow!("after {patience} s without trouble: {missing}"));
                }
            }
        }
        self.world.trace.line(format_args!("all is as it was asked for"));
        sleep(PAUSE).await;
        let before = self.world.network.writes();
        sleep(REST).await;
        let written = self.world.network.writes() - before;
        if written > 0 {
            return Err(anyhow!("{written} writes where there was nothing left to do"));
        }
        if let Some(missing) = self.checker.missing(&self.world) {
            return Err(anyhow!("what was settled did not stay so: {missing}"));
        }
        self.checker.settled();
        Ok(())
    }
}
