//! The paths and `vol_data.json` records of CSI volumes. Both are upstream's, because drivers look at them
//! and so does a kubelet that replaces this one.
//!
//! A record is written before the driver is called, and removed after the driver has undone the call. Nothing
//! here is removed recursively, and nothing while it is mounted.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::volumes::pod_dir;
use crate::volumes::setup::{io, is_mounted};

/// The directories in a pod's directory that only this module may remove.
pub const POD_MOUNTS: &str = "volumes/kubernetes.io~csi";
pub const POD_DEVICES: &str = "volumeDevices/kubernetes.io~csi";
const PLUGIN: &str = "plugins/kubernetes.io/csi";
const DEVICES: &str = "volumeDevices";
const RECORD: &str = "vol_data.json";
const EPHEMERAL: &str = "Ephemeral";

/// A volume as its driver knows it. Several PersistentVolumes may name the same one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolumeId {
    pub driver: String,
    pub handle: String,
}

/// Where a volume is published for a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub pod_uid: String,
    /// The name of the PersistentVolume, or of the inline volume.
    pub name: String,
    pub is_block: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum StagingArea {
    Filesystem,
    /// With the name of the PersistentVolume.
    Block(String),
}

/// The content of `vol_data.json`. The fields are in the order in which Go writes a map.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    #[serde(rename = "attachmentID", skip_serializing_if = "Option::is_none")]
    attachment_id: Option<String>,
    driver_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    node_name: Option<String>,
    #[serde(rename = "seLinuxMountContext", default, skip_serializing_if = "String::is_empty")]
    mount_label: String,
    #[serde(rename = "specVolID", skip_serializing_if = "Option::is_none")]
    spec_volume_id: Option<String>,
    volume_handle: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    volume_lifecycle_mode: Option<String>,
}

/// What [`Layout::scan`] finds.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// With the SELinux label of the mount.
    pub staged: Vec<(VolumeId, StagingArea, String)>,
    /// With whether the volume is inline, and the SELinux label of the mount.
    pub published: Vec<(VolumeId, Target, bool, String)>,
}

#[derive(Debug, Clone)]
pub struct Layout {
    pub root: PathBuf,
    pub node: String,
}

