//! Brings the directories of a node's volumes to where Corten keeps them.
//!
//! **Invariant.** Only a copy that an unfinished import has made is ever deleted.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kinds::volume_binding::PROVISIONED_BY;
use kubelet::local_path::{Locations, PROVISIONER, directory};
use settings::Directory;
use tree::Value;

use crate::journal::{Journal, Transfer};
use crate::objects::{annotation, full_name, items, name, text};

pub use machine::purge::FORMER_PATH;

/// The folder beside the volumes in which copies are assembled.
const DRAFTS: &str = ".incoming";

#[derive(Debug)]
pub struct Volume {
    name: String,
    /// `NAMESPACE/NAME`.
    pub claim: String,
    /// Whether a claim has its data on this node.
    pub is_bound: bool,
    pub from: PathBuf,
    /// The directory that takes it.
    pub parent: PathBuf,
}

/// The one node to which a PersistentVolume is tied.
pub fn node_of(volume: &Value) -> Option<&str> {
    let terms = &volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"];
    let mut all =
        items(terms).flat_map(|term| items(&term["matchExpressions"]).chain(items(&term["matchFields"])));
    let only = all.next().filter(|_| all.next().is_none())?;
    let names_node = ["kubernetes.io/hostname", "metadata.name"].contains(&text(&only["key"]));
    only["values"][0]
        .as_str()
        .filter(|_| names_node && only["operator"] == "In" && only["values"][1].is_null())
}

/// The field of a PersistentVolume's spec that has its path, if it has one.
pub fn source_of(volume: &Value) -> &'static str {
    if volume["spec"]["local"].is_null() { "hostPath" } else { "local" }
}

pub fn path_of(volume: &Value) -> &Path {
    text(&volume["spec"][source_of(volume)]["path"]).as_ref()
}

/// What is in `folder`, and belongs to none of the `volumes`.
pub fn leftovers(folder: &Path, volumes: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut left = Vec::new();
    for path in settings::data_dir::kept::entries(folder)? {
        if volumes.iter().any(|volume| path.starts_with(volume)) {
            continue;
        }
        // A class's `pathPattern` makes folders of volumes.
        match volumes.iter().any(|volume| volume.starts_with(&path)) {
            true => left.extend(leftovers(&path, volumes)?),
            false => left.push(path),
        }
    }
    Ok(left)
}

fn has_entries(path: &Path) -> bool {
    path.read_dir().is_ok_and(|mut all| all.next().is_some())
}

/// The space that the files at and below a path take. What cannot be read is left to the copy.
fn disk_usage(path: &Path) -> u64 {
    let (mut left, mut bytes) = (vec![path.to_owned()], 0);
    while let Some(folder) = left.pop() {
        for entry in folder.read_dir().into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else { continue };
            bytes += found.blocks() * 512 / if found.is_dir() { 1 } else { found.nlink().max(1) };
            left.extend(found.is_dir().then(|| entry.path()));
        }
    }
    bytes
}

/// What is left to do for a volume.
#[derive(Debug, PartialEq, Eq)]
pub enum Work {
    /// An earlier attempt has moved it, or it has always had its new path.
    Done,
    /// It has no directory, and no claim.
    Missing,
    /// With the bytes that it takes.
    Copy(u64),
    Move,
}

impl Volume {
    /// From an imported PersistentVolume. `parent_for` chooses its place from the directory that has it now.
    pub fn of(volume: &Value, node: &str, parent_for: impl Fn(&Path) -> PathBuf) -> Option<Volume> {
        let from = Path::new(annotation(volume, FORMER_PATH));
        let is_here = node_of(volume).is_none_or(|own| own == node);
        let old_parent = from.parent().filter(|_| from.is_absolute() && is_here)?;
        // Only the provisioner's own volumes are found by their names.
        let is_adopted = annotation(volume, PROVISIONED_BY) == PROVISIONER;
        Some(Volume {
            name: name(volume).to_owned(),
            claim: full_name(&tree::json!({"metadata": volume["spec"]["claimRef"].clone()})),
            is_bound: volume["status"]["phase"] == "Bound" && node_of(volume).is_some(),
            parent: if is_adopted { parent_for(old_parent) } else { path_of(volume).parent()?.to_owned() },
            from: from.canonicalize().unwrap_or_else(|_| from.to_owned()),
        })
    }

    pub fn path(&self) -> PathBuf {
        self.parent.join(&self.name)
    }

    /// # Errors
    /// If it cannot be brought over.
    pub fn work(&self, journal: &Journal, transfer: Transfer) -> Result<Work> {
        let (path, from, claim) = (self.path(), self.from.display(), &self.claim);
        let (earlier, has_source) = (journal.volumes.get(&path), self.from.is_dir());
        let is_in_place = has_source && path == self.from;
        if is_in_place || (earlier == Some(&Transfer::Move) && path.exists() && !has_source) {
            return Ok(Work::Done);
        }
        if earlier != Some(&Transfer::Copy) && has_entries(&path) {
            bail!(
                "the volume of {claim} has data in {} already: move that away, if {from} is the newer",
                path.display()
            );
        }
        if !has_source && (self.is_bound || has_entries(&path)) {
            bail!(
                "the volume of {claim} is missing: mount its disk, put its files into {from}, or create that directory"
            );
        }
        if !has_source {
            return Ok(Work::Missing);
        }
        if transfer == Transfer::Copy {
            return Ok(Work::Copy(disk_usage(&self.from)));
        }
        if crate::space::mount_of(&self.from)? != crate::space::mount_of(&self.parent)? {
            bail!(
                "the volume of {claim} cannot be moved to {}, which is on another mount: give \
                 --default-local-storage-path with a directory on the mount of {from} and outside k3s's data directory, \
                 or omit --move-volumes",
                self.parent.display()
            );
        }
        Ok(Work::Move)
    }

