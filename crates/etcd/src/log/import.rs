//! Creates a data directory from another store's contents: its state at one revision, and every later change.

use std::sync::Arc;

use super::record::Chain;
use super::recovery::{START, io_error, list, take_empty, write_meta};
use super::{Log, Segments};
use crate::disk::Disk;
use crate::error::{Error, OpenError};
use crate::mvcc::{Effect, Entry, View};
use crate::snapshot::{Content, SnapshotWriter};

/// Entries are written and synced in batches of this many bytes.
const BATCH: usize = 4 << 20;
/// The limits of the segment size, which is otherwise chosen to fit all entries.
const SEGMENT: std::ops::RangeInclusive<u64> = 64 << 10..=64 << 20;

/// Writes `base` and `entries`, which must follow its revision without a gap, into an empty directory.
/// `bytes` is their approximate total size. Returns the last revision.
///
/// # Errors
/// After any error, the directory is empty again.
pub(crate) fn import<E: From<OpenError> + From<Error>>(
    disk: &Arc<dyn Disk>,
    cluster_id: u64,
    bytes: u64,
    base: View,
    entries: impl Iterator<Item = Result<Entry, E>>,
) -> Result<i64, E> {
    take_empty(&**disk)?;
    let imported = write(disk, cluster_id, bytes, base, entries);
    if imported.is_err() {
        for name in list(&**disk)?.iter().filter(|name| *name != "LOCK" && *name != "lost+found") {
            disk.remove(name).map_err(io_error("removing the partly written data"))?;
        }
    }
    imported
}

fn write<E: From<OpenError> + From<Error>>(
    disk: &Arc<dyn Disk>,
    cluster_id: u64,
    bytes: u64,
    base: View,
    entries: impl Iterator<Item = Result<Entry, E>>,
) -> Result<i64, E> {
    let mut revision = base.revision;
    let content = Content { view: base, positions: Default::default(), end: START, raft: None };
    let snapshot = || {
        let mut snapshot = SnapshotWriter::begin(&**disk, &super::Spares::default(), content, cluster_id)?;
        while !snapshot.step(&**disk)? {}
        Ok(())
    };
    snapshot().map_err(io_error("writing the state"))?;

    let chain = Chain { salt: 0, next_seq: START.next_seq, prev: START.prev };
    let segments = Arc::new(Segments::default());
    let room = bytes.clamp(*SEGMENT.start(), *SEGMENT.end());
    let mut log = Log::begin(
        Arc::clone(disk),
        segments,
        cluster_id,
        room,
        (super::FileKind::Segment, START.position.segment()),
        chain,
    )
    .map_err(io_error("creating a log segment"))?;
    let (mut batch, mut waiting) = (Vec::new(), 0);
    for entry in entries {
        let entry = entry?;
        if entry.revision != revision + i64::from(entry.creates_revision()) {
            return Err(Error::History(
                format!("revision {} does not follow {revision}", entry.revision).into(),
            )
            .into());
        }
        revision = entry.revision;
        waiting += entry.effects.iter().map(size).sum::<usize>();
        batch.push(entry);
        if waiting >= BATCH {
            log.append(&batch, 0, |_| None).map_err(Error::from)?;
            batch.clear();
            waiting = 0;
        }
    }
    if !batch.is_empty() {
        log.append(&batch, 0, |_| None).map_err(Error::from)?;
    }
    log.close().map_err(Error::from)?;
    // Written last, because it marks the directory as a store.
    write_meta(&**disk, cluster_id, 0).map_err(io_error("creating a data directory"))?;
    Ok(revision)
}

fn size(effect: &Effect) -> usize {
    match effect {
        Effect::Put(kv) => kv.size(),
        _ => size_of::<Effect>(),
    }
}
