//! The tables that the crates include, from the facts of the served version. Pure.

use std::fmt::Write as _;

use anyhow::Result;

use crate::facts::{Facts, Subject, blocks, without};

/// Each table's path in the repository, and its text.
pub fn of(facts: &Facts) -> Result<[(&'static str, String); 4]> {
    let header = |name: &str| {
        format!(
            "# Made by `cargo xtask upstream`. The layout is described in crates/api/src/tables/{name}.rs.\n"
        )
    };
    let mut resources = header("resources");
    for line in facts.text(Subject::Resources).lines() {
        writeln!(resources, "{}", without(line, &["introduced", "deprecated", "removed", "successor"]))?;
    }
    let enums =
        facts.text(Subject::Types).lines().filter_map(|line| line.strip_prefix("enum ")?.split(' ').next());
    let gates =
        blocks(facts.text(Subject::Gates)).into_iter().map(|(line, _)| without(line, &["needs"]) + "\n");
    Ok([
        ("crates/api/tables/types.txt", header("types") + &types(facts.text(Subject::Types))),
        ("crates/api/tables/resources.txt", resources),
        ("crates/apiserver/src/openapi/enums.txt", enums.map(|name| format!("{name}\n")).collect()),
        ("crates/apiserver/src/feature_gates/features.txt", gates.collect()),
    ])
}

/// The facts of types, as the crate `api` reads them.
pub fn types(facts: &str) -> String {
    let line = |line: &str| match line.strip_prefix("enum ") {
        Some(rest) => format!("string {rest}\n"),
        None => line.split(" gate=").next().unwrap_or(line).to_owned() + "\n",
    };
    facts.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_committed_tables_follow_from_the_facts() {
        for (path, text) in of(&Facts::read(crate::SERVED).unwrap()).unwrap() {
            let committed = std::fs::read_to_string(crate::root().join(path)).unwrap();
            assert!(committed == text, "{path} is stale: run `cargo xtask upstream`");
        }
    }
}
