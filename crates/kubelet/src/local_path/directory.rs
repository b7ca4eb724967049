//! Creates and removes the directories of local-path volumes. Nothing outside their parent directory is ever
//! touched.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use super::quota::{Project, assign_project};

pub(super) fn within(directory: &Path, name: &str) -> io::Result<PathBuf> {
    let mut parts = Path::new(name).components();
    match (parts.next(), parts.next()) {
        (Some(Component::Normal(part)), None) if part == name => Ok(directory.join(name)),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{name:?} is not a valid directory name"),
        )),
    }
}

/// Creates the parent directory of volumes, accessible to root only. An existing directory keeps its mode.
pub fn make_parent(directory: &Path) -> io::Result<()> {
    if !directory.is_dir() {
        directory.parent().map_or(Ok(()), fs::create_dir_all)?;
        // Set the mode at creation, because a later call does not change it.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    Ok(())
}

/// Creates a volume's directory. It is writable by any user that a pod runs as, but only root can enter its
/// parent.
pub fn make(directory: &Path, name: &str) -> io::Result<()> {
    let path = within(directory, name)?;
    make_parent(directory)?;
    match fs::create_dir(&path) {
        // It was created before a restart, possibly without its mode.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        made => made?,
    }
    // Symlinks are not followed, and a non-empty directory keeps the mode that its user set.
    if fs::symlink_metadata(&path)?.is_dir() && fs::read_dir(&path)?.next().is_none() {
        fs::set_permissions(&path, fs::Permissions::from_mode(0o777))?;
        assign_project(&path, name);
    }
    Ok(())
}

/// Removes the directory of a volume whose provisioning failed, unless it has content.
pub fn abandon(directory: &Path, name: &str) {
    if let Ok(path) = within(directory, name) {
        let _ = fs::remove_dir(path);
    }
}

/// Removes a volume's directory recursively, and finishes a removal that a restart interrupted. The time
/// grows with the number of files, so call it on a blocking thread.
pub fn remove(directory: &Path, name: &str) -> io::Result<()> {
    let path = within(directory, name)?;
    let found = match fs::symlink_metadata(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    if !found.is_dir() {
        return Err(io::Error::new(
            io::ErrorKind::NotADirectory,
            format!("{} is not a directory", path.display()),
        ));
    }
    // Mounts below the directory are not the volume's data.
    if !linux::mount::mounts_below(&path).map_err(io::Error::other)?.is_empty() {
        return Err(io::Error::new(
            io::ErrorKind::ResourceBusy,
            format!("{} contains mount points", path.display()),
        ));
    }
    let project = Project::of(&path);
    crate::volumes::remove::tree(&path)?;
    project.map_or(Ok(()), Project::release)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_was_left_half_made_gets_its_mode() {
        let dir = tempfile::tempdir().expect("tempdir");
        let volumes = dir.path().join("data/volumes");
        let mode = |path: &Path| fs::metadata(path).expect("there").permissions().mode() & 0o777;
        make(&volumes, "new").expect("make");
        assert_eq!(mode(&volumes), 0o700);
        for name in ["half", "used", "used/data"] {
            fs::DirBuilder::new().mode(0o700).create(volumes.join(name)).expect("directory");
        }
        std::os::unix::fs::symlink(volumes.join("used/data"), volumes.join("link")).expect("link");
        for (name, expect) in [("half", 0o777), ("used", 0o700), ("link", 0o700)] {
            make(&volumes, name).expect("make");
            assert_eq!(mode(&volumes.join(name)), expect, "{name}");
        }
    }

    #[test]
    fn only_what_is_below() {
        let dir = tempfile::tempdir().expect("tempdir");
        let (volumes, outside) = (dir.path().join("volumes"), dir.path().join("outside"));
        fs::create_dir(&outside).expect("outside");
        fs::write(outside.join("file"), "").expect("file");
        make(&volumes, "pvc-1").expect("make");
        make(&volumes, "pvc-1").expect("make again");
        assert_eq!(fs::metadata(volumes.join("pvc-1")).expect("made").permissions().mode() & 0o777, 0o777);
        for name in ["", ".", "..", "../outside", "/etc", "a/b", "pvc-1/", "pvc-1/.."] {
            assert!(make(&volumes, name).is_err() && remove(&volumes, name).is_err(), "{name:?}");
        }
        // A symlink in the volume is removed, and its target is kept. A symlink in place of a volume is not a
        // volume.
        std::os::unix::fs::symlink(&outside, volumes.join("pvc-1/link")).expect("link");
        std::os::unix::fs::symlink(&outside, volumes.join("pvc-2")).expect("link");
        abandon(&volumes, "pvc-1");
        assert!(volumes.join("pvc-1").is_dir(), "it is not empty");
        remove(&volumes, "pvc-1").expect("remove");
        remove(&volumes, "pvc-1").expect("remove again");
        assert!(remove(&volumes, "pvc-2").is_err());
        assert!(!volumes.join("pvc-1").exists() && outside.join("file").exists());
    }
}
