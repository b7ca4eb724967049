//! Quarantines a damaged store's files, so that the member can be repaired.

use std::path::Path;
use std::{fs, io};

use ordered::StableSort;

use super::cut_off::is_cut_off;
use super::end_mark::END_MARK;
use super::recovery::META;
use super::segment_number;
use crate::disk::{Disk, RealDisk};
use crate::snapshot::snapshot_seq;

/// The subdirectory of a data directory into which [`quarantine_store`] moves files.
pub const QUARANTINE_DIR: &str = "damaged";

/// Moves the files of a closed store into the subdirectory [`QUARANTINE_DIR`]. Other files stay in place.
pub fn quarantine_store(data: &Path) -> io::Result<()> {
    let (disk, quarantine) = (RealDisk::new(data), data.join(QUARANTINE_DIR));
    fs::create_dir_all(&quarantine)?;
    // Move in name order, oldest segment first, but the end mark last, so that a crash midway leaves a store
    // that is still detected as damaged.
    let mut names = disk.list()?;
    names.stable_sort_by_key(|name| name == END_MARK);
    for name in names {
        if name == META
            || name == END_MARK
            || is_cut_off(&name)
            || segment_number(&name).or(snapshot_seq(&name)).is_some()
        {
            fs::rename(data.join(&name), quarantine.join(&name))?;
        }
    }
    disk.sync_dir()
}
