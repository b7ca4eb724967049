//! Writes local files as a tar stream.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use nix::unistd::{Group, User};
use ordered::StableSort;
use tar::{Builder, Header};

use super::path_error;
use crate::{Result, fail};

/// Archives `source` under `name`. Links are not followed. As upstream, only an empty directory gets an entry
/// of its own, so the modes of directories that exist in the container stay as they are.
pub fn write(source: &Path, name: &Path, to: impl Write) -> Result<()> {
    let mut archiver = Archiver { builder: Builder::new(to), owners: HashMap::new() };
    archiver.append(source, name)?;
    let finished = archiver.builder.into_inner().and_then(|mut to| to.flush());
    finished.map_err(path_error("write", source))
}

struct Archiver<W: Write> {
    builder: Builder<W>,
    /// User and group names by their IDs.
    owners: HashMap<(u32, u32), (String, String)>,
}

impl<W: Write> Archiver<W> {
    fn append(&mut self, path: &Path, name: &Path) -> Result<()> {
        let metadata = fs::symlink_metadata(path).map_err(path_error("lstat", path))?;
        let mut header = self.header(&metadata);
        let kind = metadata.file_type();
        let appended = if kind.is_file() {
            let file = File::open(path).map_err(path_error("open", path))?;
            // The header has promised this length, whatever happens to the file meanwhile.
            let mut contents = file.take(metadata.len());
            self.builder.append_data(&mut header, name, &mut contents).and_then(|()| match contents.limit() {
                0 => Ok(()),
                _ => Err(io::Error::other("the file shrank while it was read")),
            })
        } else if kind.is_symlink() {
            let target = fs::read_link(path).map_err(path_error("readlink", path))?;
            match header.set_link_name_literal(target.as_os_str().as_bytes()) {
                Ok(()) => self.builder.append_data(&mut header, name, io::empty()),
                Err(_too_long) => self.builder.append_link(&mut header, name, target),
            }
        } else if kind.is_dir() {
            let children =
                fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
            let mut children: Vec<_> = children.map_err(path_error("open", path))?;
            children.stable_sort();
            if !children.is_empty() {
                return children
                    .iter()
                    .try_for_each(|child| self.append(&path.join(child), &name.join(child)));
            }
            self.builder.append_data(&mut header, name, io::empty())
        } else if kind.is_socket() {
            fail!("archive/tar: sockets not supported");
        } else {
            header
                .set_device_major(rustix::fs::major(metadata.rdev()))
                .and_then(|()| header.set_device_minor(rustix::fs::minor(metadata.rdev())))
                .and_then(|()| self.builder.append_data(&mut header, name, io::empty()))
        };
        appended.map_err(path_error("read", path))
    }

    fn header(&mut self, metadata: &fs::Metadata) -> Header {
        let mut header = Header::new_gnu();
        header.set_metadata(metadata);
        header.set_mode(metadata.mode() & 0o7777);
        let (user, group) = self.owners.entry((metadata.uid(), metadata.gid())).or_insert_with(|| {
            let user = User::from_uid(metadata.uid().into()).ok().flatten().map(|user| user.name);
            let group = Group::from_gid(metadata.gid().into()).ok().flatten().map(|group| group.name);
            (user.unwrap_or_default(), group.unwrap_or_default())
        });
        // If a name is too long for the header, `tar` goes by the ID.
        let _ = (header.set_username(user), header.set_groupname(group));
        header
    }
}

#[cfg(test)]
mod tests {
    use tar::EntryType::{Directory, Regular, Symlink};

    use super::*;

    #[test]
    fn entries_are_renamed_and_links_are_kept() {
        let source = tempfile::tempdir().unwrap();
        let long = "n".repeat(150);
        fs::create_dir_all(source.path().join("d/empty")).unwrap();
        fs::write(source.path().join("d").join(&long), "abc").unwrap();
        std::os::unix::fs::symlink("d", source.path().join("link")).unwrap();
        let mut bytes = Vec::new();
        write(source.path(), Path::new("to"), &mut bytes).unwrap();
        let mut archive = tar::Archive::new(&bytes[..]);
        let entries: Vec<_> = (archive.entries().unwrap().map(|entry| entry.unwrap()))
            .map(|entry| {
                (entry.path().unwrap().display().to_string(), entry.header().entry_type(), entry.size())
            })
            .collect();
        let expect = [
            ("to/d/empty".into(), Directory, 0),
            (format!("to/d/{long}"), Regular, 3),
            ("to/link".into(), Symlink, 0),
        ];
        assert_eq!(entries, expect);
    }
}
