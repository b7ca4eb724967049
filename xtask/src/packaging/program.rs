//! Inspects a binary for the metadata that its packages need.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::cross;
use crate::run::{command, output};

pub struct Program {
    pub path: PathBuf,
    /// With `~` before a pre-release, which dpkg and rpm then sort before the release.
    pub version: String,
    /// `amd64` or `arm64`.
    pub architecture: &'static str,
    /// `x86_64` or `aarch64`.
    pub machine: &'static str,
    /// The oldest glibc that has all symbols which the program uses.
    pub glibc: String,
}

impl Program {
    pub fn inspect(path: &Path) -> Result<Program> {
        let path = path.canonicalize().with_context(|| format!("finding the program {}", path.display()))?;
        let mut readelf = command("readelf", &["--file-header", "--version-info", "--wide"]);
        let elf = output(readelf.arg(&path).env("LC_ALL", "C"))?;
        let (architecture, machine) = if elf.contains("X86-64") {
            ("amd64", "x86_64")
        } else if elf.contains("AArch64") {
            ("arm64", "aarch64")
        } else {
            bail!("{} is not a program for x86-64 or arm64", path.display());
        };
        let glibc = newest_glibc(&elf).with_context(|| format!("{} does not use glibc", path.display()))?;
        cross::install_emulator(machine)?;
        let reply = output(cross::command(machine, &path).arg("--version"))?;
        let version = match reply.split_whitespace().collect::<Vec<_>>()[..] {
            ["corten", version, ..] => version.replace('-', "~"),
            _ => bail!("{} is not corten: its --version says {}", path.display(), reply.trim()),
        };
        Ok(Program { path, version, architecture, machine, glibc })
    }

    /// Through an emulator, if the program is for another architecture.
    pub fn command(&self, args: &[&str]) -> std::process::Command {
        let mut command = cross::command(self.machine, &self.path);
        command.args(args);
        command
    }
}

/// The highest `GLIBC_` symbol version in the output of `readelf --version-info`.
fn newest_glibc(elf: &str) -> Option<String> {
    let numbers = |version: &str| version.split('.').map(|it| it.parse().ok()).collect::<Option<Vec<u32>>>();
    let versions = elf.split_whitespace().filter_map(|word| word.strip_prefix("GLIBC_"));
    versions.filter_map(|version| Some((numbers(version)?, version))).max().map(|(_, it)| it.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn glibc_versions_are_compared_as_numbers() {
        let elf = "Name: GLIBC_2.9  Flags: none\nName: GLIBC_2.34  Flags: none\nName: GLIBC_2.3.4\nName: GLIBC_PRIVATE";
        assert_eq!(newest_glibc(elf).as_deref(), Some("2.34"));
        assert_eq!(newest_glibc("Name: GCC_3.0"), None);
    }

    #[test]
    fn another_program_is_not_packaged() {
        for (path, expected) in [("/usr/bin/env", "is not corten"), ("/no/such", "finding the program")] {
            let error = Program::inspect(Path::new(path)).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
