//! Determines whether a compaction removed any event in a range. If it certainly did not, a watch can resume
//! from a compacted revision. The API server's watches use this; etcd clients cannot request it.
//!
//! A compaction keeps each key's last version, which records when it was put. It keeps nothing of a deleted
//! key, so [`Deletions`] summarizes those.

use bytes::Bytes;

use super::tree::Tree;
use super::{OlderVersion, View};
use crate::kv::KeyRange;

/// The maximum number of directories tracked.
const MAX_DIRECTORIES: usize = 1024;
/// The maximum number of slashes, and of bytes, in a directory.
const MAX_DIRECTORY_DEPTH: usize = 5;
const MAX_DIRECTORY_LEN: usize = 256;

/// The latest revisions of deletions that have been compacted. They are kept only in memory, and per
/// directory (a key prefix that ends in a slash), not per key. A recorded revision may be later than the true
/// one, but never earlier.
#[derive(Debug, Clone, Default)]
pub(crate) struct Deletions {
    /// Any key may have been deleted up to this revision. `None` means at any revision.
    unknown_through: Option<i64>,
    directories: Tree<i64>,
}

impl Deletions {
    pub(super) fn note(&mut self, key: &[u8], revision: i64) {
        self.raise(directory(key, MAX_DIRECTORY_DEPTH), revision);
        if self.directories.len() <= MAX_DIRECTORIES {
            return;
        }
        // Merge the deepest directories into their parents until there is headroom.
        for depth in (0..MAX_DIRECTORY_DEPTH).rev() {
            let finer = std::mem::take(&mut self.directories);
            for (name, revision) in finer.iter() {
                self.raise(directory(name, depth), *revision);
            }
            if self.directories.len() <= MAX_DIRECTORIES / 2 {
                break;
            }
        }
    }

    fn raise(&mut self, directory: &[u8], revision: i64) {
        if self.directories.get(directory).is_none_or(|newest| *newest < revision) {
            self.directories.insert(Bytes::copy_from_slice(directory), revision);
        }
    }

    /// An upper bound on the revision of the deletions in `keys`.
    fn newest(&self, keys: &KeyRange) -> i64 {
        let near =
            self.directories.iter().filter(|(name, _)| keys.start.starts_with(name) || keys.contains(name));
        near.map(|(_, revision)| *revision).fold(self.unknown_through.unwrap_or(i64::MAX), i64::max)
    }
}

fn directory(key: &[u8], depth: usize) -> &[u8] {
    let slashes = key.iter().take(MAX_DIRECTORY_LEN).enumerate().filter(|(_, byte)| **byte == b'/');
    let end = slashes.take(depth).last().map_or(0, |(at, _)| at + 1);
    key.get(..end).unwrap_or_default()
}

impl View {
    /// Marks a view as loaded from storage: its history has every deletion after the compacted revision, and
    /// earlier ones are unknown.
    pub(crate) fn loaded(self) -> View {
        let deletions = Deletions { unknown_through: Some(self.compact_revision), ..Deletions::default() };
        View { deletions, ..self }
    }

    /// The first revision at or after `from` that changes a key in `keys`, or the view's revision plus one if
    /// there is none. Returns `None` unless the result is certain and later than the compacted revision.
    /// Visits every key in the range, but no value.
    pub(crate) fn next_change(&self, keys: &KeyRange, from: i64) -> Option<i64> {
        if self.deletions.newest(keys) >= from {
            return None;
        }
        let older = self.history.range(&keys.start, keys.end()).filter_map(|(_, history)| {
            let at = history.newest(from - 1).map_or(0, |(at, _)| at + 1);
            history.iter_from(at).next().map(OlderVersion::revision)
        });
        let newest = self.keys.range(&keys.start, keys.end()).map(|(_, kv)| kv.mod_revision);
        // A change at the compacted revision itself may hide an earlier one of the same key.
        older.chain(newest).filter(|change| *change >= from).try_fold(self.revision + 1, |first, change| {
            (change > self.compact_revision).then_some(first.min(change))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn none_yet() -> Deletions {
        View::default().loaded().deletions
    }

    #[test]
    fn a_deletion_counts_for_every_range_that_meets_its_directory() {
        let mut deletions = none_yet();
        deletions.note(b"/r/a/x/1", 7);
        deletions.note(b"/r/a/x/2", 5);
        for (keys, expected) in [
            (KeyRange::all(), 7),
            (KeyRange::prefix("/r/a/"), 7),
            (KeyRange::prefix("/r/a/x/"), 7),
            (KeyRange::key("/r/a/x/3"), 7),
            (KeyRange::new("/r/a/x/0", "/s"), 7),
            (KeyRange::prefix("/r/a/xy/"), 0),
            (KeyRange::new("/", "/r/a/x/"), 0),
        ] {
            assert_eq!(deletions.newest(&keys), expected, "{keys:?}");
        }
        assert_eq!(Deletions::default().newest(&KeyRange::all()), i64::MAX);
    }

    #[test]
    fn too_many_directories_become_fewer_and_hide_nothing() {
        for (parent, elsewhere) in [("/r/a/", 0), ("/r/a/b/c/d/", 0), ("", 3000)] {
            let mut deletions = none_yet();
            let key = |revision: i64| format!("{parent}{revision}/key");
            for revision in 1..=3000 {
                deletions.note(key(revision).as_bytes(), revision);
                assert!(deletions.directories.len() <= MAX_DIRECTORIES);
            }
            for revision in (1..=3000).step_by(25) {
                assert!(deletions.newest(&KeyRange::key(key(revision))) >= revision, "{parent}{revision}");
            }
            assert!(deletions.newest(&KeyRange::prefix("/r/b/")) <= elsewhere, "{parent}");
        }
    }
}
