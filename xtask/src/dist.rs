//! `cargo xtask dist`: the program as it is given out.
//!
//! It is built twice. The first one counts what it does while it is made to work (`training`), and by these counts the second
//! one is laid out: what runs often is fast and lies together, and what does not lies where no memory is spent on it.

mod counts;
mod training;

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};

use self::counts::Counts;
use crate::packages;
use crate::run::{command, output, run as execute, step, target};

/// Where the program lies when it is done.
pub fn program() -> PathBuf {
    target().join("dist/corten")
}

/// With `--counted` by the counts of the last time, which fit as long as not too much has changed.
pub fn run(args: &[String]) -> Result<()> {
    let again = match args {
        [] => false,
        [flag] if flag == "--counted" => true,
        _ => bail!("cargo xtask dist takes --counted, or nothing"),
    };
    let compiler = output(&mut command("rustc", &["-vV"]))?;
    let says = |name: &str| compiler.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let host = says("host:").context("rustc does not say for what it compiles")?;
    if !again {
        count(host, says("LLVM version:").context("rustc does not say which LLVM it has")?)?;
    }
    for file in [counts::profile(), counts::order()] {
        ensure!(file.exists(), "there is no {}: leave out --counted", file.display());
    }
    let profile = format!("-Cprofile-use={}", counts::profile().display());
    let order = format!("-Clink-arg=-Wl,--symbol-ordering-file={}", counts::order().display());
    let mut flags = vec![
        &profile,
        // The linker keeps what runs often together only if it may have sections of its own.
        "-Clink-arg=-Wl,-z,keep-text-section-prefix",
        // Else all but the hottest loops is made small instead of fast, and a request has no such loops.
        "-Cllvm-args=-pgso-cold-code-only",
    ];
    // To the compiler, what runs once is as cold as what never does, and the kernel maps a page with its neighbours. So the
    // linker is told what has run. Only `rust-lld` takes such a list; many names in it have been inlined away.
    if host == "x86_64-unknown-linux-gnu" {
        flags.extend([&order, "-Clink-arg=-Wl,--no-warn-symbol-ordering"]);
    }
    let built = step("the program", || build("laid-out", host, &flags))?;
    let program = program();
    std::fs::copy(&built, &program).with_context(|| format!("writing {}", program.display()))?;
    println!("{}", program.display());
    Ok(())
}

/// Builds a program that counts, makes it work, and puts together what it has counted.
fn count(host: &str, llvm: &str) -> Result<()> {
    let mut counts = Counts::new(host, llvm)?;
    step("packages", || packages::install(&[packages::CLUSTER]))?;
    step("load generator", crate::bench::build)?;
    // Counters are put in before the program is optimised as a whole, so that long step would change no count. It is
    // turned off by flags, since another profile would give all functions other names.
    let generate = format!("-Cprofile-generate={}", counts::raw().display());
    let flags = [&generate, "-Clto=off", "-Clinker-plugin-lto=no", "-Cembed-bitcode=no"];
    let program = step("a program that counts", || build("counting", host, &flags))?;
    step("it works", || training::train(&program, &mut counts))?;
    counts.keep()
}

/// Compiles `corten` with flags of its own, for a named target, so that the flags are not for what runs at build time.
fn build(name: &str, host: &str, flags: &[&str]) -> Result<PathBuf> {
    let directory = target().join("dist").join(name);
    let mut cargo =
        command("cargo", &["build", "--profile", "dist", "-p", "corten", "--target", host, "--target-dir"]);
    // These are added to those of `.cargo/config.toml`; a variable would take the place of both.
    let flags = serde_json::to_string(flags)?;
    cargo.arg(&directory).arg("--config").arg(format!("target.{host}.rustflags={flags}"));
    execute(cargo.env_remove("RUSTFLAGS"))?;
    Ok(directory.join(host).join("dist/corten"))
}
