//! Runs a task under its policy. Nothing here is generic, so it is compiled once for all tasks.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::Backoff;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::failure::Cause;
use crate::registry::Registration;
use crate::{Failure, Finished, Owner, Policy, Tasks};

/// The delay before a restart doubles from the first to the longest. A run that lasts as long as the longest
/// resets it.
const FIRST_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(60);

type Outcome = Result<Finished, Cause>;
type Start = Box<dyn FnMut(Tasks) -> BoxFuture<'static, Outcome> + Send>;

pub(crate) fn vital(tasks: &Tasks, name: &str, task: BoxFuture<'static, Outcome>) -> JoinHandle<()> {
    let policy = if tasks.owner.parent.is_some() { Policy::RestartOwner } else { Policy::Exit };
    let mut registration = tasks.registry.register(tasks.full_name(name), policy);
    let own = tasks.clone();
    tasks.spawn(async move {
        let stop = (!own.is_graceful).then_some(&own.shutdown);
        let Err(failure) = run_once(&registration, stop, task).await else { return };
        if failure.is_panic() || !own.is_stopping() {
            tracing::error!("{}", failure.chain());
            registration.record_failure(failure.chain(), false);
            own.owner.fail(failure);
        }
    })
}

pub(crate) fn thread(
    tasks: &Tasks,
    name: &str,
    task: Box<dyn FnOnce() -> Outcome + Send>,
) -> std::io::Result<JoinHandle<()>> {
    let (sender, outcome) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        let outcome = std::panic::catch_unwind(AssertUnwindSafe(task));
        let _ = sender.send(outcome.unwrap_or_else(|panic| Err(Cause::of_panic(panic))));
    })?;
    Ok(vital(&tasks.graceful(), name, outcome.map(|sent| sent.unwrap_or(Err(Cause::EarlyEnd))).boxed()))
}

pub(crate) fn restarting(tasks: &Tasks, name: &str, mut start: Start) -> JoinHandle<()> {
    let mut registration = tasks.registry.register(tasks.full_name(name), Policy::Restart);
    let mut run = new_run(tasks, &registration);
    let mut first = Some(start(run.clone()));
    let own = tasks.clone();
    tasks.spawn(async move {
        let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
        loop {
            let (began, stop_run) = (Instant::now(), run.shutdown.drop_guard_ref());
            // `start` may panic too.
            let task = async { first.take().unwrap_or_else(|| start(run.clone())).await };
            let ended = run_once(&registration, (!own.is_graceful).then_some(&run.shutdown), task).await;
            drop(stop_run);
            // Unless it has panicked, the task may have ended because one of its vital tasks has failed.
            let has_panicked = ended.as_ref().is_err_and(Failure::is_panic);
            let ended = if has_panicked { ended } else { run.result().and(ended) };
            let failure = match ended {
                Err(failure) if failure.is_panic() || !own.is_stopping() => failure.chain(),
                _ => return run.wait().await,
            };
            if began.elapsed() >= MAX_DELAY {
                backoff.reset();
            }
            let delay = backoff.next_without_jitter();
            tracing::error!("{failure}; restarting {} in {} s", registration.name, delay.as_secs());
            registration.record_failure(failure, true);
            run.wait().await;
            if own.shutdown.run_until_cancelled(tokio::time::sleep(delay)).await.is_none() {
                return;
            }

            run = new_run(&own, &registration);
            registration.record_restart();
        }
    })
}

/// Records the panic of a step.
pub(crate) fn survive(tasks: &Tasks, name: &str, cause: Cause) {
    let name = tasks.full_name(name);
    let failure = Failure::new(name.clone(), cause).chain();
    tracing::error!("{failure}");
    tasks.registry.register(name, Policy::Continue).record_failure(failure, false);
}

/// The handle for the tasks of one run of a restarting task.
fn new_run(parent: &Tasks, registration: &Registration) -> Tasks {
    let shutdown = parent.shutdown.child_token();
    let owner = Owner { shutdown: shutdown.clone(), failure: Mutex::default(), parent: Some(parent.clone()) };
    Tasks {
        registry: parent.registry.clone(),
        owner: Arc::new(owner),
        prefix: registration.name.as_str().into(),
        shutdown,
        tracker: TaskTracker::new(),
        is_graceful: false,
        is_urgent: false,
        urgent_runtime: parent.urgent_runtime.clone(),
    }
}

/// Runs a task until it ends or panics, or until `stop`.
async fn run_once(
    registration: &Registration,
    stop: Option<&CancellationToken>,
    task: impl Future<Output = Outcome>,
) -> Result<Finished, Failure> {
    let task = async {
        let Some(stop) = stop else { return task.await };
        tokio::select! {
            biased;
            () = stop.cancelled() => Ok(Finished),
            outcome = task => outcome,
        }
    };
    #[cfg(debug_assertions)]
    let task = crate::injection::or_panic(registration, task);
    let outcome = AssertUnwindSafe(task).catch_unwind().await;
    let outcome = outcome.unwrap_or_else(|panic| Err(Cause::of_panic(panic)));
    outcome.map_err(|cause| Failure::new(registration.name.clone(), cause))
}
