//! `cargo xtask dist`: the program as it is given out.
//!
//! It is built twice. The first one counts what it does while it is made to work (`train`), and by these counts the second
//! one is laid out: what runs often is fast and lies together, and what does not lies where no memory is spent on it.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::bench::{bed::Bed, etcd};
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
    let counts = target().join("dist/counts.profdata");
    if !again {
        count(host, says("LLVM version:").context("rustc does not say which LLVM it has")?, &counts)?;
    }
    ensure!(counts.exists(), "there is no {}: leave out --counted", counts.display());
    let flags = [
        &format!("-Cprofile-use={}", counts.display()),
        // The linker keeps what runs often together only if it may have sections of its own.
        "-Clink-arg=-Wl,-z,keep-text-section-prefix",
        // Else all but the hottest loops is made small instead of fast, and a request has no such loops.
        "-Cllvm-args=-pgso-cold-code-only",
    ];
    let built = step("the program", || build("laid-out", host, &flags))?;
    let program = program();
    std::fs::copy(&built, &program).with_context(|| format!("writing {}", program.display()))?;
    println!("{}", program.display());
    Ok(())
}

/// Builds a program that counts, makes it work, and puts together what it has counted.
fn count(host: &str, llvm: &str, counts: &Path) -> Result<()> {
    let merge = merger(host, llvm)?;
    let raw = target().join("dist/counts");
    match std::fs::remove_dir_all(&raw) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("removing {}", raw.display()));
        }
        _ => {}
    }
    step("packages", || packages::install(&[packages::CLUSTER]))?;
    step("load generator", crate::bench::build)?;
    // Counters are put in before the program is optimised as a whole, so that long step would change no count. It is
    // turned off by flags, since another profile would give all functions other names.
    let generate = format!("-Cprofile-generate={}", raw.display());
    let flags = [&generate, "-Clto=off", "-Clinker-plugin-lto=no", "-Cembed-bitcode=no"];
    let program = step("a program that counts", || build("counting", host, &flags))?;
    step("it works", || train(&program))?;
    execute(Command::new(merge).args(["merge", "-o"]).arg(counts).arg(&raw))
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

/// Some of everything that clusters do: requests of all sorts, watches, rollouts, a lost node, a namespace that goes.
fn train(program: &Path) -> Result<()> {
    const SERVER: &[&[&str]] = &[
        &["get", "--operations", "20000"],
        &["get", "--operations", "20000", "--form", "protobuf"],
        &["writes", "--clients", "16", "--operations", "5000"],
        &["apply", "--clients", "16", "--operations", "1000"],
        &["list", "--repeat", "10"],
        &["list", "--repeat", "10", "--form", "table"],
        &["watch", "--events", "50"],
        &["definitions", "--count", "50"],
        &["rules", "--clients", "16", "--operations", "2000"],
        &["policy", "--clients", "16", "--operations", "2000"],
    ];
    let bed = Bed::new(program.to_owned())?;
    let work = |workload: &[&str]| {
        let pid = bed.cluster_pid()?.to_string();
        step(&workload.join(" "), || bed.load(&[workload, &["--pid", &pid]].concat()))
    };
    let trained = (|| {
        bed.up()?;
        bed.load(&["fill"])?;
        SERVER.iter().try_for_each(|workload| work(workload).map(drop))?;
        // Each lays its own nodes.
        ["rollout", "lost", "lost", "lost", "namespace"].iter().try_for_each(|workload| {
            bed.renew()?;
            work(&[workload]).map(drop)
        })?;
        bed.stop()
    })();
    bed.clear().and(trained)?;
    etcd::train(program)
}

/// LLVM's tool that puts counts together; it has to be as new as the compiler.
fn merger(host: &str, version: &str) -> Result<PathBuf> {
    let major = version.split('.').next().unwrap_or_default();
    let sysroot = output(&mut command("rustc", &["--print", "sysroot"]))?;
    let component = Path::new(sysroot.trim()).join("lib/rustlib").join(host).join("bin/llvm-profdata");
    for tool in [component, format!("llvm-profdata-{major}").into(), "llvm-profdata".into()] {
        let said = Command::new(&tool).args(["show", "--version"]).output();
        if said.is_ok_and(|said| String::from_utf8_lossy(&said.stdout).contains(&format!("version {major}.")))
        {
            return Ok(tool);
        }
    }
    bail!("there is no llvm-profdata of LLVM {major}; `rustup component add llvm-tools` brings one")
}
