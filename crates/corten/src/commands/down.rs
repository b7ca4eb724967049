//! `corten down`: stops the process, then its pods, and then removes what it has set up on the machine.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use machine::preflight::require_root;
use machine::resolve::data_dir_flag::DataDirFlag;
use machine::service::Service;
use settings::data_dir::pid_file;

use super::control;
use super::purge::PurgeFlags;

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    which: DataDirFlag,
    #[command(flatten)]
    purge: PurgeFlags,
    #[command(flatten)]
    grace: GracePeriod,
}

#[derive(Args)]
pub struct GracePeriod {
    /// Give pods at most this long to stop; 0 kills them [default: each pod's terminationGracePeriodSeconds]
    #[arg(long, value_name = "SECONDS")]
    grace_period: Option<u32>,
}

impl GracePeriod {
    pub fn limit(&self) -> Option<Duration> {
        self.grace_period.map(|seconds| Duration::from_secs(seconds.into()))
    }
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    take_down(&flags.which, &flags.purge, flags.grace.limit())?;
    if Service::of(&flags.which.directory()?).is_some() {
        println!("the service starts it again at the next boot, or with corten restart");
    }
    Ok(ExitCode::SUCCESS)
}

/// A purge removes the service too, which would find no cluster at the next boot.
pub fn take_down(which: &DataDirFlag, purge: &PurgeFlags, max_grace: Option<Duration>) -> Result<()> {
    let directory = which.directory()?;
    let (settings, service) = (directory.settings()?, Service::of(&directory));
    let is_present = settings.is_some() || service.is_some() || directory.is_joining();
    if is_present {
        require_root("stopping containers")?;
        // Its remedy needs the process that would be stopped next.
        machine::container_runtime::builtin::refuse_obsolete_monitor(&directory)?;
    }
    // While the API server still runs.
    let purge = purge.confirm(which, settings.as_ref())?;
    if is_present {
        control::stop_process(&directory)?;
        cluster_backup::thaw_abandoned(&directory);
    }
    let finish = || {
        let Some(purge) = &purge else { return Ok(()) };
        service.as_ref().map_or(Ok(()), remove_service)?;
        purge.run()
    };
    if !machine::purge::has_cluster(&directory, settings.as_ref()) {
        println!("no cluster in {}", directory.root.display());
        return finish();
    }
    settings::data_dir::reserve::release_if_disk_is_full(&directory);
    let _claim = match pid_file::claim(&directory.pid_file())? {
        Ok(claim) => claim,
        Err(pid) => bail!("process {pid} has taken the data directory meanwhile"),
    };
    let Some(settings) = settings else {
        println!("the cluster in {} has not been started", directory.root.display());
        return finish();
    };
    machine::selinux::use_domain()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(supervisor::teardown::run(&directory, &settings, max_grace))?;
    // Taking and releasing the lock removes a lock file left by a crash.
    drop(pid_file::turn(pid_file::START_LOCK, Duration::ZERO));
    println!("stopped; nothing of the cluster runs any more");
    finish()
}

pub fn remove_service(service: &Service) -> Result<()> {
    service.uninstall()?;
    println!("removed {}", service.manager.file().display());
    Ok(())
}
