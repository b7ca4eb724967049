//! The `systemd` cgroup driver. A cgroup is the path of a slice, and its last component is the unit's name.

use linux::cgroup::{Cgroups, Resources, Version, weight_of_shares};
use systemd::{Manager, SliceLimit};

use crate::pod::resources::DEFAULT_CPU_PERIOD;

const MICROSECONDS: u64 = 1_000_000;

fn unit(group: &str) -> &str {
    group.rsplit('/').next().unwrap_or(group)
}

pub async fn create(files: &Cgroups, group: &str, resources: &Resources) -> Result<(), String> {
    let resources = round_quota(resources);
    let started = async {
        let manager = Manager::connect().await?;
        // systemd would add missing parents by itself, but not as transient units: their limits would outlive
        // them.
        let parents = group.match_indices('/').skip(1).map(|(end, _)| &group[..end]);
        for parent in parents.filter(|parent| !files.exists(parent)).collect::<Vec<_>>() {
            manager.start_slice(unit(parent), &[]).await?;
        }
        manager.start_slice(unit(group), &limits(files.version(), &resources)).await
    };
    started.await.map_err(|e| e.to_string())?;
    // With cgroup v1 there are hierarchies that systemd does not manage.
    files.create(group, &resources).map_err(|e| e.chain())
}

pub async fn set(files: &Cgroups, group: &str, resources: &Resources) -> Result<(), String> {
    if !files.exists(group) {
        return Err(format!("the cgroup {group} does not exist"));
    }
    let resources = round_quota(resources);
    set_properties(group, &limits(files.version(), &resources)).await?;
    // systemd does not report it when the kernel rejects a value.
    files.set(group, &resources).map_err(|e| e.chain())
}

pub async fn set_properties(group: &str, properties: &[SliceLimit]) -> Result<(), String> {
    let manager = Manager::connect().await.map_err(|e| e.to_string())?;
    manager.set_limits(unit(group), properties).await.map_err(|e| e.to_string())
}

pub async fn stop(group: &str) -> systemd::Result<()> {
    Manager::connect().await?.stop_slice(unit(group)).await
}

/// Rounds the CPU quota up to a whole percent of a CPU, which is how systemd stores it. runc rounds container
/// quotas up, and cgroup v1 rejects a child quota above its parent's.
fn round_quota(resources: &Resources) -> Resources {
    let percent = (resources.cpu_period_us.unwrap_or(DEFAULT_CPU_PERIOD) / 100).max(1);
    let round = |quota: i64| match u64::try_from(quota) {
        Ok(quota) => i64::try_from(quota.next_multiple_of(percent)).unwrap_or(i64::MAX),
        Err(_) => quota,
    };
    Resources { cpu_quota_us: resources.cpu_quota_us.map(round), ..*resources }
}

/// Converts limits to systemd properties.
fn limits(version: Version, resources: &Resources) -> Vec<SliceLimit> {
    let limit = |value: i64| u64::try_from(value).unwrap_or(u64::MAX);
    let period = resources.cpu_period_us.unwrap_or(DEFAULT_CPU_PERIOD);
    let per_second = |quota: i64| match u64::try_from(quota) {
        Ok(quota @ 1..) => quota.checked_mul(MICROSECONDS).map_or(u64::MAX, |total| total / period),
        _ => u64::MAX,
    };
    let (weight, memory) = match version {
        Version::V1 => (("CPUShares", resources.cpu_shares), "MemoryLimit"),
        Version::V2 => (("CPUWeight", resources.cpu_shares.map(weight_of_shares)), "MemoryMax"),
    };
    let all = [
        weight,
        ("CPUQuotaPerSecUSec", resources.cpu_quota_us.map(per_second)),
        ("CPUQuotaPeriodUSec", Some(period).filter(|period| *period != DEFAULT_CPU_PERIOD)),
        (memory, resources.memory_limit.map(limit)),
        ("TasksMax", resources.pids_limit.map(limit)),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_have_systemds_names_and_units() {
        let given = Resources {
            cpu_shares: Some(1024),
            cpu_quota_us: Some(1_500),
            memory_limit: Some(4096),
            ..Resources::default()
        };
        let given = round_quota(&given);
        assert_eq!(given.cpu_quota_us, Some(2_000));
        let quota = ("CPUQuotaPerSecUSec", 20_000);
        assert_eq!(limits(Version::V2, &given), [("CPUWeight", 39), quota, ("MemoryMax", 4096)]);
        assert_eq!(limits(Version::V1, &given), [("CPUShares", 1024), quota, ("MemoryLimit", 4096)]);

        let short =
            Resources { cpu_quota_us: Some(5_000), cpu_period_us: Some(10_000), ..Resources::default() };
        assert_eq!(
            limits(Version::V2, &short),
            [("CPUQuotaPerSecUSec", 500_000), ("CPUQuotaPeriodUSec", 10_000)]
        );

        let unlimited = Some(-1);
        let none = Resources {
            cpu_quota_us: unlimited,
            memory_limit: unlimited,
            pids_limit: unlimited,
            ..Resources::default()
        };
        let expect = ["CPUQuotaPerSecUSec", "MemoryMax", "TasksMax"].map(|name| (name, u64::MAX));
        assert_eq!(limits(Version::V2, &round_quota(&none)), expect);
        assert_eq!(limits(Version::V2, &Resources::default()), []);
    }
}
