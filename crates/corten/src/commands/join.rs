//! `corten join`: saves this machine's credentials, and starts it as `corten up` does from then on.

use std::process::ExitCode;

use anyhow::{Result, bail};
use machine::resolve::join_flags::Flags;
use membership::join::prepare;
use settings::data_dir::pid_file;

use super::up;

pub fn run(flags: Flags) -> Result<ExitCode> {
    let directory = flags.which.directory()?;
    let (flags, membership) = prepare(flags)?;
    if let Some(pid) = pid_file::running(&directory.pid_file())? {
        bail!("the node in {} is already running, as process {pid}", directory.root.display());
    }
    membership.map_or(Ok(()), |membership| membership.save(&directory))?;
    up::run(flags)
}
