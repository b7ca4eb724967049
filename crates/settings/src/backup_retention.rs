//! `--backup-retention`: which scheduled backups are kept. Pure.

use std::collections::BTreeSet;
use std::str::FromStr;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use ordered::StableSort;

pub const DEFAULT: &str = "last=3,daily=7,weekly=4,monthly=6";

/// The rules of `restic forget --keep-RULE`, each with the format in which the times of one period are equal.
const RULES: [(&str, &str); 6] = [
    ("last", "%s.%f"),
    ("hourly", "%F %H"),
    ("daily", "%F"),
    ("weekly", "%G %V"),
    ("monthly", "%Y %m"),
    ("yearly", "%Y"),
];

/// For each rule, of how many periods the newest backup is kept. Only periods that have a backup count. With all at
/// zero, every backup is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention([usize; RULES.len()]);

impl FromStr for Retention {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Retention> {
        const EXPECTED: &str =
            "expected a number, or a list such as last=3,hourly=24,daily=7,weekly=4,monthly=6,yearly=2";
        let mut counts = [None; RULES.len()];
        for part in text.split(',') {
            let (rule, count) = part.split_once('=').unwrap_or(("last", part));
            let index = RULES.iter().position(|(name, _)| *name == rule.trim()).context(EXPECTED)?;
            let count = count.trim().parse().ok().context(EXPECTED)?;
            ensure!(counts[index].replace(count).is_none(), "{} is given twice", rule.trim());
        }
        Ok(Retention(counts.map(|count| count.unwrap_or(0))))
    }
}

/// For clap. An empty text resets the setting.
pub fn valid(text: &str) -> Result<String> {
    if text.is_empty() { Ok(String::new()) } else { text.parse::<Retention>().map(|_| text.to_owned()) }
}

impl Retention {
    pub fn keeps_all(&self) -> bool {
        self.0.iter().all(|count| *count == 0)
    }

    /// The indexes of the backups to delete. Each is given by its time, and by whether it is complete.
    ///
    /// The rules are applied to all backups, and to the complete ones alone, so that partial ones push no complete one
    /// out. Backups from the future stay and do not count: the clock may have been wrong then, or be wrong now.
    pub fn surplus(&self, backups: &[(Timestamp, bool)], now: Timestamp, zone: &TimeZone) -> Vec<usize> {
        let mut past =
            Vec::from_iter((0..backups.len()).filter(|index| backups[*index].0 <= now && !self.keeps_all()));
        past.stable_sort_by_key(|index| std::cmp::Reverse(backups[*index].0));
        let mut kept = BTreeSet::new();
        for ((_, format), count) in RULES.into_iter().zip(self.0) {
            for only_complete in [false, true] {
                let mut periods = BTreeSet::new();
                let period =
                    |index: usize| backups[index].0.to_zoned(zone.clone()).strftime(format).to_string();
                let candidates = past.iter().copied().filter(|index| backups[*index].1 || !only_complete);
                kept.extend(candidates.filter(|index| periods.insert(period(*index))).take(count));
            }
        }
        past.retain(|index| !kept.contains(index));
        past
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Hours since the start of a Monday, 5 January 1970.
    fn hour(number: i64) -> Timestamp {
        Timestamp::from_second((4 * 24 + number) * 3600).unwrap()
    }

    fn kept(retention: &str, backups: &[(i64, bool)], now: i64) -> Vec<i64> {
        let times = Vec::from_iter(backups.iter().map(|(time, is_complete)| (hour(*time), *is_complete)));
        let surplus = retention.parse::<Retention>().unwrap().surplus(&times, hour(now), &TimeZone::UTC);
        (0..backups.len()).filter(|index| !surplus.contains(index)).map(|index| backups[index].0).collect()
    }

    #[test]
    fn each_rule_keeps_the_newest_of_its_periods() {
        let backups = [1, 2, 25, 26, 167, 168, 800, 801].map(|time| (time, true));
        for (retention, expected) in [
            ("0", &[1, 2, 25, 26, 167, 168, 800, 801][..]),
            ("2", &[800, 801]),
            ("hourly=3", &[168, 800, 801]),
            ("daily=4", &[26, 167, 168, 801]),
            ("weekly=9", &[167, 168, 801]),
            ("last=2, monthly=2", &[168, 800, 801]),
            ("yearly=2", &[801]),
        ] {
            assert_eq!(kept(retention, &backups, 999), expected, "{retention}");
        }
        for wrong in
            ["", "-1", "daily", "daily=", "days=7", "7d", "daily=1,daily=2", "1,", "daily=1 weekly=2"]
        {
            assert!(wrong.parse::<Retention>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn partial_backups_and_those_from_the_future_push_no_complete_one_out() {
        let backups = [(1, true), (2, false), (3, true), (4, false), (5, false), (6, false), (99, true)];
        assert_eq!(kept("2", &backups, 9), [1, 3, 5, 6, 99]);
    }

    #[test]
    fn a_year_of_nightly_backups_leaves_months_of_history() {
        let mut backups = Vec::new();
        for now in (0..365).map(|day| day * 24 + 3) {
            backups.push((now, true));
            backups = kept(DEFAULT, &backups, now).into_iter().map(|time| (time, true)).collect();
        }
        assert!(backups.len() <= 17 && backups[0].0 < (365 - 120) * 24, "{backups:?}");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_retention_keeps_the_newest_backup_and_the_newest_complete_one(
            text in "((last|hourly|daily|weekly|monthly|yearly|.)=)?[0-3](,(daily|yearly|.)=[0-3-])?",
            backups in prop::collection::btree_map(0..2000_i64, any::<bool>(), 1..30),
        ) {
            if text.parse::<Retention>().is_ok() {
                let backups = Vec::from_iter(backups);
                let kept = kept(&text, &backups, 2000);
                for newest in [backups.last(), backups.iter().rfind(|backup| backup.1)].into_iter().flatten() {
                    prop_assert!(kept.contains(&newest.0));
                }
            }
        }
    }
}
