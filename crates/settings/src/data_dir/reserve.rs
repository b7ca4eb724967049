//! A file that reserves disk space, so that a cluster can start on a full disk and evict the pod that filled
//! it.

use std::fs::File;
use std::time::Duration;

use crate::Directory;

/// In bytes. A small cluster needs a quarter of this to start.
const SIZE: u64 = 16 << 20;
const RETRY: Duration = Duration::from_secs(60);

fn has_less_than(directory: &Directory, bytes: u64) -> bool {
    linux::mount::usage(&directory.root).is_ok_and(|disk| disk.available < bytes)
}

/// Allocates the file as soon as the disk has enough free space. A disposable cluster gets none.
pub async fn allocate(directory: Directory) {
    if linux::disk::skips_syncs() {
        return;
    }
    while has_less_than(&directory, 4 * SIZE) {
        tokio::time::sleep(RETRY).await;
    }
    let file = File::options().append(true).create(true).open(directory.reserve());
    if let Err(error) = file.and_then(|file| linux::disk::allocate(&file, SIZE)) {
        tracing::warn!("reserving disk space in {}: {error}", directory.reserve().display());
    }
}

/// Deletes the file if the disk is full.
pub fn release_if_disk_is_full(directory: &Directory) {
    if has_less_than(directory, SIZE) {
        // It may not exist. The next write reports a full disk.
        let _ = std::fs::remove_file(directory.reserve());
    }
}
