//! The small files that an import writes: keys, manifests, and copies of all that the settings name in folders which
//! the old distribution's uninstaller deletes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use settings::data_dir::kept::entries;

/// For all files together, which are held in memory.
const MAX_BYTES: u64 = 512 << 20;
/// Links are followed, and may form a loop.
pub const MAX_DEPTH: usize = 16;

#[derive(Debug, PartialEq, Eq)]
pub enum Content {
    /// With its mode.
    File(Vec<u8>, u32),
    Link(PathBuf),
}

#[derive(Debug, Default)]
pub struct Files {
    /// The folders that go with the old distribution, each with the one that takes the copies.
    pub doomed: Vec<(PathBuf, PathBuf)>,
    pub list: BTreeMap<PathBuf, Content>,
    /// The new paths that settings and files now name.
    pub named: BTreeSet<PathBuf>,
    bytes: u64,
}

/// An absolute path without its links. It need not exist.
pub fn resolve(path: &Path) -> PathBuf {
    let resolve_at = |above: &Path| {
        Some(above.canonicalize().ok()?.iter().chain(path.strip_prefix(above).ok()?).collect::<PathBuf>())
    };
    path.ancestors()
        .filter(|above| above.is_absolute())
        .find_map(resolve_at)
        .unwrap_or_else(|| path.to_owned())
}

impl Files {
    pub fn add(&mut self, path: PathBuf, bytes: impl Into<Vec<u8>>, mode: u32) {
        self.list.insert(path, Content::File(bytes.into(), mode));
    }

    /// Also if a link leads there.
    pub fn is_doomed(&self, path: &Path) -> bool {
        let real = resolve(path);
        self.doomed.iter().any(|(old, _)| path.starts_with(old) || real.starts_with(old))
    }

    /// Replaces the paths of doomed files in a text with those of copies. With `has_folders`, also those of folders:
    /// in a file, such a path may be a part of a comment.
    pub fn relocate(&mut self, text: &str, has_folders: bool) -> Result<String> {
        let is_separator = |c: char| c.is_whitespace() || "\"'=,:;[]{}".contains(c);
        let mut result = String::new();
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            let copy = self
                .doomed
                .iter()
                .find_map(|(old, new)| Some(new.join(Path::new(word).strip_prefix(old).ok()?)));
            let is_plain = !word.split('/').any(|part| part == "..");
            match copy.filter(|_| {
                is_plain && (Path::new(word).is_file() || (has_folders && Path::new(word).is_dir()))
            }) {
                Some(copy) => {
                    if self.named.insert(copy.clone()) {
                        self.copy_below(Path::new(word), &copy, true, 0)?;
                    }
                    result += &format!("{}{}", copy.display(), &piece[word.len()..]);
                }
                None => result += piece,
            }
        }
        Ok(result)
    }

    /// Copies a file or a folder as it is. A link to a place that stays, such as a Git checkout, stays a link.
    pub fn copy(&mut self, from: &Path, to: &Path) -> Result<()> {
        self.copy_below(from, to, false, 0)
    }

    fn copy_below(&mut self, from: &Path, to: &Path, relocates: bool, depth: usize) -> Result<()> {
        ensure!(depth < MAX_DEPTH, "{} is nested too deeply; does a link form a loop?", from.display());
        let reading = || format!("reading {}", from.display());
        if from.is_symlink() {
            let target = from.canonicalize().or_else(|_| from.read_link()).with_context(reading)?;
            if !self.is_doomed(&target) || !target.exists() {
                self.list.insert(to.to_owned(), Content::Link(target));
                return Ok(());
            }
        }
        let found = from.metadata().with_context(reading)?;
        if found.is_dir() {
            for entry in entries(from)? {
                self.copy_below(&entry, &to.join(entry.strip_prefix(from)?), relocates, depth + 1)?;
            }
        } else if found.is_file() {
            self.bytes += found.len();
            ensure!(
                self.bytes <= MAX_BYTES,
                "with {}, the files to copy exceed {} MiB",
                from.display(),
                MAX_BYTES >> 20
            );
            let mut bytes = fs::read(from).with_context(reading)?;
            if let Some(text) = process::text::decode(&bytes).ok().filter(|_| relocates) {
                let relocated = self.relocate(&text, false)?;
                if relocated != text {
                    bytes = relocated.into_bytes();
                }
            }
            self.add(to.to_owned(), bytes, found.mode() & 0o755);
        }
        Ok(())
    }

    /// The paths at which there is something else now.
    pub fn conflicts(&self) -> impl Iterator<Item = &PathBuf> {
        let differs =
            |path: &Path, content: &Content| path.symlink_metadata().is_ok() && !content.is_at(path);
        self.list.iter().filter(move |(path, content)| differs(path, content)).map(|(path, _)| path)
    }

    /// What is in the way gets the suffix `.before-import`.
    pub fn write(&self) -> Result<()> {
        for (path, content) in self.list.iter().filter(|(path, content)| !content.is_at(path)) {
            if path.symlink_metadata().is_ok() {
                set_aside(path)?;
            }
            content.write(path)?;
        }
        Ok(())
    }
}

