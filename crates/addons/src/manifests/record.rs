//! The record of applied objects. It is kept between starts, so that an object can be deleted when its file
//! is gone.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use ordered::CollectOrdered;
use pki::file::write_file;
use serde::{Deserialize, Serialize};

use super::mounts::Mounts;

/// Version 1 does not say which objects the folder has created, so none of them counts as created.
const VERSION: u32 = 2;

/// Identifies an object in any version of its API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectId {
    pub group: String,
    pub kind: String,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
}

impl std::fmt::Display for ObjectId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{separator}{}", self.kind, self.namespace, self.name)
    }
}

/// Where an object came from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The path within the folder.
    pub file: String,
    /// The plural of its kind.
    pub resource: String,
    /// An object with the same name but another UID is never deleted.
    pub uid: String,
    /// Whether the folder created the object. One that existed before its file is never deleted.
    #[serde(default)]
    pub created: bool,
}

pub type Record = BTreeMap<ObjectId, Origin>;

#[derive(Serialize, Deserialize)]
struct RecordFile {
    version: u32,
    objects: Vec<(ObjectId, Origin)>,
    #[serde(default, skip_serializing_if = "Mounts::is_empty")]
    mounts: Mounts,
}

pub(super) fn load(path: &Path) -> Result<(Record, Mounts)> {
    let text = match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Default::default()),
        text => text.with_context(|| format!("reading {}", path.display()))?,
    };
    let file: RecordFile =
        serde_json::from_slice(&text).with_context(|| format!("{} is damaged", path.display()))?;
    if !(1..=VERSION).contains(&file.version) {
        bail!("{} was written by a newer version of Corten", path.display());
    }
    Ok((file.objects.into_iter().collect_map(), file.mounts))
}

pub(super) fn save(path: &Path, record: &Record, mounts: &Mounts) -> Result<()> {
    write_file(path, &encode(record, mounts)?, 0o600)
}

pub fn encode(record: &Record, mounts: &Mounts) -> Result<Vec<u8>> {
    let file = RecordFile {
        version: VERSION,
        objects: record.clone().into_iter().collect(),
        mounts: mounts.clone(),
    };
    Ok(serde_json::to_vec(&file)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = r#"{"version":1,"objects":[[{"group":"apps","kind":"Deployment","namespace":"shop","name":"web"},{"file":"shop/web.yaml","resource":"deployments","uid":"7"}]]}"#;

    const VERSION_2: &str = r#"{"version":2,"objects":[[{"group":"apps","kind":"Deployment","namespace":"shop","name":"web"},{"file":"shop/web.yaml","resource":"deployments","uid":"7","created":true}]]}"#;

    #[test]
    fn version_1_has_created_nothing_and_version_2_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("manifests.json");
        assert_eq!(load(&path).unwrap().0, Record::new());
        std::fs::write(&path, VERSION_1).unwrap();
        let (record, mounts) = load(&path).unwrap();
        assert_eq!(record.keys().next().unwrap().to_string(), "Deployment shop/web");
        save(&path, &record, &mounts).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), VERSION_2.replace("true", "false"));
        std::fs::write(&path, VERSION_2).unwrap();
        assert!(load(&path).unwrap().0.values().next().unwrap().created);
        let with_mounts = r#"{"version":2,"objects":[],"mounts":["","shop"]}"#;
        std::fs::write(&path, with_mounts).unwrap();
        save(&path, &Record::new(), &load(&path).unwrap().1).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), with_mounts);
        std::fs::write(&path, VERSION_1.replace(":1,", ":3,")).unwrap();
        assert!(load(&path).unwrap_err().to_string().contains("newer version"));
    }
}
