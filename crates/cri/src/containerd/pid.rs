//! The PID file, and finding a containerd that an earlier run left running.

use std::{fs, io};

use nix::unistd::Pid;
use tokio::net::UnixStream;

use super::Config;

/// Writes the PID file by a rename, so that a reader sees the old PID or the new one, never an empty file.
pub(super) fn write_pid_file(config: &Config, pid: Pid) -> io::Result<()> {
    linux::file::replace_unsynced(&config.pid_file(), pid.to_string().as_bytes(), 0o644)
}

/// Finds a running containerd that an earlier run started with the same configuration file.
pub(super) async fn find_running(config: &Config) -> Option<Pid> {
    let written = fs::read_to_string(config.pid_file()).ok().and_then(|text| text.trim().parse::<i32>().ok());
    if let Some(pid) = written.and_then(|pid| ours(config, pid)) {
        return Some(pid);
    }
    // That run may have been killed before it wrote the PID file. The socket's peer credentials give the PID.
    let connection = UnixStream::connect(&config.socket).await.ok()?;
    let pid = ours(config, connection.peer_cred().ok()?.pid()?)?;
    // If this fails, the next run finds the process through the socket again.
    let _ = write_pid_file(config, pid);
    Some(pid)
}

fn ours(config: &Config, pid: i32) -> Option<Pid> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let (path, pid) = (config.path(), Pid::from_raw(pid));
    let named = line.split(|b| *b == 0).any(|arg| arg == path.as_os_str().as_encoded_bytes());
    (named && alive(pid)).then_some(pid)
}

pub(super) fn alive(pid: Pid) -> bool {
    // A zombie still has its PID.
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z') && !rest.starts_with('X'))
}
