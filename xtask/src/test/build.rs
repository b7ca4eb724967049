//! Builds the tests, with clippy as the compiler: docs/decisions/0015-ci.md.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::Result;
use serde::Deserialize;

use crate::run::{command, output, root, step};

/// `cargo VERB` for the whole workspace. With a selection of packages, libraries would get other features, and all
/// would be built again.
pub fn cargo(verb: &[&str]) -> Command {
    let mut cargo = command("cargo", verb);
    cargo.args(["--workspace", "--locked"]);
    cargo.args([if verb[0] == "nextest" { "--cargo-profile" } else { "--profile" }, "ci"]);
    cargo.env("RUSTC_WORKSPACE_WRAPPER", root().join(".ci/rustc"));
    cargo
}

#[derive(Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    target: Target,
    profile: Profile,
    filenames: Vec<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

impl Artifact {
    /// The library of a crate in `crates/`, or the program, by the name of the crate.
    fn own_code(self) -> Option<(String, PathBuf)> {
        let directory = self.manifest_path.parent()?.strip_prefix(root().join("crates")).ok()?;
        let is_wanted = self.target.kind == ["lib"] || self.target.name == "corten";
        if !is_wanted || self.profile.test {
            return None;
        }
        let is_code = |file: &PathBuf| file.extension().is_none_or(|extension| extension == "rlib");
        Some((directory.to_str()?.to_owned(), self.filenames.into_iter().find(is_code)?))
    }
}

/// Returns the file with each crate's code.
pub fn all_targets() -> Result<BTreeMap<String, PathBuf>> {
    step("build, with clippy", || {
        let mut build = cargo(&["build", "--all-targets", "--message-format=json-render-diagnostics"]);
        build.env("CARGO_BUILD_WARNINGS", "deny");
        // The compiler's allocator is a little faster with huge pages.
        build.env("MALLOC_CONF", "thp:always,metadata_thp:always");
        let messages = output(build.stderr(Stdio::inherit()))?;
        // Messages of other types lack these fields.
        let artifacts = messages.lines().filter_map(|line| serde_json::from_str::<Artifact>(line).ok());
        Ok(artifacts.filter_map(Artifact::own_code).collect())
    })
}
