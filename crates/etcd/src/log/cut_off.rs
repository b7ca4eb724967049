//! Keeps the bytes that recovery cuts off the end of the log, in case they were not a torn write after all.
//!
//! The store never reads them. A file is named after the segment and the offset at which the bytes began.

use std::io;

use super::segment_name;
use crate::disk::{Disk, File};

const PREFIX: &str = "cut-off-";
const TEMPORARY: &str = "cut-off.tmp";
/// Only this many files are kept, the newest. Each is smaller than its segment.
const MAX_FILES: usize = 3;

pub(super) fn is_cut_off(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Copies a segment's bytes from `offset` on, without the zeros at their end, to a durable file.
pub(super) fn keep(disk: &dyn Disk, segment: &dyn File, number: u64, offset: u64) -> io::Result<()> {
    let mut bytes = vec![0; segment.size()?.saturating_sub(offset) as usize];
    segment.read_at(offset, &mut bytes)?;
    let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else { return Ok(()) };
    let name = format!("{PREFIX}{}-at-{offset}", segment_name(number));
    let copy = || {
        let file = disk.create(TEMPORARY)?;
        file.write_at(0, &bytes[..=last])?;
        file.sync()?;
        disk.rename(TEMPORARY, &name)?;
        disk.sync_dir()
    };
    // The next start removes the file if this fails too.
    copy().inspect_err(|_| drop(disk.remove(TEMPORARY)))?;
    tracing::info!(
        "the store was not stopped cleanly; what followed its last whole record is kept in {name}"
    );
    remove_oldest(disk, MAX_FILES)
}

/// Removes all but the newest `keep` files.
pub(crate) fn remove_oldest(disk: &dyn Disk, keep: usize) -> io::Result<()> {
    let names = disk.list()?;
    names.iter().rev().filter(|name| is_cut_off(name)).skip(keep).try_for_each(|name| disk.remove(name))
}
