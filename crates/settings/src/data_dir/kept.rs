//! `D/corten.kept`: what a purge, a restore or a join has set aside. Each gets a folder of its own, laid out as
//! a data directory. Only `--purge-all` deletes them.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;
use ordered::StableSort;

use crate::{Directory, Settings};

/// One folder in `D/corten.kept`.
pub struct KeptFolder {
    pub path: PathBuf,
    origin: Directory,
}

impl KeptFolder {
    /// Creates a folder for root only, named after the command and the time.
    pub fn create(directory: &Directory, command: &str, now: Timestamp) -> Result<KeptFolder> {
        let parent = directory.kept();
        let creating = || format!("creating a folder in {}", parent.display());
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&parent).with_context(creating)?;
        let name = format!("{command}-{}", now.strftime("%Y-%m-%dT%H%M%SZ"));
        let (mut path, mut number) = (parent.join(&name), 1);
        loop {
            match fs::DirBuilder::new().mode(0o700).create(&path) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
                created => break created.with_context(creating)?,
            }
            path = parent.join(format!("{name}-{number}"));
        }
        for changed in [&parent, &directory.root] {
            fs::File::open(changed).and_then(|open| open.sync_all()).with_context(creating)?;
        }
        Ok(KeptFolder { path, origin: directory.clone() })
    }

    /// Moves an entry of the data directory here, under the same relative path. A link keeps its target.
    pub fn take(&self, entry: &Path) -> Result<()> {
        let target = self.path.join(entry.strip_prefix(&self.origin.root)?);
        let take = || {
            target.parent().map_or(Ok(()), fs::create_dir_all)?;
            match entry.read_link() {
                Ok(link) if link.is_relative() => {
                    std::os::unix::fs::symlink(entry.with_file_name(link), &target)?;
                    fs::remove_file(entry)
                }
                _ => linux::file::rename_durably(entry, &target),
            }
        };
        take().with_context(|| format!("moving {} to {}", entry.display(), target.display()))
    }

    /// Moves the store here, with a copy of the keys and of the settings that open it.
    pub fn take_store(&self) -> Result<()> {
        let (origin, copy) = (&self.origin, Directory { root: self.path.clone() });
        if let Some(settings) = origin.settings()? {
            // Without the S3 credentials, and so that no snapshot of this state ends up among the cluster's.
            copy.save(&Settings { s3: Default::default(), snapshot_dir: None, ..settings })?;
        }
        fs::create_dir(copy.pki()).with_context(|| format!("creating {}", copy.pki().display()))?;
        for file in entries(&origin.pki())?.iter().filter(|file| file.is_file()) {
            let content = fs::read(file).with_context(|| format!("reading {}", file.display()))?;
            pki::file::write_file(&self.path.join(file.strip_prefix(&origin.root)?), &content, 0o600)?;
        }
        if origin.store().symlink_metadata().is_ok() { self.take(&origin.store()) } else { Ok(()) }
    }
}

/// The paths in a folder, in order; none if there is no such folder.
pub fn entries(folder: &Path) -> Result<Vec<PathBuf>> {
    let read = fs::read_dir(folder).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = match read {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.with_context(|| format!("reading {}", folder.display()))?,
    };
    paths.stable_sort();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn states_of_the_same_second_get_their_own_folders_and_a_link_keeps_its_target() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        for name in ["a", "b", "c"] {
            fs::create_dir(directory.root.join(name)).unwrap();
            fs::write(directory.root.join(name).join("meta"), name).unwrap();
            std::os::unix::fs::symlink(name, directory.store()).unwrap();
            KeptFolder::create(&directory, "restore", Timestamp::UNIX_EPOCH).unwrap().take_store().unwrap();
        }
        let read = |folder: &PathBuf| fs::read_to_string(folder.join("store/meta")).unwrap();
        assert_eq!(Vec::from_iter(entries(&directory.kept()).unwrap().iter().map(read)), ["a", "b", "c"]);
        assert_eq!(directory.kept().metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }
}
