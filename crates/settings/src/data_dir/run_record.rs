//! The run record in `D/corten.state/run.json`: the version of the cluster's process, where it logs, and the
//! outcome of its start. Every start replaces the file, and an unreadable file counts as absent.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::Directory;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Log {
    File,
    /// The journal of this systemd unit.
    Journal(String),
    StandardError,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    Starting,
    Started,
    Failed(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunRecord {
    pub pid: u32,
    pub version: String,
    pub log: Log,
    /// What the start has printed.
    pub lines: Vec<String>,
    pub outcome: Outcome,
    /// The error with which the process has exited, during its start or later.
    pub error: Option<String>,
}

fn path(directory: &Directory) -> PathBuf {
    directory.state().join("run.json")
}

impl RunRecord {
    pub fn new(log: Log) -> RunRecord {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        RunRecord {
            pid: std::process::id(),
            version,
            log,
            lines: Vec::new(),
            outcome: Outcome::Starting,
            error: None,
        }
    }

    pub fn read(directory: &Directory) -> Option<RunRecord> {
        serde_json::from_slice(&std::fs::read(path(directory)).ok()?).ok()
    }

    pub fn remove(directory: &Directory) {
        // There may be none.
        let _ = std::fs::remove_file(path(directory));
    }

    /// Ignores errors: a cluster must also run on a full disk.
    pub fn write(&self, directory: &Directory) {
        let _ = std::fs::write(path(directory), serde_json::to_vec(self).unwrap_or_default());
    }
}