    pub fn transfer(&self, directory: &Directory, journal: &mut Journal, transfer: Transfer) -> Result<()> {
        let (locations, path, drafts) =
            (Locations::new(&directory.root), self.path(), self.parent.join(DRAFTS));
        locations.prepare(&self.parent)?;
        // The old cluster may have run since.
        if journal.volumes.get(&path) == Some(&Transfer::Copy) {
            directory::remove(&self.parent, &self.name)?;
        }
        directory::remove(&drafts, &self.name)?;
        directory::abandon(&self.parent, &self.name);
        journal.volumes.insert(path.clone(), transfer);
        journal.write(directory)?;
        let source = if transfer == Transfer::Move { self.from.clone() } else { self.copy_into(&drafts)? };
        // This records where it is. The source replaces the empty directory.
        locations.create(&self.name, &self.parent)?;
        linux::file::rename_durably(&source, &path)
            .with_context(|| format!("moving {}", source.display()))?;
        let _ = fs::remove_dir(drafts);
        Ok(())
    }

    fn copy_into(&self, drafts: &Path) -> Result<PathBuf> {
        let draft = drafts.join(&self.name);
        directory::make(drafts, &self.name)?;
        // After a failure, the old cluster may need the space.
        backup::copy_volume(&self.from, &draft)
            .inspect_err(|_| drop(directory::remove(drafts, &self.name)))?;
        Ok(draft)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt as _, PermissionsExt as _};

    use super::*;

    fn volume(root: &Path, parent: &str) -> (Directory, Volume) {
        let (directory, from) = (Directory::new(&root.join("d")).unwrap(), root.join("storage/pvc-1_a_b"));
        directory.create().unwrap();
        fs::create_dir_all(from.join("sub")).unwrap();
        fs::write(from.join("sub/file"), "first").unwrap();
        (
            directory,
            Volume {
                name: "pvc-1".into(),
                claim: "a/b".into(),
                is_bound: true,
                from,
                parent: root.join(parent),
            },
        )
    }

    #[test]
    fn a_copy_keeps_links_holes_and_modes_and_is_made_again() {
        for parent in ["d/volumes", "storage"] {
            let temporary = tempfile::tempdir().unwrap();
            let ((directory, volume), mut journal) = (volume(temporary.path(), parent), Journal::new("k3s"));
            fs::hard_link(volume.from.join("sub/file"), volume.from.join("twin")).unwrap();
            std::os::unix::fs::symlink("/etc", volume.from.join("link")).unwrap();
            fs::File::create(volume.from.join("sparse")).unwrap().write_all_at(b"end", 1 << 30).unwrap();
            fs::set_permissions(&volume.from, fs::Permissions::from_mode(0o2750)).unwrap();
            for content in ["second", "third"] {
                fs::write(volume.from.join("twin"), content).unwrap();
                assert!(matches!(volume.work(&journal, Transfer::Copy).unwrap(), Work::Copy(1..1_000_000)));
                volume.transfer(&directory, &mut journal, Transfer::Copy).unwrap();
                assert_eq!(fs::read_to_string(volume.path().join("sub/file")).unwrap(), content);
            }
            let found = |name: &str| volume.path().join(name).symlink_metadata().unwrap();
            assert_eq!((found("").mode() & 0o7777, found("twin").nlink()), (0o2750, 2));
            assert!(
                found("link").is_symlink()
                    && found("sparse").len() == (1 << 30) + 3
                    && found("sparse").blocks() < 1000
            );
            let location = Locations::new(&directory.root).locate("pvc-1", "".as_ref()).unwrap();
            assert_eq!(location, kubelet::local_path::Location::Own(volume.parent.clone()));
            // Without the journal, it may be anyone's.
            assert!(
                volume
                    .work(&Journal::new("k3s"), Transfer::Copy)
                    .unwrap_err()
                    .to_string()
                    .contains("has data")
            );
        }
    }

    #[test]
    fn a_moved_volume_is_never_replaced() {
        let temporary = tempfile::tempdir().unwrap();
        let ((directory, volume), mut journal) = (volume(temporary.path(), "d/volumes"), Journal::new("k3s"));
        assert_eq!(volume.work(&journal, Transfer::Move).unwrap(), Work::Move);
        volume.transfer(&directory, &mut journal, Transfer::Move).unwrap();
        assert!(!volume.from.exists() && volume.path().join("sub/file").exists());
        for transfer in [Transfer::Copy, Transfer::Move] {
            assert_eq!(volume.work(&journal, transfer).unwrap(), Work::Done);
        }
        // k3s has run, and has created an empty one.
        fs::create_dir(&volume.from).unwrap();
        assert!(volume.work(&journal, Transfer::Copy).unwrap_err().to_string().contains("has data"));
    }

    #[test]
    fn a_directory_without_a_volume_is_found_at_any_depth() {
        let root = tempfile::tempdir().unwrap();
        let [used, nested, lost, other] = ["a", "ns/b", "ns/c", "d"].map(|name| root.path().join(name));
        [&used, &nested, &lost, &other].iter().for_each(|path| fs::create_dir_all(path.join("sub")).unwrap());
        assert_eq!(leftovers(root.path(), &[used, nested]).unwrap(), [other, lost]);
    }

    #[test]
    fn a_volume_that_has_its_new_path_already_is_left_alone() {
        let temporary = tempfile::tempdir().unwrap();
        let volume = Volume { name: "pvc-1_a_b".into(), ..volume(temporary.path(), "storage").1 };
        assert_eq!(volume.work(&Journal::new("k3s"), Transfer::Copy).unwrap(), Work::Done);
    }
}
