//! Remembers which disk each directory of volumes is on. While a disk is not mounted, a new volume would be
//! created below its mount point, and be hidden once the disk is back.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::directory;
use super::location::{read_record, write_record};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DiskRecord {
    version: u32,
    /// By directory. One on the root file system or on the data directory's disk has no entry.
    mount_points: BTreeMap<PathBuf, PathBuf>,
}

/// The disks that the volumes of one data directory are on.
pub struct Disks<'a> {
    data_dir: &'a Path,
    mount_points: Vec<PathBuf>,
}

fn has_content(directory: &Path) -> bool {
    fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some())
}

/// Other files, such as a snapshot, can be written below the mount point of a missing disk.
fn has_volumes(directory: &Path) -> bool {
    let is_volume = |entry: fs::DirEntry| entry.file_name().as_encoded_bytes().starts_with(b"pvc-");
    fs::read_dir(directory).is_ok_and(|entries| entries.flatten().any(is_volume))
}

impl Disks<'_> {
    pub fn of(data_dir: &Path) -> io::Result<Disks<'_>> {
        let mounts = linux::mount::list_mounts().map_err(io::Error::other)?;
        Ok(Disks { data_dir, mount_points: mounts.into_iter().map(|mount| mount.target).collect() })
    }

    fn file(&self) -> PathBuf {
        self.data_dir.join("corten.state/volume-disks.json")
    }

    fn load(&self) -> io::Result<DiskRecord> {
        Ok(read_record(&self.file())?.unwrap_or(DiskRecord { version: 1, mount_points: BTreeMap::new() }))
    }

    /// Fails if the directory's disk is not mounted. If the directory has volumes, the user has moved it.
    pub fn check(&self, directory: &Path) -> io::Result<()> {
        match self.load()?.mount_points.get(directory) {
            Some(disk) if !self.mount_points.contains(disk) && !has_volumes(directory) => {
                Err(io::Error::other(format!(
                    "the disk at {} is not mounted: mount it, or remove {} if it is gone for good",
                    disk.display(),
                    self.file().display()
                )))
            }
            _ => Ok(()),
        }
    }

    /// Records the disks of those directories that have volumes.
    pub fn record_used(&self, directories: impl IntoIterator<Item = PathBuf>) -> io::Result<()> {
        let is_used = |directory: &PathBuf| has_content(directory) && self.check(directory).is_ok();
        directories.into_iter().filter(is_used).try_for_each(|it| self.prepare(&it))
    }

    /// Creates a directory of volumes, unless its disk is missing, and records the disk.
    pub fn prepare(&self, directory: &Path) -> io::Result<()> {
        // The provisioner's workers share the file.
        static UPDATE: Mutex<()> = Mutex::new(());
        let _update = UPDATE.lock().unwrap_or_else(PoisonError::into_inner);
        self.check(directory)?;
        directory::make_parent(directory)?;
        let (real, data_dir) =
            (directory.canonicalize()?, self.data_dir.canonicalize().unwrap_or("/".into()));
        let disk = real.ancestors().find(|path| self.mount_points.iter().any(|point| point == path));
        let mut record = self.load()?;
        let disk = disk.filter(|disk| !data_dir.starts_with(disk));
        let before = match disk {
            Some(disk) => record.mount_points.insert(directory.to_owned(), disk.to_owned()),
            None => record.mount_points.remove(directory),
        };
        if before.as_deref() == disk { Ok(()) } else { write_record(&self.file(), &record) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_created_below_the_mount_point_of_a_missing_disk() {
        let temporary = tempfile::tempdir().expect("tempdir");
        let root = temporary.path().canonicalize().expect("a real path");
        let [data_dir, disk, volumes] = ["d", "ssd", "ssd/volumes"].map(|name| root.join(name));
        let mounted = Disks { data_dir: &data_dir, mount_points: vec!["/".into(), disk.clone()] };
        let unmounted = Disks { data_dir: &data_dir, mount_points: vec!["/".into()] };
        mounted.prepare(&volumes).expect("prepare");
        let golden = format!(r#"{{"version":1,"mountPoints":{{{volumes:?}:{disk:?}}}}}"#);
        assert_eq!(fs::read_to_string(mounted.file()).expect("the record"), golden);

        fs::remove_dir(&volumes).expect("as an unmount does");
        assert!(unmounted.prepare(&volumes).expect_err("missing").to_string().contains("is not mounted"));
        assert!(!volumes.exists());
        fs::create_dir_all(volumes.join("snapshots")).expect("another writer");
        unmounted.record_used([volumes.clone()]).expect("a start");
        unmounted.prepare(&volumes).expect_err("it is still missing");
        mounted.prepare(&volumes).expect("it is back");

        fs::create_dir(volumes.join("pvc-1")).expect("the user has moved the volumes off the disk");
        unmounted.prepare(&volumes).expect("moved");
        fs::remove_dir(volumes.join("pvc-1")).expect("its claim is deleted");
        unmounted.check(&volumes).expect("the disk is forgotten");

        fs::create_dir(volumes.join("pvc-2")).expect("a volume of a release without the record");
        mounted.record_used([volumes.clone(), disk.join("unused")]).expect("record");
        assert_eq!(fs::read_to_string(mounted.file()).expect("the record"), golden);
    }
}
