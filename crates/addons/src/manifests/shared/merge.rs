//! Merges what has changed in one server's folder into the cluster's files.

use std::collections::BTreeMap;
use std::path::Path;

use super::state::{File, FileCopy, State, Version, digest};

const MAX_EARLIER_VERSIONS: usize = 8;

/// One server's folder.
#[derive(Default)]
pub struct Folder {
    pub server: String,
    pub id: String,
    pub files: BTreeMap<String, FileCopy>,
    /// The files and folders that may exist, but were not read.
    pub unread: Vec<String>,
}

impl Folder {
    pub fn may_hide(&self, path: &str) -> bool {
        self.unread.iter().any(|unread| Path::new(path).starts_with(unread))
    }

    fn version(&self, copy: &FileCopy, modified: i64, is_merged: bool) -> Version {
        Version {
            content: FileCopy { modified, ..copy.clone() },
            source: self.server.clone(),
            // The same in a second attempt, and never one that another server uploads or deletes meanwhile.
            blob: digest(format!("{} {} {}", self.id, copy.digest, copy.modified)),
            is_merged,
        }
    }
}

/// `servers` are all of the cluster's, and `now` is in Unix milliseconds. Returns the files that have left this
/// folder, and stay because another has them.
pub fn merge(state: &mut State, folder: &Folder, servers: &[String], now: i64) -> Vec<String> {
    let is_first = state.folders.get(&folder.server) != Some(&folder.id);
    state.folders.retain(|name, _| servers.contains(name) && !(is_first && *name == folder.server));
    for file in state.files.values_mut() {
        file.copies.retain(|name, _| state.folders.contains_key(name));
    }
    state.folders.insert(folder.server.clone(), folder.id.clone());

    for (path, copy) in &folder.files {
        let file = state.files.entry(path.clone()).or_insert_with(|| File {
            current: folder.version(copy, copy.modified.min(now), false),
            copies: BTreeMap::new(),
            earlier: Vec::new(),
            is_withdrawn: false,
        });
        let before = file.copies.insert(folder.server.clone(), copy.clone());
        if replaces(file, before.as_ref(), copy, now) {
            let modified = copy.modified.min(now).max(file.current.content.modified);
            let old = std::mem::replace(&mut file.current, folder.version(copy, modified, is_first));
            file.earlier.retain(|digest| *digest != old.content.digest);
            file.earlier.insert(0, old.content.digest);
            file.earlier.truncate(MAX_EARLIER_VERSIONS);
            file.is_withdrawn = false;
        }
    }

    let mut kept = Vec::new();
    state.files.retain(|path, file| {
        let is_gone = !folder.files.contains_key(path) && !folder.may_hide(path);
        let Some(removed) = is_gone.then(|| file.copies.remove(&folder.server)).flatten() else {
            return true;
        };
        // The removal of an outdated copy says nothing about the current version.
        file.is_withdrawn |= file.is_current(&removed);
        if file.is_withdrawn && !file.copies.is_empty() {
            kept.push(path.clone());
        }
        !file.is_withdrawn || !file.copies.is_empty()
    });
    kept
}

/// Whether a server's `copy` becomes the current version. `before` is what that server had.
fn replaces(file: &File, before: Option<&FileCopy>, copy: &FileCopy, now: i64) -> bool {
    match before {
        Some(before) if before == copy => false,
        // Also by an older file, as in a rollback.
        Some(before) if file.is_current(before) => true,
        // Copying an outdated file gives it a new time.
        None if file.earlier.contains(&copy.digest) => false,
        _ => !file.is_current(copy) && copy.modified.min(now) > file.current.content.modified,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step is what a server's folder has of one file: `a=1@5` is content 1 with the time 5, `a=` nothing, and
    /// `a=?` an unreadable file. `A` is another machine that is named `a`, and `-a` takes `a` out of the cluster.
    /// Returns the content that is applied, and the servers with a copy.
    fn after(steps: &str) -> String {
        let (mut state, mut servers) = (State::default(), ["a", "b", "c"].map(str::to_owned).to_vec());
        for step in steps.split(' ') {
            if let Some(name) = step.strip_prefix('-') {
                servers.retain(|server| server != name);
                continue;
            }
            let (id, content) = step.split_once('=').unwrap();
            let mut folder = Folder { server: id.to_lowercase(), id: id.into(), ..Folder::default() };
            if let Some((digest, time)) = content.split_once('@') {
                let copy = FileCopy { digest: digest.into(), size: 1, modified: time.parse().unwrap() };
                folder.files.insert("app/x.yaml".into(), copy);
            }
            folder.unread.extend((content == "?").then(|| "app".to_owned()));
            merge(&mut state, &folder, &servers, 100);
            let once = state.clone();
            merge(&mut state, &folder, &servers, 100);
            assert_eq!(state, once, "{step} of {steps} changes something when it is repeated");
        }
        let describe = |file: &File| {
            let merged = if file.current.is_merged { " merged" } else { "" };
            format!("{} [{}]{merged}", file.current.content.digest, file.holders())
        };
        state.files.values().map(describe).collect()
    }

    #[test]
    fn only_a_change_in_a_folder_changes_a_file() {
        for (steps, expect) in [
            ("a=1@5 b= c=", "1 [a]"),
            ("a=1@5 b= a=", ""),
            ("a=1@5 a=?", "1 [a]"),
            // Updates, from any server.
            ("b= a=1@5 b=2@6 a=1@5", "2 [a, b]"),
            ("a=2@6 a=1@5", "1 [a]"),
            ("a=1@5 b=1@5 b=2@7 a=3@6", "2 [a, b]"),
            ("a=1@5 b=1@5 b=2@7 a=1@8", "1 [a, b]"),
            ("b= a=1@999 b=2@50 a=1@999", "1 [a, b]"),
            // Outdated copies.
            ("a=2@6 b=1@5", "2 [a, b]"),
            ("b=1@5 a=2@6", "2 [a, b] merged"),
            ("a=1@5 a=2@6 b=1@9", "2 [a, b]"),
            ("a=2@6 b=1@5 a=", "2 [b]"),
            ("a=2@6 b=1@5 b=", "2 [a]"),
            // The last copy.
            ("a=1@5 b=1@6 a=", "1 [b]"),
            ("a=1@5 b=1@6 a= b=", ""),
            ("a=2@6 b=1@5 a= b=", ""),
            // Lost servers.
            ("a=1@5 -a b=", "1 []"),
            ("a=1@5 A=", "1 []"),
            ("a=1@5 -a b= b=1@5 b=", ""),
            ("a=1@5 b=1@5 -a b=", ""),
            ("a=2@6 b=1@5 -a b=", "2 []"),
        ] {
            assert_eq!(after(steps), expect, "{steps}");
        }
    }
}
