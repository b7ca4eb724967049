//! Reads the env files that a container refers to (`fileKeyRef`), when the container starts.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use api::core::v1::Container;

use super::subpath;
use crate::pod::budget::{Budget, MAX_CONTAINER_BYTES};
use crate::pod::env_file::{EnvFile, EnvFiles};

/// Reads the files. `volumes` has the pod's volume paths by name. Errors reveal nothing about the node's file
/// system.
pub fn read(container: &Container, volumes: &BTreeMap<String, PathBuf>) -> Result<EnvFiles, String> {
    let (mut files, budget) = (EnvFiles::new(), Budget::of_container("the env files"));
    for named in container.env.iter().flatten().filter_map(|e| e.value_from.as_ref()?.file_key_ref.as_ref()) {
        let (volume, path) = (&named.volume_name, &named.path);
        let Entry::Vacant(place) = files.entry((volume.clone(), path.clone())) else { continue };
        let bytes = volumes.get(volume).and_then(|root| content(root, path).ok()).ok_or_else(|| {
            format!("couldn't parse env file: there is no regular file {path:?} within volume {volume:?}")
        })?;
        budget.spend(bytes.len())?;
        place.insert(EnvFile::parse(&String::from_utf8_lossy(&bytes)));
    }
    Ok(files)
}

/// A container wrote the file, so it may be a symlink to the node's files, a pipe, or huge.
fn content(volume: &Path, path: &str) -> io::Result<Vec<u8>> {
    let root = fs::canonicalize(volume)?;
    let held = subpath::resolve(&root, &root.join(path))?;
    if !held.meta.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut bytes = Vec::new();
    fs::File::open(&held.path)?.take(MAX_CONTAINER_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_plain_files_within_the_volume_are_read() {
        let dir = tempfile::tempdir().expect("tempdir");
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        fs::create_dir(&volume).expect("dir");
        for file in [&outside, &volume.join("plain")] {
            fs::write(file, "K='v'").expect("a file");
        }
        symlink("plain", volume.join("in")).expect("link");
        symlink(&outside, volume.join("out")).expect("link");
        nix::unistd::mkfifo(&volume.join("pipe"), nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        fs::File::create(volume.join("huge")).and_then(|file| file.set_len(1 << 32)).expect("a hole");
        let volumes = BTreeMap::from([("v".to_owned(), volume)]);
        let is_read = |path: &str| {
            let from = tree::json!({"fileKeyRef": {"volumeName": "v", "path": path, "key": "K"}});
            let container = tree::json!({"name": "c", "env": [{"name": "A", "valueFrom": from}]});
            read(&tree::from_value(container).expect("a container"), &volumes).is_ok()
        };
        assert!(is_read("plain") && is_read("in"));
        for path in ["out", "../outside", "/etc/passwd", "pipe", "huge", "absent", "."] {
            assert!(!is_read(path), "{path}");
        }
    }
}
