//! The state of a process's tasks, for its status, its health check and its metrics.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use exposition::Samples;

use crate::lock;

/// What follows the failure of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// It is started again.
    Restart,
    /// The restarting task that it belongs to is started again.
    RestartOwner,
    /// The process stops.
    Exit,
    /// It is one step of a task, which goes on.
    Continue,
}

/// The state of the tasks with one name. A name contains no object's, so the workers of all pods share one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskStatus {
    pub name: String,
    pub policy: Policy,
    /// How many there are, including those that wait for their restart.
    pub instances: usize,
    /// How many wait for their restart.
    pub restarting: usize,
    pub failures: u64,
    pub last_failure: Option<String>,
}

type Observer = dyn Fn(&TaskStatus) + Send + Sync;

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Registry {
    pub(crate) entries: Arc<Mutex<BTreeMap<String, Entry>>>,
    observer: Option<Arc<Observer>>,
}

pub(crate) struct Entry {
    pub(crate) status: TaskStatus,
    #[cfg(debug_assertions)]
    pub(crate) panic: tokio_util::sync::CancellationToken,
}

impl Registry {
    /// `observer` is called after each failure and each restart, in their order. It must not use the registry.
    pub fn observed(observer: impl Fn(&TaskStatus) + Send + Sync + 'static) -> Registry {
        Registry { entries: Arc::default(), observer: Some(Arc::new(observer)) }
    }

    /// The tasks that run or have failed, by name.
    pub fn statuses(&self) -> Vec<TaskStatus> {
        lock(&self.entries).values().map(|entry| entry.status.clone()).collect()
    }

    /// The `tasks` check of `/healthz`. It fails while a task waits for its restart, and then gives the reason.
    pub fn health(&self) -> Result<(), String> {
        let entries = lock(&self.entries);
        let waiting = entries.iter().filter(|(_, entry)| entry.status.restarting > 0);
        let names = Vec::from_iter(waiting.map(|(name, _)| name.as_str()));
        if names.is_empty() { Ok(()) } else { Err(format!("restarting {}", names.join(", "))) }
    }

    /// Appends the metrics, in Prometheus' text format.
    pub fn write_metrics(&self, text: &mut String) {
        let statuses = self.statuses();
        let mut up =
            Samples::gauge(text, "corten_task_up", "0 while the task waits for its restart, else 1.");
        for status in &statuses {
            up.sample(&[("task", &status.name)], u8::from(status.restarting == 0));
        }
        let help = "How often the task has panicked, failed or ended before shutdown.";
        let mut failures = Samples::counter(text, "corten_task_failures_total", help);
        for status in &statuses {
            failures.sample(&[("task", &status.name)], status.failures);
        }
    }

    pub(crate) fn register(&self, name: String, policy: Policy) -> Registration {
        let new = |name: &String| Entry {
            status: TaskStatus {
                name: name.clone(),
                policy,
                instances: 0,
                restarting: 0,
                failures: 0,
                last_failure: None,
            },
            #[cfg(debug_assertions)]
            panic: Default::default(),
        };
        lock(&self.entries).entry(name.clone()).or_insert_with_key(new).status.instances += 1;
        Registration { registry: self.clone(), name, is_restarting: false }
    }
}

/// One task's place in the registry, until it is dropped.
pub(crate) struct Registration {
    pub(crate) registry: Registry,
    pub(crate) name: String,
    is_restarting: bool,
}

impl Registration {
    pub(crate) fn record_failure(&mut self, message: String, will_restart: bool) {
        self.is_restarting = will_restart;
        self.update(|status| {
            status.failures += 1;
            status.restarting += usize::from(will_restart);
            status.last_failure = Some(message);
        });
    }

    pub(crate) fn record_restart(&mut self) {
        if std::mem::take(&mut self.is_restarting) {
            self.update(|status| status.restarting -= 1);
        }
    }

    fn update(&self, change: impl FnOnce(&mut TaskStatus)) {
        if let Some(Entry { status, .. }) = lock(&self.registry.entries).get_mut(&self.name) {
            change(status);
            self.registry.observer.iter().for_each(|observer| observer(status));
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.record_restart();
        let mut entries = lock(&self.registry.entries);
        let Some(Entry { status, .. }) = entries.get_mut(&self.name) else { return };
        status.instances -= 1;
        if status.instances == 0 && status.failures == 0 {
            entries.remove(&self.name);
        }
    }
}
