//! `corten up`: runs a cluster, or a joined node, in this process.

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use go_compat::shell_quote;
use machine::preflight::{self, check_machine};
use machine::resolve::up_flags::{Flags, MOVED};
use machine::service::{Manager, units};
use machine::{cgroups, check, container_runtime, node_address, resolve};
use process::environment::{is_detached, own_program};
use process::{executor, logging};
use replication::Restart;
use settings::data_dir::run_record::Log;
use settings::data_dir::trial::Trial;
use settings::data_dir::{pid_file, reserve};
use settings::problems::Problems;
use settings::{Directory, Role, Settings};
use supervisor::progress::Progress;
use systemd::notify;
use tokio_util::sync::CancellationToken;

use super::{detach, first_join, re_exec, trial};

/// The longest that a cluster which cannot become Ready delays the start of others.
const START_LOCK_TIMEOUT: Duration = Duration::from_secs(20);

/// The longest that the rest of the boot waits for a node that is not Ready, such as one whose API server is
/// down.
const BOOT_TIMEOUT: Duration = Duration::from_secs(120);

pub fn run(flags: Flags) -> Result<ExitCode> {
    let directory = flags.which.directory()?;
    import::refuse_unfinished(&directory)?;
    machine::service::refuse_missing_disk(&directory)?;
    let must_join = first_join::check(&directory, &flags)?;
    check_requirements(&directory, &flags)?;
    if let Some(pid) = pid_file::running(&directory.pid_file())? {
        bail!(
            "the cluster in {} is already running, as process {pid}; corten restart{} restarts it",
            directory.root.display(),
            directory.as_flag()
        );
    }
    container_runtime::builtin::refuse_obsolete_monitor(&directory)?;
    reserve::release_if_disk_is_full(&directory);
    if must_join {
        flags.join.save_pending(&directory)?;
    }
    // `detach` may come from the configuration file, which the background process and the service also read.
    if flags.detach && !is_detached() && Manager::of_this_process().is_none() {
        detach::run(&directory, std::env::args_os().skip(1))?;
    } else if let Some(code) = trial::guard(&directory, &flags.sources.command_line())? {
        return Ok(code);
    } else {
        return claim_and_serve(&flags, &directory).map(|()| trial::code_after_stop());
    }
    Ok(ExitCode::SUCCESS)
}

/// What the machine must have before its settings are resolved.
pub(super) fn check_requirements(directory: &Directory, flags: &Flags) -> Result<()> {
    if directory.is_new() && !flags.join.role().runs_pods() {
        return preflight::require_root("joining a cluster");
    }
    let kept = directory.settings().ok().flatten();
    if flags.is_agentless(kept.as_ref()) {
        return preflight::require_root("corten up");
    }
    let endpoint = flags.runtime.container_runtime_endpoint.as_ref();
    let runtime =
        container_runtime::expected(directory, kept.as_ref(), &flags.node, endpoint.map(String::as_str));
    preflight::check(nix::unistd::geteuid().is_root(), runtime)?;
    cgroups::check_new_node(directory)?;
    endpoint.map_or(Ok(()), |endpoint| preflight::check_runtime_endpoint(endpoint))
}

fn claim_and_serve(flags: &Flags, directory: &Directory) -> Result<()> {
    directory.create()?;
    let _claim = match pid_file::claim(&directory.pid_file())? {
        Ok(claim) => claim,
        Err(pid) => bail!("the cluster in {} is already running, as process {pid}", directory.root.display()),
    };
    let log = match units::own_journal() {
        _ if is_detached() || Manager::of_this_process() == Some(Manager::OpenRc) => Log::File,
        Some(unit) => Log::Journal(unit),
        None => Log::StandardError,
    };
    let quiet = flags.start.verbosity() == 0 && log == Log::StandardError;
    let file = (log == Log::File).then(|| directory.log_file());
    logging::start(if quiet { "warn" } else { logging::level(flags.start.verbosity()) }, file.as_deref())?;
    Problems::reset(directory);
    cluster_backup::thaw_abandoned(directory);
    let progress = Progress::new(directory, log, is_detached().then_some(detach::READY_TIMEOUT));
    let run = trial::Run::new(directory, flags.sources.command_line());
    run.end(serve(flags, directory, &progress, &run), false).inspect_err(|error| progress.fail(error))
}

