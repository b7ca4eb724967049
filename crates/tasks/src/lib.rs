//! Supervision of long-running tasks. Each has a name, and a policy for when it fails: by a panic, by an error,
//! or by returning before shutdown.
//!
//! | started with | when it fails |
//! | --- | --- |
//! | [`Tasks::restarting`] | it is started again after a back-off, with all tasks that it has started |
//! | [`Tasks::vital`] | its owner fails: the restarting task that started it, or else the process |
//! | [`Tasks::job`] | the same, but it may return |
//!
//! A task may be restarting only if all state that it could leave half changed is its own, and so is built anew.
//! A loop over independent items uses [`Tasks::catch_panic`], so that one bad item does not stop the others.
//!
//! While no task fails, supervision has no timer and wakes nothing.
//!
//! Heartbeats must not wait behind other tasks, so they run on a runtime of their own: see [`Tasks::urgent`].
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! let tasks = tasks::Tasks::default();
//! tasks.restarting("heartbeat", |_| std::future::pending::<()>());
//! tasks.vital("listener", async { Err::<(), _>("the socket is gone") });
//!
//! tasks.shutdown().cancelled().await;
//! tasks.wait().await;
//! assert_eq!(tasks.result().unwrap_err().to_string(), "task listener failed");
//! # }
//! ```

mod failure;
#[cfg(debug_assertions)]
mod injection;
mod registry;
mod spawn;
mod supervise;
mod tick;
mod urgent;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use futures::FutureExt as _;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use failure::Cause;
pub use failure::{Exit, Failure, Finished};
pub use registry::{Policy, Registry, TaskStatus};
pub use spawn::{spawn, spawn_on};
pub use tick::until_tick;

/// Starts supervised tasks. Cheap to clone.
#[derive(Clone)]
pub struct Tasks {
    registry: Registry,
    owner: Arc<Owner>,
    /// Precedes the names of tasks, such as `kubelet`.
    prefix: Arc<str>,
    shutdown: CancellationToken,
    tracker: TaskTracker,
    is_graceful: bool,
    is_urgent: bool,
    /// Shared by all handles of the process.
    urgent_runtime: Arc<OnceLock<Handle>>,
}

/// What fails with a vital task: the process, or one run of a restarting task.
struct Owner {
    shutdown: CancellationToken,
    /// The first failure. Later ones are usually its consequences.
    failure: Mutex<Option<Failure>>,
    /// `None` for the process.
    parent: Option<Tasks>,
}

impl Default for Tasks {
    fn default() -> Tasks {
        Tasks::new(CancellationToken::new())
    }
}

impl Tasks {
    /// The tasks of a process. They stop on `shutdown`, which the failure of a vital task cancels.
    pub fn new(shutdown: CancellationToken) -> Tasks {
        Tasks::with_registry(shutdown, Registry::default())
    }

    pub fn with_registry(shutdown: CancellationToken, registry: Registry) -> Tasks {
        let owner = Arc::new(Owner { shutdown: shutdown.clone(), failure: Mutex::default(), parent: None });
        Tasks {
            registry,
            owner,
            prefix: "".into(),
            shutdown,
            tracker: TaskTracker::new(),
            is_graceful: false,
            is_urgent: false,
            urgent_runtime: Arc::default(),
        }
    }

    /// A handle whose tasks are named `name/…`.
    pub fn named(&self, name: &str) -> Tasks {
        Tasks { prefix: self.full_name(name).into(), ..self.clone() }
    }

    /// A handle whose tasks stop on `stop`. The caller must cancel it at shutdown, or [`Tasks::wait`] hangs.
    pub fn until(&self, stop: CancellationToken) -> Tasks {
        Tasks { shutdown: stop, ..self.clone() }
    }

    /// A handle whose tasks also stop when the guard is dropped.
    pub fn scoped(&self) -> (Tasks, DropGuard) {
        let stop = self.shutdown.child_token();
        (self.until(stop.clone()), stop.drop_guard())
    }

    /// A handle with its own shutdown token and its own [`Tasks::wait`], for a part that stops after the others.
    pub fn independent(&self) -> Tasks {
        Tasks { shutdown: CancellationToken::new(), tracker: TaskTracker::new(), ..self.clone() }
    }

    /// A handle for tasks that watch the shutdown token themselves, to clean up. Other tasks are dropped at
    /// shutdown.
    pub fn graceful(&self) -> Tasks {
        Tasks { is_graceful: true, ..self.clone() }
    }

    pub fn shutdown(&self) -> &CancellationToken {
        &self.shutdown
    }

    /// The state of all tasks of the process.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Runs what `start` returns, and calls it again after each failure. The first call is made at once. Tasks
    /// that are started through its argument belong to that run.
    pub fn restarting<F>(
        &self,
        name: &str,
        mut start: impl FnMut(Tasks) -> F + Send + 'static,
    ) -> JoinHandle<()>
    where
        F: Future<Output: Exit> + Send + 'static,
    {
        supervise::restarting(self, name, Box::new(move |tasks| start(tasks).map(Exit::into_result).boxed()))
    }

    /// Runs a task without which its owner cannot go on.
    pub fn vital(&self, name: &str, task: impl Future<Output: Exit> + Send + 'static) -> JoinHandle<()> {
        supervise::vital(self, name, task.map(Exit::into_result).boxed())
    }

    /// Runs a vital task that returns when its work is done.
    pub fn job(&self, name: &str, task: impl Future + Send + 'static) -> JoinHandle<()> {
        self.vital(name, task.map(|_| Finished))
    }

    /// Runs a vital task on a thread of its own. It must return by itself at shutdown.
    pub fn thread<T: Exit>(
        &self,
        name: &str,
        task: impl FnOnce() -> T + Send + 'static,
    ) -> std::io::Result<JoinHandle<()>> {
        supervise::thread(self, name, Box::new(move || task().into_result()))
    }

    /// Runs one step of a task. If it panics, that counts as a failure of `name`, and the result is `None`.
    pub fn catch_panic<T>(
        &self,
        name: &str,
        step: impl Future<Output = T>,
    ) -> impl Future<Output = Option<T>> {
        let record = move |panic| supervise::survive(self, name, Cause::of_panic(panic));
        std::panic::AssertUnwindSafe(step).catch_unwind().map(move |caught| caught.map_err(record).ok())
    }

    /// Fails the owner, as a vital task would.
    pub fn fail(&self, name: &str, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) {
        self.owner.fail(Failure::new(self.full_name(name), Cause::Error(error.into())));
    }

    /// Waits until all tasks have ended.
    pub async fn wait(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Takes the failure that has stopped the owner, if any.
    pub fn result(&self) -> Result<(), Failure> {
        lock(&self.owner.failure).take().map_or(Ok(()), Err)
    }

    fn full_name(&self, name: &str) -> String {
        if self.prefix.is_empty() { name.to_owned() } else { format!("{}/{name}", self.prefix) }
    }

    /// A token is cancelled one child after the other, and a task may end because a sibling has. The owners'
    /// tokens stay locked until all their children are cancelled, so asking them closes that gap.
    fn is_stopping(&self) -> bool {
        self.owner.parent.as_ref().is_some_and(Tasks::is_stopping)
            || self.owner.shutdown.is_cancelled()
            || self.shutdown.is_cancelled()
    }
}

impl Owner {
    fn fail(&self, failure: Failure) {
        lock(&self.failure).get_or_insert(failure);
        self.shutdown.cancel();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
