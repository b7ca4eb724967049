//! A clock that can be moved forward, and the runtime whose timers move with it.
//!
//! The controllers, the scheduler and the hollow nodes run on that runtime, so their delays end when the clock is
//! moved. The API server has a runtime of its own, whose timers never move: no request of a client times out.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result};
use apimachinery::clock::Clock;
use futures::FutureExt as _;
use jiff::Timestamp;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;

/// How far a cluster's clock may be ahead of the real one: 100 years.
pub const MAX_OFFSET: Duration = Duration::from_secs(36_525 * 86_400);

/// The real time plus an offset.
pub struct ShiftedClock {
    offset_milliseconds: AtomicU64,
}

impl ShiftedClock {
    pub fn new(offset_milliseconds: u64) -> Arc<ShiftedClock> {
        Arc::new(ShiftedClock { offset_milliseconds: offset_milliseconds.into() })
    }

    pub fn offset(&self) -> Duration {
        Duration::from_millis(self.offset_milliseconds.load(Ordering::SeqCst))
    }
}

impl Clock for ShiftedClock {
    fn now(&self) -> Timestamp {
        Timestamp::now().checked_add(self.offset()).unwrap_or(Timestamp::MAX)
    }
}

/// A single-threaded runtime. Dropping it drops its tasks.
pub struct ShiftedRuntime {
    pub handle: Handle,
    clock: Arc<ShiftedClock>,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl ShiftedRuntime {
    pub fn start(clock: Arc<ShiftedClock>) -> Result<ShiftedRuntime> {
        let runtime = Builder::new_current_thread().enable_all().build().context("starting a runtime")?;
        let (handle, stop) = (runtime.handle().clone(), CancellationToken::new());
        let stopped = stop.clone().cancelled_owned();
        let thread = std::thread::Builder::new().name("controllers".into()).spawn(move || {
            runtime.block_on(stopped);
            runtime.shutdown_background();
        });
        Ok(ShiftedRuntime { handle, clock, stop, thread: Some(thread.context("starting a thread")?) })
    }

    /// Moves the clock and the timers together: no task of this runtime runs in between.
    pub async fn advance(&self, milliseconds: u64) -> Result<()> {
        let clock = self.clock.clone();
        let jump = self.handle.spawn(
            async move {
                clock.offset_milliseconds.fetch_add(milliseconds, Ordering::SeqCst);
                tokio::time::pause();
                // Its first poll moves the timers. Then it yields, and a paused runtime might skip further ahead.
                tokio::time::advance(Duration::from_millis(milliseconds)).now_or_never();
                tokio::time::resume();
            }
            .boxed(),
        );
        jump.await.context("moving the controllers' timers")
    }
}

impl Drop for ShiftedRuntime {
    fn drop(&mut self) {
        self.stop.cancel();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the controllers' thread has panicked");
        }
    }
}
