//! What a node keeps from its pods, by the size of the machine, and the protection of Corten's own pages.
//!
//! The amounts grow with the square root of the memory. A fixed amount would fill a small machine, and a share would
//! waste much of a large one. See docs/decisions/0058-small-machines.md.

use anyhow::{Context, Result};
use kubelet::config::{Signal, Threshold};
use linux::cgroup::{Cgroups, Version};
use settings::options::ContainerRuntime;
use settings::{Role, Settings};

use crate::service::{Manager, units};

const MIB: u64 = 1 << 20;
/// For containerd or another runtime's daemon, and its shims.
const OTHER_RUNTIME: u64 = 64 * MIB;

/// What runs beside the pods.
#[derive(Clone, Copy, Debug)]
struct Load {
    is_server: bool,
    has_other_runtime: bool,
}

impl Load {
    fn of(settings: &Settings) -> Load {
        let is_builtin = settings.own_runtime() == Some(ContainerRuntime::Builtin);
        Load {
            is_server: settings.role() != Role::Worker,
            has_other_runtime: settings.runs_pods() && !is_builtin,
        }
    }

    /// The memory for Corten's processes, with the code that they run: upstream's `kubeReserved`.
    fn own_memory(self, total: u64) -> u64 {
        let own =
            if self.is_server { scaled(total, 4).max(88 * MIB) } else { scaled(total, 2).max(48 * MIB) };
        (own + if self.has_other_runtime { OTHER_RUNTIME } else { 0 }).min(total / 2)
    }

    /// With the memory for the kernel and the system's services, with their code: upstream's `systemReserved`. Pods keep at least a
    /// quarter of what the eviction threshold leaves.
    fn reserved_memory(self, total: u64, threshold: u64) -> u64 {
        let system = scaled(total, 2).max(80 * MIB);
        whole_mib((system + self.own_memory(total)).min(total.saturating_sub(threshold) / 4 * 3))
    }

    /// For logs, and on a server for the store, its snapshots and the history.
    fn reserved_disk(self, capacity: u64, threshold: u64) -> u64 {
        let usual = if self.is_server { 1024 * MIB } else { 128 * MIB };
        whole_mib(usual.min(capacity.saturating_sub(threshold) / 10))
    }
}

/// `factor` times the square root, both in MiB.
fn scaled(total: u64, factor: u64) -> u64 {
    (total / MIB * factor * factor).isqrt() * MIB
}

fn whole_mib(bytes: u64) -> u64 {
    bytes / MIB * MIB
}

/// A node that was set up without these defaults may have pods that need all of its memory.
fn is_scaled(settings: &Settings) -> bool {
    settings.node.scale_reservations == Some(true)
}

fn threshold(total: u64) -> Threshold {
    Threshold::Amount(scaled(total, 2).min(whole_mib(total / 10)))
}

/// Sets the default of `memory.available`, before the user's settings are applied.
pub(crate) fn set_threshold(config: &mut kubelet::Config, settings: &Settings) {
    if is_scaled(settings)
        && let Ok(memory) = linux::sysinfo::memory()
    {
        config.eviction.hard.insert(Signal::Memory, threshold(memory.total));
    }
}

/// Reserves memory and disk space, each unless the user's settings reserve an amount of it.
pub(crate) fn reserve(config: &mut kubelet::Config, settings: &Settings) -> Result<()> {
    if !is_scaled(settings) {
        return Ok(());
    }
    // The kubelet's directory may not exist yet.
    let disk = config.root_dir.ancestors().find_map(|path| linux::mount::usage(path).ok());
    let capacities = [linux::sysinfo::memory()?.total, disk.map_or(0, |disk| disk.capacity)];
    reserve_for(config, Load::of(settings), capacities);
    Ok(())
}

fn reserve_for(config: &mut kubelet::Config, load: Load, [memory, disk]: [u64; 2]) {
    let threshold = |signal, capacity| config.eviction.hard.get(&signal).map_or(0, |it| it.of(capacity));
    let amounts = [
        ("memory", load.reserved_memory(memory, threshold(Signal::Memory, memory))),
        ("ephemeral-storage", load.reserved_disk(disk, threshold(Signal::NodeBytes, disk))),
    ];
    for (name, bytes) in amounts {
        config.reserved.entry(name.to_owned()).or_insert_with(|| format!("{}Mi", bytes / MIB));
    }
}

