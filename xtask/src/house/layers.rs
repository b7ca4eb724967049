//! The house rule for modules: in the crates whose layers ARCHITECTURE.md lists, imports point down.
//!
//! The page itself is the list, so it cannot go stale. A module may use only those that are listed after it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};

use super::{files, short};
use crate::run::root;

const CRATES: [&str; 6] = ["apiserver", "supervisor", "membership", "addons", "machine", "components"];
/// Imports that point up, as (crate, module, used module). ARCHITECTURE.md gives the reason.
const EXCEPTIONS: [(&str, &str, &str); 1] = [("apiserver", "state", "admission")];

/// One message for each import that does not point down, and for each module that has no layer.
pub fn violations() -> Result<Vec<String>> {
    let page = std::fs::read_to_string(root().join("ARCHITECTURE.md")).context("reading ARCHITECTURE.md")?;
    let mut found = BTreeSet::new();
    for name in CRATES {
        let layers =
            layers(&page, name).with_context(|| format!("ARCHITECTURE.md has no layers for {name}"))?;
        let source = root().join("crates").join(name).join("src");
        for file in files(&source)? {
            let top = file.strip_prefix(&source)?.iter().next().unwrap_or_default().to_string_lossy();
            let module = top.trim_end_matches(".rs");
            if ["lib", "main"].contains(&module) || file.to_string_lossy().ends_with("tests.rs") {
                continue;
            }
            let Some(own) = layers.get(module) else {
                found.insert(format!("ARCHITECTURE.md gives {name}'s module {module} no layer"));
                continue;
            };
            let text =
                std::fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;
            for used in used_modules(&text).into_iter().filter(|used| used != module) {
                if layers.get(used.as_str()).is_some_and(|layer| layer < own)
                    && !EXCEPTIONS.contains(&(name, module, &used))
                {
                    found.insert(format!(
                        "{} uses {used}, which ARCHITECTURE.md lists above it",
                        short(&file)
                    ));
                }
            }
        }
    }
    Ok(Vec::from_iter(found))
}

/// Each module's position in the first code block after the heading "### `name`". Words with a colon name a layer.
fn layers<'a>(page: &'a str, name: &str) -> Option<BTreeMap<&'a str, usize>> {
    let block = page.split_once(&format!("### `{name}`\n"))?.1.split("```").nth(1)?;
    Some(block.split_whitespace().filter(|word| !word.ends_with(':')).zip(0..).collect())
}

/// The first segments of the `crate::` paths in a file, outside its comments and unit tests.
fn used_modules(text: &str) -> BTreeSet<String> {
    let code = text.split_once("#[cfg(test)]\nmod tests {").map_or(text, |(code, _)| code);
    let code: String = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let first =
        |path: &str| path.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    let mut used = BTreeSet::new();
    for path in code.split("crate::").skip(1) {
        let Some(group) = path.strip_prefix('{') else {
            used.insert(first(path));
            continue;
        };
        used.insert(first(group));
        let mut depth = 0;
        for (at, c) in group.char_indices() {
            match c {
                '{' => depth += 1,
                '}' if depth == 0 => break,
                '}' => depth -= 1,
                ',' if depth == 0 => drop(used.insert(first(&group[at + 1..]))),
                _ => {}
            }
        }
    }
    used.remove("");
    used
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_are_found_in_groups_and_in_expressions() {
        let text = "// crate::comment\nuse crate::{\n    a::{b, c},\n    d,\n};\nfn f() { crate::e::g(x, y) }\n\
                    #[cfg(test)]\nmod tests {\n    use crate::test;\n}\n";
        assert_eq!(Vec::from_iter(used_modules(text)), ["a", "d", "e"]);
    }

    #[test]
    fn layers_are_read_from_the_page() {
        let page = "### `x`\n\nText.\n\n```\ntop:  a b\n      c\n```\n";
        assert_eq!(Vec::from_iter(layers(page, "x").unwrap()), [("a", 0), ("b", 1), ("c", 2)]);
        assert_eq!(layers(page, "y"), None);
    }
}
