//! Prometheus' text exposition format, as upstream's components serve it.
//!
//! `prometheus-client` writes OpenMetrics only, whose counter names and bucket bounds (`le="1.0"`) differ
//! from those that existing dashboards select. [`from_open_metrics`] converts its output. [`Samples`] writes
//! values that are read at scrape time, and are in no registry. [`process`] has the standard `process_*`
//! metrics.

mod histogram;
pub mod process;

use std::fmt::{Display, Write as _};

pub use histogram::{Histogram, doubling};

/// Appends the samples of one metric family to a scrape response.
pub struct Samples<'a> {
    name: &'a str,
    page: &'a mut String,
}

/// Formats labels as `a="b",c="d"`, sorted by name.
pub fn labels(labels: &[(&str, &str)]) -> String {
    let mut labels = labels.to_vec();
    labels.sort_unstable();
    let one = |(name, value): (&str, &str)| {
        let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        format!("{name}=\"{value}\"")
    };
    labels.into_iter().map(one).collect::<Vec<_>>().join(",")
}

/// A bucket's upper bound as Go writes it: `1`, `1e+06`. Prometheus 2 matches it as a string.
pub fn bound(value: f64) -> String {
    let scientific = format!("{value:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else { return "+Inf".into() };
    match exponent.parse::<i32>() {
        Ok(exponent) if !(-4..6).contains(&exponent) => format!("{digits}e{exponent:+03}"),
        _ => value.to_string(),
    }
}

impl<'a> Samples<'a> {
    pub fn counter(page: &'a mut String, name: &'a str, help: &str) -> Self {
        Self::begin(page, name, help, "counter")
    }

    pub fn gauge(page: &'a mut String, name: &'a str, help: &str) -> Self {
        Self::begin(page, name, help, "gauge")
    }

    /// A counter if the name ends in `_total`, else a gauge: Prometheus' own convention.
    pub fn by_name(page: &'a mut String, name: &'a str, help: &str) -> Self {
        Self::begin(page, name, help, if name.ends_with("_total") { "counter" } else { "gauge" })
    }

    pub fn histogram(page: &'a mut String, name: &'a str, help: &str) -> Self {
        Self::begin(page, name, help, "histogram")
    }

    fn begin(page: &'a mut String, name: &'a str, help: &str, kind: &str) -> Self {
        // Writing to a `String` cannot fail.
        let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Self { name, page }
    }

    /// One value of a counter or gauge.
    pub fn sample(&mut self, of: &[(&str, &str)], value: impl Display) {
        self.series(&labels(of), value);
    }

    /// As [`Samples::sample`], with labels that [`labels`] has already formatted.
    pub fn series(&mut self, of: &str, value: impl Display) {
        self.line("", of, &value);
    }

    /// Writes one histogram. `of` comes from [`labels`]. `buckets` has the upper bounds, the last of them
    /// infinite, each with its non-cumulative count.
    pub fn histogram_series(&mut self, of: &str, buckets: impl IntoIterator<Item = (f64, u64)>, sum: f64) {
        let (comma, mut count) = (if of.is_empty() { "" } else { "," }, 0);
        for (upper, more) in buckets {
            count += more;
            self.line("_bucket", &format!("{of}{comma}le=\"{}\"", bound(upper)), &count);
        }
        self.line("_sum", of, &sum);
        self.line("_count", of, &count);
    }

    fn line(&mut self, suffix: &str, of: &str, value: &dyn Display) {
        let (open, close) = if of.is_empty() { ("", "") } else { ("{", "}") };
        let _ = writeln!(self.page, "{}{suffix}{open}{of}{close} {value}", self.name);
    }
}

/// Converts OpenMetrics to the Prometheus text format, which every scraper accepts: counter names include
/// their suffix, bounds are written as in Go, and there is no `# EOF`.
pub fn from_open_metrics(open_metrics: &str) -> String {
    let mut out = String::with_capacity(open_metrics.len());
    let counters: Vec<&str> =
        open_metrics.lines().filter_map(|l| l.strip_prefix("# TYPE ")?.strip_suffix(" counter")).collect();
    for line in open_metrics.lines().filter(|l| *l != "# EOF") {
        let mut words = line.splitn(4, ' ');
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some(what), Some(name), Some(rest)) if counters.contains(&name) => {
                let _ = writeln!(out, "# {what} {name}_total {rest}");
            }
            _ => {
                let _ = writeln!(out, "{}", bucket(line).as_deref().unwrap_or(line));
            }
        }
    }
    out
}