/// Keeps the kernel from reclaiming the service's memory up to its reservation. Otherwise the kernel would drop
/// Corten's code, and read it from the disk again and again, long before it kills a process. Only cgroup v2 can do this.
pub async fn protect_service(settings: &Settings) -> Result<()> {
    let Some(cgroups) = Cgroups::discover().ok().filter(|found| found.version() == Version::V2) else {
        return Ok(());
    };
    let own = std::fs::read_to_string("/proc/self/cgroup").context("reading /proc/self/cgroup")?;
    let own = own.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
    let is_systemd_service = units::supervising(std::process::id().cast_signed()).is_some();
    // The cgroup of a login session has other programs too.
    if !is_systemd_service && Manager::of_this_process().is_none() {
        return Ok(());
    }
    let amount = Load::of(settings).own_memory(linux::sysinfo::memory()?.total);
    let file = |group: &str| cgroups.directory("memory", group).map(|directory| directory.join("memory.min"));
    let read = |group: &str| {
        let text = std::fs::read_to_string(file(group).ok()?).ok()?;
        Some(text.trim().parse().unwrap_or(u64::MAX))
    };
    for (group, bytes) in protections(own, amount, read) {
        // systemd would overwrite the file at its next reload.
        if is_systemd_service && systemd::has_system_bus() {
            let unit = group.rsplit('/').next().unwrap_or(group);
            systemd::Manager::connect().await?.set_limits(unit, &[("MemoryMin", bytes)]).await?;
        } else {
            let file = file(group)?;
            std::fs::write(&file, bytes.to_string())
                .with_context(|| format!("writing {}", file.display()))?;
        }
    }
    Ok(())
}

/// The cgroups whose `memory.min` must be raised. A protection counts only as far as every parent has one. The
/// service keeps an amount that it has.
fn protections(own: &str, amount: u64, current: impl Fn(&str) -> Option<u64>) -> Vec<(&str, u64)> {
    let amount = current(own).filter(|bytes| *bytes > 0).unwrap_or(amount);
    let groups = own.match_indices('/').skip(1).map(|(end, _)| &own[..end]).chain([own]);
    groups
        .filter(|group| current(group).is_some_and(|bytes| bytes < amount))
        .map(|group| (group, amount))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: Load = Load { is_server: true, has_other_runtime: false };
    const WORKER: Load = Load { is_server: false, has_other_runtime: false };

    #[test]
    fn reservations_and_the_threshold_follow_the_machine() {
        // In MiB: the memory, the threshold, and the reservations of a server and a worker.
        for row in [
            [128, 12, 87, 87],
            [256, 25, 168, 128],
            [512, 45, 170, 128],
            [4096, 128, 384, 256],
            [16_384, 256, 768, 512],
            [262_144, 1024, 3072, 2048],
        ] {
            let total = row[0] * MIB;
            let threshold = threshold(total).of(total);
            let [server, worker] = [SERVER, WORKER].map(|load| load.reserved_memory(total, threshold));
            assert_eq!([total, threshold, server, worker].map(|bytes| bytes / MIB), row);
        }
        let with_containerd = Load { has_other_runtime: true, ..WORKER };
        assert_eq!(with_containerd.reserved_memory(4096 * MIB, 0), 320 * MIB);
    }

    #[test]
    fn the_users_settings_win() {
        let reserved = |given: &[(&str, &str)], threshold: u64| {
            let mut config = kubelet::Config::new("a");
            config.reserved.extend(given.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())));
            config.eviction.hard = [(Signal::Memory, Threshold::Amount(threshold * MIB))].into();
            reserve_for(&mut config, SERVER, [4096 * MIB, 4000 * MIB]);
            let [memory, disk] = ["memory", "ephemeral-storage"].map(|name| &config.reserved[name]);
            format!("{memory} {disk}")
        };
        assert_eq!(reserved(&[("cpu", "1")], 100), "384Mi 400Mi");
        assert_eq!(reserved(&[("memory", "0")], 100), "0 400Mi");
        assert_eq!(reserved(&[("ephemeral-storage", "1Gi")], 100), "384Mi 1Gi");
        // The kubelet refuses to reserve more than the threshold leaves.
        assert_eq!(reserved(&[], 4000), "72Mi 400Mi");
        assert_eq!(reserved(&[], 5000), "0Mi 400Mi");
    }

    #[test]
    fn parents_are_raised_and_nothing_is_lowered() {
        let (slice, service) = ("/system.slice", "/system.slice/corten.service");
        for (of_slice, of_service, expect) in [
            (Some(0), Some(0), vec![(slice, 64), (service, 64)]),
            (Some(100), Some(0), vec![(service, 64)]),
            (Some(0), Some(32), vec![(slice, 32)]),
            (Some(64), Some(64), vec![]),
            // Without the memory controller.
            (None, None, vec![]),
        ] {
            let current = |group: &str| if group == slice { of_slice } else { of_service };
            assert_eq!(protections(service, 64, current), expect);
        }
    }
}
