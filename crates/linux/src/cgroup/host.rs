//! Detects the cgroup features of this machine, and sets up cgroups when running inside a container.

use std::io;

use nix::sys::statvfs::{FsFlags, statvfs};

use super::{Cgroups, UNIFIED, Version, enable_controllers, read, subdirectories, write};
use crate::{Error, Result};

/// The child cgroup for the processes of a container's root cgroup, as under k3s and kind.
const INIT_GROUP: &str = "init";
/// Processes may fork while they are moved.
const MOVE_ATTEMPTS: usize = 20;

impl Cgroups {
    /// The controllers that containers and their limits need, and this machine lacks.
    pub fn missing_controllers(&self) -> Result<Vec<&'static str>> {
        let needed: &[&'static str] = match self.version {
            Version::V1 => &["cpu", "cpuacct", "devices", "memory", "pids"],
            Version::V2 => &["cpu", "memory", "pids"],
        };
        let found = self.controllers()?;
        Ok(needed.iter().copied().filter(|name| !found.iter().any(|it| it == name)).collect())
    }

    /// Whether cgroups cannot be created, as in an unprivileged container.
    pub fn is_read_only(&self) -> bool {
        self.roots.values().any(|root| statvfs(root).is_ok_and(|it| it.flags().contains(FsFlags::ST_RDONLY)))
    }

    /// Whether the kernel accounts swap to cgroups, so that it can be limited.
    pub fn can_limit_swap(&self) -> bool {
        let Ok(root) = self.root("memory") else { return false };
        match self.version {
            Version::V1 => root.join("memory.memsw.limit_in_bytes").exists(),
            // The root has no limits.
            Version::V2 => subdirectories(root)
                .unwrap_or_default()
                .iter()
                .any(|dir| dir.join("memory.swap.max").exists()),
        }
    }

    /// Makes the root of a cgroup namespace usable. v2 delegates controllers only from cgroups without
    /// processes, so this moves the processes to a child cgroup and enables the controllers. Does nothing
    /// outside such a namespace.
    pub fn evacuate_namespace_root(&self) -> Result<()> {
        // With read-only cgroups no pod starts anyway, and the caller may have other work.
        if self.version == Version::V1 || self.is_read_only() {
            return Ok(());
        }
        let root = self.root(UNIFIED)?;
        // The machine's real root cgroup, which may keep its processes, has no such file.
        if !root.join("cgroup.type").exists() {
            return Ok(());
        }
        let init = root.join(INIT_GROUP);
        for _ in 0..MOVE_ATTEMPTS {
            let pids = read(&root.join("cgroup.procs"))?;
            if pids.trim().is_empty() {
                return enable_controllers(root);
            }
            std::fs::create_dir_all(&init)
                .map_err(|e| Error::new(format!("creating the cgroup {}", init.display()), e))?;
            // A process of another PID namespace is listed as 0, and writing 0 would move this process.
            for pid in pids.lines().filter(|pid| *pid != "0") {
                match write(&init.join("cgroup.procs"), pid) {
                    Err(error) if error.errno() != Some(nix::libc::ESRCH) => return Err(error),
                    _ => {}
                }
            }
        }
        let doing = format!("moving the processes of {} to {}", root.display(), init.display());
        Err(Error::new(doing, io::Error::other("some of them cannot be moved")))
    }
}
