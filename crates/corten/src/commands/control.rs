//! `corten stop` and `corten restart`: control the cluster's process, through its service manager if it has
//! one. Containers keep running.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;
use machine::preflight::{self, require_root};
use machine::resolve::data_dir_flag::DataDirFlag;
use machine::resolve::up_flags;
use machine::service::{Service, units};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use settings::Directory;
use settings::data_dir::pid_file;
use settings::data_dir::restart_notice::RestartNotice;
use settings::data_dir::run_record::{Outcome, RunRecord};
use supervisor::progress;

use super::config::NextStart;
use super::detach;

const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    which: DataDirFlag,
}

#[derive(Args)]
pub struct RestartFlags {
    #[command(flatten)]
    which: DataDirFlag,
    #[command(flatten)]
    addresses: super::new_address::Flags,
}

pub fn stop(flags: Flags) -> Result<ExitCode> {
    require_root("corten stop")?;
    let directory = flags.which.or_service()?.directory()?;
    if !directory.settings_path().exists() && !directory.is_joining() && Service::of(&directory).is_none() {
        println!("no cluster in {}", directory.root.display());
        return Ok(ExitCode::SUCCESS);
    }
    stop_process(&directory)?;
    let which = directory.as_flag();
    println!(
        "stopped; containers keep running (corten restart{which} starts it, corten down{which} stops them)"
    );
    Ok(ExitCode::SUCCESS)
}

pub fn restart(flags: RestartFlags) -> Result<ExitCode> {
    require_root("corten restart")?;
    let which = flags.which.or_service()?;
    let directory = which.directory()?;
    machine::container_runtime::builtin::refuse_obsolete_monitor(&directory)?;
    let (service, _notice) = (Service::of(&directory), RestartNotice::post(&directory));
    if service.is_none()
        && let Some(unit) = pid_file::running(&directory.pid_file())?.and_then(units::supervising)
    {
        flags.addresses.refuse_for_unit(&unit)?;
        units::control("restart", &unit)?;
        println!("restarted {unit}");
        check_start(&directory)?;
        return Ok(ExitCode::SUCCESS);
    }
    if service.is_none() && directory.is_joining() {
        bail!(
            "this machine has not joined its cluster yet: run corten stop, and then the command that started it"
        );
    }
    if service.is_none() && !directory.settings_path().exists() {
        bail!("no cluster in {}: corten up creates one", directory.root.display());
    }
    machine::service::refuse_missing_disk(&directory)?;
    // A mistake in the configuration must not take a running cluster down.
    let check = || {
        if let Some(service) = service.as_ref().filter(|_| directory.is_joining()) {
            let flags = up_flags::Flags::parse(&Vec::from_iter(service.arguments.iter().map(Into::into)))?;
            return super::first_join::check(&directory, &flags).map(|_| Default::default());
        }
        let settings = NextStart::of(&which, Vec::new())?.settings;
        settings::data_dir::missing_data::check(&directory, &settings)?;
        preflight::check_machine(&settings)?;
        flags.addresses.check(&which)
    };
    let new_addresses = check().map_err(|error| anyhow::anyhow!("{error:#}\n(nothing was restarted)"))?;
    stop_process(&directory)?;
    new_addresses.save(&directory)?;
    match service {
        Some(service) => start_service(&service, &directory)?,
        None => detach::run(
            &directory,
            ["up".into(), "--data-dir".into(), directory.root.clone().into()].into_iter(),
        )?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Stops the process of a data directory, so that no service manager starts it again.
pub fn stop_process(directory: &Directory) -> Result<()> {
    let running = || pid_file::running(&directory.pid_file());
    // Also if the service is waiting to be restarted.
    if let Some(service) = Service::of(directory) {
        service.stop()?;
    }
    if let Some(unit) = running()?.and_then(units::supervising) {
        units::control("stop", &unit)?;
        println!("stopped {unit}; if it is enabled, it starts again at the next boot");
    }
    let Some(pid) = running()? else { return Ok(()) };
    kill(Pid::from_raw(pid), Signal::SIGTERM).with_context(|| format!("stopping process {pid}"))?;
    let begin = Instant::now();
    while running()?.is_some() {
        if begin.elapsed() > STOP_TIMEOUT {
            let (seconds, which) = (STOP_TIMEOUT.as_secs(), directory.as_flag());
            bail!("process {pid} has not stopped within {seconds} s; see corten logs{which}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Starts the stopped service, and prints its progress until the node is Ready.
pub fn start_service(service: &Service, directory: &Directory) -> Result<()> {
    RunRecord::remove(directory);
    let manager = service.clone();
    let mut starting = Some(std::thread::spawn(move || manager.start()));
    let (begin, mut printed) = (Instant::now(), 0);
    let advice = "(the service keeps trying: corten logs shows its log, corten stop stops it)";
    loop {
        // Taken before the record is read, since the record has the better error message.
        let started = starting.take_if(|thread| thread.is_finished()).and_then(|thread| thread.join().ok());
        if let Some(record) = RunRecord::read(directory) {
            record.lines.iter().skip(printed).for_each(|line| println!("{line}"));
            printed = record.lines.len();
            match record.outcome {
                Outcome::Starting => {}
                Outcome::Started => break,
                Outcome::Failed(reason) => bail!("{reason}\n{advice}"),
            }
        }
        if let Some(Err(error)) = started {
            bail!("{error:#}\n{advice}");
        }
        if begin.elapsed() > detach::READY_TIMEOUT {
            bail!("the node is not Ready after {} s\n{advice}", detach::READY_TIMEOUT.as_secs());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    // The service manager reports it as active only after that.
    starting.and_then(|thread| thread.join().ok()).unwrap_or(Ok(()))?;
    check_start(directory)
}

/// Fails if the running process has found at its start that no pod can start.
fn check_start(directory: &Directory) -> Result<()> {
    let pid = pid_file::running(&directory.pid_file())?.map(i32::unsigned_abs);
    let record = RunRecord::read(directory).filter(|record| Some(record.pid) == pid);
    record
        .iter()
        .flat_map(|record| &record.lines)
        .try_for_each(|line| progress::check_last_line(line, directory))
}
