//! What the counting program leaves when it ends, and what compiler and linker are told of it.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::run::{command, output, remove_directory, run as execute, target};

/// Where each process adds its counts.
pub fn raw() -> PathBuf {
    target().join("dist/counts")
}

/// The counts up to the end of the last stage, put together.
fn so_far() -> PathBuf {
    target().join("dist/stage.profdata")
}

/// All counts, for the compiler.
pub fn profile() -> PathBuf {
    target().join("dist/counts.profdata")
}

/// The functions that have run, one on a line, for the linker.
pub fn order() -> PathBuf {
    target().join("dist/counts.order")
}

/// The counts of a training that goes on.
pub struct Counts {
    tool: PathBuf,
    /// What the tool has listed as having run, after one stage and the next.
    covered: String,
}

impl Counts {
    /// Begins at nothing. [`profile`] and [`order`] stay those of the last time until [`Counts::keep`].
    pub fn new(host: &str, llvm: &str) -> Result<Counts> {
        let tool = tool(host, llvm)?;
        remove_directory(&raw())?;
        Ok(Counts { tool, covered: String::new() })
    }

    /// Notes which functions have run so far, in processes that have ended.
    pub fn end_stage(&mut self) -> Result<()> {
        execute(Command::new(&self.tool).args(["merge", "-o"]).arg(so_far()).arg(raw()))?;
        let covered = output(Command::new(&self.tool).args(["show", "--covered"]).arg(so_far()))?;
        ensure!(!covered.is_empty(), "nothing was counted in {}", raw().display());
        self.covered.push_str(&covered);
        Ok(())
    }

    /// Writes [`profile`] and [`order`], of the stages that have ended.
    pub fn keep(self) -> Result<()> {
        std::fs::rename(so_far(), profile()).with_context(|| format!("writing {}", profile().display()))?;
        std::fs::write(order(), symbols(&self.covered).join("\n"))
            .with_context(|| format!("writing {}", order().display()))
    }
}

/// The linker's names of listed functions, each where it is listed first. A unit's own ones are listed as `unit;name`.
fn symbols(covered: &str) -> Vec<&str> {
    let mut seen = HashSet::new();
    covered.lines().filter_map(|line| line.rsplit(';').next()).filter(|name| seen.insert(*name)).collect()
}

/// LLVM's tool that puts counts together; it has to be as new as the compiler.
fn tool(host: &str, version: &str) -> Result<PathBuf> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_lies_with_the_first_stage_that_ran_it() {
        let stages = ["start\napi.1f-cgu.0;drop\n", "apply\ncel.2e-cgu.0;drop\nstart\napi.1f-cgu.0;drop\n"];
        assert_eq!(symbols(&stages.concat()), ["start", "drop", "apply"]);
    }
}
