//! The monitor: one process per node that is the parent of all containers, and outlives the runtime.
//!
//! It starts the OCI runtime, holds the containers' pipes and terminals, writes their logs, and records how
//! they exit. It has one thread and no timer. It exits once it has neither a process nor a connection.
//!
//! `server/` is the event loop, `process.rs` one container or exec process, and `client.rs` the runtime's
//! side of `protocol.rs`.

pub(crate) mod client;
mod launch;
mod log;
mod poll;
mod process;
pub(crate) mod protocol;
mod server;

use std::ffi::OsString;
use std::process::ExitCode;

use crate::error::Error;

/// Listens on the socket that is the standard input.
const SERVE: &str = "serve";
/// Creates the namespaces of a pod that has a user namespace, which only a process with one thread can do.
pub(crate) const USER_NAMESPACE: &str = "user-namespace";

/// The entry point of [`crate::MonitorCommand`]. Call it before any thread is started.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let result = match args.into_iter().next() {
        Some(mode) if mode == SERVE => server::run(),
        Some(mode) if mode == USER_NAMESPACE => crate::sandbox::namespaces::helper_main(),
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

/// Writes to the monitor's log. `eprintln!` would panic on a full disk.
fn report(error: &Error) {
    use std::io::Write as _;
    let _ = writeln!(std::io::stderr(), "{error}");
}
