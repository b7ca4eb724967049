//! The house rule for cargo's targets: `test = false` and `doctest = false` save build time, and must hide no test.

use std::path::PathBuf;

use anyhow::{Context, Result};
use serde::Deserialize;

use super::{file_name, files, short};
use crate::run::{command, output, root};

/// Rustdoc takes a code block for Rust if its fence has no word, or only words that begin like these.
const RUST_FENCE_WORDS: [&str; 7] =
    ["rust", "no_run", "should_panic", "compile_fail", "ignore", "edition", "standalone_crate"];

#[derive(Deserialize)]
struct Workspace {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    targets: Vec<Target>,
}

#[derive(Deserialize)]
struct Target {
    kind: Vec<String>,
    src_path: PathBuf,
    test: bool,
    doctest: bool,
}

impl Target {
    /// A directory with both `lib.rs` and `main.rs` counts as the library's.
    fn source_files(&self) -> Result<Vec<PathBuf>> {
        let directory = self.src_path.parent().context("a target has no directory")?;
        match file_name(&self.src_path) {
            "lib.rs" => {
                let mut sources = files(directory)?;
                sources.retain(|file| {
                    !file.starts_with(directory.join("bin")) && *file != directory.join("main.rs")
                });
                Ok(sources)
            }
            "main.rs" if !directory.join("lib.rs").exists() => files(directory),
            _ => Ok(vec![self.src_path.clone()]),
        }
    }
}

/// One message for each file with a test or an example that cargo would never run.
pub fn violations() -> Result<Vec<String>> {
    let mut cargo = command("cargo", &["metadata", "--format-version=1", "--no-deps"]);
    let workspace: Workspace =
        serde_json::from_str(&output(cargo.current_dir(root()))?).context("reading cargo's metadata")?;
    let mut found = Vec::new();
    for target in workspace.packages.iter().flat_map(|package| &package.targets) {
        let skips_examples = target.kind == ["lib"] && !target.doctest;
        if target.test && !skips_examples {
            continue;
        }
        for file in target.source_files()? {
            let text =
                std::fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;
            let path = short(&file);
            if !target.test && has_test(&text) {
                found.push(format!("{path} has a test that never runs; set `test = true` for its target"));
            }
            if skips_examples && has_example(&text) {
                found.push(format!("{path} has an example that never runs; remove `doctest = false`"));
            }
        }
    }
    Ok(found)
}

fn has_test(source: &str) -> bool {
    source.lines().map(str::trim_start).any(|line| line == "#[test]" || line.starts_with("#[tokio::test"))
}

/// Whether a doc comment has a fenced block of Rust code.
fn has_example(source: &str) -> bool {
    let comments = source.lines().map(str::trim_start);
    let comments = comments.filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    let fences = comments.filter_map(|comment| comment.trim_start().strip_prefix("```"));
    let is_rust = |word: &str| word.is_empty() || RUST_FENCE_WORDS.iter().any(|rust| word.starts_with(rust));
    // Every second fence closes a block.
    fences.step_by(2).any(|fence| fence.split([',', ' ']).all(is_rust))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_blocks_of_rust_in_doc_comments_are_examples() {
        for (source, expected) in [
            ("//! ```\n//! run();\n//! ```", true),
            ("    /// ```rust,no_run\n    /// run();\n    /// ```", true),
            ("/// ```text\n/// a\n/// ```\n/// ```should_panic\n/// run();\n/// ```", true),
            ("//! ```text\n//! a\n//! ```", false),
            ("// ```\n// run();\n// ```", false),
        ] {
            assert_eq!(has_example(source), expected, "{source}");
        }
    }

    #[test]
    fn a_test_is_found_by_its_attribute() {
        assert!(has_test("mod tests {\n    #[test]\n    fn works() {}\n}"));
        assert!(has_test("#[tokio::test(start_paused = true)]\nasync fn works() {}"));
        assert!(!has_test("//! #[test]\n#[cfg(test)]\nfn support() {}"));
    }
}
