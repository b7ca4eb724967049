//! Swap and pressure stall information, as `/stats/summary` has them.

use jiff::Timestamp;
use linux::cgroup::{Cgroups, Stall, Swap};
use tree::{Value, json};

pub const RESOURCES: [&str; 3] = ["cpu", "memory", "io"];

/// The root cgroup has no files for swap.
pub fn swap(cgroups: &Cgroups, group: &str) -> Option<Swap> {
    if group != "/" {
        return cgroups.swap(group);
    }
    let memory = linux::sysinfo::memory().ok()?;
    Some(Swap { usage: memory.swap_total.saturating_sub(memory.swap_free), limit: Some(memory.swap_total) })
}

/// Adds to the figures of the node, a pod or a container.
pub fn add_to_summary(figures: &mut Value, cgroups: &Cgroups, group: &str, at: Timestamp) {
    if let Some(swap) = swap(cgroups, group) {
        figures["swap"] = json!({"time": at.to_string(), "swapUsageBytes": swap.usage});
        if let Some(available) = swap.available() {
            figures["swap"]["swapAvailableBytes"] = available.into();
        }
    }
    // Upstream's type says nanoseconds, but it passes on the kernel's microseconds.
    let stall = |Stall { total_us, averages: [avg10, avg60, avg300] }| json!({"total": total_us, "avg10": avg10, "avg60": avg60, "avg300": avg300});
    for resource in RESOURCES {
        if let Some(pressure) = cgroups.pressure(group, resource) {
            figures[resource]["time"] = at.to_string().into();
            figures[resource]["psi"] = json!({"some": stall(pressure.some), "full": stall(pressure.full)});
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::io::tests::cgroups_with;

    #[test]
    fn the_summary_has_what_the_kernel_counts() {
        let pressure = "some avg10=1.50 avg60=0.25 avg300=0.50 total=7\nfull avg10=0.50 avg60=0.50 avg300=0.50 total=3\n";
        let files = [("memory.swap.current", "10\n"), ("memory.swap.max", "30\n"), ("io.pressure", pressure)];
        let figures = |(_root, cgroups): (tempfile::TempDir, Cgroups)| {
            let mut figures = json!({});
            add_to_summary(&mut figures, &cgroups, "/pod", Timestamp::UNIX_EPOCH);
            figures
        };
        let time = "1970-01-01T00:00:00Z";
        assert_eq!(
            figures(cgroups_with("cgroup2", &files)),
            json!({"swap": {"time": time, "swapUsageBytes": 10, "swapAvailableBytes": 20},
                "io": {"time": time, "psi": {
                    "some": {"total": 7, "avg10": 1.5, "avg60": 0.25, "avg300": 0.5},
                    "full": {"total": 3, "avg10": 0.5, "avg60": 0.5, "avg300": 0.5}}}})
        );
        let unlimited = json!({"swap": {"time": time, "swapUsageBytes": 10}});
        assert_eq!(figures(cgroups_with("cgroup2", &[files[0], ("memory.swap.max", "max\n")])), unlimited);
        assert_eq!(figures(cgroups_with("cgroup", &[("memory.stat", "swap 1\ntotal_swap 10\n")])), unlimited);
    }
}
