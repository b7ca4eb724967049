//! `D/corten.state/import.json`, which exists from an import's first write to its last.
//!
//! **Invariant.** Nothing starts in a data directory that has it. So a repeated import may replace whatever the last
//! one has written, except a volume that was moved.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use machine::certificates::succession::read_or_empty;
use serde::{Deserialize, Serialize};
use settings::Directory;

const FORMAT: u32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Transfer {
    Copy,
    Move,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    format: u32,
    source: String,
    /// By the volume's new path. Each is recorded before it begins.
    pub volumes: BTreeMap<PathBuf, Transfer>,
}

fn path(directory: &Directory) -> PathBuf {
    directory.state().join("import.json")
}

impl Journal {
    pub fn new(source: &str) -> Journal {
        Journal { format: FORMAT, source: source.to_owned(), volumes: BTreeMap::new() }
    }

    pub fn read(directory: &Directory) -> Result<Option<Journal>> {
        let (path, text) = (path(directory), read_or_empty(&path(directory))?);
        if text.is_empty() {
            return Ok(None);
        }
        let journal: Journal =
            serde_json::from_str(&text).with_context(|| format!("{} is damaged", path.display()))?;
        ensure!(journal.format == FORMAT, "{} was written by a newer version of Corten", path.display());
        Ok(Some(journal))
    }

    pub fn write(&self, directory: &Directory) -> Result<()> {
        pki::file::write_file(&path(directory), &serde_json::to_vec(self)?, 0o600)
    }

    pub fn remove(directory: &Directory) -> Result<()> {
        let remove = || {
            std::fs::remove_file(path(directory))?;
            std::fs::File::open(directory.state())?.sync_all()
        };
        remove().with_context(|| format!("removing {}", path(directory).display()))
    }
}

/// Refuses to start in a data directory whose import was cut off. It may lack volumes, or the whole store.
pub fn refuse_unfinished(directory: &Directory) -> Result<()> {
    // The preflight check explains a lack of permissions.
    if path(directory).exists()
        && let Some(Journal { source, volumes, .. }) = Journal::read(directory)?
    {
        let flag = directory.as_flag();
        let otherwise = match volumes.values().any(|transfer| *transfer == Transfer::Move) {
            true => "; it has the only copy of the volumes that it has moved".to_owned(),
            false => format!(", or give it up with corten down --purge{flag}"),
        };
        let root = directory.root.display();
        bail!("the import into {root} did not finish: run corten import {source}{flag} again{otherwise}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As the first release with this file stores it.
    const GOLDEN: &str =
        r#"{"format":1,"source":"k3s","volumes":{"/d/volumes/a":"copy","/d/volumes/b":"move"}}"#;

    #[test]
    fn an_unfinished_import_keeps_the_cluster_from_starting() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        directory.create().unwrap();
        let journal: Journal = serde_json::from_str(GOLDEN).unwrap();
        journal.write(&directory).unwrap();
        assert_eq!(std::fs::read_to_string(path(&directory)).unwrap(), GOLDEN);
        assert!(
            refuse_unfinished(&directory).unwrap_err().to_string().contains("corten import k3s --data-dir")
        );
        assert!(!refuse_unfinished(&directory).unwrap_err().to_string().contains("--purge"));
        Journal::remove(&directory).unwrap();
        refuse_unfinished(&directory).unwrap();
    }
}
