//! Files that are read while they are renewed.

use std::path::Path;
use std::{fs, io};

/// Replaces a file whole, and only if that changes it, which is the answer. Not synced: no pod outlives the machine.
pub fn ensure(path: &Path, content: &[u8]) -> io::Result<bool> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    let draft = path.with_added_extension("new");
    fs::write(&draft, content)?;
    fs::rename(&draft, path).map(|()| true)
}
