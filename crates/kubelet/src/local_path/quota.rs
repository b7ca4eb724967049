//! Enforces the size of a volume with a project quota, where its file system has them. All functions block.
//!
//! Nothing is recorded: the project's ID is stored on the volume's directory. It is one of a few that follow from the
//! volume's name, so a pod that changes the ID cannot make the node act on the quota of another volume.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use linux::quota::{self, Quota};
use sha2::{Digest as _, Sha256};

/// Far above the IDs that administrators choose, and those of upstream's kubelet.
const FIRST_ID: u32 = 1 << 30;
/// A volume takes the first of its IDs that is not in use.
const IDS_PER_VOLUME: u32 = 16;

fn ids(name: &str) -> Range<u32> {
    let digest = Sha256::digest(name);
    let hash = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
    let first = FIRST_ID + hash % (FIRST_ID - IDS_PER_VOLUME);
    first..first + IDS_PER_VOLUME
}

/// Gives a project to an empty directory that is or will be the volume `name`. It has no limit yet, so any data can
/// be copied in; the provisioner sets the limit. Without a project, use beyond the size is only reported.
pub fn assign_project(directory: &Path, name: &str) {
    let assign = || {
        let file = File::open(directory)?;
        // It has its own already, or that of an administrator who limits all volumes together.
        if !quota::is_enforced(&file) || quota::project(&file)? != 0 {
            return Ok(());
        }
        for id in ids(name) {
            if quota::get(&file, id)? == Quota::default() {
                return quota::set_project(&file, id);
            }
        }
        Err(io::Error::other("all of its project IDs are in use"))
    };
    if let Err(error) = assign() {
        tracing::warn!("the size of {} cannot be enforced: {error}", directory.display());
    }
}

/// The project of one volume.
pub(super) struct Project {
    /// The volume's parent, which names the file system also once the volume is removed.
    parent: File,
    id: u32,
}

impl Project {
    /// `None` if the volume has none, or its file system does not enforce it.
    pub fn of(volume: &Path) -> Option<Project> {
        let parent = File::open(volume.parent()?).ok().filter(quota::is_enforced)?;
        // A link or a mount point leads to another file system.
        let device = |found: std::fs::Metadata| found.is_dir().then(|| found.dev());
        if device(volume.symlink_metadata().ok()?) != device(parent.metadata().ok()?) {
            return None;
        }
        let id = quota::project(&File::open(volume).ok()?).ok()?;
        ids(volume.file_name()?.to_str()?).contains(&id).then_some(Project { parent, id })
    }

    pub fn quota(&self) -> io::Result<Quota> {
        quota::get(&self.parent, self.id)
    }

    /// Limits the volume to `bytes`, if [`should_limit`] says so.
    pub fn limit(&self, bytes: u64) -> io::Result<()> {
        if should_limit(self.quota()?, bytes) {
            quota::set_limit(&self.parent, self.id, bytes)
        } else {
            Ok(())
        }
    }

    /// Frees the ID of a volume that has been removed.
    pub fn release(self) -> io::Result<()> {
        quota::set_limit(&self.parent, self.id, 0)
    }
}

/// A limit never falls, since the size may come from a stale cache. Data that was larger than its claim when it was
/// moved or restored here gets no limit until it fits: its pod could no longer write.
fn should_limit(quota: Quota, bytes: u64) -> bool {
    bytes > quota.limit_bytes && (quota.limit_bytes > 0 || quota.used_bytes <= bytes)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt as _;
    use std::process::Command;

    use super::super::{directory, usage};
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_limit_only_rises_and_begins_only_when_the_data_fits() {
        for (limit_bytes, used_bytes, bytes, expected) in [
            (0, 0, 5, true),
            (0, 5, 5, true),
            (0, 6, 5, false),
            (0, 0, 0, false),
            (4, 6, 5, true),
            (5, 0, 5, false),
            (6, 0, 5, false),
        ] {
            let quota = Quota { limit_bytes, used_bytes, inodes: 1 };
            assert_eq!(should_limit(quota, bytes), expected, "{quota:?} {bytes}");
        }
    }

    /// As a pod's user, since ext4 does not limit a process with `CAP_SYS_RESOURCE`.
    fn can_write(file: &Path, mebibytes: u64) -> bool {
        let mut dd = Command::new("dd");
        dd.args(["if=/dev/zero", "bs=1M", "conv=fsync", &format!("count={mebibytes}")]);
        dd.arg(format!("of={}", file.display())).uid(65534).output().expect("dd").status.success()
    }

    #[test]
    fn under_a_quota_a_size_is_enforced_expanded_and_released() {
        let Some(temporary) = super::super::tests::directory_with_quotas() else { return };
        let parent = temporary.path().to_owned();
        let [one, other] = ["pvc-1", "pvc-2"].map(|name| {
            directory::make(&parent, name).expect("make");
            parent.join(name)
        });
        let project = Project::of(&one).expect("a project");
        project.limit(8 * MIB).expect("limit");
        assert!(can_write(&one.join("a"), 6));
        assert!(!can_write(&one.join("b"), 6));
        assert!(can_write(&other.join("a"), 12), "each volume has a project of its own");

        project.limit(32 * MIB).expect("expand");
        assert!(can_write(&one.join("b"), 6));
        let found = usage::file_system(&one).expect("usage");
        assert_eq!((found.capacity / MIB, found.used / MIB), (32, 12));
        let larger = Project::of(&other).expect("a project");
        larger.limit(8 * MIB).expect("limit");
        assert!(can_write(&other.join("b"), 1), "data that does not fit gets no limit");

        // A full disk leaves nothing to a volume that is below its size.
        assert!(!can_write(&other.join("c"), 1 << 10));
        let found = usage::file_system(&one).expect("usage");
        assert!(found.used / MIB == 12 && found.available < 8 * MIB, "{found:?}");

        // A restore builds the new copy beside the old one.
        let copy = parent.join("copy");
        std::fs::create_dir(&copy).expect("a directory");
        assign_project(&copy, "pvc-1");
        assert_eq!(quota::project(&File::open(&copy).expect("open")).expect("project"), project.id + 1);
        quota::set_project(&File::open(&other).expect("open"), project.id).expect("set");
        assert!(Project::of(&other).is_none(), "the project of another volume is not its own");

        directory::remove(&parent, "pvc-1").expect("remove");
        assert_eq!(project.quota().expect("quota").limit_bytes, 0);
    }
}
