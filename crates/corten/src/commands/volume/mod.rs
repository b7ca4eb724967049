//! `corten volume`: the volumes that are stored on the nodes' own disks.

mod move_claim;

use std::process::ExitCode;

use anyhow::Result;
use clap::Subcommand;

#[derive(Subcommand)]
pub enum Command {
    /// Move a claim's volume to another node, with its pods
    Move(Box<move_claim::Flags>),
}

pub fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Move(flags) => move_claim::run(*flags)?,
    }
    Ok(ExitCode::SUCCESS)
}
