//! The settings of graceful node shutdown: how long pods have to stop, and in which order (KEP-2000,
//! KEP-2712).

use std::path::PathBuf;
use std::time::Duration;

use ordered::StableSort;

use crate::pod::spec;

/// Extra time after a group's period, for SIGKILL to take effect and for the CNI plugins.
pub const CLEANUP_TIME: Duration = Duration::from_secs(5);

/// Graceful node shutdown. Off by default, as upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GracefulShutdown {
    /// The total time for all pods (`shutdownGracePeriod`). `None` if it is not set; zero disables the
    /// feature.
    pub period: Option<Duration>,
    /// The last part of `period`, for critical pods (`shutdownGracePeriodCriticalPods`).
    pub critical_period: Duration,
    /// The alternative to the two periods above (`shutdownGracePeriodByPodPriority`).
    pub by_priority: Vec<PriorityGroup>,
    /// Whether pods start again after the reboot. Otherwise they fail, as upstream.
    pub resume_pods: bool,
    /// The drop-in file that is written if logind's `InhibitDelayMaxSec` is too low.
    pub logind_drop_in: PathBuf,
}

/// Pods from this priority up to that of the next group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PriorityGroup {
    pub priority: i32,
    pub period: Duration,
}

impl Default for GracefulShutdown {
    fn default() -> GracefulShutdown {
        GracefulShutdown {
            period: None,
            critical_period: Duration::ZERO,
            by_priority: Vec::new(),
            resume_pods: false,
            logind_drop_in: GracefulShutdown::drop_in("kubelet"),
        }
    }
}

impl GracefulShutdown {
    /// The path of a logind drop-in. The name that sorts last wins, and upstream's `99-kubelet.conf` loses to
    /// the file of Debian's unattended-upgrades.
    pub fn drop_in(name: &str) -> PathBuf {
        format!("/run/systemd/logind.conf.d/zz-{name}.conf").into()
    }

    /// Upstream's validation.
    pub fn check(&self) -> Result<(), String> {
        let period = self.period.unwrap_or_default();
        for (name, value) in
            [("shutdownGracePeriod", period), ("shutdownGracePeriodCriticalPods", self.critical_period)]
        {
            if !value.is_zero() && value < Duration::from_secs(1) {
                return Err(format!("{name} must be 0s or at least 1s"));
            }
        }
        if self.critical_period > period {
            return Err("shutdownGracePeriodCriticalPods must not be longer than shutdownGracePeriod".into());
        }
        if !period.is_zero() && !self.by_priority.is_empty() {
            return Err("set either shutdownGracePeriod or shutdownGracePeriodByPodPriority, not both".into());
        }
        Ok(())
    }

    /// The priority groups, in the order in which they stop. Empty if graceful shutdown is off.
    pub fn groups(&self) -> Vec<PriorityGroup> {
        let mut groups = self.by_priority.clone();
        if let Some(period) = self.period.filter(|period| !period.is_zero() && groups.is_empty()) {
            groups.push(PriorityGroup { priority: 0, period: period.saturating_sub(self.critical_period) });
            groups.push(PriorityGroup { priority: spec::CRITICAL, period: self.critical_period });
        }
        groups.stable_sort_by_key(|group| group.priority);
        groups
    }

    /// The longest that a shutdown is delayed.
    pub fn max_delay(&self) -> Duration {
        let total: Duration = self.groups().iter().map(|group| group.period + CLEANUP_TIME).sum();
        Duration::from_secs(total.as_secs())
    }
}

/// The index of a pod's group. Priorities below the lowest belong to the first.
pub fn group_of(groups: &[PriorityGroup], priority: i32) -> usize {
    groups.iter().rposition(|group| group.priority <= priority).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(priority: i32, seconds: u64) -> PriorityGroup {
        PriorityGroup { priority, period: Duration::from_secs(seconds) }
    }

    #[test]
    fn critical_pods_get_the_end_of_the_period() {
        let mut settings = GracefulShutdown::default();
        assert_eq!(settings.groups(), []);
        (settings.period, settings.critical_period) =
            (Some(Duration::from_secs(30)), Duration::from_secs(10));
        assert_eq!(settings.groups(), [group(0, 20), group(spec::CRITICAL, 10)]);
        assert_eq!(settings.max_delay(), Duration::from_secs(40));
    }

    #[test]
    fn a_pod_belongs_to_the_group_at_or_below_its_priority() {
        let by_priority = vec![group(1000, 1), group(0, 2), group(10, 3)];
        let groups = GracefulShutdown { by_priority, ..GracefulShutdown::default() }.groups();
        assert_eq!(groups, [group(0, 2), group(10, 3), group(1000, 1)]);
        assert_eq!([-5, 0, 9, 10, 999, 5000].map(|priority| group_of(&groups, priority)), [0, 0, 0, 1, 1, 2]);
    }
}
