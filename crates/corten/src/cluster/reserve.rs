//! Room that is set aside so that a cluster can start on a full disk, and evict the pod that has filled it.

use std::fs::File;
use std::time::Duration;

use super::Directory;

/// Bytes. A small cluster starts with a quarter of it.
const SIZE: u64 = 16 << 20;
const RETRY: Duration = Duration::from_secs(60);

fn has_less_than(directory: &Directory, bytes: u64) -> bool {
    linux::mount::usage(&directory.root).is_ok_and(|disk| disk.available < bytes)
}

/// Sets it aside as soon as the disk can spare it.
pub async fn make(directory: Directory) {
    while has_less_than(&directory, 4 * SIZE) {
        tokio::time::sleep(RETRY).await;
    }
    let file = File::options().append(true).create(true).open(directory.reserve());
    if let Err(error) = file.and_then(|file| linux::disk::allocate(&file, SIZE)) {
        tracing::warn!("setting room aside in {}: {error}", directory.reserve().display());
    }
}

/// Gives it back if the disk is full.
pub fn spend_if_needed(directory: &Directory) {
    if has_less_than(directory, SIZE) {
        // There may be none. Whoever writes next says what is wrong.
        let _ = std::fs::remove_file(directory.reserve());
    }
}
