//! Sets of completion indexes, kept as intervals: an Indexed Job may have many thousands.

use std::fmt;

use ordered::StableSort;

/// Disjoint intervals in order, both ends included, with a gap between any two.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Indexes(Vec<(i32, i32)>);

impl Indexes {
    /// Parses `1,3-5`. It skips invalid parts, and indexes not below `completions`, because the Job may have
    /// been scaled down.
    pub(crate) fn parse(text: &str, completions: i32) -> Indexes {
        let mut found = Indexes::default();
        for part in text.split(',') {
            let mut limits = part.split('-').map(str::parse::<i32>);
            let Some(Ok(first)) = limits.next() else { continue };
            if first >= completions {
                break;
            }
            let last = match limits.next() {
                None => first,
                Some(Ok(last)) => last.min(completions - 1),
                Some(Err(_)) => continue,
            };
            match found.0.last_mut() {
                Some(before) if before.1 == first - 1 => before.1 = last,
                _ => found.0.push((first, last)),
            }
        }
        found
    }

    pub(crate) fn union(&self, other: &Indexes) -> Indexes {
        let mut all: Vec<(i32, i32)> = self.0.iter().chain(&other.0).copied().collect();
        all.stable_sort();
        let mut merged: Vec<(i32, i32)> = Vec::with_capacity(all.len());
        for (first, last) in all {
            match merged.last_mut() {
                Some(before) if first <= before.1.saturating_add(1) => before.1 = before.1.max(last),
                _ => merged.push((first, last)),
            }
        }
        Indexes(merged)
    }

    /// The number of indexes.
    pub(crate) fn total(&self) -> i32 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, index: i32) -> bool {
        let place = self.0.partition_point(|(_, last)| *last < index);
        self.0.get(place).is_some_and(|(first, _)| *first <= index)
    }

    /// The size of the intersection.
    pub(crate) fn common(&self, other: &Indexes) -> i32 {
        let (mut a, mut b) = (self.0.iter().peekable(), other.0.iter().peekable());
        let mut common = 0;
        while let (Some(x), Some(y)) = (a.peek(), b.peek()) {
            common += (x.1.min(y.1) - x.0.max(y.0) + 1).max(0);
            if x.1 <= y.1 {
                a.next();
            } else {
                b.next();
            }
        }
        common
    }

    /// The first `count` indexes below `completions` that are not in the set.
    pub(crate) fn missing(&self, count: usize, completions: i32) -> Vec<i32> {
        // A pod's annotation may name any index.
        let ends = self.0.iter().map(|(_, last)| last.saturating_add(1));
        let starts = self.0.iter().map(|(first, _)| *first).chain([completions]);
        let gaps = std::iter::once(0).chain(ends).zip(starts);
        gaps.flat_map(|(from, to)| from..to.min(completions)).take(count).collect()
    }
}

impl FromIterator<i32> for Indexes {
    fn from_iter<I: IntoIterator<Item = i32>>(indexes: I) -> Indexes {
        let single = Indexes(indexes.into_iter().map(|index| (index, index)).collect());
        single.union(&Indexes::default())
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, (first, last)) in self.0.iter().enumerate() {
            let comma = if place > 0 { "," } else { "" };
            match last - first {
                0 => write!(f, "{comma}{first}")?,
                1 => write!(f, "{comma}{first},{last}")?,
                _ => write!(f, "{comma}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(text: &str) -> Indexes {
        Indexes::parse(text, i32::MAX)
    }

    #[test]
    fn texts() {
        let check = |text: &str, completions: i32, expect: &str, total: i32| {
            let read = Indexes::parse(text, completions);
            assert_eq!((read.to_string().as_str(), read.total()), (expect, total), "{text}");
        };
        check("", 5, "", 0);
        check("4", 5, "4", 1);
        check("4", 4, "", 0);
        check("0-1", 9, "0,1", 2);
        check("1,2,3", 9, "1-3", 3);
        check("1,3-5,7", 9, "1,3-5,7", 5);
        check("1,3-5,7", 5, "1,3,4", 3);
        check("1,x,3-y,7", 9, "1,7", 2);
        check("0,2-4,5", 9, "0,2-5", 5);
    }

    #[test]
    fn unions() {
        let check = |a: &str, b: &str, expect: &str| {
            assert_eq!(set(a).union(&set(b)).to_string(), expect, "{a} + {b}");
            assert_eq!(set(b).union(&set(a)).to_string(), expect, "{b} + {a}");
        };
        check("", "", "");
        check("", "3", "3");
        check("1,3", "2", "1-3");
        check("0-4", "2,3", "0-4");
        check("0-4,9", "5-8", "0-9");
        check("1,5", "3,7", "1,3,5,7");
        assert_eq!([4, 2, 3, 2, 9].into_iter().collect::<Indexes>().to_string(), "2-4,9");
    }

    /// Cases from upstream's `TestIntervalsHaveIndex`.
    #[test]
    fn membership() {
        let check = |text: &str, within: &[i32]| {
            let found: Vec<i32> = (0..12).filter(|index| set(text).contains(*index)).collect();
            assert_eq!(found, within, "{text}");
        };
        check("", &[]);
        check("3", &[3]);
        check("0,4-6,11", &[0, 4, 5, 6, 11]);
    }

    #[test]
    fn intersections() {
        let check = |a: &str, b: &str, expect: i32| {
            assert_eq!((set(a).common(&set(b)), set(b).common(&set(a))), (expect, expect), "{a} {b}");
        };
        check("", "1-3", 0);
        check("1-3", "1-3", 3);
        check("0-9", "2,4-5,20", 3);
        check("1,3,5", "0,2,4", 0);
        check("0-2,5-9", "2-6", 3);
    }

    /// Cases from upstream's `TestFirstPendingIndexes`.
    #[test]
    fn gaps() {
        let check = |text: &str, count: usize, completions: i32, expect: &[i32]| {
            assert_eq!(set(text).missing(count, completions), expect, "{text}");
        };
        check("", 3, 9, &[0, 1, 2]);
        check("", 3, 2, &[0, 1]);
        check("0-2,4", 3, 9, &[3, 5, 6]);
        check("0-2,4", 3, 5, &[3]);
        check("0-8", 3, 9, &[]);
        check("1,12-20", 4, 4, &[0, 2, 3]);
        check("1", 0, 9, &[]);
        assert_eq!([1, i32::MAX].into_iter().collect::<Indexes>().missing(5, 3), [0, 2]);
    }
}
