//! The tables that the crates include, from the facts of the served version. Pure.

use anyhow::{Context, Result};

use crate::facts::{Facts, Subject, blocks, setting};

/// Each table's path in the repository, and its content.
pub fn of(facts: &Facts) -> Result<Vec<(&'static str, Vec<u8>)>> {
    let header = |name: &str| {
        format!(
            "# Made by `cargo xtask upstream`. The layout is described in crates/api/src/tables/{name}.rs.\n"
        )
    };
    let resources = header("resources") + facts.text(Subject::Resources);
    let enums =
        facts.text(Subject::Types).lines().filter_map(|line| line.strip_prefix("enum ")?.split(' ').next());
    let texts = [
        ("crates/api/tables/types.txt", header("types") + &types(facts.text(Subject::Types))),
        ("crates/api/tables/resources.txt", resources),
        ("crates/apiserver/src/openapi/enums.txt", enums.map(|name| format!("{name}\n")).collect()),
        ("crates/api/tables/gates.txt", gates(facts)),
    ];
    let mut tables = Vec::from(texts.map(|(path, text)| (path, text.into_bytes())));
    tables.push(("crates/api/tables/descriptions.bin", descriptions(facts.text(Subject::Descriptions))?));
    Ok(tables)
}

/// The layout is described in `crates/api/src/descriptions.rs`.
fn descriptions(facts: &str) -> Result<Vec<u8>> {
    const BEST_COMPRESSION: u8 = 9;
    let mut table = Vec::new();
    for (header, fields) in blocks(facts) {
        let (name, mut texts) = name_and_description(header)?;
        for line in fields {
            let (field, description) = name_and_description(line)?;
            texts += &format!("\0{field}\0{description}");
        }
        let compressed = miniz_oxide::deflate::compress_to_vec(texts.as_bytes(), BEST_COMPRESSION);
        table.extend(name.as_bytes());
        table.push(b'\n');
        table.extend(u32::try_from(compressed.len())?.to_le_bytes());
        table.extend(compressed);
    }
    Ok(table)
}

fn name_and_description(line: &str) -> Result<(&str, String)> {
    let Some((name, quoted)) = line.split_once(' ') else { return Ok((line, String::new())) };
    Ok((name, serde_json::from_str(quoted).with_context(|| format!("reading the description of {name}"))?))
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
        for (path, content) in of(&Facts::read(crate::SERVED).unwrap()).unwrap() {
            let committed = std::fs::read(crate::root().join(path)).unwrap();
            assert!(committed == content, "{path} is stale: run `cargo xtask upstream`");
        }
    }
}
