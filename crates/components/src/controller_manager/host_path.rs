//! Deletes the directory of a `hostPath` volume for the PersistentVolume controller.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

pub const REMOVE: controllers::RemoveTree = |path| Box::pin(linux::run_blocking(move || remove(&path)));

/// Removes a file or a tree, unless a symlink leads to it or something is mounted in it. Any user can create
/// links in `/tmp`, and this process may be root.
fn remove(path: &Path) -> io::Result<()> {
    match remove_existing(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn remove_existing(path: &Path) -> io::Result<()> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::InvalidInput)?;
    // With the dot, a pipe in the parent's place is an error and does not block.
    let held = File::open(parent.join("."))?;
    let pinned = PathBuf::from(format!("/proc/self/fd/{}", held.as_raw_fd()));
    let real = fs::read_link(&pinned)?;
    if real != parent {
        return Err(io::Error::other(format!("{} leads to {}", parent.display(), real.display())));
    }
    let mounts = linux::mount::list_mounts().map_err(io::Error::other)?;
    if let Some(mount) = mounts.iter().find(|mount| mount.target.starts_with(path)) {
        return Err(io::Error::other(format!("{} is a mount", mount.target.display())));
    }
    let path = pinned.join(name);
    if path.symlink_metadata()?.is_dir() {
        kubelet::volumes::remove::tree(&path)
    } else {
        fs::remove_file(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_link_is_followed() {
        let temporary = tempfile::tempdir().unwrap();
        let base = temporary.path().canonicalize().unwrap();
        for directory in ["volume/sub", "outside/kept"] {
            fs::create_dir_all(base.join(directory)).unwrap();
        }
        for link in ["link", "volume/link"] {
            std::os::unix::fs::symlink(base.join("outside"), base.join(link)).unwrap();
        }
        assert!(remove(&base.join("link/kept")).unwrap_err().to_string().contains("leads to"));
        for name in ["volume/", "link", "never/there"] {
            remove(&base.join(name)).unwrap();
            assert!(!base.join(name).exists(), "{name}");
        }
        assert!(base.join("outside/kept").exists());
    }
}
