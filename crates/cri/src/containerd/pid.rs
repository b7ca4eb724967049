//! Finding the containerd of an earlier run.

use std::{fs, io};

use nix::unistd::Pid;
use tokio::net::UnixStream;

use super::Config;

/// Writes the pid file. By a rename, so that a reader finds the old number or the new one, and never an empty file.
pub(super) fn write_down(config: &Config, pid: Pid) -> io::Result<()> {
    let path = config.pid_file();
    let new = path.with_extension("pid.new");
    fs::write(&new, pid.to_string())?;
    fs::rename(&new, &path)
}

/// The containerd of an earlier run with this very configuration file, when it still runs.
pub(super) async fn left_over(config: &Config) -> Option<Pid> {
    let written = fs::read_to_string(config.pid_file()).ok().and_then(|text| text.trim().parse::<i32>().ok());
    if let Some(pid) = written.and_then(|pid| ours(config, pid)) {
        return Some(pid);
    }
    // That run may have been killed before it wrote the number down. The kernel knows who listens at the socket.
    let connection = UnixStream::connect(&config.socket).await.ok()?;
    let pid = ours(config, connection.peer_cred().ok()?.pid()?)?;
    // If this fails, it is found in the same way again.
    let _ = write_down(config, pid);
    Some(pid)
}

fn ours(config: &Config, pid: i32) -> Option<Pid> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let (path, pid) = (config.path(), Pid::from_raw(pid));
    let named = line.split(|b| *b == 0).any(|arg| arg == path.as_os_str().as_encoded_bytes());
    (named && alive(pid)).then_some(pid)
}

pub(super) fn alive(pid: Pid) -> bool {
    // A process that nobody has waited for still has its number.
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z') && !rest.starts_with('X'))
}
