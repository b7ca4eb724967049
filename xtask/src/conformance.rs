//! `cargo xtask conformance REPORT.xml...`: records the results of upstream's conformance suite.
//!
//! `docs/conformance.tsv` has the last result of each test. The table of totals in `docs/conformance.md` is computed
//! from it; the rest of that page is left alone. Only a JUnit report of upstream's `e2e.test` changes a result, and a
//! test that no report names does not count as passed. `docs/own-tests.tsv` maps conformance tests to tests of this
//! repository that cover the same behaviour; each of those must exist.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};

use crate::run::root;

const RESULTS: &str = "docs/conformance.tsv";
const PAGE: &str = "docs/conformance.md";
const OWN: &str = "docs/own-tests.tsv";
const LIST: &str = "upstream/1.37/conformance.txt";

/// The first line of the table of totals, by which it is found in the page.
const TOTALS_HEADER: &str = "| SIG | tests | passed | failed | not run |\n";

#[derive(Clone, Debug, PartialEq)]
struct TestResult {
    passed: bool,
    seconds: f64,
    /// The first line of the failure.
    why: String,
}

pub fn run(reports: &[String]) -> Result<()> {
    if reports.is_empty() {
        bail!("name the JUnit reports that e2e.test wrote (--report-dir)");
    }
    let read =
        |path: &str| std::fs::read_to_string(root().join(path)).with_context(|| format!("reading {path}"));
    let tests = conformance_tests(&read(LIST)?)?;
    let mut results = parse_results(&read(RESULTS).unwrap_or_default())?;
    for report in reports {
        let found = parse_report(&read(report)?).with_context(|| format!("reading {report}"))?;
        results.extend(found.into_iter().filter(|(name, _)| tests.iter().any(|(_, test)| test == name)));
    }
    check_own_tests(&read(OWN)?, &tests, &|path| read(path).ok())?;
    let page = replace_totals(&read(PAGE)?, &totals(&tests, &results))?;
    std::fs::write(root().join(RESULTS), format_results(&results))
        .with_context(|| format!("writing {RESULTS}"))?;
    std::fs::write(root().join(PAGE), page).with_context(|| format!("writing {PAGE}"))
}

/// (SIG, name) of every conformance test. A name starts with its SIG.
fn conformance_tests(list: &str) -> Result<Vec<(String, String)>> {
    let sig = |name: &str| Some(name.strip_prefix('[')?.split_once(']')?.0.to_owned());
    list.lines()
        .map(|name| Ok((sig(name).with_context(|| format!("no SIG in {name}"))?, name.to_owned())))
        .collect()
}

/// Checks lines of a conformance test's name and a comma-separated list of `path/of/file.rs::function`. `read` opens a
/// file of the repository.
fn check_own_tests(
    text: &str,
    tests: &[(String, String)],
    read: &dyn Fn(&str) -> Option<String>,
) -> Result<()> {
    for line in text.lines().skip(1) {
        let Some((name, list)) = line.split_once('\t') else {
            bail!("{OWN}: not a line of two columns: {line}")
        };
        if !tests.iter().any(|(_, test)| test == name) {
            bail!("{OWN}: no such conformance test: {name}");
        }
        for test in list.split(", ") {
            let exists = test.split_once("::").is_some_and(|(path, function)| {
                read(path).is_some_and(|source| source.contains(&format!("fn {function}(")))
            });
            if !exists {
                bail!("{OWN}: no such test in the repository: {test}");
            }
        }
    }
    Ok(())
}

/// The tests that ran, by name; those that were skipped did not run.
fn parse_report(xml: &str) -> Result<BTreeMap<String, TestResult>> {
    let document = roxmltree::Document::parse(xml)?;
    let mut ran = BTreeMap::new();
    for case in document.descendants().filter(|node| node.has_tag_name("testcase")) {
        let Some(name) = case.attribute("name").and_then(|name| name.strip_prefix("[It] ")) else { continue };
        let child = |tag: &str| case.children().find(|node| node.has_tag_name(tag));
        if child("skipped").is_some() {
            continue;
        }
        let failure = child("failure").or_else(|| child("error"));
        let why = failure.map(|node| {
            let text = node.attribute("message").or(node.text()).unwrap_or_default();
            text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default().trim().to_owned()
        });
        let seconds = case.attribute("time").unwrap_or("0").parse().context("a test's time")?;
        let outcome = TestResult { passed: failure.is_none(), seconds, why: why.unwrap_or_default() };
        // Ginkgo may add the list of labels after the name.
        let name =
            name.rsplit_once(" [").filter(|(_, last)| last.contains(", ")).map_or(name, |(name, _)| name);
        ran.insert(name.to_owned(), outcome);
    }
    Ok(ran)
}

