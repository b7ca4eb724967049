//! Backup and restore of a store's newest state, in the store's own format.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use crate::disk::Disk;
use crate::error::OpenError;
use crate::log::raft_records::decode;
use crate::log::record::{FILE_HEADER, FileHeader};
use crate::log::recovery;
use crate::log::segments::Positions;
use crate::log::{Position, segment_name};
use crate::mvcc::View;
use crate::mvcc::tree::Tree;
use crate::snapshot::{Content, Encoder, LogEnd};

/// How often a directory is read before giving up, if its owner changes it meanwhile.
const MAX_ATTEMPTS: usize = 5;

/// A backup, as an iterator over chunks of bytes. It is a snapshot file, with a format version and checksums.
/// Writes that follow its creation do not affect it.
pub struct Backup {
    header: Option<FileHeader>,
    encoder: Encoder,
    revision: i64,
}

impl Backup {
    pub(crate) fn new(view: &View, cluster_id: u64) -> Self {
        let revision = view.revision;
        let view = View { history: Tree::default(), compact_revision: revision, ..view.clone() };
        let end = LogEnd { position: Position::new(1, FILE_HEADER as u64), next_seq: 1, prev: 0 };
        let content = Content { view, positions: Positions::default(), end, raft: None };
        let (header, encoder) = Encoder::new(content, cluster_id);
        Backup { header: Some(header), encoder, revision }
    }

    /// Backs up the directory of a standalone store or of a member, which may be running. It takes no lock,
    /// and changes nothing.
    ///
    /// A member's backup has its whole log, because the commit index on disk lags behind acknowledged writes.
    /// It gets another cluster ID, so that the old members do not take its store for one of theirs.
    ///
    /// # Errors
    /// The directory is not a store's, or is damaged.
    pub fn of_directory(disk: &dyn Disk) -> Result<Backup, OpenError> {
        let mut attempts = 1;
        loop {
            match Backup::read(disk) {
                Err(_) if attempts < MAX_ATTEMPTS => attempts += 1,
                read => return read,
            }
        }
    }

    fn read(disk: &dyn Disk) -> Result<Backup, OpenError> {
        let damaged = |file: &str, what| OpenError::Damaged { file: file.to_owned(), offset: 0, what };
        let (recovered, _) = recovery::read(disk)?;
        // A running store overwrites obsolete segments. In the last one, that would pass for a torn write.
        let last = segment_name(recovered.last_segment);
        if !recovery::list(disk)?.contains(&last) {
            return Err(damaged(&last, "the file was removed while it was read"));
        }
        let mut view = recovered.view;
        let Some(raft) = recovered.raft else { return Ok(Backup::new(&view, recovered.cluster_id)) };
        for logged in &raft.tail {
            decode(&logged.entry)
                .and_then(|entries| entries.iter().try_for_each(|entry| view.apply(entry)))
                .ok_or_else(|| damaged("log", "a replicated entry is malformed"))?;
        }
        let digest =
            Sha256::digest([recovered.cluster_id.to_le_bytes(), view.revision.to_le_bytes()].concat());
        let cluster_id = digest.iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte));
        Ok(Backup::new(&view, cluster_id))
    }

    /// The revision that the backup holds.
    pub fn revision(&self) -> i64 {
        self.revision
    }
}

impl Iterator for Backup {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if let Some(header) = self.header.take() {
            return Some(Bytes::copy_from_slice(&header.write()));
        }
        let mut block = Vec::new();
        self.encoder.block(&mut block).then(|| block.into())
    }
}

/// Restores a backup into an empty directory. Returns the backup's revision, at which the store starts; older
/// revisions count as compacted.
///
/// # Errors
/// The directory is not empty, or the backup is damaged. No store has been created then.
pub fn restore(disk: &dyn Disk, backup: impl IntoIterator<Item = Bytes>) -> Result<i64, OpenError> {
    recovery::restore(disk, backup)
}
