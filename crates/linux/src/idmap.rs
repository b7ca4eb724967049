//! ID-mapped mounts, which show files with the owners that a user namespace maps them to.

use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::libc;
use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use crate::{Error, Result};

/// Mounts `source` on `target`, with the ID mappings of `user_namespace`. Needs Linux 5.12, and a file system
/// that supports it.
pub fn bind(source: &Path, target: &Path, user_namespace: BorrowedFd<'_>) -> Result<()> {
    let doing = || format!("mounting {} on {} with mapped IDs", source.display(), target.display());
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = open_tree(CWD, source, flags).map_err(|e| Error::new(doing(), e))?;
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_IDMAP,
        attr_clr: 0,
        propagation: 0,
        userns_fd: user_namespace.as_raw_fd() as u64,
    };
    // SAFETY: the path is a C string, `attributes` has the size that is passed with it, and the kernel only
    // reads both. Neither nix nor rustix wraps this call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            &raw const attributes,
            size_of::<libc::mount_attr>(),
        )
    };
    Errno::result(result).map_err(|e| Error::new(doing(), e))?;
    move_mount(&tree, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
        .map_err(|e| Error::new(doing(), e))
}
