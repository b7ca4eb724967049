//! Finds the current location of each local-path volume.
//!
//! The path in a PersistentVolume is immutable, so it is wrong once the data directory `D` has been moved,
//! and in a copy of the data directory it points to the original's data. A volume is therefore found by its
//! name: in `D/volumes`, or through a record in `D/corten.state/volumes` if it was created elsewhere. Only
//! volumes found that way are ever removed.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ordered::StableSort;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::directory;
use super::disks::Disks;

const RECORD_VERSION: u32 = 1;

/// The record of a volume outside `D/volumes`. It is written before the volume's directory is created, and
/// removed after the directory.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    version: u32,
    /// The directory that holds the volume. Relative if it is in the data directory, and so moves with it.
    directory: PathBuf,
    /// The data directory that the volume belongs to.
    owner: PathBuf,
    /// This record is in a copy of `owner`, which must not take the volume over when the original is moved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_copy: bool,
}

/// What a node may do with a volume.
#[derive(Debug, PartialEq, Eq)]
pub enum Location {
    /// Use and remove it. It is in this directory.
    Own(PathBuf),
    /// Neither use nor remove it: it belongs to this other data directory.
    Foreign(PathBuf),
    /// Use it at the path in the PersistentVolume, and never remove it. A snapshot restored elsewhere has
    /// such volumes.
    Unrecorded,
}

/// The volumes of one data directory.
#[derive(Clone, Debug)]
pub struct Locations {
    data_dir: PathBuf,
    records: PathBuf,
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(one).is_some_and(|own| identity(other) == Some(own))
}

fn in_file(path: &Path, error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {error}", path.display()))
}

/// Reads a JSON file whose `version` is [`RECORD_VERSION`], if it exists.
pub(super) fn read_record<T: DeserializeOwned>(file: &Path) -> io::Result<Option<T>> {
    let text = match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|error| in_file(file, error))?,
    };
    let record: serde_json::Value = serde_json::from_slice(&text).map_err(|error| in_file(file, error))?;
    if record["version"] != RECORD_VERSION {
        return Err(in_file(file, "it was written by a newer version of Corten"));
    }
    serde_json::from_value(record).map(Some).map_err(|error| in_file(file, error))
}

/// Writes a JSON file atomically and durably.
pub(super) fn write_record(file: &Path, record: &impl Serialize) -> io::Result<()> {
    let write = || {
        fs::create_dir_all(file.parent().unwrap_or(file))?;
        linux::file::replace_state(file, &serde_json::to_vec(record)?, 0o644)
    };
    write().map_err(|error: io::Error| in_file(file, error))
}

impl Locations {
    /// The folder of the records, in the data directory.
    pub const RECORDS: &str = "corten.state/volumes";

    pub fn new(data_dir: &Path) -> Locations {
        Locations { data_dir: data_dir.to_owned(), records: data_dir.join(Self::RECORDS) }
    }

    /// The volumes whose records were moved from the data directory into `folder`.
    pub fn with_records_in(self, folder: &Path) -> Locations {
        Locations { records: folder.join(Self::RECORDS), ..self }
    }

    /// The volumes of the data directory whose kubelet has this root directory: `D/kubelet`, or upstream's path
    /// as a link to it.
    pub fn of_kubelet(root: &Path) -> Locations {
        let target =
            Some(root).filter(|root| *root == "/var/lib/kubelet").and_then(|root| root.read_link().ok());
        let root = &target.map_or_else(|| root.to_owned(), |target| root.with_file_name(target));
        Locations::new(root.parent().unwrap_or(root))
    }

    /// A volume in this directory is found without a record.
    pub fn default_directory(&self) -> PathBuf {
        self.data_dir.join("volumes")
    }

    fn record_file(&self, name: &str) -> io::Result<PathBuf> {
        directory::within(&self.records, &format!("{name}.json"))
    }

    fn record(&self, name: &str) -> io::Result<Option<Record>> {
        read_record(&self.record_file(name)?)
    }

    fn save(&self, name: &str, record: &Record) -> io::Result<()> {
        write_record(&self.record_file(name)?, record)
    }