/// Renames something to the first free name of the form `NAME.before-import`, `NAME.before-import-2` and so on.
pub fn set_aside(path: &Path) -> Result<PathBuf> {
    let mut target = path.with_added_extension("before-import");
    for number in 2.. {
        if target.symlink_metadata().is_err() {
            break;
        }
        target = path.with_added_extension(format!("before-import-{number}"));
    }
    linux::file::rename_durably(path, &target).with_context(|| format!("renaming {}", path.display()))?;
    Ok(target)
}

impl Content {
    fn is_at(&self, path: &Path) -> bool {
        match self {
            Content::File(bytes, _) => path.is_file() && fs::read(path).is_ok_and(|found| found == *bytes),
            Content::Link(target) => path.read_link().is_ok_and(|found| found == *target),
        }
    }

    /// New folders are for root only: the old ones may have been all that protected a file.
    pub fn write(&self, path: &Path) -> Result<()> {
        let write = || {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
            match self {
                Content::File(bytes, mode) => linux::file::replace(path, bytes, *mode),
                Content::Link(target) => std::os::unix::fs::symlink(target, path),
            }
        };
        write().with_context(|| format!("writing {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_files_are_copied_with_those_that_they_name_and_nothing_is_overwritten() {
        let temporary = tempfile::tempdir().unwrap();
        let (old, new) = (temporary.path().join("k3s"), temporary.path().join("corten"));
        let registries =
            |folder: &Path| format!("# in {}/\r\nca_file: \"{}/ca.pem\"", old.display(), folder.display());
        let utf16 =
            Vec::from_iter(format!("\u{feff}{}", registries(&old)).encode_utf16().flat_map(u16::to_le_bytes));
        for (path, bytes) in
            [(old.join("r.yaml"), &utf16[..]), (old.join("ca.pem"), b"ca"), (new.join("ca.pem"), b"mine")]
        {
            Content::File(bytes.into(), 0o600).write(&path).unwrap();
        }
        let mut files = Files { doomed: vec![(old.clone(), new.clone())], ..Files::default() };
        let setting =
            |folder: &Path| format!("a={}/r.yaml,b={1}/none,c={1}2/r.yaml", folder.display(), old.display());
        assert_eq!(files.relocate(&setting(&old), true).unwrap(), setting(&new));
        assert_eq!(Vec::from_iter(files.conflicts()), [&new.join("ca.pem")]);

        for _ in 0..2 {
            files.write().unwrap();
        }
        let read = |path: &PathBuf| fs::read_to_string(path).unwrap().replace('\r', "");
        let expected = ["ca", "mine", &registries(&new).replace('\r', "")];
        assert_eq!(Vec::from_iter(entries(&new).unwrap().iter().map(read)), expected);
    }

    #[test]
    fn a_path_is_doomed_also_through_a_link() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        fs::create_dir(root.join("k3s")).unwrap();
        std::os::unix::fs::symlink("k3s", root.join("link")).unwrap();
        let files = Files { doomed: vec![(root.join("k3s"), root.join("new"))], ..Files::default() };
        let found = ["k3s/a", "link/not/yet", "k3s2/a"].map(|path| files.is_doomed(&root.join(path)));
        assert_eq!(found, [true, true, false]);
    }
}
