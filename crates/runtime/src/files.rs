//! File operations that several modules need.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use linux::file::Draft;
use ordered::StableSort;
use rustix::fs::{Mode, OFlags, ResolveFlags};

use crate::error::{Context as _, Error, Result};

/// The most that is read of a file in an image.
const MAX_IMAGE_FILE_BYTES: u64 = 16 << 20;

/// Creates a directory with exactly this mode. Missing parents can be searched by all.
pub fn create_dir(path: &Path, mode: u32) -> Result<()> {
    if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty() && !parent.exists()) {
        create_dir(parent, 0o755)?;
    }
    let created = fs::DirBuilder::new().recursive(true).mode(mode).create(path);
    created.and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode))).at("creating", path)
}

/// Replaces a file, so that a killed process leaves the old or the new content. Nothing is synced.
pub fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    let write = || {
        let draft = Draft::with_content(&path.with_added_extension("new"), bytes, mode)?;
        // Whatever the umask is.
        draft.file().set_permissions(Permissions::from_mode(mode))?;
        draft.commit_unsynced(path)
    };
    write().at("writing", path)
}

/// Turns "not found" into `None`.
pub fn optional<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// The sorted entries of a directory; none if it is missing.
pub fn list(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = optional(fs::read_dir(dir)).at("listing", dir)?.into_iter().flatten();
    let mut paths =
        entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>().at("listing", dir)?;
    paths.stable_sort();
    Ok(paths)
}

/// Removes a directory that has nothing mounted below it.
pub fn remove_tree(dir: &Path) -> Result<()> {
    optional(fs::remove_dir_all(dir)).map(drop).at("removing", dir)
}

/// Removes a directory whose subdirectory `mounts` holds mount points. Those are never entered, so a failed
/// unmount cannot delete the contents of a volume.
pub fn remove_with_mounts(dir: &Path) -> Result<()> {
    for point in list(&dir.join("mounts"))? {
        while linux::mount::unmount_lazily(&point).is_ok() {}
        if point.is_dir() { fs::remove_dir(&point) } else { fs::remove_file(&point) }
            .at("removing", &point)?;
    }
    remove_tree(dir)
}

/// Opens `path` with `O_PATH`, as a process whose root is `root` would find it.
fn open_in_root(root: &Path, path: &Path) -> io::Result<OwnedFd> {
    // A volume may be a FIFO or a device, which must not be opened.
    let root = rustix::fs::open(root, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    loop {
        match rustix::fs::openat2(&root, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve) {
            // Any mount or rename on the machine interrupts a lookup of `..`.
            Err(rustix::io::Errno::AGAIN) => {}
            other => return Ok(other?),
        }
    }
}

pub fn fd_path(fd: &impl std::os::fd::AsFd) -> PathBuf {
    format!("/proc/self/fd/{}", fd.as_fd().as_raw_fd()).into()
}

/// The host's path of `path` in `root`, without links. It stays valid while no process changes `root`.
pub fn resolve_in_root(root: &Path, path: &Path) -> io::Result<PathBuf> {
    fs::read_link(fd_path(&open_in_root(root, path)?))
}

/// The target of the link `path` in `root`. Fails if it is no link.
pub fn read_link_in_root(root: &Path, path: &Path) -> io::Result<PathBuf> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let parent = open_in_root(root, &Path::new("/").join(parent))?;
    fs::read_link(fd_path(&parent).join(name))
}

/// Reads a text file of an image. A missing one is empty.
pub fn read_in_root(root: &Path, path: impl AsRef<Path>) -> Result<String> {
    let doing = format!("reading {} of the image", path.as_ref().display());
    let Some(fd) = optional(open_in_root(root, path.as_ref())).context(&doing)? else {
        return Ok(String::new());
    };
    // Opening a FIFO or a device could block, or have effects.
    let metadata = fs::metadata(fd_path(&fd)).context(&doing)?;
    if !metadata.is_file() || metadata.len() > MAX_IMAGE_FILE_BYTES {
        return Err(Error::failed(format!("{doing}: it is not a regular file of at most 16 MiB")));
    }
    let mut bytes = Vec::new();
    File::open(fd_path(&fd)).and_then(|mut file| file.read_to_end(&mut bytes)).context(&doing)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// A name for a Unix socket that fits into its 108 bytes, however long the real path is. Other processes can
/// use it too, for as long as this value lives.
pub struct SocketPath {
    pub path: PathBuf,
    _directory: File,
}

impl SocketPath {
    pub fn new(real: &Path) -> io::Result<SocketPath> {
        let directory = File::open(real.parent().unwrap_or(real))?;
        let short = PathBuf::from(format!("/proc/{}/fd/{}", std::process::id(), directory.as_raw_fd()));
        Ok(SocketPath { path: short.join(real.file_name().unwrap_or_default()), _directory: directory })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_of_an_image_stay_inside_it() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir_all(root.join("etc")).unwrap();
        fs::write(dir.path().join("users"), "outside").unwrap();
        fs::write(root.join("users"), "inside").unwrap();
        symlink("../../users", root.join("etc/passwd")).unwrap();
        symlink(dir.path().join("users"), root.join("etc/group")).unwrap();
        nix::unistd::mkfifo(&root.join("etc/fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert_eq!(read_in_root(&root, "/etc/passwd").unwrap(), "inside");
        assert_eq!(read_in_root(&root, "/etc/group").unwrap(), "");
        assert!(read_in_root(&root, "/etc/fifo").unwrap_err().to_string().contains("not a regular file"));
        assert!(read_in_root(&root.join("etc/fifo"), "passwd").is_err());
        assert_eq!(resolve_in_root(&root, Path::new("etc/passwd")).unwrap(), root.join("users"));
    }
}
