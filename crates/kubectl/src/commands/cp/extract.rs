//! Unpacks a tar stream from a container, which is not trusted.
//!
//! **Invariant:** nothing is written outside the destination. Only directories and regular files are created,
//! and below the destination every name is opened relative to its directory, without following links.

use std::ffi::OsStr;
use std::fs::{DirBuilder, File};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Mode, OFlags, mkdirat, openat, statat, unlinkat};
use rustix::io::Errno;

use super::path_error;
use crate::{Result, error, fail};

const DIRECTORY_MODE: u32 = 0o755;
const DIRECTORY_FLAGS: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// An entry that was not unpacked, by the path that it would have had.
#[derive(Debug, PartialEq, Eq)]
pub enum SkippedEntry {
    Outside(String),
    Symlink { path: String, target: Vec<u8> },
}

/// Unpacks the entries, whose names must start with `prefix`, as `destination` and below it.
pub fn unpack(
    stream: impl Read,
    prefix: &str,
    destination: &str,
    mut report: impl FnMut(SkippedEntry),
) -> Result<()> {
    let unreadable = |why: io::Error| error!("archive/tar: {}", why.to_string().escape_debug());
    let mut archive = tar::Archive::new(stream);
    for entry in archive.entries().map_err(unreadable)? {
        let mut entry = entry.map_err(unreadable)?;
        let kind = entry.header().entry_type();
        if kind.is_pax_global_extensions() {
            continue;
        }
        let name: Vec<u8> =
            entry.path_bytes().iter().map(|byte| if *byte == b'\\' { b'/' } else { *byte }).collect();
        let Some(rest) = name.strip_prefix(prefix.as_bytes()) else { fail!("tar contents corrupted") };
        let shown = go_compat::path::clean(&format!("{destination}/{}", String::from_utf8_lossy(rest)));
        let Some(segments) = segments_below(rest) else {
            report(SkippedEntry::Outside(shown));
            continue;
        };
        let failed = |operation| path_error(operation, Path::new(&shown));
        let destination = PathBuf::from(go_compat::path::clean(destination));
        let is_directory = kind.is_dir() || (kind.is_file() && name.ends_with(b"/"));
        let (file_name, directories) = match segments.split_last() {
            Some((last, others)) if !is_directory => (Some(*last), others),
            _ => (None, &segments[..]),
        };
        let is_destination = segments.is_empty() && !is_directory;
        let root = if is_destination { destination.parent().unwrap_or(&destination) } else { &destination };
        let Some(directory) = create_directories(root, directories).map_err(failed("mkdir"))? else {
            report(SkippedEntry::Outside(shown));
            continue;
        };
        if is_directory {
            continue;
        }
        if kind.is_symlink() {
            let target = entry.link_name_bytes().unwrap_or_default().into_owned();
            report(SkippedEntry::Symlink { path: shown, target });
            continue;
        }
        let file = match file_name {
            Some(name) => create_file(&directory, name),
            // The user chose this path, so it may be a link or a device.
            None => File::create(&destination).map(Some),
        };
        let Some(mut file) = file.map_err(failed("open"))? else {
            report(SkippedEntry::Outside(shown));
            continue;
        };
        if io::copy(&mut entry, &mut file).map_err(failed("write"))? < entry.size() {
            fail!("unexpected EOF");
        }
    }
    Ok(())
}

/// The segments of a name after resolving `.` and `..`; `None` if it leaves its root.
fn segments_below(name: &[u8]) -> Option<Vec<&OsStr>> {
    let mut segments = Vec::new();
    for segment in name.split(|byte| *byte == b'/') {
        match segment {
            b"" | b"." => {}
            b".." => drop(segments.pop()?),
            _ => segments.push(OsStr::from_bytes(segment)),
        }
    }
    Some(segments)
}

/// Creates and opens `root/names…`; `None` if one of the names is a symbolic link.
fn create_directories(root: &Path, names: &[&OsStr]) -> io::Result<Option<OwnedFd>> {
    let root = if root.as_os_str().is_empty() { Path::new(".") } else { root };
    match DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(root) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let mut directory = rustix::fs::open(root, DIRECTORY_FLAGS, Mode::empty())?;
    for name in names {
        match statat(&directory, *name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(status) if FileType::from_raw_mode(status.st_mode) == FileType::Symlink => return Ok(None),
            Ok(_) => {}
            Err(_) => mkdirat(&directory, *name, Mode::from_raw_mode(DIRECTORY_MODE))?,
        }
        directory = openat(&directory, *name, DIRECTORY_FLAGS | OFlags::NOFOLLOW, Mode::empty())?;
    }
    Ok(Some(directory))
}

