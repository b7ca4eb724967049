//! Quarantines a damaged store's files, so that the member can be repaired.

use std::path::Path;
use std::{fs, io};

use super::recovery::META;
use super::segment_number;
use crate::disk::{Disk, RealDisk};
use crate::snapshot::snapshot_seq;

/// The subdirectory of a data directory into which [`put_aside`] moves files.
pub const DAMAGED: &str = "damaged";

/// Moves the files of a closed store into the subdirectory [`DAMAGED`]. Other files stay in place.
pub fn put_aside(data: &Path) -> io::Result<()> {
    let (disk, aside) = (RealDisk::new(data), data.join(DAMAGED));
    fs::create_dir_all(&aside)?;
    // Move in name order, oldest segment first, so that a crash midway leaves a store that is still detected
    // as damaged.
    for name in disk.list()? {
        if name == META || segment_number(&name).or(snapshot_seq(&name)).is_some() {
            fs::rename(data.join(&name), aside.join(&name))?;
        }
    }
    disk.sync_dir()
}
