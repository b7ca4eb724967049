//! Finds the files in the images folder and below it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum File {
    /// With its [`fingerprint`].
    Complete(String),
    /// It is still being written.
    Incomplete,
    /// With the reason. It may also be a folder.
    Unreadable(String),
}

pub type Files = BTreeMap<PathBuf, File>;

/// Changes with the file.
pub fn fingerprint(path: &Path) -> io::Result<String> {
    let data = path.metadata()?;
    // Reading a named pipe would block.
    if !data.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    Ok(format!("{} {}.{}", data.size(), data.mtime(), data.mtime_nsec()))
}

/// Calls `watch` with each folder, and each link to a file, before it is read.
pub fn list(root: &Path, watch: &mut dyn FnMut(&Path)) -> Files {
    let (mut files, mut visited, mut paths) = (Files::new(), BTreeSet::new(), vec![root.to_owned()]);
    while let Some(path) = paths.pop() {
        let folder = path.metadata().ok().filter(|data| data.is_dir());
        if folder.is_some() || path.is_symlink() {
            watch(&path);
        }
        let found = match folder {
            // Symlinks may form a cycle.
            Some(data) if !visited.insert((data.dev(), data.ino())) => continue,
            Some(_) => visible_entries(&path).map(|entries| paths.extend(entries)),
            None if is_sidecar(&path) => continue,
            None => fingerprint(&path).map(|now| drop(files.insert(path.clone(), File::Complete(now)))),
        };
        // What has been removed meanwhile is no mistake, but a dangling link is.
        if let Some(error) = found.err().filter(|_| path.symlink_metadata().is_ok()) {
            let why = format!("reading {}: {error}", path.display());
            files.insert(path, File::Unreadable(why));
        }
    }
    files
}

/// A backup, a checksum or a partial download, such as `app.tar.bak`. k3s ignores them, and a backup would take the
/// names of the archive's images.
fn is_sidecar(path: &Path) -> bool {
    const CONTENTS: [&str; 5] = ["tar", "tgz", "tzst", "tbz", "txt"];
    const COMPRESSIONS: [&str; 7] = ["gz", "gzip", "zst", "zstd", "xz", "bz2", "lz4"];
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let (stem, last) = name.rsplit_once('.').unwrap_or_default();
    let is_known = CONTENTS.contains(&last) || COMPRESSIONS.contains(&last);
    name.ends_with('~') || (!is_known && stem.split('.').skip(1).any(|it| CONTENTS.contains(&it)))
}

/// Hidden files are temporary files of copy tools and editors, or k3s's `.cache.json`.
fn visible_entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()?;
    let visible = entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    Ok(visible.map(std::fs::DirEntry::path).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn what_a_folder_holds() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        std::fs::create_dir(at("sub")).unwrap();
        for name in ["a.tar", "sub/b.txt", ".cache.json", "a.tar.bak", "a.tar.zst.sha256", "sub/b.txt~"] {
            std::fs::write(at(name), "").unwrap();
        }
        for (link, target) in [("sub/circle", ".."), ("link.tar", "a.tar"), ("dangling", "none")] {
            symlink(target, at(link)).unwrap();
        }
        nix::unistd::mkfifo(&at("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let files = list(root.path(), &mut |_| ());
        let found =
            Vec::from_iter(files.into_iter().map(|(path, file)| (path, matches!(file, File::Complete(_)))));
        let expect =
            [("a.tar", true), ("dangling", false), ("link.tar", true), ("pipe", false), ("sub/b.txt", true)];
        assert_eq!(found, expect.map(|(name, is_complete)| (at(name), is_complete)));
        assert_eq!(list(&at("none"), &mut |_| ()), Files::new());
        assert!(
            !["app", "app-1.2", "a.tar.GZ", "a.tar.xz", "a.tar.txt"].iter().any(|it| is_sidecar(it.as_ref()))
        );
    }
}