/// Creates or truncates a file; `None` if the name is a symbolic link.
fn create_file(directory: &OwnedFd, name: &OsStr) -> io::Result<Option<File>> {
    if let Ok(status) = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) {
        match FileType::from_raw_mode(status.st_mode) {
            FileType::Symlink => return Ok(None),
            FileType::Directory => return Err(Errno::ISDIR.into()),
            FileType::RegularFile if status.st_nlink == 1 => {}
            // Writing to a hard link or a device would change something elsewhere.
            _ => unlinkat(directory, name, AtFlags::empty())?,
        }
    }
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(Some(openat(directory, name, flags, Mode::from_raw_mode(0o666))?.into()))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use tar::EntryType::{self, Directory, Link, Regular, Symlink};

    use super::*;

    /// Regular files contain `new`, and links point to `../outside`.
    fn archive(entries: &[(&str, EntryType)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (name, kind) in entries {
            let contents = if *kind == Regular { "new" } else { "" };
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(*kind);
            header.set_link_name_literal("../outside").unwrap();
            header.set_size(contents.len() as u64);
            header.set_cksum();
            builder.append(&header, contents.as_bytes()).unwrap();
        }
        builder.into_inner().unwrap()
    }

    #[test]
    fn nothing_is_written_outside_the_destination() {
        for (entries, skipped, written) in [
            (&[("p/", Directory), ("p/a/./b/../c", Regular)][..], 0, Some("a/c")),
            (&[("p/../outside/file", Regular), (r"p/..\outside\file", Regular)], 2, None),
            (&[("p/a/../../outside/new/", Directory)], 1, None),
            (&[("p/new-link", Symlink), ("p/new-link/file", Regular)], 1, Some("new-link/file")),
            (&[("p/new-link", Link), ("p/new-link", Regular)], 0, Some("new-link")),
            (&[("p/to-directory/file", Regular), ("p/to-directory/new/", Directory)], 2, None),
            (&[("p/to-directory/new/link", Symlink)], 1, None),
            (&[("p/to-file", Regular), ("p/dangling", Regular)], 2, None),
            (&[("p/hard-link", Regular)], 0, Some("hard-link")),
        ] {
            let root = tempfile::tempdir().unwrap();
            let (destination, outside) = (root.path().join("destination"), root.path().join("outside"));
            fs::create_dir(&destination).unwrap();
            fs::create_dir(&outside).unwrap();
            fs::write(outside.join("file"), "old").unwrap();
            symlink(&outside, destination.join("to-directory")).unwrap();
            symlink("../outside/file", destination.join("to-file")).unwrap();
            symlink("../outside/new", destination.join("dangling")).unwrap();
            fs::hard_link(outside.join("file"), destination.join("hard-link")).unwrap();
            let mut reports = 0;
            unpack(&archive(entries)[..], "p", destination.to_str().unwrap(), |_| reports += 1).unwrap();
            assert_eq!(reports, skipped, "{entries:?}");
            assert_eq!(fs::read_to_string(outside.join("file")).unwrap(), "old", "{entries:?}");
            assert_eq!(
                (outside.read_dir().unwrap().count(), root.path().read_dir().unwrap().count()),
                (1, 2)
            );
            if let Some(written) = written {
                assert_eq!(fs::read_to_string(destination.join(written)).unwrap(), "new");
            }
        }
    }

    #[test]
    fn damaged_archives_are_errors() {
        let whole = archive(&[("p", Regular)]);
        for (bytes, prefix, expect) in
            [(&whole[..], "q", "tar contents corrupted"), (&whole[..513], "p", "unexpected EOF")]
        {
            let root = tempfile::tempdir().unwrap();
            let error = unpack(bytes, prefix, root.path().join("a/b").to_str().unwrap(), drop).unwrap_err();
            assert!(error.to_string().ends_with(expect), "{error}");
        }
    }
}
