//! One file of a stream, and its attributes in restic's terms.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use rustix::fs::FileType;
use rustix::io::Errno;

/// The kernel's limit for an extended attribute, and for the list of their names.
pub const XATTR_BYTES: usize = 1 << 16;
/// The seconds from the year 1 to 9999. restic cannot read a tree that has another time.
const SECONDS: (i64, i64) = (-62_135_000_000, 253_402_000_000);
/// Setuid, setgid and sticky, for the kernel and in Go's `fs.FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

/// In a stream, a directory comes before its entries, and those are sorted by the bytes of their names.
pub struct Entry {
    /// Absolute, within the backup.
    pub path: PathBuf,
    pub node: Node,
    /// That of a regular file, with exactly the node's size. It is not read if the backup before has the file.
    pub content: Option<Box<dyn Read + Send>>,
}

impl Entry {
    /// A directory for root only, which exists only in the backup.
    pub fn folder(path: &Path) -> Entry {
        let mode = Some(go_mode(FileType::Directory.as_raw_mode() | 0o700));
        let attributes = Metadata { mode, uid: Some(0), gid: Some(0), ..Metadata::default() };
        let node = Node::new_node(path.file_name().unwrap_or_default(), NodeType::Dir, attributes);
        Entry { path: path.to_owned(), node, content: None }
    }
}

/// A path that leads to exactly this open file, even if it is a symlink or has been replaced.
pub fn pinned_path(file: &impl AsFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()).into()
}

fn go_mode(mode: u32) -> u32 {
    let kind = match FileType::from_raw_mode(mode) {
        FileType::Directory => 1 << 31,
        FileType::Symlink => 1 << 27,
        FileType::BlockDevice => 1 << 26,
        FileType::CharacterDevice => (1 << 26) | (1 << 21),
        FileType::Fifo => 1 << 25,
        FileType::Socket => 1 << 24,
        FileType::RegularFile | FileType::Unknown => 0,
    };
    SPECIAL_BITS
        .iter()
        .filter(|(bit, _)| mode & bit != 0)
        .fold(kind | (mode & 0o777), |all, (_, bit)| all | bit)
}

/// The argument of `chmod` for a node's mode.
pub fn permissions(go_mode: u32) -> u32 {
    SPECIAL_BITS.iter().filter(|(_, bit)| go_mode & bit != 0).fold(go_mode & 0o777, |all, (bit, _)| all | bit)
}

fn timestamp(seconds: i64, nanoseconds: i64) -> Timestamp {
    Timestamp::new(seconds.clamp(SECONDS.0, SECONDS.1), nanoseconds as i32).unwrap_or_default()
}

pub fn change_time(found: &fs::Metadata) -> Timestamp {
    timestamp(found.ctime(), found.ctime_nsec())
}

/// Describes a file that was opened with `O_PATH`. `buffer` has [`XATTR_BYTES`].
pub fn describe(name: &OsStr, file: &File, found: &fs::Metadata, buffer: &mut [u8]) -> io::Result<Node> {
    let kind = match FileType::from_raw_mode(found.mode()) {
        FileType::RegularFile => NodeType::File,
        FileType::Directory => NodeType::Dir,
        FileType::Symlink => {
            let target = rustix::fs::readlinkat(file, "", Vec::new())?;
            NodeType::from_link(Path::new(OsStr::from_bytes(target.as_bytes())))
        }
        FileType::BlockDevice => NodeType::Dev { device: found.rdev() },
        FileType::CharacterDevice => NodeType::Chardev { device: found.rdev() },
        FileType::Fifo => NodeType::Fifo,
        FileType::Socket => NodeType::Socket,
        FileType::Unknown => return Err(io::Error::other("its type is unknown")),
    };
    let (modified, links) = (Some(timestamp(found.mtime(), found.mtime_nsec())), found.nlink());
    let mut attributes = Metadata {
        mode: Some(go_mode(found.mode())),
        mtime: modified,
        // Reading changes it, and the directory would be stored again by every backup.
        atime: modified,
        ctime: Some(change_time(found)),
        uid: Some(found.uid()),
        gid: Some(found.gid()),
        inode: found.ino(),
        device_id: if links > 1 && !found.is_dir() { found.dev() } else { 0 },
        size: if found.is_file() { found.len() } else { 0 },
        links: if found.is_dir() { 0 } else { links },
        ..Metadata::default()
    };
    read_xattrs(&pinned_path(file), buffer, &mut attributes)?;
    Ok(Node::new_node(name, kind, attributes))
}

fn read_xattrs(path: &Path, buffer: &mut [u8], attributes: &mut Metadata) -> io::Result<()> {
    let length = match rustix::fs::listxattr(path, &mut *buffer) {
        Err(Errno::NOTSUP) => 0,
        length => length?,
    };
    let names = String::from_utf8(buffer[..length].to_vec())
        .map_err(|_| io::Error::other("the name of an extended attribute is not UTF-8"))?;
    for name in names.split_terminator('\0') {
        let value = match rustix::fs::getxattr(path, name, &mut *buffer) {
            Err(Errno::NODATA) => continue,
            length => buffer[..length?].to_vec(),
        };
        // `rustic_core` does not export the attribute's type.
        attributes.extended_attributes.push(serde_json::from_str(r#"{"name": "", "value": null}"#)?);
        if let Some(attribute) = attributes.extended_attributes.last_mut() {
            (attribute.name, attribute.value) = (name.to_owned(), Some(value));
        }
    }
    attributes.extended_attributes.sort();
    Ok(())
}
