//! Tells a process that it is being stopped in order to start again, which its SIGTERM does not say.

use std::path::PathBuf;

use super::pid_file;
use crate::Directory;

/// An empty file, which is deleted when this is dropped.
pub struct RestartNotice(PathBuf);

fn path(directory: &Directory, pid: u32) -> PathBuf {
    directory.state().join(format!("restart-of-{pid}"))
}

impl RestartNotice {
    /// `None` if no process runs, or the file cannot be created. The restart is then like any other stop.
    pub fn post(directory: &Directory) -> Option<RestartNotice> {
        let path = path(directory, pid_file::running(&directory.pid_file()).ok()??.unsigned_abs());
        std::fs::File::create(&path).ok().map(|_| RestartNotice(path))
    }

    pub fn is_posted_for_this_process(directory: &Directory) -> bool {
        path(directory, std::process::id()).exists()
    }
}

impl Drop for RestartNotice {
    fn drop(&mut self) {
        // One that is left applies to no other process.
        let _ = std::fs::remove_file(&self.0);
    }
}
