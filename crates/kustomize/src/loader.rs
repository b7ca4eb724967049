//! Reads the files of one kustomization, and finds the directories that it includes.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use tree::Value;

use crate::budget::{Budget, MAX_FILE_BYTES, MAX_NESTING};
use crate::git::Repository;
use crate::{Context as _, Error, FILE_NAMES, Host, Result, documents};

/// Reads a regular file of limited size.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let metadata = path.metadata()?;
    // Reading a named pipe would block.
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    if metadata.len() > MAX_FILE_BYTES {
        return Err(io::Error::other(format!("it is larger than {} MiB", MAX_FILE_BYTES >> 20)));
    }
    let mut bytes = Vec::with_capacity(metadata.len() as usize);
    std::fs::File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub fn is_url(text: &str) -> bool {
    text.starts_with("http://") || text.starts_with("https://")
}

pub struct Loader<'a> {
    pub host: &'a dyn Host,
    pub budget: &'a Budget,
    /// Canonical. Empty for the loader that the build starts from.
    pub root: PathBuf,
    allows_files_outside_root: bool,
    parent: Option<&'a Loader<'a>>,
    /// The URL that this directory was cloned from, and the clone.
    clone: Option<(String, TempDir)>,
}

impl<'a> Loader<'a> {
    pub fn new(host: &'a dyn Host, budget: &'a Budget, allows_files_outside_root: bool) -> Loader<'a> {
        Loader { host, budget, root: PathBuf::new(), allows_files_outside_root, parent: None, clone: None }
    }

    fn ancestors(&self) -> impl Iterator<Item = &Loader<'_>> {
        std::iter::successors(Some(self as &Loader), |loader| loader.parent)
    }

    fn refuse_remote(&self) -> Result<()> {
        if !self.host.allows_remote() {
            fail!("remote resources are not supported here: save them into the folder");
        }
        Ok(())
    }

    /// The loader for a directory or a repository that this kustomization names.
    pub fn enter(&self, entry: &str) -> Result<Loader<'_>> {
        self.budget.count_kustomization()?;
        if self.ancestors().count() > MAX_NESTING {
            fail!("kustomizations include each other more than {MAX_NESTING} levels deep");
        }
        let (path, clone) = match Repository::parse(entry) {
            Some(repository) => {
                self.refuse_remote()?;
                if self.ancestors().any(|loader| loader.clone.as_ref().is_some_and(|(url, _)| url == entry)) {
                    fail!("cycle detected: the repository includes itself");
                }
                let clone = repository.check_out()?;
                (clone.path().join(&repository.directory), Some((entry.to_owned(), clone)))
            }
            None if entry.is_empty() => fail!("the path is empty"),
            None if self.parent.is_some() && entry.starts_with('/') => {
                fail!("a directory's path cannot be absolute")
            }
            None => (self.root.join(entry), None),
        };
        let root = path.canonicalize().map_err(|error| Error(error.to_string()))?;
        if !root.is_dir() {
            fail!("it is a file; name the directory that has the kustomization");
        }
        let allows_files_outside_root = self.allows_files_outside_root && clone.is_none();
        let loader = Loader { root, allows_files_outside_root, parent: Some(self), clone, ..*self };
        if let Some((_, clone)) = loader.ancestors().find_map(|loader| loader.clone.as_ref())
            && !clone.path().canonicalize().is_ok_and(|clone| loader.root.starts_with(clone))
        {
            fail!("security; a base of a cloned repository must be within that repository");
        }
        if let Some(visited) = self.ancestors().find(|visited| visited.root.starts_with(&loader.root)) {
            fail!("cycle detected: it is or contains {}, which includes it", visited.root.display());
        }
        Ok(loader)
    }

    /// Whether an entry of `resources` names a directory or a repository. An HTTP URL may name both.
    pub fn is_directory(&self, entry: &str) -> bool {
        let metadata = self.root.join(entry).metadata();
        metadata.map_or_else(|_| Repository::parse(entry).is_some(), |metadata| metadata.is_dir())
    }

    /// Reads a file or a URL.
    pub fn read(&self, name: &str) -> Result<Vec<u8>> {
        let bytes = if is_url(name) {
            self.refuse_remote()?;
            self.host.download(name).map_err(Error)?
        } else {
            let path = self.root.join(name).canonicalize().map_err(|error| Error(error.to_string()))?;
            if !self.allows_files_outside_root && !path.starts_with(&self.root) {
                fail!("security; file '{}' is not in or below '{}'", path.display(), self.root.display());
            }
            self.host.read(&path).map_err(|error| Error(error.to_string()))?
        };
        self.budget.spend(bytes.len())?;
        Ok(bytes)
    }

    /// Passes a file's text to `parse`, and names the file in errors.
    pub fn parse<T>(&self, name: &str, parse: impl FnOnce(&str) -> Result<T>) -> Result<T> {
        self.read(name).and_then(|bytes| parse(&documents::text(&bytes)?)).within(|| name)
    }

    /// Like [`Loader::parse`], for the value of the file's first document.
    pub fn parse_settings<T>(&self, name: &str, read: impl FnOnce(&Value) -> Result<T>) -> Result<T> {
        self.parse(name, |text| {
            let value = documents::settings(text)?;
            self.budget.spend(documents::size(&value))?;
            read(&value)
        })
    }

    pub fn kustomization_name(&self) -> Result<&'static str> {
        let mut names = FILE_NAMES.into_iter().filter(|name| self.root.join(name).is_file());
        match (names.next(), names.next()) {
            (Some(name), None) => Ok(name),
            (Some(one), Some(other)) => fail!("it has both {one} and {other}: remove one"),
            (None, _) => fail!(
                "unable to find one of 'kustomization.yaml', 'kustomization.yml' or 'Kustomization' in directory '{}'",
                self.root.display()
            ),
        }
    }
}
