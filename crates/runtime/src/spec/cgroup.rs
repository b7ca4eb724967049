//! A container's cgroup: its name under each driver, and its limits.

use cri::v1::LinuxContainerResources;
use ordered::CollectOrdered;
use serde_json::{Value, json};

use crate::error::{Error, Result};
use crate::host::Host;

/// Monitoring tools find containers by this prefix.
const SCOPE_PREFIX: &str = "cri-containerd";

#[derive(Debug, Clone, Default, PartialEq)]
pub struct CgroupName {
    /// As the OCI runtime takes it.
    pub oci_path: String,
    /// Below the root of the hierarchy.
    pub path: String,
}

impl CgroupName {
    pub fn new(parent: &str, id: &str, systemd: bool) -> CgroupName {
        let path = parent_path(parent, systemd);
        if !systemd {
            let path = format!("{path}/{id}");
            return CgroupName { oci_path: path.clone(), path };
        }
        let oci_path = format!("{}:{SCOPE_PREFIX}:{id}", slice(parent));
        CgroupName { oci_path, path: format!("{path}/{SCOPE_PREFIX}-{id}.scope") }
    }
}

fn slice(parent: &str) -> &str {
    parent.rsplit('/').find(|name| !name.is_empty()).unwrap_or("system.slice")
}

/// The path of a pod's cgroup. The name of a slice says where it is: `a-b.slice` is in `a.slice`.
pub fn parent_path(parent: &str, systemd: bool) -> String {
    if !systemd {
        let parent = if parent.is_empty() { "corten" } else { parent };
        return parent.split('/').filter(|name| !name.is_empty()).flat_map(|name| ["/", name]).collect();
    }
    let name = slice(parent).trim_end_matches(".slice");
    let ends = name.match_indices('-').map(|(index, _)| index).chain([name.len()]);
    ends.filter(|_| name != "-").map(|end| format!("/{}.slice", &name[..end])).collect()
}

pub fn check_parent(parent: &str, systemd: bool) -> Result<()> {
    if parent.split('/').any(|name| name == "..") {
        return Err(Error::invalid(format!("the cgroup parent {parent:?} contains \"..\"")));
    }
    if systemd && !slice(parent).ends_with(".slice") {
        let message =
            format!("the cgroup parent {parent:?} is not a slice, but the cgroup driver is systemd");
        return Err(Error::invalid(message));
    }
    Ok(())
}

/// The OCI form of the limits. Zero means "not set".
pub fn resources(limits: &LinuxContainerResources, host: &Host) -> Value {
    let swap = match limits.memory_swap_limit_in_bytes {
        _ if !host.can_limit_swap => 0,
        0 => limits.memory_limit_in_bytes,
        swap => swap,
    };
    let mut out = json!({});
    for (group, name, value) in [
        ("cpu", "period", limits.cpu_period),
        ("cpu", "quota", limits.cpu_quota),
        ("cpu", "shares", limits.cpu_shares),
        ("memory", "limit", limits.memory_limit_in_bytes),
        ("memory", "swap", swap),
    ] {
        if value != 0 {
            out[group][name] = value.into();
        }
    }
    for (name, value) in [("cpus", &limits.cpuset_cpus), ("mems", &limits.cpuset_mems)] {
        if !value.is_empty() {
            out["cpu"][name] = value.as_str().into();
        }
    }
    // The kubelet sends a limit for each page size, whether or not the controller exists.
    if host.has_hugetlb && !limits.hugepage_limits.is_empty() {
        let pages = limits.hugepage_limits.iter();
        out["hugepageLimits"] =
            pages.map(|page| json!({"pageSize": page.page_size, "limit": page.limit})).collect();
    }
    if !limits.unified.is_empty() {
        out["unified"] = json!(limits.unified);
    }
    out
}

/// Applies the fields that `update` sets. The OOM score of a running process is not changed.
pub fn merge(old: &LinuxContainerResources, update: LinuxContainerResources) -> LinuxContainerResources {
    fn pick<T: Default + PartialEq + Clone>(new: T, old: &T) -> T {
        if new == T::default() { old.clone() } else { new }
    }
    // Without swap the limit of memory and swap follows that of memory.
    let keeps_swap = update.memory_limit_in_bytes == 0;
    let old_swap = if keeps_swap { old.memory_swap_limit_in_bytes } else { 0 };
    LinuxContainerResources {
        cpu_period: pick(update.cpu_period, &old.cpu_period),
        cpu_quota: pick(update.cpu_quota, &old.cpu_quota),
        cpu_shares: pick(update.cpu_shares, &old.cpu_shares),
        memory_limit_in_bytes: pick(update.memory_limit_in_bytes, &old.memory_limit_in_bytes),
        memory_swap_limit_in_bytes: pick(update.memory_swap_limit_in_bytes, &old_swap),
        oom_score_adj: old.oom_score_adj,
        cpuset_cpus: pick(update.cpuset_cpus, &old.cpuset_cpus),
        cpuset_mems: pick(update.cpuset_mems, &old.cpuset_mems),
        hugepage_limits: pick(update.hugepage_limits, &old.hugepage_limits),
        unified: old.unified.clone().into_iter().chain(update.unified).collect_map(),
    }
}
