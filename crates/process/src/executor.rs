//! The process's tokio runtimes: their creation, the shutdown signals, and a way to wait until a worker is idle.

use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::Thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tasks::{Registry, Tasks};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;

/// The workers of [`runtime`]. A process has one such runtime.
pub static WORKERS: Workers = Workers::new();

/// Builds a runtime with one worker per CPU, up to eight.
pub fn runtime() -> Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(cpus())
        .on_thread_park(|| WORKERS.park())
        .on_thread_unpark(|| WORKERS.unpark())
        .enable_all()
        .build()
        .context("starting the runtime")
}

fn cpus() -> usize {
    std::thread::available_parallelism().map_or(2, |cores| cores.get().min(8))
}

/// Gives `tasks` the process's runtime for heartbeats, and starts that if needed.
pub fn start_urgent_runtime(tasks: &Tasks) -> Result<()> {
    static RUNTIME: OnceLock<std::io::Result<Runtime>> = OnceLock::new();
    tasks.set_urgent_runtime(extra_runtime(&RUNTIME, "urgent", prefer_this_thread)?);
    Ok(())
}

/// The process's runtime for the API server's new connections. Any client can keep it busy, so it has no priority.
pub fn accept_runtime() -> Result<Handle> {
    static RUNTIME: OnceLock<std::io::Result<Runtime>> = OnceLock::new();
    extra_runtime(&RUNTIME, "accept", || ())
}

/// It has one worker for two CPUs, and runs until the process exits.
fn extra_runtime(
    runtime: &'static OnceLock<std::io::Result<Runtime>>,
    name: &str,
    on_thread_start: fn(),
) -> Result<Handle> {
    let runtime = runtime.get_or_init(|| {
        Builder::new_multi_thread()
            .worker_threads((cpus() / 2).max(1))
            .thread_name(name)
            .on_thread_start(on_thread_start)
            .enable_all()
            .build()
    });
    Ok(runtime.as_ref().with_context(|| format!("starting the {name} runtime"))?.handle().clone())
}

/// For the threads on a heartbeat's path. Where the kernel refuses, they still have their own queues.
pub fn prefer_this_thread() {
    if let Err(error) = linux::sched::prefer_this_thread() {
        tracing::debug!("{}", error.chain());
    }
}

/// Runs a program with its own runtime and tasks. It fails if `main` or a vital task does.
pub fn run<F: Future<Output = Result<()>>>(main: impl FnOnce(Tasks) -> F) -> Result<()> {
    let runtime = runtime()?;
    let ended = runtime.block_on(async {
        let tasks = process_tasks(CancellationToken::new(), Registry::default())?;
        let ended = main(tasks.clone()).await;
        tasks.shutdown().cancel();
        tasks.wait().await;
        tasks.result()?;
        ended
    });
    runtime.shutdown_timeout(Duration::from_secs(2));
    ended
}

/// The tasks of this process. SIGINT and SIGTERM cancel `signalled`, which shuts them down.
pub fn process_tasks(signalled: CancellationToken, registry: Registry) -> Result<Tasks> {
    #[cfg(debug_assertions)]
    if let Some(socket) = std::env::var_os("CORTEN_TEST_PANIC_SOCKET") {
        registry.serve_injection(socket.as_ref()).context("CORTEN_TEST_PANIC_SOCKET")?;
    }
    let tasks = Tasks::with_registry(signalled.child_token(), registry);
    tasks.independent().job("signals", cancel_on_signal(signalled));
    Ok(tasks)
}

/// Cancels `shutdown` on the first SIGINT or SIGTERM.
pub async fn cancel_on_signal(shutdown: CancellationToken) {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut interrupt), Ok(mut terminate)) =
        (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        return;
    };
    tokio::select! {
        biased;
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    shutdown.cancel();
}

pub struct Workers(Mutex<State>);

struct State {
    idle: usize,
    /// The thread that waits for an idle worker.
    waiter: Option<Thread>,
}

impl Workers {
    const fn new() -> Workers {
        Workers(Mutex::new(State { idle: 0, waiter: None }))
    }

    /// Parks the thread until a worker has run out of work, for at most `limit`, and only while it `may_wait`.
    pub fn wait_for_idle(&self, limit: Duration, may_wait: &dyn Fn() -> bool) {
        let mut state = self.state();
        if state.idle > 0 {
            return;
        }
        state.waiter = Some(std::thread::current());
        drop(state);
        let began = Instant::now();
        while let Some(left) = limit.checked_sub(began.elapsed())
            && may_wait()
            && self.state().waiter.is_some()
        {
            std::thread::park_timeout(left);
        }
        self.state().waiter = None;
    }

    fn park(&self) {
        let mut state = self.state();
        state.idle += 1;
        if let Some(waiter) = state.waiter.take() {
            drop(state);
            waiter.unpark();
        }
    }

    fn unpark(&self) {
        self.state().idle -= 1;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A failure shows as a hang.
    #[test]
    fn waiting_ends_with_an_idle_worker_or_at_its_limit() {
        let workers = Workers::new();
        workers.wait_for_idle(Duration::from_millis(1), &|| true);
        workers.wait_for_idle(Duration::MAX, &|| false);
        workers.park();
        workers.wait_for_idle(Duration::MAX, &|| true);
        workers.unpark();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| workers.wait_for_idle(Duration::MAX, &|| true));
            while workers.state().waiter.is_none() {
                assert!(!waiting.is_finished());
            }
            // However briefly the worker parks.
            workers.park();
            workers.unpark();
        });
    }
}
