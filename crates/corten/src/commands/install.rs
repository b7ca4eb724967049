//! `corten install` and `corten uninstall`: the service that starts the cluster or node at boot.

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::Args;
use machine::preflight::{self, require_root};
use machine::resolve::data_dir_flag::DataDirFlag;
use machine::resolve::{self, join_flags, up_flags};
use machine::service::{Manager, Service, files};
use membership::join;
use settings::Directory;

use super::down::{self, GracePeriod};
use super::purge::PurgeFlags;
use super::{control, first_join};

#[derive(Args)]
pub struct Flags {
    /// The flags of `corten up`, or `join` followed by the arguments of `corten join`
    #[arg(value_name = "FLAGS", allow_hyphen_values = true, trailing_var_arg = true)]
    words: Vec<OsString>,
}

#[derive(Args)]
pub struct UninstallFlags {
    #[command(flatten)]
    which: DataDirFlag,
    #[command(flatten)]
    purge: PurgeFlags,
    #[command(flatten)]
    grace: GracePeriod,
}

/// Everything is checked before anything is written or stopped.
pub fn install(own: Flags) -> Result<ExitCode> {
    let is_join = own.words.first().is_some_and(|first| first == "join");
    let (flags, membership) = match own.words.split_first() {
        Some((_, rest)) if is_join => join::prepare(join_flags::Flags::parse(rest)?)?,
        Some((first, rest)) if first == "up" => (up_flags::Flags::parse(rest)?, None),
        _ => (up_flags::Flags::parse(&own.words)?, None),
    };
    let manager = Manager::detect().context(
        "this machine runs neither systemd nor OpenRC, so no service can be installed; use corten up --detach",
    )?;
    let directory = flags.which.directory()?;
    import::refuse_unfinished(&directory)?;
    if !is_join {
        machine::service::refuse_missing_disk(&directory)?;
    }
    let must_join = membership.is_none() && first_join::check(&directory, &flags)?;
    match &membership {
        Some(membership) => preflight::check_machine(membership.settings())?,
        // The settings depend on the cluster. The service reports what is wrong with them.
        None if must_join => super::up::check_requirements(&directory, &flags)?,
        None => {
            let requested = resolve::resolve(&directory, directory.settings()?.as_ref(), &flags)?;
            preflight::check_machine(&requested)?;
            if requested.runs_pods() {
                machine::cgroups::check_new_node(&directory)?;
            }
            settings::data_dir::missing_data::check(&directory, &requested)?;
        }
    }
    refuse_another_service(manager, &directory)?;
    machine::container_runtime::builtin::refuse_obsolete_monitor(&directory)?;

    let mut arguments = flags.sources.command_line();
    if flags.sources.config.is_some() && flags.sources.is_from_file("data-dir") {
        // Other commands find the service's directory without reading that file.
        arguments.push(format!("--data-dir={}", directory.root.display()));
    }
    let service = Service { manager, arguments };
    let text = service.render()?;
    let text_of = |text: OsString| text.to_string_lossy().into_owned();
    let proxies =
        files::proxy_file(std::env::vars_os().map(|(name, value)| (text_of(name), text_of(value))))?;
    directory.create()?;
    // Now it delays no running cluster, and does not count against the wait for the service. After a failure, the
    // service tries again and reports the problem.
    let _ = machine::selinux::ensure_module(|step| println!("{step}"));

    control::stop_process(&directory)?;
    match membership {
        Some(membership) => membership.save(&directory)?,
        // The service that was stopped just now may have joined meanwhile.
        None if must_join && directory.is_new() => flags.join.save_pending(&directory)?,
        // The service's own command line has no `--reset`.
        None => drop(resolve::resolve_and_save(&directory, &flags)?),
    }
    service.install(&text, &proxies)?;
    println!("installed {}", manager.file().display());
    if !proxies.is_empty() {
        println!("saved this shell's proxy variables in {}", files::PROXY_FILE);
    }
    control::start_service(&service, &directory)?;
    Ok(ExitCode::SUCCESS)
}

fn refuse_another_service(manager: Manager, directory: &Directory) -> Result<()> {
    match Service::installed() {
        Some(service) if Service::of(directory).is_none() => bail!(
            "the installed service runs the cluster in {}: give that --data-dir, or run corten uninstall first",
            service.directory()?.root.display()
        ),
        None if manager.file().symlink_metadata().is_ok() => bail!(
            "{} was not written by corten install: stop that service and remove the file first",
            manager.file().display()
        ),
        _ => Ok(()),
    }
}

pub fn uninstall(flags: UninstallFlags) -> Result<ExitCode> {
    require_root("corten uninstall")?;
    let which = flags.which.or_service()?;
    let service = Service::of(&which.directory()?);
    let is_purge = flags.purge.scope().is_some();
    if service.is_none() && !is_purge {
        println!("no service is installed for {}; nothing was changed", which.directory()?.root.display());
        return Ok(ExitCode::SUCCESS);
    }
    down::take_down(&which, &flags.purge, flags.grace.limit())?;
    // A purge has removed it already.
    if let Some(service) = service.filter(|_| !is_purge) {
        down::remove_service(&service)?;
        let root = which.directory()?.root;
        println!(
            "objects, images and volumes stay in {}; corten uninstall --purge-all deletes them",
            root.display()
        );
    }
    Ok(ExitCode::SUCCESS)
}
