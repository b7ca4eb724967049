//! Builds and runs programs for another architecture than this machine's: docs/dev/arm64.md.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::packages::{self, Package};
use crate::run::{self, output, target as target_directory};

pub const ARM64: &str = "aarch64-unknown-linux-gnu";
pub const X86_64: &str = "x86_64-unknown-linux-gnu";

/// The kernel's name for a target's architecture: `aarch64` or `x86_64`.
pub fn machine(target: &str) -> Result<&'static str> {
    match target {
        ARM64 => Ok("aarch64"),
        X86_64 => Ok("x86_64"),
        _ => bail!("the target {target} is not supported; use {ARM64} or {X86_64}"),
    }
}

fn is_native(machine: &str) -> bool {
    machine == std::env::consts::ARCH
}

/// The C compiler, the C library and the emulator.
fn tools(machine: &str) -> &'static [Package] {
    if machine == "aarch64" { packages::CROSS_ARM64 } else { packages::CROSS_X86_64 }
}

/// `cargo VERB --locked --target TARGET`. What it needs is installed first.
pub fn cargo(target: &str, verb: &[&str]) -> Result<Command> {
    let machine = machine(target)?;
    let mut cargo = run::command("cargo", verb);
    if !is_native(machine) {
        packages::install(&[tools(machine)])?;
        add_standard_library(target)?;
        let setting = |name: &str| format!("CARGO_TARGET_{}_{name}", target.to_uppercase().replace('-', "_"));
        // Also the user's own choice, since a release's build inherits few variables.
        let linker = std::env::var(setting("LINKER")).unwrap_or_else(|_| format!("{machine}-linux-gnu-gcc"));
        cargo.env(setting("LINKER"), linker);
        cargo.env(setting("RUNNER"), emulator(machine).join(" "));
    }
    cargo.args(["--locked", "--target", target]);
    Ok(cargo)
}

/// Builds the program of a package, and returns its path.
pub fn build(target: &str, profile: &str, package: &str) -> Result<PathBuf> {
    run::run(cargo(target, &["build"])?.args(["--profile", profile, "-p", package]))?;
    let directory = if profile == "dev" { "debug" } else { profile };
    Ok(target_directory().join(target).join(directory).join(package))
}

/// Installs what [`command`] needs for this architecture.
pub fn install_emulator(machine: &str) -> Result<()> {
    if is_native(machine) { Ok(()) } else { packages::install(&[tools(machine)]) }
}

/// Runs a program directly, or through qemu-user, without binfmt_misc.
pub fn command(machine: &str, program: &Path) -> Command {
    if is_native(machine) {
        return Command::new(program);
    }
    let [qemu, options @ ..] = emulator(machine);
    let mut command = Command::new(qemu);
    command.args(options).arg(program);
    command
}

fn emulator(machine: &str) -> [String; 5] {
    // A Raspberry Pi 5's. The default CPU has pointer authentication, which is slow to emulate.
    let cpu = if machine == "aarch64" { "cortex-a76" } else { "max" };
    let libraries = format!("/usr/{machine}-linux-gnu");
    [format!("qemu-{machine}-static"), "-cpu".into(), cpu.into(), "-L".into(), libraries]
}

fn add_standard_library(target: &str) -> Result<()> {
    let libraries = output(&mut run::command("rustc", &["--print", "target-libdir", "--target", target]))?;
    if Path::new(libraries.trim()).is_dir() {
        return Ok(());
    }
    run::run(&mut run::command("rustup", &["target", "add", target]))
        .with_context(|| format!("Rust has no standard library for {target}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(command: &Command) -> String {
        let all = [command.get_program()].into_iter().chain(command.get_args());
        Vec::from_iter(all.map(|word| word.to_string_lossy())).join(" ")
    }

    #[test]
    fn only_another_architecture_is_emulated_or_needs_a_toolchain() {
        let (own, other) = if is_native("x86_64") { (X86_64, "aarch64") } else { (ARM64, "x86_64") };
        assert_eq!(words(&cargo(own, &["build"]).unwrap()), format!("cargo build --locked --target {own}"));
        assert_eq!(words(&command(machine(own).unwrap(), Path::new("/a"))), "/a");
        let emulated = words(&command(other, Path::new("/a")));
        assert!(emulated.starts_with(&format!("qemu-{other}-static ")), "{emulated}");
        assert!(emulated.ends_with(&format!("-L /usr/{other}-linux-gnu /a")), "{emulated}");
    }

    #[test]
    fn an_unknown_target_is_refused() {
        let error = cargo("armv7-unknown-linux-gnueabihf", &["build"]).unwrap_err().to_string();
        assert!(error.contains("is not supported; use aarch64-unknown-linux-gnu or"), "{error}");
    }
}
