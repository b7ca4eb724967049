//! Replaces a settings file so that a reader, a crash or a full disk never leaves half of it.

use std::fs::{File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A failed operation on a file, with the parts of Go's `*fs.PathError`.
#[derive(Debug, thiserror::Error)]
#[error("{operation} {}", path.display())]
pub struct PathError {
    pub operation: &'static str,
    pub path: PathBuf,
    pub source: io::Error,
}

type Result<T> = std::result::Result<T, PathError>;

fn path_error(operation: &'static str, path: &Path, source: io::Error) -> PathError {
    PathError { operation, path: path.to_owned(), source }
}

/// The kernel's limit for a chain of symbolic links.
const MAX_LINKS: usize = 40;
const LOCK_ATTEMPTS: u32 = 100;
const LOCK_PAUSE: Duration = Duration::from_millis(20);
/// The access control list, and the SELinux label.
const ACCESS_ATTRIBUTES: [&str; 2] = ["system.posix_acl_access", "security.selinux"];

/// Writes a file, or the file that it links to. An existing file keeps its mode and owner, and a new one
/// gets `mode`.
///
/// Where a file cannot be replaced, it is overwritten: a device, a bind mount, a file in a directory that
/// the user cannot write to, or one whose owner the user cannot set.
pub fn replace(path: &Path, contents: &[u8], mode: u32) -> Result<()> {
    // Opening it first refuses a read-only file, which a rename would replace.
    let written = match OpenOptions::new().write(true).open(path) {
        Ok(existing) => replace_existing(path, existing, contents),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let target = link_target(path);
            create_directory_of(&target)?;
            rename_into_place(&target, contents, mode, |_| Ok(()))
        }
        Err(error) => return Err(path_error("open", path, error)),
    };
    written.map_err(|error| path_error("write", path, error))
}

fn replace_existing(path: &Path, mut existing: File, contents: &[u8]) -> io::Result<()> {
    use ErrorKind::{PermissionDenied, ReadOnlyFilesystem, ResourceBusy};
    let about = existing.metadata()?;
    if !about.is_file() {
        return existing.write_all(contents);
    }
    match rename_into_place(&link_target(path), contents, 0o600, |new| copy_access(&existing, &about, new)) {
        Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | ResourceBusy) => {
            existing.write_all(contents)?;
            existing.set_len(contents.len() as u64)
        }
        outcome => outcome,
    }
}

fn copy_access(old: &File, about: &Metadata, new: &File) -> io::Result<()> {
    fchown(new, Some(about.uid()), Some(about.gid()))?;
    let mut value = vec![0; 1 << 16];
    for name in ACCESS_ATTRIBUTES {
        if let Ok(length) = rustix::fs::fgetxattr(old, name, &mut value[..]) {
            rustix::fs::fsetxattr(new, name, &value[..length], rustix::fs::XattrFlags::empty())
                .map_err(|_| ErrorKind::PermissionDenied)?;
        }
    }
    new.set_permissions(about.permissions())
}

fn rename_into_place(
    target: &Path,
    contents: &[u8],
    mode: u32,
    prepare: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    let mut new = tempfile::Builder::new()
        .permissions(Permissions::from_mode(mode))
        .tempfile_in(target.with_file_name("."))?;
    prepare(new.as_file())?;
    new.as_file_mut().write_all(contents)?;
    new.as_file().sync_data()?;
    new.persist(target).map(drop).map_err(|failure| failure.error)
}

/// The end of a chain of symbolic links, which need not exist.
fn link_target(path: &Path) -> PathBuf {
    let next = |path: &PathBuf| Some(path.with_file_name(std::fs::read_link(path).ok()?));
    std::iter::successors(Some(path.to_owned()), next).take(MAX_LINKS + 1).last().unwrap_or_default()
}

pub fn create_directory_of(file: &Path) -> Result<()> {
    let directory = file.parent().unwrap_or(Path::new(""));
    std::fs::create_dir_all(directory).map_err(|error| path_error("mkdir", directory, error))
}

/// The file `NAME.lock`, which every client-go program creates while it changes a kubeconfig.
pub struct FileLock(PathBuf);

impl FileLock {
    /// Waits briefly for another writer. There is no lock where the user cannot create one, so that a
    /// read-only file in a list does not prevent changes to the others.
    pub fn acquire(file: &Path) -> Result<Option<FileLock>> {
        if file.metadata().is_ok_and(|about| !about.is_file()) {
            return Ok(None);
        }
        let path = file.with_added_extension("lock");
        let mut attempts = 1..LOCK_ATTEMPTS;
        loop {
            match File::create_new(&path) {
                Ok(_) => return Ok(Some(FileLock(path))),
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Ok(None),
                Err(_) if attempts.next().is_some() => std::thread::sleep(LOCK_PAUSE),
                Err(error) => return Err(path_error("open", &path, error)),
            }
        }
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        std::fs::remove_file(&self.0).ok();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_file_is_replaced_through_links_and_keeps_its_mode_and_owner() {
        let directory = tempfile::tempdir().unwrap();
        let [file, link, outer] = ["real/config", "link", "outer"].map(|name| directory.path().join(name));
        symlink("real/config", &link).unwrap();
        symlink(&link, &outer).unwrap();
        replace(&outer, b"the first text", 0o600).unwrap();
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);

        std::fs::set_permissions(&file, Permissions::from_mode(0o664)).unwrap();
        // Only root can give a file away.
        std::os::unix::fs::chown(&file, Some(1234), Some(5678)).ok();
        let (before, reader) = (file.metadata().unwrap(), File::open(&file).unwrap());
        replace(&outer, b"second", 0o600).unwrap();
        let after = file.metadata().unwrap();
        assert_eq!((after.mode(), after.uid(), after.gid()), (before.mode(), before.uid(), before.gid()));
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "second");
        assert_eq!(io::read_to_string(reader).unwrap(), "the first text");
        assert!(link.is_symlink() && outer.is_symlink());
        assert_eq!(directory.path().join("real").read_dir().unwrap().count(), 1);
    }

    #[test]
    fn a_lock_lasts_until_it_is_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let lock = FileLock::acquire(&directory.path().join("a.yaml")).unwrap();
        assert!(directory.path().join("a.yaml.lock").exists());
        drop(lock);
        assert!(!directory.path().join("a.yaml.lock").exists());
    }
}