    fn forget(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.record_file(name)?) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn recorded_names(&self) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(&self.records) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        let name = |entry: &fs::DirEntry| Some(entry.file_name().to_str()?.strip_suffix(".json")?.to_owned());
        Ok(entries.iter().filter_map(name).collect())
    }

    fn is_owner(&self, record: &Record) -> bool {
        record.directory.is_relative() || is_same_file(&record.owner, &self.data_dir)
    }

    /// Whether the record is in a copy of the data directory. After a move, the old path has no such record.
    fn is_copy(&self, name: &str, record: &Record) -> bool {
        let original_has_it = || Locations::new(&record.owner).record_file(name).is_ok_and(|f| f.exists());
        !self.is_owner(record) && (record.is_copy || original_has_it())
    }

    /// Finds a volume, whose PersistentVolume has the path `named`.
    pub fn locate(&self, name: &str, named: &Path) -> io::Result<Location> {
        let default = directory::within(&self.default_directory(), name)?;
        let is_in_default = default.symlink_metadata().is_ok();
        if let Some(record) = self.record(name)? {
            if !self.is_copy(name, &record) {
                return Ok(Location::Own(self.data_dir.join(record.directory)));
            }
            if !is_in_default {
                return Ok(Location::Foreign(record.owner));
            }
        }
        let origin = named.parent().filter(|parent| parent.ends_with("volumes")).and_then(Path::parent);
        let other = origin.filter(|dir| dir.join("kubelet").is_dir() && !is_same_file(dir, &self.data_dir));
        Ok(match other {
            // If `D/volumes` is a link to another disk, a copy has the link and not the data.
            Some(other) if !is_in_default || is_same_file(&default, named) => Location::Foreign(other.into()),
            _ if is_in_default => Location::Own(self.default_directory()),
            _ => Location::Unrecorded,
        })
    }

    /// Creates a directory for volumes.
    ///
    /// # Errors
    /// Also if the disk that it was on is not mounted.
    pub fn prepare(&self, directory: &Path) -> io::Result<()> {
        Disks::of(&self.data_dir)?.prepare(directory)
    }

    /// Records the disks of the existing volumes, which an earlier release may have created. Blocks on a share
    /// that does not respond.
    pub fn record_disks(&self) -> io::Result<()> {
        let mut directories = ordered::btree_set([self.default_directory()]);
        directories
            .extend(self.recorded()?.iter().filter_map(|(volume, _)| Some(volume.parent()?.to_owned())));
        Disks::of(&self.data_dir)?.record_used(directories)
    }

    /// Creates a volume in `requested`, unless an earlier attempt has put it elsewhere. Returns the directory
    /// that holds it.
    pub fn create(&self, name: &str, requested: &Path) -> io::Result<PathBuf> {
        let path = directory::within(requested, name)?;
        if let Location::Own(directory) = self.locate(name, Path::new(""))? {
            self.prepare(&directory)?;
            return directory::make(&directory, name).map(|()| directory);
        }
        self.prepare(requested)?;
        if requested != self.default_directory() {
            // A copy of this cluster has claims with the same UIDs.
            if path.symlink_metadata().is_ok() {
                return Err(in_file(&path, "it exists, and this cluster did not create it"));
            }
            let directory = requested.strip_prefix(&self.data_dir).unwrap_or(requested).to_owned();
            let owner = self.data_dir.clone();
            self.save(name, &Record { version: RECORD_VERSION, directory, owner, is_copy: false })?;
        }
        directory::make(requested, name).inspect_err(|_| self.abandon(name, requested))?;
        Ok(requested.to_owned())
    }

    /// Undoes [`Locations::create`] for a volume that got no PersistentVolume, unless there is data in it.
    pub fn abandon(&self, name: &str, directory: &Path) {
        directory::abandon(directory, name);
        if directory.join(name).symlink_metadata().is_err() {
            // A leftover record without a directory is harmless.
            let _ = self.forget(name);
        }
    }

    /// Removes a volume with its data if this node owns it, and returns its location. Blocks until all files
    /// are removed.
    pub fn remove(&self, name: &str, named: &Path) -> io::Result<Location> {
        let location = self.locate(name, named)?;
        // Otherwise its data would stay on the missing disk, with nothing that points to it.
        let parent =
            if let Location::Own(directory) = &location { directory } else { &self.default_directory() };
        if matches!(location, Location::Own(_)) || named.starts_with(parent) {
            Disks::of(&self.data_dir)?.check(parent)?;
        }
        if let Location::Own(directory) = &location {
            directory::remove(directory, name)?;
        }
        self.forget(name).map(|()| location)
    }

    /// Updates the records after the data directory has been moved or copied.
    pub fn adopt(&self) -> io::Result<()> {
        for name in self.recorded_names()? {
            let Some(record) = self.record(&name)? else { continue };
            if !self.is_copy(&name, &record) {
                if record.owner != self.data_dir {
                    self.save(&name, &Record { owner: self.data_dir.clone(), ..record })?;
                }
            } else if !record.is_copy {
                self.save(&name, &Record { is_copy: true, ..record })?;
            }
        }
        Ok(())
    }

    /// The volumes outside `D/volumes` that exist, each with whether this node may remove it. It may not if the
    /// volume was last used from another data directory: a backup that was never started is indistinguishable
    /// from a moved directory.
    pub fn recorded(&self) -> io::Result<Vec<(PathBuf, bool)>> {
        let mut volumes = Vec::new();
        for name in self.recorded_names()? {
            let Some(record) = self.record(&name)? else { continue };
            let path = directory::within(&self.data_dir.join(&record.directory), &name)?;
            if path.exists() {
                volumes.push((path, self.is_owner(&record)));
            }
        }
        volumes.stable_sort();
        Ok(volumes)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::Location::{Foreign, Own, Unrecorded};
    use super::*;

    /// The data directory `old` with the volume `in`, and the volume `out` on `disk`.
    fn cluster(root: &Path) -> [PathBuf; 3] {
        let [old, new, disk] = ["old", "new", "disk"].map(|name| root.join(name));
        fs::create_dir_all(old.join("kubelet")).expect("the kubelet's directory");
        for (name, directory) in [("in", old.join("volumes")), ("out", disk.clone())] {
            assert_eq!(Locations::new(&old).create(name, &directory).expect("create"), directory);
            fs::write(directory.join(name).join("data"), "").expect("data");
        }
        [old, new, disk]
    }

    fn copy(from: &Path, to: &Path) {
        let copied = std::process::Command::new("cp").arg("-a").args([from, to]).status();
        assert!(copied.expect("cp").success());
    }

    fn remove(data_dir: &Path, named: &Path) -> Location {
        let name = named.file_name().and_then(|name| name.to_str()).expect("a name");
        Locations::new(data_dir).remove(name, named).expect("remove")
    }

    #[test]
    fn a_moved_data_directory_keeps_its_volumes() {
        for at_old_path in ["nothing", "a link", "a new cluster"] {
            let root = tempfile::tempdir().expect("tempdir");
            let [old, new, disk] = cluster(root.path());
            Locations::new(&old).create("beside", &old.join("storage")).expect("create");
            fs::rename(&old, &new).expect("move");
            match at_old_path {
                "a link" => symlink(&new, &old).expect("link"),
                "a new cluster" => fs::create_dir_all(old.join("kubelet")).expect("cluster"),
                _ => {}
            }
            for (name, before, now) in [
                ("in", old.join("volumes"), new.join("volumes")),
                ("beside", old.join("storage"), new.join("storage")),
                ("out", disk.clone(), disk.clone()),
            ] {
                assert_eq!(remove(&new, &before.join(name)), Own(now.clone()), "{at_old_path}");
                assert!(!now.join(name).exists(), "{name} {at_old_path}");
            }
            assert_eq!(Locations::new(&new).recorded_names().expect("records"), [""; 0]);
        }
    }

    #[test]
    fn a_copy_leaves_the_originals_volumes_alone() {
        let root = tempfile::tempdir().expect("tempdir");
        let [old, new, disk] = cluster(root.path());
        copy(&old, &new);
        let (copied, inside, outside) = (Locations::new(&new), old.join("volumes/in"), disk.join("out"));
        assert_eq!(remove(&new, &inside), Own(new.join("volumes")));
        assert_eq!(remove(&new, &inside), Foreign(old.clone()), "without data of its own");
        fs::remove_dir(new.join("volumes")).expect("empty");
        symlink(old.join("volumes"), new.join("volumes")).expect("link");
        assert_eq!(remove(&new, &inside), Foreign(old.clone()), "on a shared disk");
        assert!(copied.create("out", &disk).is_err());
        assert_eq!(copied.recorded().expect("records"), [(outside.clone(), false)]);
        assert!(inside.join("data").exists());

        copied.adopt().expect("adopt");
        fs::rename(&old, root.path().join("third")).expect("move");
        assert_eq!(remove(&new, &outside), Foreign(old), "also after the original has moved");
        assert!(outside.join("data").exists());
    }

    #[test]
    fn only_what_this_cluster_created_is_its_own() {
        let root = tempfile::tempdir().expect("tempdir");
        let [old, new, disk] = cluster(root.path());
        let earlier = root.path().join("earlier");
        Locations::new(&old).create("first", &earlier).expect("create");
        assert_eq!(Locations::new(&old).create("first", &disk).expect("a retry"), earlier);
        fs::create_dir(disk.join("pvc-other")).expect("another cluster's");
        assert_eq!(remove(&old, &disk.join("pvc-other")), Unrecorded);
        fs::rename(&old, &new).expect("move");
        let moved = Locations::new(&new);
        let volumes = |is_own| [(disk.join("out"), is_own), (earlier.join("first"), is_own)];
        assert_eq!(moved.recorded().expect("records"), volumes(false), "it may be a backup");
        moved.adopt().expect("adopt");
        assert_eq!(moved.recorded().expect("records"), volumes(true));
    }

    #[test]
    fn records_of_version_1_are_read_and_later_ones_refused() {
        let root = tempfile::tempdir().expect("tempdir");
        let (locations, records) = (Locations::new(root.path()), root.path().join("corten.state/volumes"));
        fs::create_dir_all(&records).expect("records");
        let locate = |record: &str| {
            fs::write(records.join("v.json"), record).expect("record");
            locations.locate("v", Path::new("/data/v")).ok()
        };
        assert_eq!(locate(r#"{"version":1,"directory":"/data","owner":"/gone"}"#), Some(Own("/data".into())));
        let copied = r#"{"version":1,"directory":"/data","owner":"/gone","isCopy":true}"#;
        assert_eq!(locate(copied), Some(Foreign("/gone".into())));
        assert_eq!(locate(r#"{"version":2,"directory":"/data","owner":"/gone"}"#), None);
    }
}
