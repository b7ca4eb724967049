//! The controllers' metrics, under upstream's names, in the Prometheus text format.
//!
//! A [`Metric`] is defined next to the controller that records it, and appears once that controller has
//! started.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use exposition::Samples;
pub(crate) use exposition::labels as text;
use ordered::CollectOrdered;
use tokio::time::Instant;

/// One metric, with all its labels.
#[derive(Debug)]
pub(crate) struct Metric {
    name: &'static str,
    help: &'static str,
    sort: MetricType,
}

#[derive(Clone, Copy, Debug)]
enum MetricType {
    Counter,
    Gauge,
    /// Exponential buckets: the first bound, the factor and the count.
    Histogram(f64, f64, i32),
    /// Explicit bucket bounds.
    Bounds(&'static [f64]),
}

impl Metric {
    pub(crate) const fn counter(name: &'static str, help: &'static str) -> Metric {
        Metric { name, help, sort: MetricType::Counter }
    }

    pub(crate) const fn gauge(name: &'static str, help: &'static str) -> Metric {
        Metric { name, help, sort: MetricType::Gauge }
    }

    /// A histogram with `count` exponential buckets, starting at `first` and growing by `factor`.
    pub(crate) const fn histogram(
        name: &'static str,
        help: &'static str,
        (first, factor, count): (f64, f64, i32),
    ) -> Metric {
        Metric { name, help, sort: MetricType::Histogram(first, factor, count) }
    }

