//! The tables that the crates include, from the facts of the served version. Pure.

use crate::facts::{Facts, Subject, blocks, setting};

/// Each table's path in the repository, and its text.
pub fn of(facts: &Facts) -> [(&'static str, String); 4] {
    let header = |name: &str| {
        format!(
            "# Made by `cargo xtask upstream`. The layout is described in crates/api/src/tables/{name}.rs.\n"
        )
    };
    let resources = header("resources") + facts.text(Subject::Resources);
    let enums =
        facts.text(Subject::Types).lines().filter_map(|line| line.strip_prefix("enum ")?.split(' ').next());
    [
        ("crates/api/tables/types.txt", header("types") + &types(facts.text(Subject::Types))),
        ("crates/api/tables/resources.txt", resources),
        ("crates/apiserver/src/openapi/enums.txt", enums.map(|name| format!("{name}\n")).collect()),
        ("crates/api/tables/gates.txt", gates(facts)),
    ]
}

/// Each gate with the states that it has in this version and the one before, which can be emulated.
fn gates(facts: &Facts) -> String {
    let is_old = |state: &&str| state.split(' ').next().and_then(|it| it.parse().ok()) < Some(facts.version);
    let mut lines = Vec::new();
    for (line, history) in blocks(facts.text(Subject::Gates)) {
        let needs = setting(line, "needs").map(|needs| format!(" needs={needs}")).unwrap_or_default();
        lines.push(format!("{}{needs}\n", line.split(' ').next().unwrap_or(line)));
        let states = &history[history.iter().rposition(is_old).unwrap_or(0)..];
        lines.extend(states.iter().map(|state| format!(" {state}\n")));
    }
    lines.concat()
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
        for (path, text) in of(&Facts::read(crate::SERVED).unwrap()) {
            let committed = std::fs::read_to_string(crate::root().join(path)).unwrap();
            assert!(committed == text, "{path} is stale: run `cargo xtask upstream`");
        }
    }
}
