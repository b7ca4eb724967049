//! Copies layers over each other, with the result that overlayfs would show, and optionally with the owners
//! that a user namespace maps them to.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cri::v1::IdMapping;
use ordered::StableSort;
use rustix::fs::{FileType, SeekFrom, Timespec, major, minor};
use rustix::io::Errno;

use crate::layer::stack::{is_opaque, resolve_in_layer};
use crate::layer::tar::{Attributes, Entry, Kind};
use crate::layer::writer::{OPAQUE_MARKER, OVERFLOW_ID, TreeWriter, WHITEOUT_PREFIX};
use crate::layer::xattrs;
use crate::{Error, Result, Snapshotter, UserNamespace};

pub fn host_owner(namespace: Option<&UserNamespace>, uid: u32, gid: u32) -> (u32, u32) {
    let map = |mappings: &[IdMapping], id: u32| {
        let mapped = mappings.iter().find_map(|mapping| {
            let offset = id.checked_sub(mapping.container_id).filter(|offset| *offset < mapping.length)?;
            mapping.host_id.checked_add(offset).filter(|id| *id != u32::MAX)
        });
        mapped.unwrap_or(OVERFLOW_ID)
    };
    namespace.map_or((uid, gid), |namespace| (map(&namespace.uids, uid), map(&namespace.gids, gid)))
}

pub struct Copier<'a> {
    tree: TreeWriter,
    namespace: Option<&'a UserNamespace>,
    /// The first path of each file with hard links in the current layer, by inode.
    linked: HashMap<u64, Vec<u8>>,
    xattr_buffer: Vec<u8>,
}

impl<'a> Copier<'a> {
    pub fn new(target: &Path, namespace: Option<&'a UserNamespace>) -> Result<Self> {
        Ok(Copier {
            tree: TreeWriter::new(target, Snapshotter::Copy, u64::MAX)?,
            namespace,
            linked: HashMap::new(),
            xattr_buffer: xattrs::buffer(),
        })
    }

    pub fn finish(self) -> Result<()> {
        self.tree.finish().map(drop)
    }

    pub fn copy_layer(&mut self, layer: &Path) -> Result<()> {
        self.linked.clear();
        let mut pending = vec![PathBuf::new()];
        while let Some(directory) = pending.pop() {
            let source = layer.join(&directory);
            let read = |entry: io::Result<fs::DirEntry>| {
                entry.and_then(|entry| Ok((entry.file_name(), entry.metadata()?)))
            };
            let entries =
                fs::read_dir(&source).and_then(|entries| entries.map(read).collect::<io::Result<Vec<_>>>());
            let mut entries = entries.map_err(Error::io("listing", &source))?;
            // Whiteouts go first: the layer may have a new file of the same name.
            entries.stable_sort_by_key(|(name, _)| !name.as_bytes().starts_with(WHITEOUT_PREFIX));
            for (name, metadata) in entries.iter().filter(|(name, _)| name != OPAQUE_MARKER) {
                let path = directory.join(name);
                if let Some(hidden) = name.as_bytes().strip_prefix(WHITEOUT_PREFIX) {
                    self.tree.remove(&[directory.as_os_str().as_bytes(), hidden].join(&b'/'))?;
                    continue;
                }
                let is_whiteout = FileType::from_raw_mode(metadata.mode()) == FileType::CharacterDevice
                    && metadata.rdev() == 0;
                if is_whiteout || (metadata.is_dir() && is_opaque(&layer.join(&path))) {
                    self.tree.remove(path.as_os_str().as_bytes())?;
                }
                if !is_whiteout {
                    self.copy(&layer.join(&path), &path, metadata)?;
                }
                if metadata.is_dir() {
                    pending.push(path);
                }
            }
        }
        Ok(())
    }

    /// Copies one directory without its content.
    pub fn copy_directory(&mut self, layer: &Path, path: &Path) -> Result<()> {
        let source = resolve_in_layer(layer, path).ok_or_else(|| {
            Error::Config(format!("{} has vanished from the store", layer.join(path).display()))
        })?;
        let metadata = fs::symlink_metadata(&source).map_err(Error::io("reading", &source))?;
        self.copy(&source, path, &metadata)
    }

    fn copy(&mut self, source: &Path, path: &Path, metadata: &Metadata) -> Result<()> {
        let path = path.as_os_str().as_bytes().to_vec();
        let has_links = !metadata.is_dir() && metadata.nlink() > 1;
        let first =
            has_links.then(|| self.linked.entry(metadata.ino()).or_insert_with(|| path.clone()).clone());
        let kind = match (first.filter(|first| *first != path), FileType::from_raw_mode(metadata.mode())) {
            (Some(first), _) => Kind::HardLink(first),
            (_, FileType::RegularFile) => Kind::File,
            (_, FileType::Directory) => Kind::Directory,
            (_, FileType::Symlink) => Kind::Symlink(
                fs::read_link(source).map_err(Error::io("reading", source))?.into_os_string().into_vec(),
            ),
            (_, FileType::CharacterDevice) => {
                Kind::CharDevice(major(metadata.rdev()), minor(metadata.rdev()))
            }
            (_, FileType::BlockDevice) => Kind::BlockDevice(major(metadata.rdev()), minor(metadata.rdev())),
            // A layer has no sockets.
            _ => Kind::Fifo,
        };
        let (uid, gid) = host_owner(self.namespace, metadata.uid(), metadata.gid());
        let attributes = Attributes {
            mode: metadata.mode() & 0o7777,
            uid,
            gid,
            modified: Timespec { tv_sec: metadata.mtime(), tv_nsec: metadata.mtime_nsec() },
            xattrs: xattrs::read(source, &mut self.xattr_buffer)
                .map_err(Error::io("reading the extended attributes of", source))?,
        };
        let mut fill =
            |file: &mut File| copy_content(source, metadata, file).map_err(Error::io("copying", source));
        let entry = Entry { path, kind, attributes };
        self.tree.put(&entry, &mut fill)?;
        // overlayfs shows only the topmost directory's attributes.
        if metadata.is_dir() {
            xattrs::retain(self.tree.current(), &entry.attributes.xattrs, &mut self.xattr_buffer)?;
        }
        Ok(())
    }
}

/// Keeps holes, and shares the blocks where the file system can.
fn copy_content(source: &Path, metadata: &Metadata, target: &mut File) -> io::Result<()> {
    let mut from = File::open(source)?;
    if metadata.blocks() * 512 >= metadata.len() {
        return io::copy(&mut from, target).map(drop);
    }
    let mut end = 0;
    loop {
        let start = match rustix::fs::seek(&from, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => return target.set_len(metadata.len()),
            start => start?,
        };
        end = rustix::fs::seek(&from, SeekFrom::Hole(start))?;
        from.seek(io::SeekFrom::Start(start))?;
        target.seek(io::SeekFrom::Start(start))?;
        io::copy(&mut (&from).take(end - start), target)?;
    }
}
