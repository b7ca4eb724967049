//! `corten import`: takes over this machine's k3s or kubeadm, and starts it.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use import::Plan;
pub use import::Source;
use machine::service::Manager;

pub fn run(source: Source) -> Result<ExitCode> {
    let plan = Plan::of(&source)?;
    println!("{}", plan.describe());
    plan.check()?;
    if source.options().dry_run {
        println!("This was a dry run; nothing was changed.");
        return Ok(ExitCode::SUCCESS);
    }
    let start: &[&str] = if Manager::detect().is_some() { &["install"] } else { &["up", "--detach"] };
    let mut command = Command::new(std::env::current_exe().context("finding this program")?);
    command.args(start).args(plan.arguments()).envs(plan.proxies());
    plan.apply()?;
    println!("imported; starting it with corten {}", start.join(" "));
    Err(command.exec()).context("starting the cluster")
}
