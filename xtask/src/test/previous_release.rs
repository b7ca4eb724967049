//! The previous release's program, for the tests of upgrades.

use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::run::{command, run, target};

/// 0.3.0. The data of every release is tested in `crates/corten/tests/e2e/migration.rs`.
const PREVIOUS_RELEASE: &str = "011599c8";

/// Builds it in a git worktree, once.
pub fn build() -> Result<PathBuf> {
    if let Some(given) = std::env::var_os("CORTEN_PREVIOUS_RELEASE") {
        return Ok(given.into());
    }
    let program = target().join(format!("corten-{PREVIOUS_RELEASE}"));
    if program.exists() {
        return Ok(program);
    }
    // Outside this workspace, whose `.cargo/config.toml` cargo would read too.
    let checkout = tempfile::tempdir()?;
    run(command("git", &["worktree", "add", "--detach"]).arg(checkout.path()).arg(PREVIOUS_RELEASE))
        .context("checking out the previous release; in a shallow clone, set CORTEN_PREVIOUS_RELEASE to its program")?;
    let mut cargo =
        command("cargo", &["build", "--locked", "--profile", "ci", "-p", "corten", "--target-dir", "target"]);
    let built = run(cargo.current_dir(&checkout))
        .and_then(|()| Ok(std::fs::copy(checkout.path().join("target/ci/corten"), &program)?));
    run(command("git", &["worktree", "remove", "--force"]).arg(checkout.path()))?;
    built.map(|_| program)
}
