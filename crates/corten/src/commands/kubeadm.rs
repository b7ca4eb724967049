//! `corten kubeadm`, or a link named `kubeadm` to this binary.

use std::process::ExitCode;

use anyhow::{Context, Result};
use process::world::World;

pub use kubeadm::Command;

pub fn run(command: Command) -> Result<ExitCode> {
    let World { clock, entropy } = World::real();
    let program = std::env::current_exe().context("finding this program")?;
    let host = kubeadm::Host { clock, entropy, program, root: "/".into() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let is_reset = matches!(command, Command::Reset(_));
    runtime.block_on(kubeadm::run(command, &host))?;
    if is_reset {
        runtime.block_on(super::pod_network::cleanup())?;
    }
    Ok(ExitCode::SUCCESS)
}
