//! The monitor's parent. It does nothing until the monitor exits, and then inherits the containers.

use rustix::io::Errno;
use rustix::process::{Pid, WaitOptions, waitpid};

use super::handover::{Handover, ProcessId};
use crate::error::{Context as _, Result};

/// Returns once the monitor and its containers have exited.
pub fn run(monitor: i32, handover: &Handover) -> Result<()> {
    let _ = nix::sys::prctl::set_name(c"corten-reaper");
    // Connections to the socket must fail when the monitor is gone.
    nix::unistd::dup2_stdin(crate::dev_null::open()?).context("closing the socket")?;
    linux::memory::release_program_pages();
    let mut has_monitor = true;
    // The exit code is saved before the process is reaped, so a successor that sees it gone finds the code.
    while let Some((pid, code)) = linux::process::peek_exit()? {
        if let Some(Err(error)) = ProcessId::of(pid).map(|process| handover.save_exit(process, code)) {
            super::report(&error);
        }
        while matches!(waitpid(Pid::from_raw(pid), WaitOptions::empty()), Err(Errno::INTR)) {}
        has_monitor &= pid != monitor;
        // A hook of the OCI runtime may have left a daemon, which is no reason to stay.
        if !has_monitor && handover.records().is_ok_and(|records| records.is_empty()) {
            break;
        }
    }
    Ok(())
}
