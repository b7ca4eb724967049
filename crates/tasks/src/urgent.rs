//! The urgent runtime, whose run queue holds only heartbeats (docs/decisions/0049-heartbeats.md).
//!
//! A process need not have one, and a simulation has none. Urgent work then runs like any other.

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use crate::Tasks;

impl Tasks {
    /// Gives all handles of this process an urgent runtime. Only the first call has an effect.
    pub fn set_urgent_runtime(&self, runtime: Handle) {
        self.urgent_runtime.get_or_init(|| runtime);
    }

    pub fn urgent_runtime(&self) -> Option<&Handle> {
        self.urgent_runtime.get()
    }

    /// A handle whose tasks run on the urgent runtime, with everything that they spawn. Each of their polls must
    /// be short.
    pub fn urgent(&self) -> Tasks {
        Tasks { is_urgent: true, ..self.clone() }
    }

    /// Runs one part of the calling task on the urgent runtime. A panic reaches the caller.
    pub async fn run_urgently<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let Some(runtime) = self.urgent_runtime() else { return work.await };
        match AbortOnDropHandle::new(runtime.spawn(work.in_current_span())).await {
            Ok(output) => output,
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                // The runtime has shut down, and so the process is exiting.
                Err(_) => std::future::pending().await,
            },
        }
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        match self.urgent_runtime().filter(|_| self.is_urgent) {
            Some(runtime) => self.tracker.spawn_on(task, runtime),
            None => self.tracker.spawn(task),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::FutureExt as _;
    use tokio::runtime::Builder;

    use super::*;

    /// The ordinary runtime is never run. A failure shows as a hang.
    #[test]
    fn urgent_work_waits_for_no_ordinary_task() {
        let ordinary = Builder::new_current_thread().build().unwrap();
        let urgent = Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let _entered = ordinary.enter();
        let (tasks, (sender, done)) = (Tasks::default(), mpsc::channel());
        let earlier_handle = tasks.independent().named("earlier");
        tasks.set_urgent_runtime(urgent.handle().clone());
        let report = |name: &'static str| {
            let sender = sender.clone();
            async move { sender.send(name) }
        };
        tasks.job("ordinary", report("ordinary"));
        earlier_handle.urgent().job("task", report("task"));
        assert_eq!(done.recv(), Ok("task"));
        let mut part = Box::pin(tasks.run_urgently(report("part")));
        let _ = part.as_mut().now_or_never();
        assert_eq!(done.recv(), Ok("part"));
        assert!(done.try_recv().is_err());
    }
}
