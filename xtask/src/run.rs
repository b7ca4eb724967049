//! Runs other programs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail};

/// The repository's root.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap_or(Path::new(".")).to_owned()
}

/// Cargo's target directory.
pub fn target() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Where the tasks keep the programs that they download.
pub fn tools() -> PathBuf {
    target().join("tools")
}

/// Removes a directory and its contents, if it exists.
pub fn remove_directory(directory: &Path) -> Result<()> {
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("removing {}", directory.display())),
    }
}

pub fn command(program: &str, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(args);
    // Drop the variables that `cargo run` sets for this package. ring's build script tracks them, so
    // alternating between xtask and a direct cargo call would rebuild everything.
    let of_this_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(of_this_package)) {
        command.env_remove(name);
    }
    command
}

/// Runs a command to completion. An error names the command and its exit status.
pub fn run(command: &mut Command) -> Result<()> {
    let text = describe(command);
    let status = command.status().with_context(|| format!("starting: {text}"))?;
    if !status.success() {
        bail!("failed ({status}): {text}");
    }
    Ok(())
}

/// Runs a command to completion, and returns its output.
pub fn output(command: &mut Command) -> Result<String> {
    let text = describe(command);
    let output = command.output().with_context(|| format!("starting: {text}"))?;
    if !output.status.success() {
        bail!("failed ({}): {text}\n{}", output.status, String::from_utf8_lossy(&output.stderr));
    }
    String::from_utf8(output.stdout).with_context(|| format!("reading the output of: {text}"))
}

/// The packages of `cargo metadata` for a target. `cargo` has no arguments yet.
pub fn cargo_packages(cargo: &mut Command, target: &str) -> Result<Vec<serde_json::Value>> {
    let text =
        output(cargo.args(["metadata", "--format-version=1", "--locked", "--filter-platform", target]))?;
    let mut metadata: serde_json::Value = serde_json::from_str(&text).context("reading cargo's metadata")?;
    serde_json::from_value(metadata["packages"].take()).context("reading cargo's metadata")
}

fn describe(command: &Command) -> String {
    let mut words = vec![command.get_program().to_string_lossy().into_owned()];
    words.extend(command.get_args().map(|arg| arg.to_string_lossy().into_owned()));
    words.join(" ")
}

/// Prints a step's name, runs it, and prints how long it took.
pub fn step<T>(what: &str, act: impl FnOnce() -> Result<T>) -> Result<T> {
    println!("==> {what}");
    let begin = Instant::now();
    let result = act();
    println!(
        "    {} in {:.1} s",
        if result.is_ok() { "done" } else { "failed" },
        begin.elapsed().as_secs_f64()
    );
    result
}
