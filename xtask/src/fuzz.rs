//! `cargo xtask fuzz`: builds the fuzz targets with coverage counters, and runs them under libFuzzer.
//!
//! The stable compiler has the counters (`cargo fuzz --sanitizer none` enables the same ones). It lacks
//! address sanitizers, which would find nothing in code without `unsafe`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::run::{command, root, run as execute, step};

const TRIPLE: &str = "x86_64-unknown-linux-gnu";
const COUNTERS: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
                        -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
                        -Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares";
/// The maximum input length, unless the corpus has longer inputs. That keeps fuzzing fast; the replay test
/// covers large inputs.
const MAX_INPUT_BYTES: u64 = 8192;
/// The timeout per input in seconds, for a busy machine. CI, where nothing else runs, allows less.
const TIMEOUT: &str = "-timeout=25";

/// `[TARGET...] [--seconds N] [--minimise]`. By default all targets run for a minute each. New inputs go to
/// `target/fuzz/found/TARGET`, and `--minimise` adds those that increase coverage to the committed corpus.
pub fn run(args: &[String]) -> Result<()> {
    let mut names = Vec::new();
    let (mut seconds, mut minimise) = (60, false);
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--seconds" => {
                let number = args.next().context("--seconds needs a number")?;
                seconds = number.parse().with_context(|| format!("--seconds {number}"))?;
            }
            "--minimise" => minimise = true,
            name if !name.starts_with('-') => names.push(name.to_owned()),
            other => bail!("cargo xtask fuzz has no option {other}"),
        }
    }
    let program = step("fuzzer", build)?;
    if names.is_empty() {
        names = targets()?;
    }
    for name in &names {
        let corpus = root().join("fuzz/corpus").join(name);
        if !corpus.is_dir() {
            bail!("unknown target {name}; the targets are {}", targets()?.join(", "));
        }
        match minimise {
            true => step(&format!("{name}: minimise"), || merge(&program, name, &corpus))?,
            false => step(&format!("{name}: {seconds} s"), || fuzz(&program, name, &corpus, seconds))?,
        }
    }
    Ok(())
}

/// The targets that have a corpus.
fn targets() -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(root().join("fuzz/corpus")).context("listing fuzz/corpus")? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

/// A separate target directory, because the fuzzer's flags would otherwise force a rebuild of the other
/// builds' crates.
fn directory() -> PathBuf {
    root().join("target/fuzz")
}

fn build() -> Result<PathBuf> {
    let manifest = root().join("fuzz/libfuzzer/Cargo.toml");
    let mut cargo = command("cargo", &["build", "--release", "--target", TRIPLE, "--manifest-path"]);
    // With --target, the flags do not apply to build scripts and macros, which are not linked with libFuzzer.
    cargo.arg(manifest).env("CARGO_TARGET_DIR", directory()).env("RUSTFLAGS", COUNTERS);
    execute(&mut cargo)?;
    Ok(directory().join(TRIPLE).join("release/libfuzzer"))
}

fn fuzz(program: &Path, name: &str, corpus: &Path, seconds: u64) -> Result<()> {
    let found = found(name)?;
    let mut fuzzer =
        command(&program.to_string_lossy(), &[TIMEOUT, "-rss_limit_mb=2048", "-print_final_stats=1"]);
    fuzzer.arg(format!("-max_len={}", longest(corpus)?));
    fuzzer.arg(format!("-max_total_time={seconds}"));
    fuzzer.arg(format!("-artifact_prefix={}/", root().join("target/fuzz").display()));
    // New inputs go to the first directory.
    execute(fuzzer.arg(&found).arg(corpus).env("FUZZ_TARGET", name))
}

/// The maximum input length in bytes. libFuzzer silently truncates a longer seed, and a truncated database is
/// rejected at once.
fn longest(corpus: &Path) -> Result<u64> {
    let mut longest = MAX_INPUT_BYTES;
    for seed in std::fs::read_dir(corpus).with_context(|| format!("listing {}", corpus.display()))? {
        longest = longest.max(seed?.metadata()?.len());
    }
    Ok(longest)
}

fn merge(program: &Path, name: &str, corpus: &Path) -> Result<()> {
    let found = found(name)?;
    let mut fuzzer = command(&program.to_string_lossy(), &["-merge=1", TIMEOUT, "-rss_limit_mb=2048"]);
    execute(fuzzer.arg(corpus).arg(&found).env("FUZZ_TARGET", name))
}

fn found(name: &str) -> Result<PathBuf> {
    let found = directory().join("found").join(name);
    std::fs::create_dir_all(&found).with_context(|| format!("making {}", found.display()))?;
    Ok(found)
}