/// The lines of the families whose names `keep` accepts. For a histogram it also gets the names with suffixes.
pub fn filter_families(page: &str, keep: impl Fn(&str) -> bool) -> String {
    let is_kept = |line: &&str| {
        let line = ["# HELP ", "# TYPE "].iter().find_map(|start| line.strip_prefix(start)).unwrap_or(line);
        line.split(['{', ' ']).next().is_some_and(&keep)
    };
    page.split_inclusive('\n').filter(is_kept).collect()
}

/// The line of a bucket, with `1` where the registry has written `1.0`; `None` for other lines.
fn bucket(line: &str) -> Option<String> {
    let (name, rest) = line.split_once("_bucket{le=\"")?;
    let (upper, rest) = rest.split_once('"')?;
    Some(format!("{name}_bucket{{le=\"{}\"{rest}", bound(upper.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_written_as_in_go() {
        let written = [0.0, 5e-7, 1e-5, 1e-4, 1.0, 1e5, 1e6, 31_104_000.0, f64::INFINITY].map(bound);
        assert_eq!(written.join(" "), "0 5e-07 1e-05 0.0001 1 100000 1e+06 3.1104e+07 +Inf");
    }

    #[test]
    fn open_metrics_is_converted() {
        let open = "# HELP a_b Text.\n# TYPE a_b counter\na_b_total{x=\"y\"} 1\n# HELP g G.\n# TYPE g gauge\ng 2\n# EOF\n";
        let expect = "# HELP a_b_total Text.\n# TYPE a_b_total counter\na_b_total{x=\"y\"} 1\n# HELP g G.\n# TYPE g gauge\ng 2\n";
        assert_eq!(from_open_metrics(open), expect);
        let open = "h_bucket{le=\"1.0\",x=\"1.0\"} 1\nh_bucket{le=\"+Inf\"} 2\n";
        assert_eq!(from_open_metrics(open), "h_bucket{le=\"1\",x=\"1.0\"} 1\nh_bucket{le=\"+Inf\"} 2\n");
    }

    #[test]
    fn families_are_filtered_by_name_alone() {
        let (a, b) = ("# HELP a_x A.\n# TYPE a_x gauge\na_x 1\n", "# HELP b Not a_x.\nb{l=\"a_x\"} 2\n");
        assert_eq!(filter_families(&[a, b].concat(), |name| name.starts_with("a_")), a);
    }

    #[test]
    fn the_text_form() {
        let mut page = String::new();
        Samples::by_name(&mut page, "a_total", "A.").sample(&[], 7);
        // Three characters are escaped, and no others: a scraper rejects the whole response for `\t`.
        Samples::by_name(&mut page, "b", "B.").sample(&[("z", "\"\\\n\t"), ("c", "d")], 1.5);
        Samples::histogram(&mut page, "c", "C.").histogram_series(
            r#"x="y""#,
            [(0.5, 1), (f64::INFINITY, 2)],
            4.2,
        );
        let expect = [
            "# HELP a_total A.\n# TYPE a_total counter\na_total 7\n",
            "# HELP b B.\n# TYPE b gauge\nb{c=\"d\",z=\"\\\"\\\\\\n\t\"} 1.5\n",
            "# HELP c C.\n# TYPE c histogram\nc_bucket{x=\"y\",le=\"0.5\"} 1\nc_bucket{x=\"y\",le=\"+Inf\"} 3\n",
            "c_sum{x=\"y\"} 4.2\nc_count{x=\"y\"} 3\n",
        ];
        assert_eq!(page, expect.concat());
    }
}
