//! Finds out how a pod's containers use its volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use api::core::v1::{Container, Pod};
use ordered::CollectOrdered;

use crate::pod::spec;

/// Limits on the depth and number of directories for a pod's nested mounts, which are checked at each sync.
/// Mounts beyond the limits are left to the runtime, which reports an error.
const MAX_DEPTH: usize = 32;
const MAX_DIRECTORIES: usize = 4096;

/// The names of the volumes that containers use, as mounts and as devices. Other volumes are not set up.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct VolumeUsage {
    pub mounted: BTreeSet<String>,
    pub devices: BTreeSet<String>,
    /// For each volume, the paths in it at which other volumes are mounted. In a read-only volume the runtime
    /// cannot create these mount points.
    pub nested: BTreeMap<String, BTreeSet<PathBuf>>,
}

impl VolumeUsage {
    pub fn by(pod: &Pod) -> VolumeUsage {
        let ephemeral = spec::ephemeral_containers(pod);
        let all = spec::spec(pod).containers.iter().chain(spec::init_containers(pod)).chain(&ephemeral);
        let mut used = VolumeUsage::default();
        for container in all {
            used.mounted.extend(container.volume_mounts.iter().flatten().map(|mount| mount.name.clone()));
            used.devices.extend(container.volume_devices.iter().flatten().map(|device| device.name.clone()));
            used.note_nested(container);
        }
        let mut directories = 0;
        for within in used.nested.values_mut() {
            within.retain(|path| {
                let depth = path.iter().count();
                directories += depth;
                depth <= MAX_DEPTH && directories <= MAX_DIRECTORIES
            });
        }
        used
    }

    pub fn has(&self, name: &str) -> bool {
        self.mounted.contains(name) || self.devices.contains(name)
    }

    fn note_nested(&mut self, container: &Container) {
        let mounts = container.volume_mounts.iter().flatten();
        // In sorted order, a path is followed by the paths below it.
        let sorted: BTreeMap<PathBuf, &String> =
            mounts.map(|one| (clean(&one.mount_path), &one.name)).collect_map();
        let mut above: Vec<(&Path, &String)> = Vec::new();
        for (path, name) in &sorted {
            while let Some((outer, volume)) = above.last() {
                if let Ok(within) = path.strip_prefix(outer) {
                    self.nested.entry((*volume).clone()).or_default().insert(within.into());
                    break;
                }
                above.pop();
            }
            above.push((path, name));
        }
    }
}

/// Normalizes a path lexically to an absolute one.
fn clean(path: &str) -> PathBuf {
    go_compat::path::clean(&format!("/{path}")).into()
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn a_mount_needs_a_place_in_the_next_one_above() {
        let at = [
            ("c", "/v/x/y"),
            ("a", "/v/"),
            ("b", "v/./x"),
            ("d", "/v/x-1/z"),
            ("e", "/v/../../etc"),
            ("f", "/vv"),
            ("g", &*"/v".repeat(MAX_DEPTH + 2)),
        ];
        let mounts = at.map(|(name, path)| json!({"name": name, "mountPath": path}));
        let pod = json!({"spec": {"containers": [{"name": "c", "volumeMounts": mounts}]}});
        let used = VolumeUsage::by(&tree::from_value(pod).expect("a pod"));
        assert_eq!(json!(used.nested), json!({"a": ["x", "x-1/z"], "b": ["y"]}));
    }
}
