//! All entries of a volume. Both ends of a stream keep the same list, so only its changes are sent. Pure.

use anyhow::{Result, ensure};
use bytes::Buf as _;

use super::entry::{Entry, RelativePath, compare_paths, put_bytes, split, take_path};

/// Sorted by [`compare_paths`]. Each entry but the root has its directory before it.
pub type FileList = Vec<Entry>;

#[derive(Debug)]
pub enum Change {
    Put(Entry),
    Remove(RelativePath),
}

impl Change {
    pub fn path(&self) -> &[u8] {
        match self {
            Change::Put(entry) => &entry.path,
            Change::Remove(path) => path,
        }
    }

    pub fn encode(&self, output: &mut Vec<u8>) {
        output.push(u8::from(matches!(self, Change::Remove(_))));
        match self {
            Change::Put(entry) => entry.encode(output),
            Change::Remove(path) => put_bytes(output, path),
        }
    }

    pub fn decode(input: &mut &[u8]) -> Result<Change> {
        match input.try_get_u8()? {
            0 => Entry::decode(input).map(Change::Put),
            _ => take_path(input).map(Change::Remove),
        }
    }
}

pub fn find<'a>(list: &'a [Entry], path: &[u8]) -> Option<&'a Entry> {
    list.binary_search_by(|entry| compare_paths(&entry.path, path)).ok().map(|index| &list[index])
}

/// Entries whose directory is gone are dropped too.
///
/// # Errors
/// If the changes are not sorted. The list then stays as it is.
pub fn apply(list: &mut FileList, changes: Vec<Change>) -> Result<()> {
    let is_sorted = changes.is_sorted_by(|a, b| compare_paths(a.path(), b.path()).is_lt());
    ensure!(is_sorted, "the entries are not sorted");
    if changes.is_empty() {
        return Ok(());
    }
    let mut merged = Merged { list: Vec::with_capacity(list.len() + changes.len()), open: Vec::new() };
    let mut old = std::mem::take(list).into_iter().peekable();
    for change in changes {
        while let Some(entry) = old.next_if(|entry| compare_paths(&entry.path, change.path()).is_lt()) {
            merged.push(entry);
        }
        old.next_if(|entry| *entry.path == *change.path());
        if let Change::Put(entry) = change {
            merged.push(entry);
        }
    }
    old.for_each(|entry| merged.push(entry));
    *list = merged.list;
    Ok(())
}

struct Merged {
    list: FileList,
    /// The indexes of the directories above the last entry.
    open: Vec<usize>,
}

impl Merged {
    fn push(&mut self, entry: Entry) {
        if !entry.path.is_empty() {
            let parent = split(&entry.path).0;
            let Some(at) = self.open.iter().rposition(|index| *self.list[*index].path == *parent) else {
                return;
            };
            self.open.truncate(at + 1);
        }
        self.open.extend(entry.is_dir().then_some(self.list.len()));
        self.list.push(entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a/` is a directory, and `-a` a removal.
    fn changes(text: &str) -> Vec<Change> {
        let change = |word: &str| {
            let path = word.trim_matches(['-', '/']).as_bytes().into();
            let mode = if word.ends_with('/') { 0o040_700 } else { 0o100_600 };
            match word.starts_with('-') {
                true => Change::Remove(path),
                false => Change::Put(Entry { path, mode, ..Entry::default() }),
            }
        };
        text.split_whitespace().map(change).collect()
    }

    #[test]
    fn a_list_stays_a_tree() {
        for (delta, expected) in [
            ("", Some(" a a/b a/b/c d")),
            ("-a/b a/e f", Some(" a a/e d f")),
            ("a", Some(" a d")),
            ("d/x e/y", Some(" a a/b a/b/c d")),
            ("d/ d/x", Some(" a a/b a/b/c d d/x")),
            ("f e", None),
            ("e e", None),
        ] {
            let mut list = FileList::new();
            apply(&mut list, changes("/ a/ a/b/ a/b/c d")).unwrap();
            let applied = apply(&mut list, changes(delta));
            let paths = Vec::from_iter(list.iter().map(|entry| String::from_utf8_lossy(&entry.path)));
            assert_eq!(applied.ok().map(|()| paths.join(" ")).as_deref(), expected, "{delta}");
        }
    }
}
