//! Builds the tests, with clippy as the compiler: docs/decisions/0015-ci.md.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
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
    executable: Option<PathBuf>,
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
    fn own_code(&self) -> Option<(String, PathBuf)> {
        let directory = self.manifest_path.parent()?.strip_prefix(root().join("crates")).ok()?;
        let is_wanted = self.target.kind == ["lib"] || self.target.name == "corten";
        if !is_wanted || self.profile.test {
            return None;
        }
        let is_code = |file: &&PathBuf| file.extension().is_none_or(|extension| extension == "rlib");
        Some((directory.to_str()?.to_owned(), self.filenames.iter().find(is_code)?.clone()))
    }
}

/// What [`all_targets`] has built.
pub struct Artifacts(Vec<Artifact>);

impl Artifacts {
    /// The file with each crate's code.
    pub fn own_code(&self) -> BTreeMap<String, PathBuf> {
        self.0.iter().filter_map(Artifact::own_code).collect()
    }

    pub fn program(&self, name: &str) -> Result<PathBuf> {
        self.executable(name, false)
    }

    /// The program with the tests of this library, or of this file in `tests/`.
    pub fn tests(&self, name: &str) -> Result<PathBuf> {
        self.executable(name, true)
    }

    fn executable(&self, name: &str, is_test: bool) -> Result<PathBuf> {
        let is_wanted =
            |artifact: &&Artifact| artifact.target.name == name && artifact.profile.test == is_test;
        let found = self.0.iter().filter(is_wanted).find_map(|artifact| artifact.executable.clone());
        found.with_context(|| format!("cargo has built no executable for {name}"))
    }
}

pub fn all_targets() -> Result<Artifacts> {
    step("build, with clippy", || {
        let mut build = cargo(&["build", "--all-targets", "--message-format=json-render-diagnostics"]);
        build.env("CARGO_BUILD_WARNINGS", "deny");
        // The compiler's allocator is a little faster with huge pages.
        build.env("MALLOC_CONF", "thp:always,metadata_thp:always");
        let messages = output(build.stderr(Stdio::inherit()))?;
        // Messages of other types lack these fields.
        Ok(Artifacts(messages.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()))
    })
}
