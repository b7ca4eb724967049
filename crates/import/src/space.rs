//! Whether the disks have space for an import.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use linux::mount::{self, Mount};

use crate::report::{Report, mebibytes};

/// With less, the node would evict its pods.
const RESERVE: u64 = 500 << 20;
/// On these, a copy may take no space.
const HAVE_REFLINKS: [&str; 4] = ["bcachefs", "btrfs", "xfs", "zfs"];

fn find_mount(path: &Path) -> Result<Mount> {
    let existing = path.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_else(|| "/".into());
    let above = mount::list_mounts()?.into_iter().filter(|mount| existing.starts_with(&mount.target));
    above.max_by_key(|mount| mount.target.as_os_str().len()).context("the root file system is not mounted")
}

/// The mount point above a path, which need not exist yet.
pub fn mount_of(path: &Path) -> Result<PathBuf> {
    Ok(find_mount(path)?.target)
}

/// Bytes by mount point.
#[derive(Default)]
pub struct Needs(BTreeMap<PathBuf, u64>);

impl Needs {
    pub fn add(&mut self, path: &Path, bytes: u64) -> Result<()> {
        *self.0.entry(mount_of(path)?).or_default() += bytes;
        Ok(())
    }

    pub fn add_copy(&mut self, from: &Path, to: &Path, bytes: u64) -> Result<()> {
        let target = find_mount(to)?;
        let may_share = HAVE_REFLINKS.contains(&target.fs_type.as_str()) && target.target == mount_of(from)?;
        self.add(to, if may_share { 0 } else { bytes })
    }

    pub fn check(self, report: &mut Report) -> Result<()> {
        for (point, bytes) in self.0 {
            let usage = mount::usage(&point)?;
            let needed = bytes + RESERVE.min(usage.capacity / 10);
            if needed > usage.available {
                report.refuse(format!(
                    "{} has {} free, and about {} are needed: free some space, give --move-volumes, or choose another \
                     disk with --data-dir or --default-local-storage-path",
                    point.display(),
                    mebibytes(usage.available),
                    mebibytes(needed)
                ));
            }
        }
        Ok(())
    }
}
