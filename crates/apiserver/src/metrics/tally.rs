//! A histogram without its own lock, for callers that already hold one.

use exposition::{Samples, labels};

/// Counts for `N` buckets. The caller supplies the upper bounds, of which the last is infinite.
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

    /// Adds observations of zero until there are `count` in total.
    pub fn filled_to(mut self, count: u64) -> Self {
        self.counts[0] += count.saturating_sub(self.counts.iter().sum());
        self
    }

    /// Writes nothing before the first observation.
    pub fn write(&self, bounds: &[f64; N], of: &[(&str, &str)], family: &mut Samples<'_>) {
        if self.counts != [0; N] {
            family.histogram_series(&labels(of), bounds.iter().copied().zip(self.counts), self.sum);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_form() {
        const BOUNDS: [f64; 3] = [0.0, 1.0, f64::INFINITY];
        let (mut tally, mut out) = (Tally::default(), String::new());
        let family = &mut Samples::histogram(&mut out, "t", "T.");
        tally.write(&BOUNDS, &[], family);
        tally.observe(&BOUNDS, 1.0);
        tally.observe(&BOUNDS, 2.5);
        tally.filled_to(5).write(&BOUNDS, &[], family);
        let expect =
            "t_bucket{le=\"0\"} 3\nt_bucket{le=\"1\"} 4\nt_bucket{le=\"+Inf\"} 5\nt_sum 3.5\nt_count 5\n";
        assert_eq!(out, format!("# HELP t T.\n# TYPE t histogram\n{expect}"));
    }
}
