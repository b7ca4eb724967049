//! Copies a directory of an image into a volume.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;

/// The kernel's limit for a value, and for the list of names.
const MAX_XATTR_BYTES: usize = 64 << 10;

/// Keeps owners, modes, times, extended attributes, hard links and special files, and follows no link.
pub fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let (mut pending, mut copied) = (vec![(from.to_owned(), to.to_owned())], Vec::new());
    let mut linked: BTreeMap<(u64, u64), PathBuf> = BTreeMap::new();
    while let Some((from, to)) = pending.pop() {
        let metadata = fs::symlink_metadata(&from)?;
        if !metadata.is_dir() && metadata.nlink() > 1 {
            let first = linked.entry((metadata.dev(), metadata.ino())).or_insert_with(|| to.clone());
            if *first != to {
                fs::hard_link(first, &to)?;
                continue;
            }
        }
        match FileType::from_raw_mode(metadata.mode()) {
            FileType::Directory => {
                fs::create_dir(&to)?;
                for entry in fs::read_dir(&from)? {
                    let name = entry?.file_name();
                    pending.push((from.join(&name), to.join(name)));
                }
            }
            FileType::Symlink => symlink(fs::read_link(&from)?, &to)?,
            FileType::RegularFile => _ = fs::copy(&from, &to)?,
            special => rustix::fs::mknodat(CWD, &to, special, Mode::empty(), metadata.rdev())?,
        }
        copied.push((from, to, metadata));
    }
    let mut buffer = vec![0; MAX_XATTR_BYTES];
    copied.iter().try_for_each(|(from, to, metadata)| copy_attributes(from, to, metadata, &mut buffer))
}

/// The owner comes first, because changing it clears the setuid bit and file capabilities.
fn copy_attributes(from: &Path, to: &Path, metadata: &Metadata, buffer: &mut [u8]) -> io::Result<()> {
    lchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    if !metadata.is_symlink() {
        fs::set_permissions(to, metadata.permissions())?;
    }
    let length = match rustix::fs::llistxattr(from, &mut *buffer) {
        Err(Errno::NOTSUP) => 0,
        other => other?,
    };
    let names = buffer[..length].to_vec();
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty() && *name != b"security.selinux")
    {
        let length = rustix::fs::lgetxattr(from, name, &mut *buffer)?;
        match rustix::fs::lsetxattr(to, name, &buffer[..length], XattrFlags::empty()) {
            Err(Errno::NOTSUP) => {}
            other => other?,
        }
    }
    let time = Timespec { tv_sec: metadata.mtime(), tv_nsec: metadata.mtime_nsec() };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(rustix::fs::utimensat(CWD, to, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileTypeExt as _;

    use super::*;

    #[test]
    fn a_copy_keeps_attributes_hard_links_and_special_files() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        fs::create_dir_all(from.join("sub")).unwrap();
        fs::write(from.join("file"), "text").unwrap();
        rustix::fs::lsetxattr(from.join("file"), "user.note", b"kept", XattrFlags::empty()).unwrap();
        fs::hard_link(from.join("file"), from.join("sub/same")).unwrap();
        rustix::fs::mknodat(CWD, from.join("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
        copy_tree(&from, &to).unwrap();

        let metadata = |name: &str| fs::symlink_metadata(to.join(name)).unwrap();
        assert_eq!(metadata("file").ino(), metadata("sub/same").ino());
        assert!(metadata("fifo").file_type().is_fifo() && metadata("fifo").mode() & 0o777 == 0o400);
        let mut note = [0; 4];
        rustix::fs::lgetxattr(to.join("file"), "user.note", &mut note[..]).unwrap();
        assert_eq!(&note, b"kept");
    }
}
