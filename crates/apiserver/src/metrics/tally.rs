//! A histogram without a lock of its own, for who holds one anyway.

use std::fmt::Write as _;

/// Values counted by `N` upper bounds, which whoever counts knows; the last of them is infinite.
#[derive(Clone, Copy)]
pub struct Tally<const N: usize> {
    counts: [u64; N],
    sum: f64,
}

impl<const N: usize> Default for Tally<N> {
    fn default() -> Self {
        Self { counts: [0; N], sum: 0.0 }
    }
}

impl<const N: usize> Tally<N> {
    pub fn observe(&mut self, bounds: &[f64; N], value: f64) {
        self.counts[bounds.iter().take_while(|bound| value > **bound).count()] += 1;
        self.sum += value;
    }

    /// With as many values of zero as it lacks to have `count`.
    pub fn filled_to(mut self, count: u64) -> Self {
        self.counts[0] += count.saturating_sub(self.counts.iter().sum());
        self
    }

    /// In Prometheus' text form; nothing before the first value. `labels`: `a="b",c="d"`, or none.
    pub fn write(&self, bounds: &[f64; N], name: &str, labels: &str, out: &mut String) {
        if self.counts == [0; N] {
            return;
        }
        let (comma, all) =
            if labels.is_empty() { ("", String::new()) } else { (",", format!("{{{labels}}}")) };
        let mut count = 0;
        for (bound, more) in bounds.iter().zip(self.counts) {
            count += more;
            let bound = if bound.is_finite() { bound.to_string() } else { "+Inf".into() };
            let _ = writeln!(out, "{name}_bucket{{{labels}{comma}le=\"{bound}\"}} {count}");
        }
        let _ = writeln!(out, "{name}_sum{all} {}\n{name}_count{all} {count}", self.sum);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_form() {
        const BOUNDS: [f64; 3] = [0.0, 1.0, f64::INFINITY];
        let (mut tally, mut out) = (Tally::default(), String::new());
        tally.write(&BOUNDS, "t", "", &mut out);
        tally.observe(&BOUNDS, 1.0);
        tally.observe(&BOUNDS, 2.5);
        tally.filled_to(5).write(&BOUNDS, "t", "", &mut out);
        let expect =
            "t_bucket{le=\"0\"} 3\nt_bucket{le=\"1\"} 4\nt_bucket{le=\"+Inf\"} 5\nt_sum 3.5\nt_count 5\n";
        assert_eq!(out, expect);
    }
}
