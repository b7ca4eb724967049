//! Remembers which folders of manifests are mount points. While its disk or share is not mounted, such a folder
//! is empty, which must not count as the removal of its files.

use std::collections::BTreeSet;
use std::path::Path;

use ordered::CollectOrdered;

use super::folder::{self, Entries, Entry};

/// Paths within the folder, as in [`Entries`].
pub type Mounts = BTreeSet<String>;

/// Adds an [`Entry::Unmounted`] for each of the `known` mounts that is missing, and returns the mounts to
/// remember. Call it after the scan that gave `entries`. Blocks on a share that does not respond.
pub fn mark_missing(
    root: &Path,
    known: &Mounts,
    entries: &mut Entries,
    is_mount: impl Fn(&Path) -> bool,
) -> Mounts {
    let files = entries.iter().filter(|(_, entry)| matches!(entry, Entry::Objects { .. }));
    let in_use: Mounts = files
        .flat_map(|(file, _)| Path::new(file).ancestors().skip(1))
        .map(|folder| folder.to_string_lossy().into_owned())
        .collect_set();
    let mut mounts: Mounts = in_use.iter().filter(|name| is_mount(&root.join(name))).cloned().collect_set();
    for name in known.difference(&in_use) {
        let path = root.join(name);
        // The user has removed the mount point itself.
        if !name.is_empty() && path.symlink_metadata().is_err() {
            continue;
        }
        mounts.insert(name.clone());
        // It may have been mounted since the scan.
        let was_missed =
            || folder::has_files(&path) && !entries.keys().any(|it| Path::new(it).starts_with(name));
        if !is_mount(&path) || was_missed() {
            entries.entry(name.clone()).or_insert(Entry::Unmounted);
        }
    }
    mounts
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_empty_mount_point_is_not_a_folder_whose_files_were_removed() {
        for name in ["", "shop"] {
            let temporary = tempfile::tempdir().unwrap();
            let (root, disk) = (temporary.path(), temporary.path().join(name));
            let file = disk.join("a.yaml");
            let write = || fs::write(&file, "{apiVersion: v1, kind: Service, metadata: {name: a}}").unwrap();
            let mut known = Mounts::new();
            let mut is_missing = |is_mounted: bool| {
                let mut entries = folder::scan(root, &mut |_| ());
                known = mark_missing(root, &known, &mut entries, |path| is_mounted && path == disk);
                matches!(entries.get(name), Some(Entry::Unmounted))
            };
            fs::create_dir_all(&disk).unwrap();
            write();
            assert!(!is_missing(true));
            fs::remove_file(&file).unwrap();
            assert!(is_missing(false) && is_missing(false));
            assert!(!is_missing(true), "the file was removed from the disk");
            write();
            assert!(!is_missing(false), "the files were moved off the disk");
            fs::remove_file(&file).unwrap();
            assert!(!is_missing(false), "the disk is forgotten");
        }
    }
}
