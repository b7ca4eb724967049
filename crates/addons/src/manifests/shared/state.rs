//! What the cluster knows of its manifests.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use settings::problems::Problem;
use sha2::{Digest as _, Sha256};

use crate::manifests::folder::MAX_FILE_SIZE;
use crate::manifests::record::{ObjectId, Origin};

/// A file with this suffix is shared like a manifest, without its content.
pub const SKIP: &str = ".skip";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// The random ID of each server's folder. A machine that replaces a server has another, so that its empty
    /// folder does not count as a removal.
    pub folders: BTreeMap<String, String>,
    /// By path within a folder.
    pub files: BTreeMap<String, File>,
    /// The record of applied objects. Only the leader writes it.
    pub objects: Vec<(ObjectId, Origin)>,
    /// The UIDs of further objects that a folder has created, mostly before the cluster had this state.
    pub created: BTreeSet<String>,
    /// The leader's, which every server reports.
    pub problems: Vec<Problem>,
}

/// A file as it is in one folder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileCopy {
    pub digest: String,
    pub size: u64,
    /// In Unix milliseconds.
    pub modified: i64,
}

impl FileCopy {
    pub fn of(bytes: &[u8], modified: i64) -> FileCopy {
        FileCopy { digest: digest(bytes), size: bytes.len() as u64, modified }
    }
}

pub fn digest(bytes: impl AsRef<[u8]>) -> String {
    hex::encode(&Sha256::digest(bytes)[..16])
}

/// The content that is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Version {
    /// Its time is never in the future, and never before that of the version that it has replaced.
    #[serde(flatten)]
    pub content: FileCopy,
    /// The server that it came from.
    pub source: String,
    /// Names the Secrets with its bytes.
    pub blob: String,
    /// It has replaced another version when its server first published its folder. No user has removed the objects
    /// that it lacks, so they are not deleted.
    pub is_merged: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct File {
    pub current: Version,
    /// By server.
    pub copies: BTreeMap<String, FileCopy>,
    /// The digests of its last versions, the newest first.
    pub earlier: Vec<String>,
    /// A user has removed a copy of the current version.
    pub is_withdrawn: bool,
}

impl File {
    pub fn is_current(&self, copy: &FileCopy) -> bool {
        copy.digest == self.current.content.digest
    }

    pub fn holders(&self) -> String {
        Vec::from_iter(self.copies.keys().map(String::as_str)).join(", ")
    }
}

impl State {
    /// Changes whenever the leader has something to apply or to delete.
    pub fn fingerprint(&self) -> String {
        let versions = self.files.iter().map(|(path, file)| format!("{path}\0{}\0", file.current.blob));
        digest(String::from_iter(versions))
    }

    pub fn parse(json: &[u8]) -> Result<State> {
        let state: State = serde_json::from_slice(json).context("it is damaged")?;
        for (path, file) in &state.files {
            // Servers write these paths into their folders.
            let is_inside = Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
            ensure!(is_inside && !path.is_empty(), "{path:?} is no path within a folder");
            ensure!(file.current.content.size <= MAX_FILE_SIZE, "{path:?} is too large");
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = r#"{"folders":{"a":"1f"},
"files":{"shop/web.yaml":{"current":{"digest":"d2","size":9,"modified":7,"source":"a","blob":"b1","isMerged":false},
"copies":{"a":{"digest":"d2","size":9,"modified":7}},"earlier":["d1"],"isWithdrawn":false}},
"objects":[[{"group":"apps","kind":"Deployment","namespace":"shop","name":"web"},
{"file":"shop/web.yaml","resource":"deployments","uid":"7","created":true}]],
"created":["8"],"problems":[{"severity":"error","subject":"s","message":"m","remedy":"r"}]}"#;

    #[test]
    fn the_format_is_stable_and_names_no_file_outside_the_folder() {
        let state = State::parse(VERSION_1.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&state).unwrap(), VERSION_1.replace('\n', ""));
        for path in ["../a.yaml", "/a.yaml", "a/../../b.yaml", ""] {
            assert!(State::parse(VERSION_1.replace("shop/web.yaml", path).as_bytes()).is_err(), "{path}");
        }
    }
}
