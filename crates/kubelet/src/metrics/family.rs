//! Counters and histograms with `N` labels. Only the first sample of a series allocates.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use exposition::Samples;
use tokio::time::Instant;

/// The most series in one family. Label values can come from plugins and pods, so further series are counted
/// together, with [`OVERFLOW`] in every label.
const MAX_SERIES: usize = 500;
const OVERFLOW: &str = "other";

#[derive(Debug)]
struct Family<const N: usize, T> {
    name: &'static str,
    help: &'static str,
    labels: [&'static str; N],
    /// Sorted by the labels' values.
    series: Mutex<Vec<([Box<str>; N], T)>>,
}

impl<const N: usize, T: Default> Family<N, T> {
    fn new(name: &'static str, help: &'static str, labels: [&'static str; N]) -> Self {
        let family = Family { name, help, labels, series: Mutex::default() };
        // A family without labels starts at zero, so that a rate includes its first sample.
        if N == 0 {
            family.update([""; N], |_| ());
        }
        family
    }

    fn series(&self) -> MutexGuard<'_, Vec<([Box<str>; N], T)>> {
        self.series.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update(&self, mut values: [&str; N], change: impl FnOnce(&mut T)) {
        let mut series = self.series();
        let find =
            |values: [&str; N]| series.binary_search_by(|(key, _)| key.iter().map(|v| &**v).cmp(values));
        if series.len() >= MAX_SERIES && find(values).is_err() {
            values = [OVERFLOW; N];
        }
        let index = find(values).unwrap_or_else(|index| {
            series.insert(index, (values.map(Box::from), T::default()));
            index
        });
        change(&mut series[index].1);
    }

    fn for_each(&self, mut write: impl FnMut(&str, &T)) {
        for (values, series) in self.series().iter() {
            let pairs: Vec<_> = self.labels.into_iter().zip(values.iter().map(|value| &**value)).collect();
            write(&exposition::labels(&pairs), series);
        }
    }
}

#[derive(Debug)]
pub struct Counter<const N: usize>(Family<N, u64>);

impl<const N: usize> Counter<N> {
    pub fn new(name: &'static str, help: &'static str, labels: [&'static str; N]) -> Self {
        Counter(Family::new(name, help, labels))
    }

    /// `values` are in the order of the labels. Adding 0 makes a series appear.
    pub fn add(&self, values: [&str; N], amount: u64) {
        self.0.update(values, |count| *count += amount);
    }

    pub fn write(&self, page: &mut String) {
        let mut samples = Samples::counter(page, self.0.name, self.0.help);
        self.0.for_each(|labels, count| samples.series(labels, count));
    }
}

/// A histogram of durations, in seconds.
#[derive(Debug)]
pub struct Histogram<const N: usize> {
    family: Family<N, Buckets>,
    /// The buckets' upper bounds in ascending order, without `+Inf`.
    bounds: &'static [f64],
}

#[derive(Debug, Default)]
struct Buckets {
    /// Not cumulative. Empty until the first sample.
    counts: Vec<u64>,
    sum: f64,
}

impl<const N: usize> Histogram<N> {
    pub fn new(
        name: &'static str,
        help: &'static str,
        labels: [&'static str; N],
        bounds: &'static [f64],
    ) -> Self {
        Histogram { family: Family::new(name, help, labels), bounds }
    }

    /// `values` are in the order of the labels.
    pub fn observe(&self, values: [&str; N], duration: Duration) {
        let seconds = duration.as_secs_f64();
        self.family.update(values, |buckets| {
            buckets.counts.resize(self.bounds.len() + 1, 0);
            buckets.counts[self.bounds.partition_point(|bound| *bound < seconds)] += 1;
            buckets.sum += seconds;
        });
    }

    /// Observes the time until the result is dropped.
    pub fn start<'a>(&'a self, values: [&'a str; N]) -> Timer<'a, N> {
        Timer { histogram: self, values, started: Instant::now() }
    }

    pub fn write(&self, page: &mut String) {
        let mut samples = Samples::histogram(page, self.family.name, self.family.help);
        self.family.for_each(|labels, buckets| {
            let bounds = self.bounds.iter().copied().chain([f64::INFINITY]);
            let counts = buckets.counts.iter().copied().chain(std::iter::repeat(0));
            samples.histogram_series(labels, bounds.zip(counts), buckets.sum);
        });
    }
}

#[must_use]
pub struct Timer<'a, const N: usize> {
    histogram: &'a Histogram<N>,
    values: [&'a str; N],
    started: Instant,
}

impl<const N: usize> Drop for Timer<'_, N> {
    fn drop(&mut self) {
        self.histogram.observe(self.values, self.started.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_bound() {
        let (histogram, mut page) = (Histogram::new("h", "H.", ["z", "a"], &[0.5, 1.0]), String::new());
        for millis in [500, 750, 4000] {
            histogram.observe(["1", "2"], Duration::from_millis(millis));
        }
        histogram.write(&mut page);
        let expected = [
            r#"h_bucket{a="2",z="1",le="0.5"} 1"#,
            r#"h_bucket{a="2",z="1",le="1"} 2"#,
            r#"h_bucket{a="2",z="1",le="+Inf"} 3"#,
            r#"h_sum{a="2",z="1"} 5.25"#,
            r#"h_count{a="2",z="1"} 3"#,
        ];
        assert_eq!(Vec::from_iter(page.lines().skip(2)), expected);
    }

    #[test]
    fn a_family_without_labels_starts_at_zero() {
        let mut page = String::new();
        Histogram::new("h", "H.", [], &[1.0]).write(&mut page);
        assert!(page.ends_with("h_bucket{le=\"+Inf\"} 0\nh_sum 0\nh_count 0\n"), "{page}");
    }

    #[test]
    fn the_number_of_series_is_bounded_and_no_sample_is_lost() {
        let (counter, mut page) = (Counter::new("c_total", "C.", ["id"]), String::new());
        for id in (0..MAX_SERIES + 20).chain([7]) {
            counter.add([&id.to_string()], 1);
        }
        counter.write(&mut page);
        assert_eq!(page.lines().skip(2).count(), MAX_SERIES + 1);
        assert!(page.contains("{id=\"7\"} 2\n") && page.contains("{id=\"other\"} 20\n"), "{page}");
    }
}
