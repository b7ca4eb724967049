//! Pins a file or directory in a volume with an `O_PATH` descriptor. A container can replace anything in a
//! volume with a symlink between any two calls. So the kubelet changes, reads and mounts only files that it
//! holds open, never paths.

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;

pub struct PinnedPath {
    /// A `/proc/self/fd` path, which refers to the same file even if its name is replaced.
    pub path: PathBuf,
    pub meta: Metadata,
    _file: File,
}

impl PinnedPath {
    /// Pins `path`, or fails with `ELOOP` if it is a symlink. Only the last component of `path` may be under
    /// a container's control. Pipes and devices are not opened.
    pub fn new(path: &Path) -> io::Result<PinnedPath> {
        let file =
            File::from(open(path, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())?);
        let meta = file.metadata()?;
        // These flags open a symlink itself. The kernel would even mount it, and the runtime would then
        // follow it.
        if meta.is_symlink() {
            return Err(Errno::ELOOP.into());
        }
        Ok(PinnedPath { path: format!("/proc/self/fd/{}", file.as_raw_fd()).into(), meta, _file: file })
    }
}

/// Runs `work` repeatedly while another thread runs `meddle`.
#[cfg(test)]
pub fn race(meddle: impl Fn() + Send, work: impl Fn()) {
    std::thread::scope(|scope| {
        let other = scope.spawn(move || (0..5000).for_each(|_| meddle()));
        while !other.is_finished() {
            work();
        }
    });
}
