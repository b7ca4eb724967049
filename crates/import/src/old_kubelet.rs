//! The old kubelet's directory, which makes way for Corten's.

use std::path::{Path, PathBuf};

use anyhow::Result;
use settings::Directory;

use crate::draft::Draft;
use crate::host::KUBELET_DIR;

/// Where a kubelet and its drivers mount volumes.
const WITH_MOUNTS: [&str; 2] = ["pods", "plugins"];
/// What the user puts there.
const OF_USERS: [&str; 2] = ["config.json", "seccomp"];
const OF_DRIVERS: [&str; 4] = ["csi-plugins", "device-plugins", "plugins_registry", "pod-resources"];

/// Whether Corten's kubelet has this path too.
pub fn is_standard(path: &Path) -> bool {
    path.strip_prefix(KUBELET_DIR).is_ok_and(|rest| {
        let mut all = WITH_MOUNTS.iter().chain(&OF_USERS).chain(&OF_DRIVERS);
        rest.as_os_str().is_empty() || all.any(|name| rest.starts_with(name))
    })
}

/// Copies the user's files, and returns the directory. `None` if it is that of a cluster of Corten.
pub fn take_over(draft: &mut Draft) -> Result<Option<PathBuf>> {
    let root = PathBuf::from(draft.config.argument("kubelet-arg", "root-dir").unwrap_or(KUBELET_DIR));
    if root == Path::new(KUBELET_DIR) {
        draft.config.take_argument("kubelet-arg", "root-dir");
    }
    let above = root.canonicalize().ok().and_then(|real| Some(Directory { root: real.parent()?.to_owned() }));
    if above.is_some_and(|it| it.settings_path().exists()) {
        return Ok(None);
    }
    for name in OF_USERS.iter().filter(|name| root.join(name).exists()) {
        draft.files.copy(&root.join(name), &draft.directory.kubelet().join(name))?;
    }
    if !volume_mounts(&root)?.is_empty() {
        draft.report.step(format!("unmount the old pods' volumes in {}", root.display()));
    }
    Ok(Some(root))
}

/// They outlive their pods. Corten would mount a disk a second time, and deleting the old directory would delete the
/// files in them.
pub fn volume_mounts(root: &Path) -> Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for name in WITH_MOUNTS {
        all.extend(linux::mount::mounts_below(&root.join(name))?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::Content;

    #[test]
    fn profiles_and_credentials_come_along_unless_the_directory_is_cortens() {
        let temporary = tempfile::tempdir().unwrap();
        let (old, directory) =
            (temporary.path().join("kubelet"), Directory::new(&temporary.path().join("d")).unwrap());
        for name in ["seccomp/a.json", "config.json", "cpu_manager_state"] {
            Content::File("a".into(), 0o600).write(&old.join(name)).unwrap();
        }
        let mut draft = Draft::new(directory.clone()).unwrap();
        draft.config.add("kubelet-arg", format!("root-dir={}", old.display()));
        assert_eq!(take_over(&mut draft).unwrap(), Some(old));
        let expected = ["config.json", "seccomp/a.json"].map(|name| directory.kubelet().join(name));
        assert_eq!(Vec::from_iter(draft.files.list.keys().cloned()), expected);

        std::fs::write(temporary.path().join("cluster.json"), "").unwrap();
        assert_eq!(take_over(&mut draft).unwrap(), None);
        let paths = ["/var/lib/kubelet/", "/var/lib/kubelet/plugins/a", "/var/lib/kubelet/data", "/pods"];
        assert_eq!(paths.map(|path| is_standard(path.as_ref())), [true, true, false, false]);
    }
}
