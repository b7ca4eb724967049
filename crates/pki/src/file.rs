//! Atomic file writes, for keys, certificates and other small files that must survive a crash.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// Writes a file atomically and durably: to a temporary name, synced, then renamed.
pub fn write_file(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    write_file_with(path, bytes, mode, |_| Ok(()))
}

/// Like [`write_file`]. `prepare` gets the open file before the rename, to set its owner or mode.
pub fn write_file_with(
    path: &Path,
    bytes: &[u8],
    mode: u32,
    prepare: impl FnOnce(&std::fs::File) -> std::io::Result<()>,
) -> Result<()> {
    let write = || -> std::io::Result<()> {
        let mut name = path.as_os_str().to_owned();
        name.push(".new");
        let temporary = PathBuf::from(name);
        // An existing file is left from a crash or, in `/tmp`, may be another user's file or symlink planted
        // to capture a key.
        let _ = std::fs::remove_file(&temporary);
        let mut file =
            std::fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        file.write_all(bytes)?;
        prepare(&file)?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)?;
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        std::fs::File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
    };
    write().with_context(|| format!("writing {}", path.display()))
}
