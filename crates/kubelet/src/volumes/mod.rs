//! Pod volumes: their paths, their content, and their mounts in containers.
//!
//! [`payload`] computes a volume's files (pure), and [`atomic_writer`] writes them so that a reader sees
//! either the old or the new ones. [`setup`] creates the directories and mounts, [`claims`] resolves
//! PersistentVolumes, [`nfs`] and [`local`] mount file systems, [`mounts`] builds a container's mounts, and
//! [`release`] removes it all. [`tokens`], `trust_bundles` and `pod_certificates` maintain the sources of
//! projected volumes. CSI has a module of its own. The layout is upstream's:
//! `<root>/pods/<uid>/volumes/kubernetes.io~<plugin>/<name>`.

pub mod atomic_writer;
pub mod claims;
pub mod env_files;
pub mod local;
pub mod mounts;
pub mod nfs;
pub(crate) mod own_size;
mod owner;
pub mod payload;
pub(crate) mod pinned_path;
pub(crate) mod pod_certificates;
pub mod program;
pub mod release;
pub mod remove;
pub mod selinux;
pub mod setup;
pub mod size;
pub mod stats;
pub mod subpath;
pub mod tokens;
pub(crate) mod trust_bundles;
pub mod usage;

use std::path::{Path, PathBuf};

use api::core::v1::{Pod, Volume, VolumeProjection};

use crate::pod::spec;

/// A pod's directory.
pub fn pod_dir(root: &Path, uid: &str) -> PathBuf {
    root.join("pods").join(uid)
}

/// The volume types that the kubelet sets up itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeType {
    EmptyDir,
    HostPath,
    ConfigMap,
    Secret,
    DownwardApi,
    Projected,
}

impl VolumeType {
    /// Whether the kubelet writes the volume's files and keeps them up to date.
    pub fn is_files(self) -> bool {
        !matches!(self, VolumeType::EmptyDir | VolumeType::HostPath)
    }
}

/// The type of a volume; `None` if the kubelet does not set it up itself.
pub fn volume_type(volume: &Volume) -> Option<VolumeType> {
    if volume.empty_dir.is_some() {
        Some(VolumeType::EmptyDir)
    } else if volume.host_path.is_some() {
        Some(VolumeType::HostPath)
    } else if volume.config_map.is_some() {
        Some(VolumeType::ConfigMap)
    } else if volume.secret.is_some() {
        Some(VolumeType::Secret)
    } else if volume.downward_api.is_some() {
        Some(VolumeType::DownwardApi)
    } else if volume.projected.is_some() {
        Some(VolumeType::Projected)
    } else {
        None
    }
}

/// The sources of a projected volume; none for any other.
fn projected_sources(volume: &Volume) -> &[VolumeProjection] {
    volume.projected.as_ref().and_then(|projected| projected.sources.as_deref()).unwrap_or_default()
}

/// A volume's path on the node.
pub fn path(root: &Path, pod: &Pod, volume: &Volume) -> Option<PathBuf> {
    let plugin = match volume_type(volume)? {
        VolumeType::HostPath => return volume.host_path.as_ref().map(|h| PathBuf::from(&h.path)),
        VolumeType::EmptyDir => "empty-dir",
        VolumeType::ConfigMap => "configmap",
        VolumeType::Secret => "secret",
        VolumeType::DownwardApi => "downward-api",
        VolumeType::Projected => "projected",
    };
    let name = format!("kubernetes.io~{plugin}");
    Some(pod_dir(root, spec::uid(pod)).join("volumes").join(name).join(&volume.name))
}
