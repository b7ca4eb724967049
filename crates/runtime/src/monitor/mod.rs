//! The monitor: one process per node that starts all containers, and outlives the runtime.
//!
//! It starts the OCI runtime, holds the containers' pipes and terminals, writes their logs, and records how
//! they exit. It has one thread and no timer. It exits once it has neither a process nor a connection. It can be
//! replaced while its containers run: `handover.rs` says how.
//!
//! `server/` is the event loop, `process.rs` one container or exec process, and `client.rs` the runtime's
//! side of `protocol.rs`.

pub(crate) mod client;
pub(crate) mod handover;
mod launch;
mod log;
pub(crate) mod obsolete;
mod poll;
mod process;
pub(crate) mod protocol;
mod reaper;
mod server;

use std::ffi::OsString;
use std::process::ExitCode;

use nix::sys::signal::{SigSet, Signal};

use self::handover::{Handover, Identity, ProcessId};
use crate::error::{Context as _, Error, Result};

/// As the kubelet's. Lowering the score needs CAP_SYS_RESOURCE.
const OOM_SCORE_ADJ: i32 = -999;
/// At this size, the older half of the monitor's log is dropped.
const MAX_LOG_BYTES: u64 = 1 << 20;
/// Listens on the socket that is the standard input. The directory for the handover follows.
const SERVE: &str = "serve";
/// Creates the namespaces of a pod that has a user namespace, which only a process with one thread can do.
pub(crate) const USER_NAMESPACE: &str = "user-namespace";

/// The entry point of [`crate::MonitorCommand`]. Call it before any thread is started.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let result = match &Vec::from_iter(args)[..] {
        [mode, directory] if mode == SERVE => serve(Handover(directory.into())),
        [mode] if mode == USER_NAMESPACE => crate::sandbox::namespaces::helper_main(),
        _ => Err(Error::invalid("this command is started by the container runtime, not by hand")),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report(&error);
            ExitCode::FAILURE
        }
    }
}

/// Becomes the reaper, and forks the monitor. The two share nearly all their memory.
fn serve(handover: Handover) -> Result<()> {
    nix::unistd::setsid().context("starting a session")?;
    nix::sys::prctl::set_child_subreaper(true).context("becoming a subreaper")?;
    let _ = linux::process::set_oom_score_adj(None, OOM_SCORE_ADJ);
    // Requests to stop are ignored: the containers' output would block until the runtime starts another monitor.
    let mask = SigSet::from_iter([Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]);
    mask.thread_block().context("blocking signals")?;
    let own_id =
        || ProcessId::of(std::process::id() as i32).ok_or("/proc is not mounted").context("starting");
    let reaper = own_id()?;
    if let Some(monitor) = linux::process::fork()? {
        return reaper::run(monitor, &handover);
    }
    handover.save_identity(Identity { monitor: own_id()?, reaper }).unwrap_or_else(|error| report(&error));
    server::run(handover, &mask)
}

/// Writes to the monitor's log. `eprintln!` would panic on a full disk.
fn report(error: &impl std::fmt::Display) {
    use std::io::Write as _;
    let _ = linux::log_file::rotate(std::io::stderr(), None, MAX_LOG_BYTES);
    let _ = writeln!(std::io::stderr(), "{error}");
}
