//! The process's tokio runtime: its creation, its shutdown signals, and a way to wait until one of its
//! workers is idle.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result};
use tasks::{Registry, Tasks};
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

/// The workers of [`runtime`]. A process has one such runtime.
pub(crate) static WORKERS: Workers = Workers::new();

/// Builds a runtime with one worker per CPU, up to eight.
pub fn runtime() -> Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(std::thread::available_parallelism().map_or(2, |cores| cores.get().min(8)))
        .on_thread_park(|| WORKERS.park())
        .on_thread_unpark(|| WORKERS.unpark())
        .enable_all()
        .build()
        .context("starting the runtime")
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

pub struct Workers {
    state: Mutex<State>,
    parked: Condvar,
}

struct State {
    idle: usize,
    /// Whether a thread is waiting. Notifying costs a system call even if none is.
    awaited: bool,
}

impl Workers {
    const fn new() -> Workers {
        Workers { state: Mutex::new(State { idle: 0, awaited: false }), parked: Condvar::new() }
    }

    /// Blocks until a worker has run out of work, or for `limit`.
    pub(crate) fn wait_for_idle(&self, limit: Duration) {
        let mut state = self.state();
        state.awaited = state.idle == 0;
        drop(self.parked.wait_timeout_while(state, limit, |state| state.awaited));
    }

    fn park(&self) {
        let mut state = self.state();
        state.idle += 1;
        if std::mem::take(&mut state.awaited) {
            drop(state);
            self.parked.notify_all();
        }
    }

    fn unpark(&self) {
        self.state().idle -= 1;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A failure shows as a hang.
    #[test]
    fn waiting_ends_with_an_idle_worker_or_at_its_limit() {
        let workers = Workers::new();
        workers.wait_for_idle(Duration::from_millis(1));
        workers.park();
        workers.wait_for_idle(Duration::MAX);
        workers.unpark();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| workers.wait_for_idle(Duration::MAX));
            while !workers.state().awaited {
                assert!(!waiting.is_finished());
            }
            // However briefly the worker parks.
            workers.park();
            workers.unpark();
        });
    }
}
