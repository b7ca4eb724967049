//! `cargo xtask dist`: builds the distributed binary with profile-guided optimization.
//!
//! The first build is instrumented, and runs a training workload (`training`). The second uses that profile:
//! hot code is optimized and placed together, and cold code is placed on pages that are never loaded.

mod counts;
mod training;

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};

use self::counts::ProfileCollector;
use crate::packages;
use crate::run::{command, output, run as execute, step, target};

/// The path of the finished binary.
pub fn program() -> PathBuf {
    target().join("dist/corten")
}

/// `--counted` reuses the last profile, which stays useful until much of the code has changed.
pub fn run(args: &[String]) -> Result<()> {
    let again = match args {
        [] => false,
        [flag] if flag == "--counted" => true,
        _ => bail!("cargo xtask dist takes --counted, or nothing"),
    };
    let compiler = output(&mut command("rustc", &["-vV"]))?;
    let field = |name: &str| compiler.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let host = field("host:").context("`rustc -vV` printed no host")?;
    if !again {
        count(host, field("LLVM version:").context("`rustc -vV` printed no LLVM version")?)?;
    }
    for file in [counts::profile(), counts::order()] {
        ensure!(file.exists(), "{} does not exist; run without --counted", file.display());
    }
    let profile = format!("-Cprofile-use={}", counts::profile().display());
    let order = format!("-Clink-arg=-Wl,--symbol-ordering-file={}", counts::order().display());
    let mut flags = vec![
        &profile,
        // The linker keeps hot code together only if it keeps the section prefixes.
        "-Clink-arg=-Wl,-z,keep-text-section-prefix",
        // Otherwise everything but the hottest loops is optimized for size, and requests have no such loops.
        "-Cllvm-args=-pgso-cold-code-only",
    ];
    // The compiler treats code that runs once as cold, like code that never runs, and the kernel maps each
    // page with its neighbours. So the linker gets a list of all functions that ran. Only `rust-lld` accepts
    // that list, and many names in it have been inlined away.
    if host == "x86_64-unknown-linux-gnu" {
        flags.extend([&order, "-Clink-arg=-Wl,--no-warn-symbol-ordering"]);
    }
    let built = step("the optimized build", || build("laid-out", host, &flags))?;
    let program = program();
    std::fs::copy(&built, &program).with_context(|| format!("writing {}", program.display()))?;
    println!("{}", program.display());
    Ok(())
}

/// Builds the instrumented binary, runs the training, and merges the profiles.
fn count(host: &str, llvm: &str) -> Result<()> {
    let mut counts = ProfileCollector::new(host, llvm)?;
    packages::find("kubectl").context("the training uses kubectl")?;
    step("packages", || packages::install(&[packages::CLUSTER, packages::TRAFFIC]))?;
    step("load generator", crate::bench::build)?;
    // Instrumentation happens before LTO, so that slow step would change no count. LTO is disabled with
    // flags, because another cargo profile would change all symbol names.
    let generate = format!("-Cprofile-generate={}", counts::raw().display());
    let flags =
        [&generate, "--cfg=instrumented", "-Clto=off", "-Clinker-plugin-lto=no", "-Cembed-bitcode=no"];
    let program = step("the instrumented build", || build("counting", host, &flags))?;
    step("training", || training::train(&program, &mut counts))?;
    counts.write_profile()
}

/// Compiles `corten` with extra flags. The explicit target keeps them away from build scripts and macros.
fn build(name: &str, host: &str, flags: &[&str]) -> Result<PathBuf> {
    let directory = target().join("dist").join(name);
    let mut cargo =
        command("cargo", &["build", "--profile", "dist", "-p", "corten", "--target", host, "--target-dir"]);
    // These are added to the flags of `.cargo/config.toml`; `RUSTFLAGS` would replace both.
    let flags = serde_json::to_string(flags)?;
    cargo.arg(&directory).arg("--config").arg(format!("target.{host}.rustflags={flags}"));
    execute(cargo.env_remove("RUSTFLAGS"))?;
    Ok(directory.join(host).join("dist/corten"))
}
