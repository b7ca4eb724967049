//! Applies a probe's success and failure thresholds to its results.

use std::time::Duration;

use api::core::v1::Probe;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Success,
    Failure,
    /// The probe could not be executed. That says nothing about the container, and is not counted.
    Unknown,
}

/// Counts consecutive equal results until they reach a threshold.
#[derive(Debug, Clone)]
pub struct Series {
    delay: Duration,
    period: Duration,
    success_threshold: u32,
    failure_threshold: u32,
    last: Option<Outcome>,
    run: u32,
    spares_next: bool,
}

impl Series {
    /// Reads a probe's settings. The defaults are 1 success, 3 failures and a period of 10 s.
    pub fn new(probe: &Probe) -> Series {
        let positive = |value: Option<i32>, default: u32| {
            value.and_then(|v| u32::try_from(v).ok()).filter(|v| *v > 0).unwrap_or(default)
        };
        Series {
            delay: Duration::from_secs(u64::from(positive(probe.initial_delay_seconds, 0))),
            period: Duration::from_secs(u64::from(positive(probe.period_seconds, 10))),
            success_threshold: positive(probe.success_threshold, 1),
            failure_threshold: positive(probe.failure_threshold, 3),
            last: None,
            run: 0,
            spares_next: false,
        }
    }

    /// For liveness and startup probes: ignores a failure of the very first probe. This kubelet probes at
    /// once, upstream usually one period later, and manifests rely on that delay.
    pub fn sparing(probe: &Probe) -> Series {
        Series { spares_next: true, ..Series::new(probe) }
    }

    pub fn delay(&self) -> Duration {
        self.delay
    }

    pub fn period(&self) -> Duration {
        self.period
    }

    /// Adds a result, and returns the probe's state once a threshold is reached.
    pub fn push(&mut self, outcome: Outcome) -> Option<bool> {
        let is_spared = std::mem::take(&mut self.spares_next) && outcome == Outcome::Failure;
        if is_spared || outcome == Outcome::Unknown {
            return None;
        }
        self.run = if self.last == Some(outcome) { self.run.saturating_add(1) } else { 1 };
        self.last = Some(outcome);
        let good = outcome == Outcome::Success;
        let threshold = if good { self.success_threshold } else { self.failure_threshold };
        (self.run >= threshold).then_some(good)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds() {
        for (success, failure, outcomes, expect) in [
            (1, 3, "s", "s"),
            (1, 3, "ffs", "--s"),
            (1, 3, "fff", "--f"),
            (1, 3, "ffsff", "--s--"),
            (2, 1, "sfss", "-f-s"),
            (1, 2, "fufu", "--f-"),
            (1, 2, "uu", "--"),
        ] {
            let probe = Probe {
                success_threshold: Some(success),
                failure_threshold: Some(failure),
                ..Probe::default()
            };
            let mut series = Series::new(&probe);
            let got: String = outcomes
                .chars()
                .map(|c| match c {
                    's' => Outcome::Success,
                    'f' => Outcome::Failure,
                    _ => Outcome::Unknown,
                })
                .map(|o| match series.push(o) {
                    None => '-',
                    Some(true) => 's',
                    Some(false) => 'f',
                })
                .collect();
            assert_eq!(got, expect, "{success} {failure} {outcomes}");
        }
    }

    #[test]
    fn the_first_probe_does_not_kill() {
        let probe = Probe { failure_threshold: Some(1), ..Probe::default() };
        for (first, expect) in [(Outcome::Failure, None), (Outcome::Success, Some(true))] {
            let mut series = Series::sparing(&probe);
            assert_eq!((series.push(first), series.push(Outcome::Failure)), (expect, Some(false)));
        }
    }
}
