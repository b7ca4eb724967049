//! The end mark: a small file that records how far the log is known to be durable.
//!
//! A log whose last records are damaged or missing looks like one that a crash has torn, or like one that was
//! never longer. The mark tells them apart: a log that ends before it has lost acknowledged writes.
//!
//! The mark is a lower bound. It is written after the log's sync and never before, so a late, lost or
//! unreadable mark cannot cause a refusal. It is synced only at start and at a clean stop. In between it is
//! written to the page cache, which survives the process, and which the kernel writes back by itself.
//!
//! The file is one [`FileHeader`], with the last segment's number and the chain's next record.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::record::{BadHeader, FILE_HEADER, FileHeader, FileKind};
use super::recovery::io_error;
use super::{Log, segment_name};
use crate::disk::{Disk, File};
use crate::error::{LOST_WRITES, OpenError};
use crate::snapshot::LogEnd;

/// The name of the end mark. Without this file, the store accepts the log as far as it is intact. The name
/// sorts before the segments', so a tool that copies in name order gets a mark that is not ahead of its log.
pub const END_MARK: &str = "end-of-log";
const TEMPORARY: &str = "end-of-log.tmp";
/// The mark is written at most this often, so that it costs a busy store next to nothing.
const INTERVAL: Duration = Duration::from_millis(10);

/// Reads the mark. Call this before listing the directory, because a running store moves it on.
pub(super) fn read(disk: &dyn Disk) -> Result<Option<FileHeader>, OpenError> {
    let mut bytes = [0; FILE_HEADER];
    match disk.open(END_MARK).and_then(|file| file.read_at(0, &mut bytes)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(io_error(format!("reading {END_MARK}")))?,
    };
    match FileHeader::read(FileKind::EndMark, &bytes) {
        Ok(mark) => Ok(Some(mark)),
        Err(BadHeader::Version { found, expected }) => Err(OpenError::Version { found, expected }),
        // A crash may have torn it, and it holds no data.
        Err(BadHeader::Damaged(what)) => {
            tracing::warn!("ignoring the store's file {END_MARK}: {what}");
            Ok(None)
        }
    }
}

/// Fails if the recovered log, which ends at `end`, does not reach the mark.
pub(super) fn check(mark: &FileHeader, end: LogEnd) -> Result<(), OpenError> {
    let last = end.position.segment();
    let (segment, offset) = if last < mark.number {
        (last + 1, 0)
    } else if end.next_seq < mark.first_seq {
        (last, end.position.offset())
    } else {
        return Ok(());
    };
    Err(OpenError::Damaged { file: segment_name(segment), offset, what: LOST_WRITES })
}

/// The writer's state of the mark.
#[derive(Default)]
pub(super) struct EndMark {
    file: Option<Arc<dyn File>>,
    /// What the file holds.
    written: Option<LogEnd>,
    /// The earliest time for the next write.
    not_before: Duration,
}

impl Log {
    /// Moves the mark to the log's end, without a sync. If it is too early for that, returns when to call
    /// again.
    pub(crate) fn mark_end(&mut self, now: Duration) -> Option<Duration> {
        if self.end_mark.written == Some(self.end()) {
            return None;
        }
        if now < self.end_mark.not_before {
            return Some(self.end_mark.not_before);
        }
        self.end_mark.not_before = now.saturating_add(INTERVAL);
        // The log's own writes report a full or failing disk.
        if let Err(error) = self.write_end_mark() {
            tracing::debug!(%error, "writing the store's file {END_MARK}");
        }
        None
    }

    /// Moves the mark to the log's end, and syncs it. The store works without it, so a failure is only logged.
    pub(crate) fn mark_end_durably(&mut self) {
        if let Err(error) = self.write_end_mark().and_then(|file| file.sync()) {
            tracing::warn!(%error, "writing the store's file {END_MARK}");
        }
    }

    fn write_end_mark(&mut self) -> io::Result<&dyn File> {
        let end = self.end();
        let header = FileHeader {
            kind: FileKind::EndMark,
            cluster_id: self.cluster_id,
            number: end.position.segment(),
            first_seq: end.next_seq,
            prev: end.prev,
        };
        let bytes = header.write();
        let file = self.end_mark.file.take().map_or_else(|| open_or_create(&*self.disk, &bytes), Ok)?;
        file.write_at(0, &bytes)?;
        self.end_mark.written = Some(end);
        Ok(&**self.end_mark.file.insert(file))
    }
}

fn open_or_create(disk: &dyn Disk, content: &[u8]) -> io::Result<Arc<dyn File>> {
    match disk.open(END_MARK) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let file = disk.create(TEMPORARY)?;
            file.write_at(0, content)?;
            file.sync()?;
            disk.rename(TEMPORARY, END_MARK)?;
            disk.sync_dir().map(|()| file)
        }
        opened => opened,
    }
}
