//! Atomic replacement of files that are read concurrently.

use std::path::Path;
use std::{fs, io};

/// Atomically replaces a file if its content differs, and returns whether it did. There is no fsync, because
/// no pod survives a reboot.
pub fn ensure(path: &Path, content: &[u8]) -> io::Result<bool> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    let draft = path.with_added_extension("new");
    fs::write(&draft, content)?;
    fs::rename(&draft, path).map(|()| true)
}
