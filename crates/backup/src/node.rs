//! Converts between entries and the nodes of restic's trees. Pure, but for the time zone.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::Result;
use rustic_core::jiff::Timestamp;
use rustic_core::jiff::tz::TimeZone;
use rustic_core::repofile::{Metadata, Node, NodeType};
use rustix::fs::FileType;

use crate::volume::entry::{Entry, Extras, RelativePath, as_path};

/// Setuid, setgid and sticky, for the kernel and in Go's `fs.FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
/// Since 1973, every time zone is whole minutes from UTC.
const WHOLE_MINUTES_SINCE: Timestamp = Timestamp::constant(94_694_400, 0);

fn go_mode(entry: &Entry) -> u32 {
    let kind = match entry.kind() {
        FileType::Directory => 1 << 31,
        FileType::Symlink => 1 << 27,
        FileType::BlockDevice => 1 << 26,
        FileType::CharacterDevice => (1 << 26) | (1 << 21),
        FileType::Fifo => 1 << 25,
        FileType::Socket => 1 << 24,
        FileType::RegularFile | FileType::Unknown => 0,
    };
    let special = SPECIAL_BITS.iter().filter(|(bit, _)| entry.mode & bit != 0);
    special.fold(kind | (entry.mode & 0o777), |all, (_, bit)| all | bit)
}

/// `rustic_core` writes local times with a rounded offset, so it would read some old ones back as others.
pub fn storable(time: Timestamp) -> Timestamp {
    let is_exact = time >= WHOLE_MINUTES_SINCE || TimeZone::system().to_offset(time).seconds() % 60 == 0;
    if is_exact { time } else { WHOLE_MINUTES_SINCE }
}

/// `path` is the entry's in the backup. `volume_number` keeps restic from linking files of different volumes.
pub fn to_node(entry: &Entry, path: &Path, volume_number: u64) -> Result<Node> {
    let Extras { device, link_target, xattrs } = entry.extras();
    let kind = match entry.kind() {
        FileType::RegularFile | FileType::Unknown => NodeType::File,
        FileType::Directory => NodeType::Dir,
        FileType::Symlink => NodeType::from_link(as_path(link_target)),
        FileType::BlockDevice => NodeType::Dev { device: *device },
        FileType::CharacterDevice => NodeType::Chardev { device: *device },
        FileType::Fifo => NodeType::Fifo,
        FileType::Socket => NodeType::Socket,
    };
    let mut attributes = Metadata {
        mode: Some(go_mode(entry)),
        mtime: Some(storable(entry.mtime)),
        // Reading changes it, and the directory would be stored again by every backup.
        atime: Some(storable(entry.mtime)),
        ctime: Some(storable(entry.ctime)),
        uid: Some(entry.uid),
        gid: Some(entry.gid),
        inode: entry.inode,
        device_id: if entry.links > 1 { volume_number } else { 0 },
        size: entry.size,
        links: entry.links.into(),
        ..Metadata::default()
    };
    for (name, value) in xattrs {
        // `rustic_core` does not export the attribute's type.
        attributes.extended_attributes.push(serde_json::from_str(r#"{"name": "", "value": null}"#)?);
        if let Some(attribute) = attributes.extended_attributes.last_mut() {
            (attribute.name, attribute.value) = (name.clone(), Some(value.clone()));
        }
    }
    Ok(Node::new_node(path.file_name().unwrap_or_default(), kind, attributes))
}

pub fn to_entry(node: &Node, path: RelativePath) -> Entry {
    let (attributes, mut extras) = (&node.meta, Extras::default());
    let (kind, device) = match node.node_type {
        NodeType::File => (FileType::RegularFile, 0),
        NodeType::Dir => (FileType::Directory, 0),
        NodeType::Symlink { .. } => (FileType::Symlink, 0),
        NodeType::Dev { device } => (FileType::BlockDevice, device),
        NodeType::Chardev { device } => (FileType::CharacterDevice, device),
        NodeType::Fifo => (FileType::Fifo, 0),
        NodeType::Socket => (FileType::Socket, 0),
    };
    extras.device = device;
    if node.is_symlink() {
        extras.link_target = node.node_type.to_link().as_os_str().as_bytes().to_vec();
    }
    let xattrs = attributes.extended_attributes.iter();
    extras.xattrs = xattrs.map(|it| (it.name.clone(), it.value.clone().unwrap_or_default())).collect();
    let go_mode = attributes.mode.unwrap_or(0o700);
    let special = SPECIAL_BITS.iter().filter(|(_, bit)| go_mode & bit != 0);
    Entry {
        path,
        mode: special.fold(kind.as_raw_mode() | (go_mode & 0o777), |all, (bit, _)| all | bit),
        uid: attributes.uid.unwrap_or(0),
        gid: attributes.gid.unwrap_or(0),
        links: attributes.links.try_into().unwrap_or(u32::MAX),
        size: if node.is_file() { attributes.size } else { 0 },
        inode: attributes.inode,
        mtime: attributes.mtime.unwrap_or_default(),
        ctime: attributes.ctime.unwrap_or_default(),
        extras: extras.boxed(),
    }
}
