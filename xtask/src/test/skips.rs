//! The list of skipped tests, which they write through the crate `prerequisites`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Result;
use prerequisites::NEEDS_FULL_RUN;

/// Gives `run_tests` a file for the list, and prints the list afterwards.
pub fn listed(run_tests: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let result = run_tests(file.path());
    let list = std::fs::read_to_string(&file)?;
    // After a failure, an empty list may mean that no test has run.
    if result.is_ok() || !list.is_empty() {
        print!("{}", summary(&list));
    }
    result
}

/// The tests that have left their long form to `--full`, and the rest of the list.
pub fn split_long_forms(list: &str) -> (BTreeSet<&str>, String) {
    let suffix = format!(": needs {NEEDS_FULL_RUN}");
    let long_forms = list.lines().filter_map(|line| line.strip_suffix(&suffix)).collect();
    let others = list.lines().filter(|line| !line.ends_with(&suffix));
    (long_forms, others.map(|line| format!("{line}\n")).collect())
}

/// Groups the lines of the list by what the tests need.
pub fn summary(list: &str) -> String {
    let mut tests_by_need: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for line in list.lines() {
        let (test, need) = line.split_once(": ").unwrap_or((line, ""));
        tests_by_need.entry(need).or_default().insert(test);
    }
    if tests_by_need.is_empty() {
        return "==> nothing was skipped\n".to_owned();
    }
    let mut summary = "==> skipped, in whole or in part\n".to_owned();
    for (need, tests) in tests_by_need {
        summary += &format!("    {need}:\n");
        summary.extend(tests.iter().map(|test| format!("      {test}\n")));
    }
    summary
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_test_is_listed_once_under_each_need() {
        assert_eq!(summary(""), "==> nothing was skipped\n");
        let list = "p m::b: needs SCTP\nc d: needs --full\np m::a: needs SCTP\np m::b: needs SCTP\n";
        let expected = "==> skipped, in whole or in part\n    needs --full:\n      c d\n    needs SCTP:\n      \
                        p m::a\n      p m::b\n";
        assert_eq!(summary(list), expected);
        let (long_forms, others) = split_long_forms(list);
        assert_eq!((Vec::from_iter(long_forms), others.lines().count()), (vec!["c d"], 3));
    }
}
