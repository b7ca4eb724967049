//! `corten logs`: the log of the cluster's process, from the journal or from its file.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};
use clap::Args;
use machine::preflight::require_root;
use machine::resolve::data_dir_flag::DataDirFlag;
use machine::service::{self, Manager, Service, units};
use settings::Directory;
use settings::data_dir::pid_file;
use settings::data_dir::run_record::{Log, RunRecord};

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    which: DataDirFlag,
    /// Keep printing new lines
    #[arg(short, long)]
    follow: bool,
    /// The number of recent lines to print
    #[arg(short = 'n', long, value_name = "N", default_value_t = 200)]
    lines: u32,
}

/// Where the running process logs, or else where the next or last one does.
pub fn location(directory: &Directory, running: Option<i32>) -> Log {
    let record = RunRecord::read(directory);
    let service = Service::of(directory).map(|service| match service.manager {
        Manager::Systemd => Log::Journal(service::UNIT.to_owned()),
        Manager::OpenRc => Log::File,
    });
    let found = match running {
        // The record is missing if the disk was full.
        Some(pid) => (record.filter(|record| i32::try_from(record.pid) == Ok(pid)).map(|record| record.log))
            .or_else(|| units::supervising(pid).map(Log::Journal)),
        None => service.or(record.map(|record| record.log)),
    };
    found.unwrap_or(if directory.log_file().exists() { Log::File } else { Log::StandardError })
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    require_root("corten logs")?;
    let directory = flags.which.or_service()?.directory()?;
    let program = |name: &str| {
        linux::program::find(name).map(Command::new).with_context(|| format!("{name} is not installed"))
    };
    let lines = flags.lines.to_string();
    let mut command;
    match location(&directory, pid_file::running(&directory.pid_file())?) {
        Log::Journal(unit) => {
            command = program("journalctl")?;
            command.args(["--no-pager", "--output=cat", &format!("--unit={unit}"), "--lines", &lines]);
            command.args(flags.follow.then_some("--follow"));
        }
        Log::File => {
            command = program("tail")?;
            command.args(["-n", &lines]).args(flags.follow.then_some("-F")).arg(directory.log_file());
        }
        Log::StandardError if !directory.settings_path().exists() => {
            bail!("no cluster in {}: corten up creates one", directory.root.display())
        }
        Log::StandardError => {
            bail!(
                "corten up was started in the foreground, and logs to its standard error; --detach keeps a log"
            )
        }
    }
    Err(command.exec()).context("showing the log")
}
