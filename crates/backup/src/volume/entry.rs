//! The attributes of one file, and their encoding in a volume stream.

use std::cmp::Ordering;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::{Buf as _, BufMut as _};
use rustic_core::jiff::Timestamp;
use rustix::fs::FileType;

/// Bounds the open files of a scan, and the recursion wherever a backup is read.
pub const MAX_DEPTH: usize = 256;
/// Some file systems allow more than the usual 255.
const MAX_NAME_BYTES: usize = 1024;
/// The seconds from the year 1 to 9999. restic cannot read a tree that has another time.
const SECONDS: (i64, i64) = (-62_135_000_000, 253_402_000_000);

/// Relative to the volume, whose own directory has the empty path.
pub type RelativePath = Box<[u8]>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    pub path: RelativePath,
    /// The type and the permissions, as in `st_mode`.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// 0 for a directory.
    pub links: u32,
    /// 0 unless it is a regular file.
    pub size: u64,
    pub inode: u64,
    pub mtime: Timestamp,
    /// With the inode, it identifies the content. A file that could change without a new ctime has the time of the
    /// scan here, so it differs from every other version.
    pub ctime: Timestamp,
    pub extras: Option<Box<Extras>>,
}

/// What few files have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    pub device: u64,
    pub link_target: Vec<u8>,
    /// Sorted.
    pub xattrs: Vec<(String, Vec<u8>)>,
}

static NO_EXTRAS: Extras = Extras { device: 0, link_target: Vec::new(), xattrs: Vec::new() };

impl Extras {
    pub fn boxed(self) -> Option<Box<Extras>> {
        (self != NO_EXTRAS).then(|| Box::new(self))
    }
}

pub fn timestamp(seconds: i64, nanoseconds: i32) -> Timestamp {
    Timestamp::new(seconds.clamp(SECONDS.0, SECONDS.1), nanoseconds).unwrap_or_default()
}

/// The parent's path and the name.
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    path.iter().rposition(|byte| *byte == b'/').map_or((&[], path), |at| (&path[..at], &path[at + 1..]))
}

pub fn child(parent: &[u8], name: &[u8]) -> RelativePath {
    if parent.is_empty() { name.into() } else { [parent, name].join(&b'/').into() }
}

pub fn as_path(path: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(path))
}

/// A directory comes right before its entries, and those are sorted by the bytes of their names.
pub fn compare_paths(one: &[u8], other: &[u8]) -> Ordering {
    let common = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let rank = |path: &[u8]| path.get(common).map(|byte| if *byte == b'/' { 0 } else { *byte });
    rank(one).cmp(&rank(other))
}

pub fn is_name(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..")
        && name.len() <= MAX_NAME_BYTES
        && !name.contains(&0)
        && !name.contains(&b'/')
}

pub fn depth(path: &[u8]) -> usize {
    path.iter().filter(|byte| **byte == b'/').count()
}

pub fn put_bytes(output: &mut Vec<u8>, bytes: &[u8]) {
    output.put_u32(bytes.len() as u32);
    output.put_slice(bytes);
}

fn take_bytes<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let length = input.try_get_u32()? as usize;
    input.split_off(..length).context("an entry is cut off")
}

/// Refuses a path that could lead out of the volume.
pub fn take_path(input: &mut &[u8]) -> Result<RelativePath> {
    let path = take_bytes(input)?;
    let is_valid = depth(path) <= MAX_DEPTH && path.split(|byte| *byte == b'/').all(is_name);
    ensure!(path.is_empty() || is_valid, "a path is not within the volume");
    Ok(path.into())
}

impl Entry {
    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    pub fn is_dir(&self) -> bool {
        self.kind() == FileType::Directory
    }

    pub fn is_file(&self) -> bool {
        self.kind() == FileType::RegularFile
    }

    pub fn extras(&self) -> &Extras {
        self.extras.as_deref().unwrap_or(&NO_EXTRAS)
    }

    /// The same for all hard links to one file, and `None` if there is only one.
    pub fn link_group(&self) -> Option<(u64, u64, Timestamp)> {
        (self.links > 1 && !self.is_dir()).then_some((self.inode, self.size, self.mtime))
    }

