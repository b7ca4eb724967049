//! Runs `up` with settings or a program on trial, and goes back if that fails.
//!
//! With new settings, the process executes itself again. A new program may crash or hang before any of its code could go
//! back, so the installed program stays as its parent, the *guard*. Either way the PID that a service manager or a
//! terminal knows stays.

use std::cell::Cell;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use process::environment::own_program;
use process::executor::cancel_on_signal;
use process::logging;
use rollout::Switch;
use settings::Directory;
use settings::data_dir::restart_notice::RestartNotice;
use settings::data_dir::trial::{ProgramTrial, Stage, Trial};
use systemd::notify;
use tokio_util::sync::CancellationToken;

use super::re_exec;

/// Set in the environment of a program on trial.
const GUARDED: &str = "CORTEN_GUARDED";
/// The exit code with which a program on trial hands over to the installed one.
const HAND_OVER: i32 = 75;
/// The one with which it says that a signal has stopped it. A broken program may exit with 0.
const STOPPED: u8 = 76;
/// How much longer than the trial's timeout the guard waits. The program knows the reason, so it should act first.
const GRACE: Duration = Duration::from_secs(5);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn is_guarded() -> bool {
    std::env::var_os(GUARDED).is_some()
}

/// The exit code of `up` after an orderly stop.
pub fn code_after_stop() -> ExitCode {
    if is_guarded() { ExitCode::from(STOPPED) } else { ExitCode::SUCCESS }
}

/// `up` also for a machine that has joined in this process, since its token may have expired.
fn up(program: &Path, arguments: &[String]) -> Command {
    let mut command = Command::new(program);
    command.arg0(std::env::args_os().next().unwrap_or_default()).arg("up").args(arguments);
    command
}

/// One run of `up` in this process.
pub struct Run<'a> {
    directory: &'a Directory,
    /// The flags of `up`.
    pub arguments: Vec<String>,
    /// Cleared by the first [`Run::end`], so that a later one passes its error on.
    is_on_trial: Cell<bool>,
}

impl<'a> Run<'a> {
    pub fn new(directory: &'a Directory, arguments: Vec<String>) -> Run<'a> {
        let is_on_trial = Trial::read(directory).is_some_and(|trial| trial.is_on_trial()).into();
        Run { directory, arguments, is_on_trial }
    }

    /// Returns `result`, unless a rollout or a failed trial makes the process start again.
    pub fn end(&self, result: Result<()>, is_signalled: bool) -> Result<()> {
        let is_switch = result.as_ref().is_err_and(|error| error.root_cause().is::<Switch>());
        let is_on_trial = self.is_on_trial.take();
        if is_switch {
            drop(RestartNotice::post(self.directory));
        }
        match result {
            result if is_signalled => {
                Trial::update(self.directory, |trial| trial.is_running = false)?;
                return if is_switch || is_guarded() { Ok(()) } else { result };
            }
            Err(_) if is_switch => {}
            Err(error) if is_on_trial => Trial::fail(self.directory, &format!("{error:#}"))?,
            result => return result,
        }
        match Trial::read(self.directory).filter(|trial| trial.stage == Stage::Failed) {
            Some(trial) => tracing::error!("going back: {}", trial.message.unwrap_or_default()),
            None => tracing::warn!("{Switch}; containers keep running"),
        }
        logging::flush();
        if is_guarded() {
            std::process::exit(HAND_OVER);
        }
        Err(re_exec::run(&up(&own_program(), &self.arguments))).context("restarting")
    }
}

/// If a program is on trial, runs that as a child. Returns when it has been stopped, and otherwise becomes the installed
/// program once the trial has ended. Returns `None` if this process is to run the cluster itself.
pub fn guard(directory: &Directory, arguments: &[String]) -> Result<Option<ExitCode>> {
    if is_guarded() {
        // A service manager kills only the guard, and then starts it again.
        nix::sys::prctl::set_pdeathsig(Signal::SIGTERM)?;
        return Ok(None);
    }
    let trial = Trial::resume(directory, env!("CARGO_PKG_VERSION"))?;
    let Some(Trial { program: Some(program), timeout_seconds, .. }) = trial else { return Ok(None) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let signalled = CancellationToken::new();
    let failure = runtime.block_on(async {
        tokio::select! {
            biased;
            never = async { cancel_on_signal(signalled.clone()).await; std::future::pending().await } => never,
            failure = watch(directory, &program, arguments, timeout_seconds, &signalled) => failure,
        }
    });
    let Some(failure) = failure.filter(|_| !signalled.is_cancelled()) else {
        return Ok(Some(ExitCode::SUCCESS));
    };
    // It has no effect if the program has ended the trial itself.
    Trial::fail(directory, &failure)?;
    Err(re_exec::run(&up(&program.installed_path, arguments))).context("starting the installed program")
}

/// Returns why the program no longer runs, or `None` if it was stopped in order.
async fn watch(
    directory: &Directory,
    program: &ProgramTrial,
    arguments: &[String],
    timeout_seconds: u64,
    signalled: &CancellationToken,
) -> Option<String> {
    // systemd ignores what a child sends, and the boot must not wait for a trial.
    let child = match up(&program.path, arguments).env(GUARDED, "1").env_remove("NOTIFY_SOCKET").spawn() {
        Ok(child) => Pid::from_raw(child.id().cast_signed()),
        Err(error) => return Some(format!("running {}: {error}", program.path.display())),
    };
    notify::ready();
    let (begin, limit) = (Instant::now(), Duration::from_secs(timeout_seconds).saturating_add(GRACE));
    let (mut ending_since, mut is_late, mut is_terminated) = (None, false, false);
    let status = loop {
        // This also reaps the processes that `up` has started before it became the guard.
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(status) if status.pid() == Some(child) => break status,
            Ok(WaitStatus::StillAlive) | Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            Ok(_) => {}
        }
        let stage = Trial::read(directory).map(|trial| trial.stage);
        is_late |= stage == Some(Stage::Trying) && begin.elapsed() > limit;
        // An error means that the child has exited since.
        if (is_late || signalled.is_cancelled()) && !std::mem::replace(&mut is_terminated, true) {
            let _ = kill(child, Signal::SIGTERM);
        }
        // A stop that the user has asked for may take longer, since it can include the pods.
        let has_ended = is_late || !matches!(stage, Some(Stage::Trying | Stage::Healthy));
        if has_ended && ending_since.get_or_insert_with(Instant::now).elapsed() > STOP_TIMEOUT {
            let _ = kill(child, Signal::SIGKILL);
        }
    };
    let name = format!("corten {}", program.version);
    match status {
        _ if is_late => Some(format!("{name} was not healthy after {timeout_seconds} s")),
        WaitStatus::Exited(_, code) if code == i32::from(STOPPED) => None,
        WaitStatus::Exited(_, code) => Some(format!("{name} has exited with code {code}")),
        WaitStatus::Signaled(_, signal, _) => Some(format!("{name} was killed by {signal}")),
        _ => Some(format!("{name} has ended")),
    }
}
