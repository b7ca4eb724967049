//! The directories behind the volumes. Nothing outside the one that holds them is ever touched.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

pub(super) fn within(directory: &Path, name: &str) -> io::Result<PathBuf> {
    let mut parts = Path::new(name).components();
    match (parts.next(), parts.next()) {
        (Some(Component::Normal(part)), None) if part == name => Ok(directory.join(name)),
        _ => Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{name:?} is no name of a directory"))),
    }
}

/// Creates the directory that holds volumes, for root alone. One that exists keeps its mode.
pub fn make_parent(directory: &Path) -> io::Result<()> {
    if !directory.is_dir() {
        directory.parent().map_or(Ok(()), fs::create_dir_all)?;
        // In one step: a later call leaves it as it finds it.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    Ok(())
}

/// Makes the directory of a volume. Whoever a pod runs as may write there; only root comes past the directory above.
pub fn make(directory: &Path, name: &str) -> io::Result<()> {
    let path = within(directory, name)?;
    make_parent(directory)?;
    match fs::create_dir(&path) {
        // Made before a restart, which may have come before it had its mode.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        made => made?,
    }
    // No link is followed, and what is in use has the mode that its user wants.
    if fs::symlink_metadata(&path)?.is_dir() && fs::read_dir(&path)?.next().is_none() {
        fs::set_permissions(&path, fs::Permissions::from_mode(0o777))?;
    }
    Ok(())
}

/// Removes the directory of a volume that never came to be, unless there is something in it.
pub fn abandon(directory: &Path, name: &str) {
    if let Ok(path) = within(directory, name) {
        let _ = fs::remove_dir(path);
    }
}

/// Removes the directory of a volume with everything in it; what was begun before a restart is finished. Takes as long
/// as there are files, so it is to be called where that holds nobody up.
pub fn remove(directory: &Path, name: &str) -> io::Result<()> {
    let path = within(directory, name)?;
    let found = match fs::symlink_metadata(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    if !found.is_dir() {
        return Err(io::Error::new(
            io::ErrorKind::NotADirectory,
            format!("{} is no directory", path.display()),
        ));
    }
    // What is mounted there is not the volume's.
    if !linux::mount::mounts_below(&path).map_err(io::Error::other)?.is_empty() {
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, format!("{} holds mounts", path.display())));
    }
    crate::volumes::remove::tree(&path)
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
        // A link in the volume goes, and what it leads to stays; a link in a volume's place is none.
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