pub fn sha256(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

impl VolumeId {
    /// The name in the node's `volumesInUse` and `volumesAttached`.
    pub fn unique_name(&self) -> String {
        format!("kubernetes.io/csi/{}^{}", self.driver, self.handle)
    }

    /// The name in metrics.
    pub fn plugin_name(&self) -> String {
        format!("kubernetes.io/csi:{}", self.driver)
    }

    pub fn attachment_name(&self, node: &str) -> String {
        format!("csi-{}", sha256(&format!("{}{}{node}", self.handle, self.driver)))
    }
}

impl Target {
    pub fn staging_area(&self) -> StagingArea {
        if self.is_block { StagingArea::Block(self.name.clone()) } else { StagingArea::Filesystem }
    }
}

impl Record {
    fn read(directory: &Path) -> Option<Record> {
        serde_json::from_slice(&fs::read(directory.join(RECORD)).ok()?).ok()
    }

    /// A record that is cut short by a crash belongs to a call that was never made, because an existing one
    /// is left untouched.
    fn write(&self, directory: &Path) -> Result<(), String> {
        if Record::read(directory).is_some_and(|there| there.id() == self.id()) {
            return Ok(());
        }
        create_directory(directory)?;
        let (path, text) = (directory.join(RECORD), serde_json::to_string(self).map_err(|e| e.to_string())?);
        fs::write(&path, text + "\n").map_err(io("writing", &path))
    }

    fn id(&self) -> VolumeId {
        VolumeId { driver: self.driver_name.clone(), handle: self.volume_handle.clone() }
    }
}

impl Layout {
    pub fn staging_path(&self, id: &VolumeId, area: &StagingArea) -> PathBuf {
        match area {
            StagingArea::Filesystem => self.staging_directory(id).join("globalmount"),
            StagingArea::Block(name) => self.devices().join("staging").join(name),
        }
    }

    pub fn target_path(&self, target: &Target) -> PathBuf {
        match target.is_block {
            true => self.devices().join("publish").join(&target.name).join(&target.pod_uid),
            false => self.pod_entry(target).join("mount"),
        }
    }

    /// Where upstream's kubelet bind-mounts a pod's block device, to keep it open with a loop device.
    pub fn upstream_device_lock(&self, target: &Target) -> PathBuf {
        self.devices().join(&target.name).join("dev").join(&target.pod_uid)
    }

    fn staging_directory(&self, id: &VolumeId) -> PathBuf {
        self.root.join(PLUGIN).join(&id.driver).join(sha256(&id.handle))
    }

    fn devices(&self) -> PathBuf {
        self.root.join(PLUGIN).join(DEVICES)
    }

    fn device_data(&self, name: &str) -> PathBuf {
        self.devices().join(name).join("data")
    }

    /// A directory with the record and the mount, or a symlink to the block device.
    fn pod_entry(&self, target: &Target) -> PathBuf {
        let parent = if target.is_block { POD_DEVICES } else { POD_MOUNTS };
        pod_dir(&self.root, &target.pod_uid).join(parent).join(&target.name)
    }

    fn full_record(&self, id: &VolumeId, name: &str) -> Record {
        Record {
            attachment_id: Some(id.attachment_name(&self.node)),
            driver_name: id.driver.clone(),
            node_name: Some(self.node.clone()),
            mount_label: String::new(),
            spec_volume_id: Some(name.to_owned()),
            volume_handle: id.handle.clone(),
            volume_lifecycle_mode: None,
        }
    }

    /// Prepares a staging area. A block volume needs its record even if its driver does not stage.
    pub fn record_staging(
        &self,
        id: &VolumeId,
        area: &StagingArea,
        stages: bool,
        mount_label: &str,
    ) -> Result<(), String> {
        match area {
            StagingArea::Block(name) => self.full_record(id, name).write(&self.device_data(name))?,
            StagingArea::Filesystem if stages => {
                let (driver_name, volume_handle) = (id.driver.clone(), id.handle.clone());
                Record { driver_name, volume_handle, mount_label: mount_label.into(), ..Record::default() }
                    .write(&self.staging_directory(id))?;
            }
            StagingArea::Filesystem => {}
        }
        let path = self.staging_path(id, area);
        if stages && !is_listed(&path) { create_directory(&path) } else { Ok(()) }
    }

    /// Whether the driver may have been asked to stage.
    pub fn has_staging(&self, id: &VolumeId, area: &StagingArea) -> bool {
        match area {
            StagingArea::Filesystem => self.staging_directory(id).exists(),
            StagingArea::Block(_) => is_listed(&self.staging_path(id, area)),
        }
    }

    pub fn remove_staging(&self, id: &VolumeId, area: &StagingArea) -> Result<(), String> {
        remove_unmounted(&self.staging_path(id, area))?;
        let StagingArea::Block(name) = area else { return remove_record(&self.staging_directory(id)) };
        let own = self.devices().join(name);
        remove(&self.devices().join("publish").join(name))?;
        remove(&own.join("dev"))?;
        remove_record(&self.device_data(name))?;
        remove(&own)
    }

    /// Prepares a target. The driver creates the target path itself.
    pub fn record_target(
        &self,
        id: &VolumeId,
        target: &Target,
        is_inline: bool,
        mount_label: &str,
    ) -> Result<(), String> {
        let (entry, path) = (self.pod_entry(target), self.target_path(target));
        if !target.is_block {
            let volume_lifecycle_mode = Some(if is_inline { EPHEMERAL } else { "Persistent" }.to_owned());
            return Record {
                volume_lifecycle_mode,
                mount_label: mount_label.into(),
                ..self.full_record(id, &target.name)
            }
            .write(&entry);
        }
        [&entry, &path].into_iter().filter_map(|path| path.parent()).try_for_each(create_directory)?;
        match std::os::unix::fs::symlink(&path, &entry) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(io("creating", &entry)(error)),
            _ => Ok(()),
        }
    }

    /// Checks what a driver has left at a target after it reported success.
    pub fn verify_target(&self, target: &Target) -> Result<(), String> {
        let path = self.target_path(target);
        let (found, expected) = match target.is_block {
            true => (fs::metadata(&path).map(|meta| meta.file_type().is_block_device()), "a block device"),
            false => (fs::symlink_metadata(&path).map(|meta| meta.is_dir()), "a directory"),
        };
        match found {
            Ok(true) => Ok(()),
            Ok(false) => {
                Err(format!("the driver reported success, but {} is not {expected}", path.display()))
            }
            Err(error) => Err(format!("the driver reported success, but {}: {error}", path.display())),
        }
    }

    pub fn remove_target(&self, target: &Target) -> Result<(), String> {
        remove_unmounted(&self.target_path(target))?;
        let entry = self.pod_entry(target);
        if target.is_block { remove(&entry) } else { remove_record(&entry) }
    }

    /// Removes a pod's CSI directories after its known targets are gone. A target that is left has no
    /// readable record, so no driver can be asked to unpublish it.
    pub fn remove_pod(&self, pod_uid: &str) -> Result<(), String> {
        for target in self.targets_of(pod_uid) {
            let unknown = |why| format!("volume {} has no readable {RECORD}: {why}", target.name);
            self.remove_target(&target).map_err(unknown)?;
        }
        let directory = pod_dir(&self.root, pod_uid);
        [POD_MOUNTS, POD_DEVICES].into_iter().try_for_each(|parent| remove(&directory.join(parent)))
    }

    /// Fails if a pod still has a mount of the staged file system that the kubelet does not know of, because
    /// its record is unreadable.
    pub fn check_unreferenced(&self, staging_path: &Path) -> Result<(), String> {
        let mounts = linux::mount::list_mounts().map_err(|e| e.chain())?;
        let staging_path = crate::volumes::setup::resolve_parent(staging_path);
        let Some(staged) = mounts.iter().rfind(|mount| mount.target == staging_path) else { return Ok(()) };
        let is_unknown = |entry: &Path| {
            entry.parent().is_some_and(|parent| parent.ends_with(POD_MOUNTS)) && Record::read(entry).is_none()
        };
        let same = mounts.iter().filter(|mount| mount.device == staged.device);
        match same.map(|mount| &mount.target).find(|path| path.parent().is_some_and(is_unknown)) {
            Some(path) => Err(format!("the volume may still be in use at {}", path.display())),
            None => Ok(()),
        }
    }

    fn targets_of(&self, pod_uid: &str) -> Vec<Target> {
        let directory = pod_dir(&self.root, pod_uid);
        let of_kind = |(parent, is_block): (&str, bool)| {
            let all = names(&directory.join(parent)).into_iter();
            all.map(move |name| Target { pod_uid: pod_uid.to_owned(), name, is_block })
        };
        [(POD_MOUNTS, false), (POD_DEVICES, true)].into_iter().flat_map(of_kind).collect()
    }

    /// Finds what an earlier kubelet has left. No mount is touched, so a dead one cannot block this.
    pub fn scan(&self) -> Inventory {
        let mut found = Inventory::default();
        let plugin = self.root.join(PLUGIN);
        for driver in names(&plugin).into_iter().filter(|name| name != DEVICES) {
            for directory in names(&plugin.join(&driver)).iter().map(|hash| plugin.join(&driver).join(hash)) {
                let record =
                    Record::read(&directory).filter(|it| self.staging_directory(&it.id()) == directory);
                found.staged.extend(record.map(|it| (it.id(), StagingArea::Filesystem, it.mount_label)));
            }
        }
        for name in names(&self.devices()) {
            let record = Record::read(&self.device_data(&name));
            found.staged.extend(record.map(|record| (record.id(), StagingArea::Block(name), String::new())));
        }
        for target in names(&pod_dir(&self.root, "")).iter().flat_map(|uid| self.targets_of(uid)) {
            let directory =
                if target.is_block { self.device_data(&target.name) } else { self.pod_entry(&target) };
            let Some(record) = Record::read(&directory) else {
                tracing::warn!("{} is missing or unreadable", directory.join(RECORD).display());
                continue;
            };
            let is_inline = record.volume_lifecycle_mode.as_deref() == Some(EPHEMERAL);
            found.published.push((record.id(), target, is_inline, record.mount_label));
        }
        found
    }
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Like `exists`, but without touching what may be a dead mount.
fn is_listed(path: &Path) -> bool {
    let Some((parent, name)) = path.parent().zip(path.file_name()) else { return false };
    names(parent).iter().any(|listed| name == listed.as_str())
}

fn create_directory(path: &Path) -> Result<(), String> {
    fs::DirBuilder::new().recursive(true).mode(0o750).create(path).map_err(io("creating", path))
}

/// Removes a file, a symlink or an empty directory, if it exists.
fn remove(path: &Path) -> Result<(), String> {
    let removed = fs::remove_dir(path).or_else(|error| match error.kind() {
        io::ErrorKind::NotADirectory => fs::remove_file(path),
        _ => Err(error),
    });
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io("removing", path)(error)),
        _ => Ok(()),
    }
}

pub fn remove_unmounted(path: &Path) -> Result<(), String> {
    if is_mounted(path)? { Err(format!("{} is still mounted", path.display())) } else { remove(path) }
}

fn remove_record(directory: &Path) -> Result<(), String> {
    remove(&directory.join(RECORD))?;
    remove(directory)
}

#[cfg(test)]
mod tests;
