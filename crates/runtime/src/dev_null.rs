//! Keeps the node's `/dev/null` out of the hands of containers.
//!
//! Older versions of crun give a process's standard streams to its user, even if they are the node's device.
//! Its owner can change its mode, which breaks the whole machine.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::OnceLock;

use linux::mount::{Bind, Propagation};
use nix::sched::{CloneFlags, unshare};

use crate::error::{Context as _, Error, Result};
use crate::files;
use crate::host::Host;

const PATH: &str = "/dev/null";

/// Opens the device through a read-only mount. It can be read and written, but its owner and mode cannot be
/// changed. A pipe would not do: programs take one to mean that they are given input.
pub fn open() -> Result<File> {
    static DEVICE: OnceLock<File> = OnceLock::new();
    let device = match DEVICE.get() {
        Some(device) => device,
        None => {
            let thread = std::thread::Builder::new().spawn(mount_read_only).context("starting a thread")?;
            let device = thread.join().map_err(|_| Error::failed("mounting /dev/null has failed"))??;
            DEVICE.get_or_init(|| device)
        }
    };
    // A duplicate would share its flags and locks with other containers.
    File::options().read(true).write(true).open(files::fd_path(device)).context("opening /dev/null")
}

/// The mount namespace ends with the calling thread, and the open file keeps the one mount alive.
fn mount_read_only() -> Result<File> {
    let path = Path::new(PATH);
    unshare(CloneFlags::CLONE_NEWNS).context("creating a mount namespace")?;
    linux::mount::set_propagation(Path::new("/"), Propagation::Private, true)?;
    linux::mount::bind(path, path, Bind { read_only: true, ..Bind::default() })?;
    File::open(path).at("opening", path)
}

/// Gives the device back to root. crun still takes it for a container that mounts the node's `/dev`.
pub fn repair(host: &Host) {
    // There it belongs to the real root, which has no ID.
    if !host.is_in_user_namespace()
        && let Err(error) = restore_owner(Path::new(PATH))
    {
        tracing::warn!("giving {PATH} back to root: {error}");
    }
}

fn restore_owner(path: &Path) -> std::io::Result<()> {
    let metadata = fs::metadata(path)?;
    if metadata.file_type().is_char_device() && (metadata.uid(), metadata.gid()) != (0, 0) {
        std::os::unix::fs::chown(path, Some(0), Some(0))?;
        fs::set_permissions(path, Permissions::from_mode(0o666))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

    use super::*;

    #[test]
    fn a_device_that_was_given_away_is_taken_back() {
        if !prerequisites::has_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("null");
        mknodat(CWD, &path, FileType::CharacterDevice, Mode::RUSR, makedev(1, 3)).unwrap();
        std::os::unix::fs::chown(&path, Some(1000), Some(1000)).unwrap();
        restore_owner(&path).unwrap();
        let metadata = fs::metadata(&path).unwrap();
        assert_eq!((metadata.uid(), metadata.gid(), metadata.mode() & 0o7777), (0, 0, 0o666));
    }
}
