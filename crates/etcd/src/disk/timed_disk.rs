//! Disk metrics: the latency of WAL syncs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use exposition::{Histogram, Samples, doubling};
use tokio::time::Instant;

use super::{Disk, File};

const SYNC_BOUNDS: [f64; 14] = doubling(0.001);

/// A histogram of the WAL's sync latency, and a count of the bytes written.
pub struct Syncs {
    durations: Histogram,
    bytes: AtomicU64,
}

impl Syncs {
    pub(crate) fn show(&self, page: &mut String) {
        Samples::gauge(page, "etcd_disk_wal_write_bytes_total", "Total bytes written to the WAL.")
            .sample(&[], self.bytes.load(Ordering::Relaxed));
        // The log is also the database here, so both histograms are the same.
        for (name, help) in [
            ("etcd_disk_wal_fsync_duration_seconds", "Latency of WAL syncs."),
            ("etcd_disk_backend_commit_duration_seconds", "Latency of commits, which are the WAL syncs."),
        ] {
            self.durations.write(&mut Samples::histogram(page, name, help), &[]);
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
        let syncs = Syncs { durations: Histogram::new(&SYNC_BOUNDS), bytes: AtomicU64::new(0) };
        TimedDisk { disk, syncs: Arc::new(syncs) }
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
    fn syncs(&self) -> Option<Arc<Syncs>> {
        Some(Arc::clone(&self.syncs))
    }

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
        self.syncs.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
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
        self.syncs.durations.observe_duration(began.elapsed());
        synced
    }
}
