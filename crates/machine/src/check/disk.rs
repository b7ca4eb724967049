//! Checks the file system of the data directory.

use std::path::Path;

use linux::mount::Usage;
use nix::sys::statvfs::{FsFlags, statvfs};
use settings::Directory;

use super::Finding;

const MIB: u64 = 1 << 20;

pub fn examine(directory: &Directory) -> Vec<Finding> {
    // Before the first start, the file system that it will be created on.
    let observed = directory
        .root
        .ancestors()
        .find_map(|path| Some((path, linux::mount::usage(path).ok()?, statvfs(path).ok()?)));
    match observed {
        Some((path, _, _)) if !path.is_dir() => {
            vec![Finding::error(
                "disk",
                format!("{} is not a directory", path.display()),
                "choose another --data-dir",
            )]
        }
        Some((path, usage, status)) => findings(path, usage, status.flags()),
        None => vec![Finding::skipped("disk", format!("{} cannot be examined", directory.root.display()))],
    }
}

/// The error thresholds are the default eviction thresholds of `up`.
fn findings(path: &Path, usage: Usage, flags: FsFlags) -> Vec<Finding> {
    let (path, free) = (path.display(), usage.available / MIB);
    let setting = if crate::test_node::is_test_node() { "CORTEN_CLUSTER_HOME" } else { "--data-dir" };
    let mut findings = Vec::new();
    if flags.contains(FsFlags::ST_RDONLY) {
        let remedy = format!(
            "remount it read-write (`dmesg` shows whether it has errors), or choose another {setting}"
        );
        return vec![Finding::error("disk", format!("{path} is on a read-only file system"), remedy)];
    }
    let more_space = format!("free some space, or choose a {setting} on a larger disk");
    if usage.available < (500 * MIB).min(usage.capacity / 10) {
        let message = format!("only {free} MiB are free at {path}, so the node takes no new pods");
        findings.push(Finding::error("disk space", message, more_space));
    } else if usage.capacity > 0 && usage.available < 1024 * MIB {
        let message = format!("only {free} MiB are free at {path}, which a few images fill");
        findings.push(Finding::warning("disk space", message, more_space));
    }
    // btrfs and others report no inodes at all.
    if usage.inodes_free < (usage.inodes / 20).min(10_000) {
        let message = format!("only {} are free at {path}, so the node takes no new pods", usage.inodes_free);
        findings.push(Finding::error(
            "inodes",
            message,
            format!("delete files, or choose a {setting} on another disk"),
        ));
    }
    if flags.contains(FsFlags::ST_NOEXEC) {
        let message =
            format!("{path} is mounted noexec, so programs in volumes, and perhaps in images, cannot run");
        findings.push(Finding::warning(
            "disk",
            message,
            format!("remount it with the option exec, or choose another {setting}"),
        ));
    }
    if findings.is_empty() {
        findings.push(Finding::ok("disk", format!("{} GiB free at {path}", free / 1024)));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::assert_findings;

    #[test]
    fn space_inodes_and_mount_options() {
        let none = FsFlags::empty();
        for (free, inodes, inodes_free, flags, expect) in [
            (5000, 1_000_000, 10_000, none, "ok: disk: 4 GiB free at /d"),
            (5000, 0, 0, none, "ok: disk"),
            (900, 0, 0, none, "warning: disk space: only 900 MiB"),
            (499, 0, 0, none, "error: disk space: only 499 MiB"),
            (5000, 1_000_000, 9_999, none, "error: inodes: only 9999"),
            (0, 0, 0, FsFlags::ST_RDONLY, "error: disk: /d is on a read-only"),
            (5000, 0, 0, FsFlags::ST_NOEXEC, "warning: disk: /d is mounted noexec"),
        ] {
            let usage =
                Usage { capacity: 100_000 * MIB, available: free * MIB, used: 0, inodes, inodes_free };
            assert_findings(&findings(Path::new("/d"), usage, flags), &[expect]);
        }
    }
}
