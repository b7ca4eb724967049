//! What this machine allows a container to have.

use std::path::Path;

use linux::cgroup::{Cgroups, Version};
use linux::own_ids::{self, IdRanges};

use crate::error::{Context as _, Result};

/// The IDs of a pod with a user namespace, which come after as many of the node's.
const IDS_PER_POD: u64 = 65536;

#[derive(Debug, Clone, Default)]
pub struct Host {
    pub boot_id: String,
    /// Those of this process, without `CAP_`.
    pub capabilities: Vec<&'static str>,
    /// Without CAP_SYS_RESOURCE, a score cannot go below our own.
    pub min_oom_score_adj: i64,
    pub is_cgroup_v2: bool,
    pub can_limit_swap: bool,
    pub has_hugetlb: bool,
    pub has_apparmor: bool,
    /// Linux 5.12, for recursively read-only and ID-mapped mounts.
    pub has_mount_setattr: bool,
    pub has_user_namespaces: bool,
    /// In a user namespace: the users and the groups that exist.
    pub own_ids: Option<(IdRanges, IdRanges)>,
}

impl Host {
    pub fn is_in_user_namespace(&self) -> bool {
        self.own_ids.is_some()
    }

    pub fn detect(cgroups: &Cgroups) -> Result<Host> {
        let probe = crate::files::resolve_in_root(Path::new("/"), Path::new("/"));
        probe.context("the built-in container runtime needs Linux 5.6 or later: openat2")?;
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default().trim().to_owned();
        let held = rustix::thread::capabilities(None).context("reading our capabilities")?.effective.bits();
        let names = crate::spec::CAPABILITIES.split(' ').enumerate();
        let capabilities: Vec<_> =
            names.filter(|(bit, _)| held >> bit & 1 == 1).map(|(_, name)| name).collect();
        let is_in_user_namespace = own_ids::is_in_user_namespace();
        let can_lower_score = capabilities.contains(&"SYS_RESOURCE") && !is_in_user_namespace;
        let own_score = read("/proc/self/oom_score_adj").parse().unwrap_or(0);
        let release = read("/proc/sys/kernel/osrelease");
        let kernel: Vec<u32> =
            release.split(['.', '-']).take(2).filter_map(|part| part.parse().ok()).collect();
        Ok(Host {
            boot_id: boot_id()?,
            capabilities,
            min_oom_score_adj: if can_lower_score { -1000 } else { own_score },
            is_cgroup_v2: cgroups.version() == Version::V2,
            can_limit_swap: cgroups.can_limit_swap(),
            has_hugetlb: cgroups.controllers()?.iter().any(|name| name == "hugetlb"),
            has_apparmor: read("/sys/module/apparmor/parameters/enabled") == "Y"
                && Path::new("/sys/kernel/security/apparmor").exists()
                && linux::program::find("apparmor_parser").is_some()
                // In a container, the profiles are the host's to manage.
                && std::env::var_os("container").is_none()
                // Root of a user namespace loads profiles only into an AppArmor namespace of its own, as LXD gives it.
                && (!is_in_user_namespace || read("/sys/kernel/security/apparmor/.ns_stacked") == "yes"),
            has_mount_setattr: kernel[..] >= [5, 12][..],
            has_user_namespaces: !matches!(&*read("/proc/sys/user/max_user_namespaces"), "" | "0")
                && own_ids::users().count() >= 2 * IDS_PER_POD,
            own_ids: is_in_user_namespace.then(|| (own_ids::users().clone(), own_ids::groups().clone())),
        })
    }
}

pub fn boot_id() -> Result<String> {
    Ok(linux::sysctl::read("kernel/random/boot_id")?)
}
