//! Counts how often the threads of all processes in a network namespace go to sleep, and so wake. A thread that is
//! only preempted does not count.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

pub struct WakeUps {
    namespace: u64,
    /// The last count of each thread, also of those that have exited.
    threads: BTreeMap<PathBuf, u64>,
    at_start: u64,
}

fn entries(directory: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn voluntary_switches(thread: &Path) -> Option<u64> {
    let status = fs::read_to_string(thread.join("status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?.trim().parse().ok()
}

impl WakeUps {
    pub fn start(namespace: &Path) -> Result<WakeUps> {
        let namespace =
            namespace.metadata().with_context(|| format!("reading {}", namespace.display()))?.ino();
        let mut wake_ups = WakeUps { namespace, threads: BTreeMap::new(), at_start: 0 };
        wake_ups.sample()?;
        wake_ups.at_start = wake_ups.count();
        Ok(wake_ups)
    }

    /// A thread that comes and goes between two samples is missed.
    pub fn sample(&mut self) -> Result<()> {
        let is_inside =
            |process: &PathBuf| process.join("ns/net").metadata().is_ok_and(|it| it.ino() == self.namespace);
        let threads = entries("/proc").filter(is_inside).flat_map(|process| entries(process.join("task")));
        let counts =
            Vec::from_iter(threads.filter_map(|thread| Some((voluntary_switches(&thread)?, thread))));
        ensure!(!counts.is_empty(), "a machine has no process left");
        self.threads.extend(counts.into_iter().map(|(count, thread)| (thread, count)));
        Ok(())
    }

    pub fn count(&self) -> u64 {
        self.threads.values().sum::<u64>() - self.at_start
    }
}
