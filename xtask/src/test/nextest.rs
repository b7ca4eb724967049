//! Runs and lists tests with nextest.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};
use prerequisites::SKIP_LIST;
use serde_json::Value;

use super::build::cargo;
use super::tools::Variables;
use crate::run::{output, root, run};

/// As `.config/nextest.toml` has it. nextest ignores `CARGO_TARGET_DIR` for this.
const REPORT: &str = "target/nextest/default/junit.xml";
const SLOWEST_SHOWN: usize = 10;

/// What the user gives for nextest.
#[derive(Debug, Default, PartialEq)]
pub struct UserArgs {
    /// The values of `-E`.
    pub filters: Vec<String>,
    pub others: Vec<String>,
}

impl UserArgs {
    pub fn is_empty(&self) -> bool {
        self.filters.is_empty() && self.others.is_empty()
    }

    /// nextest would run the union of several filters.
    fn narrow(&self, filter: &str) -> String {
        if self.filters.is_empty() {
            return filter.to_owned();
        }
        format!("({filter}) and {}", any_of(&self.filters))
    }
}

/// The filter that matches what any of these does.
pub fn any_of(filters: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let terms = Vec::from_iter(filters.into_iter().map(|filter| format!("({})", filter.as_ref())));
    format!("({})", terms.join(" or "))
}

/// Runs the tests of a filter, and prints the slowest.
pub fn run_tests(filter: &str, args: &UserArgs, variables: &Variables, skip_list: &Path) -> Result<()> {
    let report = root().join(REPORT);
    std::fs::remove_file(&report).ok();
    let mut nextest = cargo(&["nextest", "run"]);
    nextest.args(["-E", &args.narrow(filter)]).args(&args.others);
    // The end-to-end tests mostly wait for their clusters, so other tests run beside them.
    let threads = std::thread::available_parallelism()?.get() + 3;
    nextest.env("NEXTEST_TEST_THREADS", threads.to_string());
    let result = run(nextest.envs(variables).env(SKIP_LIST, skip_list));
    if let Ok(report) = std::fs::read_to_string(report) {
        print!("    the slowest tests:\n{}", slowest(&report)?);
    }
    result
}

/// One line for each of the slowest tests in a JUnit report.
fn slowest(report: &str) -> Result<String> {
    let document = roxmltree::Document::parse(report).context("reading nextest's report")?;
    let cases = document.descendants().filter(|node| node.has_tag_name("testcase"));
    let mut tests = Vec::from_iter(cases.filter_map(|case| {
        let seconds: f64 = case.attribute("time")?.parse().ok()?;
        Some((seconds, case.attribute("classname")?, case.attribute("name")?))
    }));
    tests.sort_by(|a, b| b.0.total_cmp(&a.0));
    tests.truncate(SLOWEST_SHOWN);
    Ok(tests
        .iter()
        .map(|(seconds, program, name)| format!("    {seconds:7.1} s  {program} {name}\n"))
        .collect())
}

/// The tests of a filter, as the list of skips names them: `PACKAGE TEST`.
pub fn list(filter: &str, variables: &Variables) -> Result<BTreeSet<String>> {
    let mut nextest = cargo(&["nextest", "list", "--message-format=json"]);
    let listing: Value = serde_json::from_str(&output(nextest.args(["-E", filter]).envs(variables))?)?;
    let mut tests = BTreeSet::new();
    for suite in listing["rust-suites"].as_object().context("nextest has listed no tests")?.values() {
        let package = suite["package-name"].as_str().unwrap_or_default();
        for (name, test) in suite["testcases"].as_object().into_iter().flatten() {
            if test["filter-match"]["status"] == "matches" {
                tests.insert(format!("{package} {name}"));
            }
        }
    }
    Ok(tests)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_filters_narrow_a_selection() {
        assert_eq!(UserArgs::default().narrow("a or b"), "a or b");
        let args = UserArgs { filters: vec!["c".into(), "d".into()], others: Vec::new() };
        assert_eq!(args.narrow("a or b"), "(a or b) and ((c) or (d))");
    }

    #[test]
    fn the_slowest_tests_come_first() {
        let case =
            |seconds: u32| format!(r#"<testcase name="t{seconds}" classname="p::it" time="{seconds}.5"/>"#);
        let report = format!(
            "<testsuites><testsuite>{}</testsuite></testsuites>",
            String::from_iter((0..20).map(case))
        );
        let lines = slowest(&report).unwrap();
        assert_eq!(lines.lines().count(), SLOWEST_SHOWN);
        assert_eq!(lines.lines().next(), Some("       19.5 s  p::it t19"));
    }
}
