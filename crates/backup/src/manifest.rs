//! The layout of a backup, and the file in it that says what it has.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

/// The folder with the manifest, the objects, the keys and the settings.
pub const CLUSTER: &str = "/cluster";
/// The folder with a directory for each volume, named as its PersistentVolume.
pub const VOLUMES: &str = "/volumes";
/// The manifest's name in [`CLUSTER`].
pub const FILE_NAME: &str = "backup.json";

const FORMAT: u64 = 1;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    pub data_dir: PathBuf,
    /// Whether the machine had Corten installed as a service.
    pub has_service: bool,
    /// The configuration files, and the files that settings name.
    pub files: Vec<PathBuf>,
    pub volumes: Vec<Volume>,
    /// Where the kubelet of each node listened. One that still does has survived.
    #[serde(default)]
    pub kubelets: BTreeMap<String, SocketAddr>,
    /// Why the backup is partial.
    pub problems: Vec<String>,
    /// The volumes that are left out on purpose, each with the reason.
    pub omissions: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Volume {
    /// The PersistentVolume's.
    pub name: String,
    /// `NAMESPACE/NAME`, unless it has none.
    pub claim: Option<String>,
    pub node: String,
    /// Where it was on that node.
    pub path: PathBuf,
    /// A user has created it for a directory of their own, and not the provisioner.
    #[serde(default)]
    pub is_static: bool,
    /// The directory that its class names for new volumes.
    #[serde(default)]
    pub class_directory: Option<PathBuf>,
    /// The size of its files.
    #[serde(default)]
    pub bytes: u64,
    /// It lacks files, or is not from one point in time.
    #[serde(default)]
    pub is_partial: bool,
}

impl Volume {
    pub(crate) fn is_valid(&self) -> bool {
        crate::volume::entry::is_name(self.name.as_bytes())
            && is_plain(&self.path)
            && (self.is_static || self.path.ends_with(&self.name))
            && self.class_directory.as_deref().is_none_or(is_plain)
    }

    /// For opening the copy that a move has left on another node. The node's own record alone says where that is.
    pub fn as_moved(&self) -> Volume {
        Volume { is_static: false, path: Path::new("/dev/null").join(&self.name), ..self.clone() }
    }

    pub fn path_in_backup(&self) -> PathBuf {
        Path::new(VOLUMES).join(&self.name)
    }
}

impl std::fmt::Display for Volume {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.claim {
            Some(claim) => write!(f, "{claim} ({})", self.name),
            None => f.write_str(&self.name),
        }
    }
}

pub(crate) fn is_plain(path: &Path) -> bool {
    path.is_absolute() && path.components().all(|part| part != Component::ParentDir)
}

impl Manifest {
    pub fn encode(&self) -> Result<Vec<u8>> {
        let mut document = serde_json::to_value(self)?;
        document["format"] = FORMAT.into();
        Ok(serde_json::to_vec_pretty(&document)?)
    }

    pub fn decode(text: &[u8]) -> Result<Manifest> {
        let document: serde_json::Value = serde_json::from_slice(text).context("the manifest is damaged")?;
        let format = &document["format"];
        ensure!(*format == FORMAT, "the backup has format {format}, and this corten knows format {FORMAT}");
        let manifest: Manifest = serde_json::from_value(document).context("the manifest is damaged")?;
        let is_valid =
            manifest.files.iter().all(|file| is_plain(file)) && manifest.volumes.iter().all(Volume::is_valid);
        ensure!(is_valid, "the manifest has an invalid path");
        Ok(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = include_str!("../tests/golden/backup-1.json");

    #[test]
    fn the_golden_sample_opens_and_others_are_refused() {
        let manifest = Manifest::decode(GOLDEN.as_bytes()).unwrap();
        assert_eq!(manifest.volumes[0].to_string(), "shop/db (pvc-1)");
        assert_eq!(Manifest::decode(&manifest.encode().unwrap()).unwrap(), manifest);
        for (old, new, expected) in [
            (r#""format": 1"#, r#""format": 2"#, "has format 2"),
            (r#""name": "pvc-1""#, r#""name": "../pvc-1""#, "invalid path"),
            ("/etc/corten", "/etc/../corten", "invalid path"),
            ("dataDir", "other", "damaged"),
        ] {
            let error = Manifest::decode(GOLDEN.replace(old, new).as_bytes()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
