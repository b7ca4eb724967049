//! Starts short-lived tasks, which need no supervision.
//!
//! tokio compiles its task machinery several times for each type of future that it spawns. These functions box the
//! future, so that all callers share one copy.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// As `tokio::spawn`, but the task's output is dropped.
pub fn spawn(task: impl Future + Send + 'static) -> JoinHandle<()> {
    spawn_on(&Handle::current(), task)
}

/// As [`spawn`], on another runtime.
pub fn spawn_on(runtime: &Handle, task: impl Future + Send + 'static) -> JoinHandle<()> {
    spawn_boxed(runtime, task.map(drop).boxed())
}

#[inline(never)]
fn spawn_boxed(runtime: &Handle, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    runtime.spawn(task)
}
