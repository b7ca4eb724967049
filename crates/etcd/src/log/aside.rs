//! Making way for a repair: what is damaged is kept, out of the way.

use std::path::Path;
use std::{fs, io};

use super::recovery::META;
use super::segment_number;
use crate::disk::{Disk, RealDisk};
use crate::snapshot::snapshot_seq;

/// The folder of a data directory that [`put_aside`] fills.
pub const DAMAGED: &str = "damaged";

/// Moves the files of a store that is not open into the folder [`DAMAGED`]. Others' files stay where they are.
pub fn put_aside(data: &Path) -> io::Result<()> {
    let (disk, aside) = (RealDisk::new(data), data.join(DAMAGED));
    fs::create_dir_all(&aside)?;
    // In the order of their names, so the oldest segment first: what a crash leaves in between is damaged, too.
    for name in disk.list()? {
        if name == META || segment_number(&name).or(snapshot_seq(&name)).is_some() {
            fs::rename(data.join(&name), aside.join(&name))?;
        }
    }
    disk.sync_dir()
}