    pub(crate) const fn bounds(name: &'static str, help: &'static str, bounds: &'static [f64]) -> Metric {
        Metric { name, help, sort: MetricType::Bounds(bounds) }
    }
}

impl MetricType {
    /// The bucket bounds of a histogram. The last is infinite.
    fn upper_bounds(self) -> Vec<f64> {
        let mut bounds: Vec<f64> = match self {
            MetricType::Counter | MetricType::Gauge => return Vec::new(),
            MetricType::Histogram(first, factor, count) => {
                (0..count).map(|n| first * factor.powi(n)).collect()
            }
            MetricType::Bounds(bounds) => bounds.to_vec(),
        };
        bounds.push(f64::INFINITY);
        bounds
    }
}

/// Names and values of labels.
pub(crate) type Labels<'a> = &'a [(&'static str, &'a str)];

/// The metrics registry of all controllers in a process. Clones are cheap and share the values. A disabled
/// registry records nothing.
#[derive(Clone, Default)]
pub struct Metrics(Option<Arc<Mutex<BTreeMap<&'static str, MetricValues>>>>);

/// Computes values at scrape time, keyed by labels as [`text`] formats them.
type Collector = Arc<dyn Fn() -> Vec<(String, f64)> + Send + Sync>;

/// A registered metric and its values.
#[derive(Clone)]
struct MetricValues {
    metric: &'static Metric,
    /// By formatted labels.
    values: BTreeMap<String, Value>,
    read: Option<Collector>,
}

#[derive(Clone)]
enum Value {
    Number(f64),
    /// The count per bucket (not cumulative), and the sum.
    Spread(Vec<u64>, f64),
}

impl Metrics {
    /// Creates an enabled registry.
    pub(crate) fn counting() -> Metrics {
        Metrics(Some(Arc::default()))
    }

    /// Whether the registry is enabled, so that computing a value is worthwhile.
    pub(crate) fn are_read(&self) -> bool {
        self.0.is_some()
    }

    fn with(&self, metric: &'static Metric, change: impl FnOnce(&mut MetricValues)) {
        if let Some(all) = &self.0 {
            let empty = || MetricValues { metric, values: BTreeMap::new(), read: None };
            change(lock(all).entry(metric.name).or_insert_with(empty));
        }
    }

    /// Registers a metric, so that one without labels is exposed before its first sample.
    pub(crate) fn show(&self, metric: &'static Metric) {
        self.with(metric, |shown| {
            let none = match metric.sort.upper_bounds().len() {
                0 => Value::Number(0.0),
                bounds => Value::Spread(vec![0; bounds], 0.0),
            };
            shown.values.entry(String::new()).or_insert(none);
        });
    }

    /// Adds to a counter.
    pub(crate) fn add(&self, metric: &'static Metric, labels: Labels<'_>, number: usize) {
        self.with(metric, |shown| {
            if let Value::Number(sum) = shown.values.entry(text(labels)).or_insert(Value::Number(0.0)) {
                *sum += number as f64;
            }
        });
    }

    /// Sets a gauge.
    pub(crate) fn set(&self, metric: &'static Metric, labels: Labels<'_>, value: f64) {
        self.with(metric, |shown| drop(shown.values.insert(text(labels), Value::Number(value))));
    }

    /// Removes the series with these labels.
    pub(crate) fn forget(&self, metric: &'static Metric, labels: Labels<'_>) {
        self.with(metric, |shown| drop(shown.values.remove(&text(labels))));
    }

    /// Records a value in a histogram.
    pub(crate) fn observe(&self, metric: &'static Metric, labels: Labels<'_>, value: f64) {
        self.with(metric, |shown| {
            let bounds = metric.sort.upper_bounds();
            let empty = || Value::Spread(vec![0; bounds.len()], 0.0);
            if let Value::Spread(counts, sum) = shown.values.entry(text(labels)).or_insert_with(empty) {
                let place = bounds.iter().position(|bound| value <= *bound);
                place.and_then(|place| counts.get_mut(place)).into_iter().for_each(|count| *count += 1);
                *sum += value;
            }
        });
    }

    /// Records the seconds since `begun` in a histogram.
    pub(crate) fn took(&self, metric: &'static Metric, labels: Labels<'_>, begun: Instant) {
        self.observe(metric, labels, begun.elapsed().as_secs_f64());
    }

    /// Counts and times a sync, under the HTTP status code of its result.
    pub(crate) fn count_by_code(
        &self,
        (counter, histogram): (&'static Metric, &'static Metric),
        result: &crate::Result<()>,
        begun: Instant,
    ) {
        let code = match result {
            Ok(()) => 200,
            Err(error) => error.client().map(client::Error::code).filter(|code| *code > 0).unwrap_or(500),
        };
        let code = code.to_string();
        self.add(counter, &[("code", &code)], 1);
        self.took(histogram, &[("code", &code)], begun);
    }

    /// Registers a callback that computes the values at scrape time, keyed by labels as [`text`] formats
    /// them.
    pub(crate) fn read(
        &self,
        metric: &'static Metric,
        read: impl Fn() -> Vec<(String, f64)> + Send + Sync + 'static,
    ) {
        self.with(metric, |shown| shown.read = Some(Arc::new(read)));
    }

    /// Renders all metrics in the Prometheus text format.
    pub fn text(&self) -> String {
        let mut out = String::new();
        let Some(all) = &self.0 else { return out };
        // Release the lock first. The callbacks take controllers' locks, and controllers may record metrics
        // while holding those.
        let all = lock(all).clone();
        for shown in all.values() {
            let read =
                shown.read.iter().flat_map(|read| read()).map(|(at, value)| (at, Value::Number(value)));
            let read: BTreeMap<String, Value> = read.collect_map();
            let Metric { name, help, sort } = shown.metric;
            if shown.values.is_empty() && read.is_empty() {
                continue;
            }
            let mut family = match sort {
                MetricType::Counter => Samples::counter(&mut out, name, help),
                MetricType::Gauge => Samples::gauge(&mut out, name, help),
                MetricType::Histogram(..) | MetricType::Bounds(_) => Samples::histogram(&mut out, name, help),
            };
            for (labels, value) in shown.values.iter().chain(&read) {
                match value {
                    Value::Number(number) => family.series(labels, number),
                    Value::Spread(counts, sum) => {
                        family.histogram_series(
                            labels,
                            sort.upper_bounds().into_iter().zip(counts.iter().copied()),
                            *sum,
                        );
                    }
                }
            }
        }
        out
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_can_count_while_a_value_is_found_out() {
        const FREE: Metric = Metric::gauge("free", "F.");
        let metrics = Metrics::counting();
        let all = metrics.0.clone().unwrap();
        metrics.read(&FREE, move || vec![(String::new(), f64::from(all.try_lock().is_ok()))]);
        assert!(metrics.text().ends_with("free 1\n"));
    }

    #[test]
    fn texts() {
        const COUNT: Metric = Metric::counter("a_total", "A.");
        const TIMES: Metric = Metric::histogram("b_seconds", "B.", (0.5, 2.0, 2));
        const NUMBER: Metric = Metric::gauge("c", "C.");
        const UNUSED: Metric = Metric::gauge("d", "D.");
        let metrics = Metrics::counting();
        metrics.show(&COUNT);
        metrics.add(&COUNT, &[("z", "1\"\\"), ("b", "2")], 2);
        metrics.add(&COUNT, &[("b", "2"), ("z", "1\"\\")], 1);
        [0.5, 0.7, 3.0].iter().for_each(|value| metrics.observe(&TIMES, &[("x", "y")], *value));
        metrics.set(&NUMBER, &[("n", "gone")], 1.0);
        metrics.forget(&NUMBER, &[("n", "gone")]);
        metrics.read(&NUMBER, || vec![(text(&[("n", "m")]), 1.5)]);
        metrics.forget(&UNUSED, &[]);
        let expect = "# HELP a_total A.\n# TYPE a_total counter\na_total 0\na_total{b=\"2\",z=\"1\\\"\\\\\"} 3\n\
            # HELP b_seconds B.\n# TYPE b_seconds histogram\nb_seconds_bucket{x=\"y\",le=\"0.5\"} 1\n\
            b_seconds_bucket{x=\"y\",le=\"1\"} 2\nb_seconds_bucket{x=\"y\",le=\"+Inf\"} 3\nb_seconds_sum{x=\"y\"} 4.2\n\
            b_seconds_count{x=\"y\"} 3\n# HELP c C.\n# TYPE c gauge\nc{n=\"m\"} 1.5\n";
        assert_eq!(metrics.text(), expect);
        // A disabled registry.
        let metrics = Metrics::default();
        metrics.show(&COUNT);
        assert_eq!(metrics.text(), "");
    }
}
