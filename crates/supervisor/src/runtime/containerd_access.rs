//! Lets the root of a pod's user namespace reach its bundle below `D/containerd`. On the machine it is an
//! unprivileged user, and runc opens the container's root by its path.
//!
//! **Invariant.** Everything but the way to the bundles is closed before the directory is opened.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// Each bundle in it is open only to its own pod's IDs.
const BUNDLES: &str = "io.containerd.runtime.v2.task";

/// Does nothing for containerd 1, which has no user namespaces.
pub fn open_for_user_namespaces(directory: &Path, containerd_version: &str) -> io::Result<()> {
    if containerd_version.trim_start_matches('v').starts_with("1.") {
        return Ok(());
    }
    let state = directory.join("state");
    // containerd 2.0 would create it open to all, with the pods' `/dev/shm` in it.
    fs::create_dir_all(state.join("io.containerd.grpc.v1.cri"))?;
    for (folder, passage) in [(state.as_path(), BUNDLES), (directory, "state")] {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            // It may be a dangling link, or a temporary file that is gone by now.
            let Ok(metadata) = entry.path().metadata() else { continue };
            if entry.file_name() != passage && (metadata.is_dir() || metadata.is_file()) {
                fs::set_permissions(
                    entry.path(),
                    Permissions::from_mode(metadata.permissions().mode() & 0o700),
                )?;
            }
        }
        fs::set_permissions(folder, Permissions::from_mode(0o711))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_way_to_the_bundles_is_open() {
        let directory = tempfile::tempdir().unwrap();
        let bundles = format!("state/{BUNDLES}");
        let paths = ["", "state", &bundles, "root", "state/runtimes"].map(|name| directory.path().join(name));
        for (path, mode) in paths.iter().zip([0o700, 0o755, 0o711, 0o755, 0o755]) {
            fs::create_dir_all(path).unwrap();
            fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        }
        let modes = || paths.each_ref().map(|path| path.metadata().unwrap().permissions().mode() & 0o777);
        open_for_user_namespaces(directory.path(), "v1.7.24").unwrap();
        assert_eq!(modes()[0], 0o700);
        open_for_user_namespaces(directory.path(), "2.1.9+unknown").unwrap();
        assert_eq!(modes(), [0o711, 0o711, 0o711, 0o700, 0o700]);
    }
}
