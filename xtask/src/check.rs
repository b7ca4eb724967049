//! `cargo xtask check`: what can be checked without running a test.

use anyhow::{Result, ensure};

use crate::run::{command, output, run as execute, step};
use crate::{budgets, house, licences, packages, test, web};

pub fn run(args: &[String]) -> Result<()> {
    ensure!(args.is_empty(), "check takes no arguments");
    sources()?;
    test::build::all_targets().map(drop)
}

/// The checks that need no compiler.
pub fn sources() -> Result<()> {
    step("format", || execute(&mut command("cargo", &["fmt", "--all", "--check"])))?;
    step("house rules", house::check)?;
    step("the manual's budget", budgets::check_manual)?;
    step("shell scripts", shellcheck)?;
    step("JavaScript", web::check)?;
    step("licences", licences::check)
}

/// Checks every file of the repository that starts with a shell's `#!` line.
fn shellcheck() -> Result<()> {
    packages::install(&[packages::SHELLCHECK])?;
    let pattern = "^#!(/usr)?/bin/(env )?(ba)?sh";
    let found = output(&mut command("git", &["grep", "--untracked", "-I", "--null", "-nE", pattern]))?;
    let scripts = found.lines().filter_map(|line| Some(line.split_once("\x001\x00")?.0));
    execute(command("shellcheck", &["--"]).args(scripts))
}
