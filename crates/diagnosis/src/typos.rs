//! Finds the name that another is a typo of, without comparing it with every name.
//!
//! A sorted list is a trie. The search descends it with one row of the edit distance's table for each byte, and
//! leaves a branch once no name in it can be near enough. An edit inserts, deletes or replaces a byte, or swaps two.

/// The candidate that `name` is probably a typo of: the nearest, and of those the first.
pub fn similar<'a>(name: &str, sorted: &[&'a str]) -> Option<&'a str> {
    let mut search = Search { name: name.as_bytes(), limit: (name.len() / 3).min(2), best: None };
    search.descend(sorted, 0, &[], &Vec::from_iter(0..=name.len()));
    search.best
}

struct Search<'n, 'a> {
    name: &'n [u8],
    /// The largest distance that would be better than `best`.
    limit: usize,
    best: Option<&'a str>,
}

impl<'a> Search<'_, 'a> {
    /// The candidates share `depth` bytes. `row` has the distances from those to each prefix of the name, and
    /// `above` the same for one byte less.
    fn descend(&mut self, candidates: &[&'a str], depth: usize, above: &[usize], row: &[usize]) {
        let mut rest = candidates;
        while let Some(&first) = rest.first() {
            #[cfg(test)]
            tests::BRANCHES.set(tests::BRANCHES.get() + 1);
            let bytes = first.as_bytes();
            let (branch, later) =
                rest.split_at(rest.partition_point(|it| it.as_bytes().get(depth) == bytes.get(depth)));
            rest = later;
            let Some(&byte) = bytes.get(depth) else {
                let distance = row[self.name.len()];
                if (1..=self.limit).contains(&distance) {
                    (self.best, self.limit) = (Some(first), distance - 1);
                }
                continue;
            };
            let mut next = Vec::with_capacity(row.len());
            next.push(depth + 1);
            for (at, own) in self.name.iter().enumerate() {
                let edited = (row[at] + usize::from(*own != byte)).min(row[at + 1] + 1).min(next[at] + 1);
                let is_swap = at > 0 && depth > 0 && self.name[at - 1] == byte && bytes[depth - 1] == *own;
                next.push(if is_swap { edited.min(above[at - 1] + 1) } else { edited });
            }
            if next.iter().any(|distance| *distance <= self.limit) {
                self.descend(branch, depth + 1, row, &next);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    thread_local! {
        pub static BRANCHES: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn most_of_many_names_are_not_visited() {
        let [usual, large] = [5000_u32, 50_000].map(|count| {
            let all =
                Vec::from_iter((0..count).map(|number| format!("{:08x}", number.wrapping_mul(0x9e37_79b9))));
            let mut sorted = Vec::from_iter(all.iter().map(String::as_str));
            sorted.sort_unstable();
            BRANCHES.set(0);
            assert_eq!(super::similar("9e3779-b9s", &sorted), Some("9e3779b9"));
            BRANCHES.get()
        });
        assert!(large < 5 * usual && large < 25_000, "{usual} and {large}");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn it_agrees_with_a_comparison_of_all(name in "[abc]{0,8}", all in prop::collection::vec("[abc]{0,9}", 0..60)) {
            let mut sorted = Vec::from_iter(all.iter().map(String::as_str));
            sorted.sort_unstable();
            let distances = sorted.iter().map(|other| (strsim::osa_distance(&name, other), *other));
            let nearest = distances.filter(|(distance, _)| (1..=(name.len() / 3).min(2)).contains(distance)).min();
            prop_assert_eq!(super::similar(&name, &sorted), nearest.map(|(_, other)| other));
        }
    }
}