fn parse_results(text: &str) -> Result<BTreeMap<String, TestResult>> {
    text.lines()
        .skip(1)
        .map(|line| match line.split('\t').collect::<Vec<_>>()[..] {
            [name, result, seconds, why] => {
                let seconds = seconds.parse().with_context(|| format!("{RESULTS}: {line}"))?;
                let passed = result == "passed";
                Ok((name.to_owned(), TestResult { passed, seconds, why: why.to_owned() }))
            }
            _ => bail!("{RESULTS}: not a line of four columns: {line}"),
        })
        .collect()
}

fn format_results(outcomes: &BTreeMap<String, TestResult>) -> String {
    let mut text = "name\tresult\tseconds\twhy\n".to_owned();
    for (name, ran) in outcomes {
        let result = if ran.passed { "passed" } else { "failed" };
        let why = ran.why.replace('\t', " ");
        text.push_str(&format!("{name}\t{result}\t{:.1}\t{why}\n", ran.seconds));
    }
    text
}

/// The Markdown table of results by SIG.
fn totals(tests: &[(String, String)], results: &BTreeMap<String, TestResult>) -> String {
    let mut sigs: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (sig, name) in tests {
        sigs.entry(sig).or_default().push(name);
    }
    let row = |title: &str, names: &[&str]| {
        let count = |passed: bool| {
            names
                .iter()
                .filter(|name| results.get(**name).is_some_and(|result| result.passed == passed))
                .count()
        };
        let (all, passed, failed) = (names.len(), count(true), count(false));
        format!("| {title} | {all} | {passed} | {failed} | {} |\n", all - passed - failed)
    };
    let mut table = format!("{TOTALS_HEADER}| --- | --- | --- | --- | --- |\n");
    table.extend(sigs.iter().map(|(sig, names)| row(sig, names)));
    table.push_str(&row("**all**", &sigs.values().flatten().copied().collect::<Vec<_>>()));
    table
}

fn replace_totals(page: &str, table: &str) -> Result<String> {
    let (before, rest) = page
        .split_once(TOTALS_HEADER)
        .with_context(|| format!("{PAGE} has no table that starts with {}", TOTALS_HEADER.trim()))?;
    let after: String = rest.split_inclusive('\n').skip_while(|line| line.starts_with('|')).collect();
    Ok(format!("{before}{table}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPORT: &str = r#"<testsuites><testsuite>
        <testcase name="[It] [sig-a] one [Conformance] [sig-a, Conformance]" time="1.25"></testcase>
        <testcase name="[It] [sig-a] two [Conformance]" time="2">
            <failure message="&#xA;timed out | twice&#xA;more"></failure></testcase>
        <testcase name="[It] [sig-b] three [Conformance] [sig-b]" time="0"><skipped/></testcase>
        <testcase name="[SynchronizedBeforeSuite]" time="0"></testcase>
    </testsuite></testsuites>"#;

    fn tests() -> Vec<(String, String)> {
        let list = "[sig-a] one [Conformance]\n[sig-a] two [Conformance]\n[sig-b] three [Conformance]";
        conformance_tests(list).unwrap()
    }

    #[test]
    fn a_report_changes_the_totals_and_nothing_else() {
        let results = parse_report(REPORT).unwrap();
        assert_eq!(results.len(), 2);
        assert!(results["[sig-a] one [Conformance]"].passed);
        assert_eq!(results["[sig-a] two [Conformance]"].why, "timed out | twice");
        assert_eq!(parse_results(&format_results(&results)).unwrap().len(), 2);
        let table = totals(&tests(), &results);
        assert!(table.ends_with("| sig-b | 1 | 0 | 0 | 1 |\n| **all** | 3 | 1 | 1 | 1 |\n"), "{table}");
        let page = format!("before\n\n{TOTALS_HEADER}| old |\n\nafter\n\n| other |\n");
        assert_eq!(
            replace_totals(&page, &table).unwrap(),
            format!("before\n\n{table}\nafter\n\n| other |\n")
        );
        assert!(replace_totals("no table\n", &table).is_err());
    }

    #[test]
    fn own_tests_must_exist() {
        let read = |path: &str| (path == "a/b.rs").then(|| "async fn good() {".to_owned());
        check_own_tests("h\n[sig-a] one [Conformance]\ta/b.rs::good", &tests(), &read).unwrap();
        for bad in ["[sig-a] one [Conformance]\ta/b.rs::bad", "[sig-a] no\ta/b.rs::good", "[sig-a] one"] {
            assert!(check_own_tests(&format!("h\n{bad}"), &tests(), &read).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_page_has_the_totals_of_the_recorded_results() {
        let read = |path| std::fs::read_to_string(root().join(path)).unwrap();
        let results = parse_results(&read(RESULTS)).unwrap();
        let passed = results.values().filter(|result| result.passed).count();
        let counts = format!(" | {passed} | {} | ", results.len() - passed);
        assert!(read(PAGE).lines().any(|line| line.starts_with("| **all** |") && line.contains(&counts)));
    }
}