fn serve(flags: &Flags, directory: &Directory, progress: &Progress, run: &trial::Run<'_>) -> Result<()> {
    if directory.is_joining() {
        first_join::run(directory, flags, progress)?;
    }
    Trial::begin_start(directory)?;
    let turn = pid_file::turn(pid_file::START_LOCK, START_LOCK_TIMEOUT);
    let dropped = directory.settings()?.map(|kept| resolve::dropped_from_file(&kept, flags));
    let settings = resolve::resolve_and_save(directory, flags)?;
    for key in dropped.into_iter().flatten().filter(|key| !settings.cluster_settings.contains_key(key)) {
        progress.report(&format!("{key} is no longer in the configuration file, and returns to its default"));
    }
    super::secret_flags::report_readable_files(directory, &flags.sources);
    first_join::review_settings(directory, &settings, flags, progress);
    check_machine(&settings)?;
    let address = settings.advertise_address;
    if node_address::is_missing(&settings) {
        progress.report(&format!(
            "the node IP {address} is not on any interface: other machines reach the node only if it \
             is routed here (--node-ip sets another)"
        ));
    }

    if let Some(problem) = node_address::outdated_setting(&settings).filter(|_| flags.node_ip.is_some()) {
        Problems::of(directory).report(&problem);
    }
    if let Some(warning) = machine::ip::node_ips::missing_family(settings.node_ips(), settings.ranges) {
        progress.report(&warning);
    }
    if settings.runs_pods()
        && let Some(problem) = machine::selinux::prepare(|step| progress.report(step))
    {
        Problems::of(directory).report(&problem);
    }
    if settings.role() != Role::Worker
        && let Some(problem) = machine::selinux::protect_snapshots(directory)
    {
        Problems::of(directory).report(&problem);
    }

    let runtime = executor::runtime()?;
    let reported = CancellationToken::new();
    let ended = runtime.block_on(async {
        let tasks =
            executor::process_tasks(reported.clone(), supervisor::task_problems::registry(directory))?;
        let shutdown = tasks.shutdown();
        rollout::enforce_timeout(directory, &tasks);
        let boot = tasks.job("boot-timeout", async {
            tokio::time::sleep(BOOT_TIMEOUT).await;
            notify::ready();
        });
        let has_moved = supervisor::node_ip::stop_on_move(directory, &settings, &tasks);
        let must_move = || has_moved.is_cancelled() && !reported.is_cancelled();
        let restart_if_asked = |error: anyhow::Error| {
            if reported.is_cancelled() || !error.root_cause().is::<Restart>() {
                return error;
            }
            tracing::warn!("{}; containers keep running", error.root_cause());
            anyhow::Error::new(start_again(false)).context("restarting")
        };
        let host = {
            let (directory, settings) = (directory.clone(), settings.clone());
            tokio::task::spawn_blocking(move || check::host(&directory, Some(&settings)))
        };
        let cluster =
            supervisor::cluster::start(directory, &settings, &run.arguments, progress, &tasks).await;
        let host = host.await.unwrap_or_default();
        if cluster.is_err() && must_move() {
            return Err(start_again(true)).context("restarting with the new node IP");
        }
        // A server that has waited for this one joins before the node is Ready.
        let cluster = cluster.map_err(restart_if_asked);
        // A host problem may be the cause of the failure.
        let cluster = cluster.inspect_err(|_| progress.list(&host))?;
        boot.abort();
        drop(turn);
        if !shutdown.is_cancelled() {
            progress.finish(&Problems::of(directory).list_with(host), &usage(directory, &settings));
        }
        let ended = tokio::select! {
            ended = cluster.run() => ended,
            () = supervisor::node_ip::stop_is_overdue(&has_moved) => Ok(()),
        };
        match ended {
            _ if must_move() => Err(start_again(true)).context("restarting with the new node IP"),
            ended => ended.map_err(restart_if_asked),
        }
    });
    // Before systemd hears of a stop.
    let ended = run.end(ended, reported.is_cancelled());
    notify::stopping();
    runtime.shutdown_timeout(Duration::from_secs(2));
    if units::machine_is_stopping() {
        // Without logind, or without an inhibitor lock, nothing has stopped the pods yet.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(supervisor::runtime::removal::stop_pods(directory, &settings, None))?;
    } else {
        let which = directory.as_flag();
        let _ =
            writeln!(std::io::stdout(), "stopped; containers keep running (corten down{which} stops them)");
    }
    ended
}

fn usage(directory: &Directory, settings: &Settings) -> String {
    let kubeconfig = settings.kubeconfig.clone().unwrap_or_else(|| directory.admin_conf());
    let kubeconfig = shell_quote(&kubeconfig.to_string_lossy());
    match settings.role() {
        Role::Witness => "a witness: it stores the cluster's data and votes".to_owned(),
        Role::Worker => format!("a node of {}", settings.api_server_url()),
        Role::Server if directory.is_default() => {
            format!("try: corten kubectl get nodes; other clients need KUBECONFIG={kubeconfig}")
        }
        Role::Server => format!("use it with: export KUBECONFIG={kubeconfig}"),
    }
}

/// Re-executes this command, and returns only on failure. `moved` means that the node IP changes, which the
/// certificates, the endpoints and the Node all contain.
fn start_again(moved: bool) -> std::io::Error {
    logging::flush();
    let mut command = std::process::Command::new(own_program());
    re_exec::run(command.args(std::env::args_os().skip(1)).envs(moved.then_some((MOVED, "1"))))
}
