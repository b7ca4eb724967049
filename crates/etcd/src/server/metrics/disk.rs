//! Disk metrics: the latency of WAL syncs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::Counter;
use crate::disk::{Disk, File};
use exposition::Samples;

/// The number of histogram buckets. Their upper bounds, in milliseconds, double from one to the next.
const BUCKETS: usize = 14;

/// A histogram of the WAL's sync latency, and a count of the bytes written.
#[derive(Default)]
pub struct Syncs {
    /// One more than there are finite bounds.
    counts: [Counter; BUCKETS + 1],
    /// In microseconds.
    sum: AtomicU64,
    bytes: Counter,
}

impl Syncs {
    fn observe(&self, took: Duration) {
        let bucket = (0..BUCKETS).find(|at| took <= Duration::from_millis(1 << at));
        self.counts.get(bucket.unwrap_or(BUCKETS)).into_iter().for_each(|count| count.add(1));
        self.sum.fetch_add(took.as_micros() as u64, Ordering::Relaxed);
    }

    pub(super) fn show(&self, page: &mut String) {
        Samples::gauge(page, "etcd_disk_wal_write_bytes_total", "Total bytes written to the WAL.")
            .sample(&[], self.bytes.get());
        // The log is also the database here, so both histograms are the same.
        for (name, help) in [
            ("etcd_disk_wal_fsync_duration_seconds", "Latency of WAL syncs."),
            ("etcd_disk_backend_commit_duration_seconds", "Latency of commits, which are the WAL syncs."),
        ] {
            let bounds = (0..BUCKETS).map(|at| f64::from(1u32 << at) / 1e3).chain([f64::INFINITY]);
            let sum = self.sum.load(Ordering::Relaxed) as f64 / 1e6;
            Samples::histogram(page, name, help).histogram_series(
                "",
                bounds.zip(self.counts.iter().map(Counter::get)),
                sum,
            );
        }
    }
}

/// A disk that times the operations on log files.
pub struct TimedDisk {
    disk: Arc<dyn Disk>,
    syncs: Arc<Syncs>,
}

impl TimedDisk {
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        TimedDisk { disk, syncs: Arc::default() }
    }

    pub fn syncs(&self) -> Arc<Syncs> {
        Arc::clone(&self.syncs)
    }

    fn timed(&self, name: &str, file: Arc<dyn File>) -> Arc<dyn File> {
        if name.starts_with("log-") || name.starts_with("segment") {
            Arc::new(TimedFile { file, syncs: Arc::clone(&self.syncs) })
        } else {
            file
        }
    }
}

impl Disk for TimedDisk {
    fn lock(&self) -> io::Result<bool> {
        self.disk.lock()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(self.timed(name, self.disk.open(name)?))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(self.timed(name, self.disk.create(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }
}

struct TimedFile {
    file: Arc<dyn File>,
    syncs: Arc<Syncs>,
}

impl File for TimedFile {
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, into)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.syncs.bytes.add(bytes.len() as u64);
        self.file.write_at(offset, bytes)
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        self.file.allocate(size)
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.file.truncate(size)
    }

    fn sync(&self) -> io::Result<()> {
        let began = Instant::now();
        let synced = self.file.sync();
        self.syncs.observe(began.elapsed());
        synced
    }
}
