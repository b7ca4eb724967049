//! A histogram that threads share without a lock.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::Samples;

/// `N` bucket bounds that begin at `first` and double.
pub const fn doubling<const N: usize>(first: f64) -> [f64; N] {
    let (mut bounds, mut at) = ([first; N], 1);
    while at < N {
        bounds[at] = bounds[at - 1] * 2.0;
        at += 1;
    }
    bounds
}

#[derive(Debug)]
pub struct Histogram {
    bounds: &'static [f64],
    /// Not cumulative. The last has the values above all bounds.
    counts: Box<[AtomicU64]>,
    /// The bits of an `f64`.
    sum: AtomicU64,
}

impl Histogram {
    /// `bounds` are finite and ascending.
    pub fn new(bounds: &'static [f64]) -> Histogram {
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Histogram { bounds, counts, sum: AtomicU64::new(0) }
    }

    pub fn observe(&self, value: f64) {
        if let Some(count) = self.counts.get(self.bounds.partition_point(|bound| *bound < value)) {
            count.fetch_add(1, Relaxed);
        }
        self.sum.update(Relaxed, Relaxed, |sum| (f64::from_bits(sum) + value).to_bits());
    }

    /// In seconds.
    pub fn observe_duration(&self, duration: Duration) {
        self.observe(duration.as_secs_f64());
    }

    /// Appends its series to a family.
    pub fn write(&self, family: &mut Samples<'_>, labels: &[(&str, &str)]) {
        let bounds = self.bounds.iter().copied().chain([f64::INFINITY]);
        let counts = self.counts.iter().map(|count| count.load(Relaxed));
        family.histogram_series(
            &crate::labels(labels),
            bounds.zip(counts),
            f64::from_bits(self.sum.load(Relaxed)),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_on_a_bound_is_in_that_bucket() {
        const BOUNDS: [f64; 2] = doubling(0.5);
        let (histogram, mut page) = (Histogram::new(&BOUNDS), String::new());
        [0.5, 0.75, 1.0, 4.0].into_iter().for_each(|value| histogram.observe(value));
        histogram.write(&mut Samples::histogram(&mut page, "h", "H."), &[]);
        let buckets = "h_bucket{le=\"0.5\"} 1\nh_bucket{le=\"1\"} 3\nh_bucket{le=\"+Inf\"} 4\n";
        assert!(page.ends_with(&format!("{buckets}h_sum 6.25\nh_count 4\n")), "{page}");
    }
}
