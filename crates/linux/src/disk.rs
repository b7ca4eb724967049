//! Preallocates files, and flushes file systems to disk.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use nix::fcntl::{FallocateFlags, fallocate};

/// Extends `file` to `size` bytes (it never shrinks) and preallocates the space, so that writes within it
/// cannot run out of space on file systems that write in place. Without `fallocate` support, only the length
/// is set.
pub fn allocate(file: &File, size: u64) -> io::Result<()> {
    let length = i64::try_from(size).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    match fallocate(file, FallocateFlags::empty(), 0, length) {
        Ok(()) => Ok(()),
        Err(nix::Error::EOPNOTSUPP) if file.metadata()?.len() < size => file.set_len(size),
        Err(nix::Error::EOPNOTSUPP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Starts `syncfs` on the file system of `path`. That also flushes other programs' data, so the caller does
/// not wait for it. Only the shutdown of the tokio runtime does.
pub async fn begin_sync(path: PathBuf) {
    let (begun, seen) = tokio::sync::oneshot::channel();
    tokio::task::spawn_blocking(move || {
        let _ = begun.send(());
        if let Err(error) = File::open(&path).and_then(|dir| Ok(nix::unistd::syncfs(dir)?)) {
            tracing::warn!("flushing {} to disk: {error}", path.display());
        }
    });
    // A runtime that shuts down drops blocking tasks that have not started.
    let _ = seen.await;
}

/// Whether the error means that this process, or the machine, is out of file descriptors.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(nix::libc::EMFILE | nix::libc::ENFILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn makes_longer_never_shorter() {
        let path = std::env::temp_dir().join(format!("allocate-{}", std::process::id()));
        let file = File::options().create(true).truncate(true).read(true).write(true).open(&path);
        let file = file.expect("a file in the temporary directory");
        std::fs::remove_file(&path).expect("removing it");
        for (size, length) in [(100, 100), (5000, 5000), (10, 5000)] {
            allocate(&file, size).expect("room for a few bytes");
            assert_eq!(file.metadata().expect("metadata").len(), length);
        }
    }
}