    pub fn encode(&self, output: &mut Vec<u8>) {
        put_bytes(output, &self.path);
        [self.mode, self.uid, self.gid, self.links].into_iter().for_each(|number| output.put_u32(number));
        let Extras { device, link_target, xattrs } = self.extras();
        [self.size, self.inode, *device].into_iter().for_each(|number| output.put_u64(number));
        for time in [self.mtime, self.ctime] {
            output.put_i64(time.as_second());
            output.put_i32(time.subsec_nanosecond());
        }
        put_bytes(output, link_target);
        output.put_u32(xattrs.len() as u32);
        for (name, value) in xattrs {
            put_bytes(output, name.as_bytes());
            put_bytes(output, value);
        }
    }

    pub fn decode(input: &mut &[u8]) -> Result<Entry> {
        let path = take_path(input)?;
        let (mode, uid) = (input.try_get_u32()?, input.try_get_u32()?);
        let (gid, links) = (input.try_get_u32()?, input.try_get_u32()?);
        let (size, inode, device) = (input.try_get_u64()?, input.try_get_u64()?, input.try_get_u64()?);
        let mtime = timestamp(input.try_get_i64()?, input.try_get_i32()?);
        let ctime = timestamp(input.try_get_i64()?, input.try_get_i32()?);
        let mut extras = Extras { device, link_target: take_bytes(input)?.to_vec(), xattrs: Vec::new() };
        for _ in 0..input.try_get_u32()? {
            let name = String::from_utf8(take_bytes(input)?.to_vec())?;
            ensure!(!name.is_empty(), "an extended attribute has no name");
            extras.xattrs.push((name, take_bytes(input)?.to_vec()));
        }
        let entry = Entry { path, mode, uid, gid, links, size, inode, mtime, ctime, extras: extras.boxed() };
        let is_valid = entry.kind() != FileType::Unknown
            && (entry.is_file() || size == 0)
            && i64::try_from(size).is_ok()
            && (entry.is_dir() || !entry.path.is_empty());
        ensure!(is_valid, "{:?} has an invalid type or size", as_path(&entry.path));
        Ok(entry)
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::*;

    fn encoded(path: &str) -> Vec<u8> {
        let xattrs = vec![("user.a".to_owned(), vec![0, 255])];
        let extras = Extras { device: 3, link_target: b"t".to_vec(), xattrs }.boxed();
        let (mtime, mut output) = (timestamp(-2, 500), Vec::new());
        let entry =
            Entry { path: path.as_bytes().into(), mode: 0o100_644, mtime, extras, ..Entry::default() };
        entry.encode(&mut output);
        assert!(Entry::decode(&mut &output[..]).ok().is_none_or(|decoded| decoded == entry));
        output
    }

    #[test]
    fn only_paths_within_the_volume_are_decoded() {
        let deep = "d/".repeat(MAX_DEPTH + 1) + "f";
        for path in ["", "/a", "..", "a/../../b", "a/./b", "a//b", "a/", "a\0", &deep, &"n".repeat(2000)] {
            assert!(Entry::decode(&mut &encoded(path)[..]).is_err(), "{path:?}");
        }
        for path in ["a", "a/b", "...", "a/..b/\n"] {
            Entry::decode(&mut &encoded(path)[..]).unwrap();
        }
    }

    #[test]
    fn damaged_entries_are_refused_or_valid() {
        let whole = encoded("aa/bb/cc");
        (0..whole.len()).for_each(|length| assert!(Entry::decode(&mut &whole[..length]).is_err()));
        for seed in 0..3000_u32 {
            let (random, mut damaged) = (Sha256::digest(seed.to_be_bytes()), whole.clone());
            for pair in random[..6].chunks(2) {
                damaged[usize::from(pair[0]) % whole.len()] = [b'.', b'/', 0, pair[1]][seed as usize % 4];
            }
            if let Ok(entry) = Entry::decode(&mut &damaged[..]) {
                let is_plain = |part| matches!(part, std::path::Component::Normal(_));
                assert!(as_path(&entry.path).components().all(is_plain), "seed {seed}");
            }
        }
    }

    #[test]
    fn paths_sort_as_a_walk_visits_them() {
        let sorted = ["", "a", "a/b", "a/b/c", "a/b-", "a-", "a.txt", "b"];
        for (index, one) in sorted.iter().enumerate() {
            for (other_index, other) in sorted.iter().enumerate() {
                assert_eq!(compare_paths(one.as_bytes(), other.as_bytes()), index.cmp(&other_index));
            }
        }
    }
}
