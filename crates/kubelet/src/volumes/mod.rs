//! Pod volumes: their paths, their content, and their mounts in containers.
//!
//! [`payload`] computes a volume's files (pure), and [`atomic`] writes them so that a reader sees either the
//! old or the new ones. [`setup`] creates the directories and mounts, [`claims`] resolves PersistentVolumes,
//! and [`mounts`] builds a container's mounts. The layout is upstream's:
//! `<root>/pods/<uid>/volumes/kubernetes.io~<plugin>/<name>`.

pub mod atomic;
pub mod claims;
pub mod env_files;
pub(crate) mod held;
pub mod mounts;
pub mod payload;
pub mod remove;
pub mod setup;
pub mod size;
pub mod subpath;
pub mod tokens;
pub mod used;

use std::path::{Path, PathBuf};

use api::core::v1::{Pod, Volume};

use crate::pod::spec;

/// A pod's directory.
pub fn pod_dir(root: &Path, uid: &str) -> PathBuf {
    root.join("pods").join(uid)
}

/// The volume types that the kubelet sets up itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sort {
    EmptyDir,
    HostPath,
    ConfigMap,
    Secret,
    DownwardApi,
    Projected,
}

impl Sort {
    /// Whether the kubelet writes the volume's files and keeps them up to date.
    pub fn is_files(self) -> bool {
        !matches!(self, Sort::EmptyDir | Sort::HostPath)
    }
}

/// The type of a volume; `None` if the kubelet does not set it up itself.
pub fn sort(volume: &Volume) -> Option<Sort> {
    if volume.empty_dir.is_some() {
        Some(Sort::EmptyDir)
    } else if volume.host_path.is_some() {
        Some(Sort::HostPath)
    } else if volume.config_map.is_some() {
        Some(Sort::ConfigMap)
    } else if volume.secret.is_some() {
        Some(Sort::Secret)
    } else if volume.downward_api.is_some() {
        Some(Sort::DownwardApi)
    } else if volume.projected.is_some() {
        Some(Sort::Projected)
    } else {
        None
    }
}

/// A volume's path on the node.
pub fn path(root: &Path, pod: &Pod, volume: &Volume) -> Option<PathBuf> {
    let plugin = match sort(volume)? {
        Sort::HostPath => return volume.host_path.as_ref().map(|h| PathBuf::from(&h.path)),
        Sort::EmptyDir => "empty-dir",
        Sort::ConfigMap => "configmap",
        Sort::Secret => "secret",
        Sort::DownwardApi => "downward-api",
        Sort::Projected => "projected",
    };
    let name = format!("kubernetes.io~{plugin}");
    Some(pod_dir(root, spec::uid(pod)).join("volumes").join(name).join(&volume.name))
}
