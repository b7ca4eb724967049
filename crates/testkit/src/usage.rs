//! The CPU time of a process from `/proc`, and helpers for latencies.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};

/// The CPU time of all live threads, in nanosecond resolution (from `schedstat`; `stat` counts in hundredths
/// of a second). Exited threads are not included, which is fine because a server's threads persist.
pub fn cpu_time(pid: u32) -> Result<Duration> {
    let directory = format!("/proc/{pid}/task");
    let mut total = 0;
    for task in fs::read_dir(&directory).with_context(|| format!("reading {directory}"))? {
        let path = task?.path().join("schedstat");
        // A thread may exit between the listing and the read.
        let Ok(text) = fs::read_to_string(path) else { continue };
        total += first_number(&text);
    }
    Ok(Duration::from_nanos(total))
}

fn first_number(text: &str) -> u64 {
    text.split_whitespace().next().and_then(|word| word.parse().ok()).unwrap_or(0)
}

/// The `share` (0 to 1) quantile of sorted values; zero if there are none.
pub fn quantile(sorted: &[u32], share: f64) -> u32 {
    let last = sorted.len().saturating_sub(1);
    let index = (last as f64 * share).round() as usize;
    sorted.get(index).copied().unwrap_or(0)
}

/// A duration in whole microseconds.
pub fn micros(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles() {
        for (values, share, expect) in
            [(&[][..], 0.5, 0), (&[7], 0.99, 7), (&[1, 2, 3], 0.5, 2), (&[1, 2, 3, 4, 5], 1.0, 5)]
        {
            assert_eq!(quantile(values, share), expect, "{values:?} at {share}");
        }
    }

    #[test]
    fn work_costs_cpu_time() {
        let pid = std::process::id();
        let before = cpu_time(pid).unwrap();
        let mut sum = 0u64;
        for number in 0..2_000_000u64 {
            sum = std::hint::black_box(sum.wrapping_add(number));
        }
        std::thread::yield_now();
        assert!(cpu_time(pid).unwrap() > before, "{sum}");
    }
}
