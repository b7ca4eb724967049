//! What a monitor leaves for its successor, so that it can be killed at any moment.
//!
//! - Each container has a *holder*: a sleeping process of one page, with the monitor's ends of the container's
//!   streams. So no pipe breaks and no terminal hangs up while there is no monitor. The successor copies them from it.
//! - The monitor's parent is the *reaper*. It inherits the containers of a monitor that exits, and saves their exit
//!   codes.
//!
//! ```text
//! DIR/monitor           JSON: Identity
//! DIR/PID-TICKS.json    JSON: Record, for as long as the container's output has not ended
//! DIR/PID-TICKS.exit    JSON: SavedExit
//! DIR/hold-streams      a link to the holders' program, which gives them their name
//! ```

use std::fs::{self, File};
use std::io::Write as _;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::sys::signal::SigSet;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

use super::launch::{self, Streams};
use super::protocol::Launch;
use crate::error::{Context as _, Result};
use crate::{dev_null, files, records};

/// Names one process for the whole boot, whereas a PID is used again.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct ProcessId {
    pub pid: i32,
    start_ticks: u64,
}

impl ProcessId {
    /// `None` once the process has been reaped.
    pub fn of(pid: i32) -> Option<ProcessId> {
        Some(ProcessId { pid, start_ticks: linux::process::start_ticks(pid)? })
    }

    pub fn exists(self) -> bool {
        ProcessId::of(self.pid) == Some(self)
    }

    pub fn pidfd(self) -> Option<OwnedFd> {
        pidfd_open(Pid::from_raw(self.pid)?, PidfdFlags::empty()).ok().filter(|_| self.exists())
    }

    pub fn kill(self) {
        // It may have exited.
        let _ = self.pidfd().map(|pidfd| pidfd_send_signal(pidfd, Signal::KILL));
    }

    /// Waits until the process has exited.
    pub async fn ended(self) -> Result<()> {
        match linux::process::Pidfd::open(self.pid) {
            Ok(process) if self.exists() => Ok(process.ended().await?),
            _ => Ok(()),
        }
    }
}

/// The monitor that was started last.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Identity {
    pub monitor: ProcessId,
    pub reaper: ProcessId,
}

/// A running container.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub launch: Launch,
    pub process: ProcessId,
    pub holder: ProcessId,
    /// Which of stdin, stdout and stderr the holder has.
    pub streams: [bool; 3],
    pub earlier_oom_kills_in_pod: u64,
}

impl Record {
    pub fn take_streams(&self) -> Result<Streams> {
        let holder = self.holder.pidfd().ok_or("their holder has exited").context("taking the streams")?;
        let copy = |fd: usize| {
            let copied = self.streams[fd].then(|| pidfd_getfd(&holder, fd as i32, PidfdGetfdFlags::empty()));
            copied.transpose().context("taking the streams")
        };
        Ok(Streams { stdin: copy(0)?, stdout: copy(1)?, stderr: copy(2)? })
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct SavedExit {
    code: i32,
}

/// The directory of one boot.
#[derive(Debug, Clone)]
pub struct Handover(pub PathBuf);

impl Handover {
    fn path(&self, process: ProcessId, extension: &str) -> PathBuf {
        self.0.join(format!("{}-{}.{extension}", process.pid, process.start_ticks))
    }

    pub fn identity(&self) -> Result<Option<Identity>> {
        records::read_json(&self.0.join("monitor"))
    }

    pub fn save_identity(&self, identity: Identity) -> Result<()> {
        records::overwrite_json(&self.0.join("monitor"), &identity)
    }

    pub fn records(&self) -> Result<Vec<Record>> {
        let paths =
            files::list(&self.0)?.into_iter().filter(|path| path.extension() == Some("json".as_ref()));
        paths.filter_map(|path| records::read_json(&path).transpose()).collect()
    }

    pub fn save(&self, record: &Record) -> Result<()> {
        records::overwrite_json(&self.path(record.process, "json"), record)
    }

    /// Does nothing for a process that has no record.
    pub fn save_exit(&self, process: ProcessId, code: i32) -> Result<()> {
        match self.path(process, "json").exists() {
            true => records::write_json(&self.path(process, "exit"), &SavedExit { code }),
            false => Ok(()),
        }
    }

    pub fn exit_code(&self, process: ProcessId) -> Option<i32> {
        records::read_json(&self.path(process, "exit")).ok()?.map(|SavedExit { code }| code)
    }

    pub fn remove(&self, record: &Record) {
        for extension in ["json", "exit"] {
            let _ = fs::remove_file(self.path(record.process, extension));
        }
        record.holder.kill();
    }
}

/// The holders' program. It is in memory, because the directory may be mounted `noexec`.
pub struct HolderProgram {
    link: PathBuf,
    _file: File,
}

impl HolderProgram {
    pub fn new(directory: &Path) -> Result<HolderProgram> {
        let (link, code) =
            (directory.join("hold-streams"), oci::pause::program().context("the pause program")?);
        let create = || {
            let mut file =
                File::from(rustix::fs::memfd_create("hold-streams", rustix::fs::MemfdFlags::CLOEXEC)?);
            file.write_all(&code)?;
            files::optional(fs::remove_file(&link))?;
            std::os::unix::fs::symlink(files::fd_path(&file), &link).map(|()| file)
        };
        Ok(HolderProgram { _file: create().at("creating", &link)?, link })
    }

    /// Starts a holder, which only SIGKILL ends.
    pub fn spawn(&self, container: &str, streams: [Option<BorrowedFd<'_>>; 3]) -> Result<ProcessId> {
        let null = dev_null::open()?;
        let stdio = streams.map(|fd| fd.unwrap_or(null.as_fd()).as_raw_fd());
        let args = vec!["hold-streams".into(), container.into()];
        let pid = launch::spawn(&self.link, args, stdio, &SigSet::all()).at("starting", &self.link)?;
        ProcessId::of(pid).ok_or("it has exited").at("starting", &self.link)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let handover = Handover(directory.path().to_owned());
        let record = concat!(
            r#"{"version":1,"launch":{"id":"c","program":"/crun","options":[],"command":[],"starts_separately":false,"#,
            r#""scratch":"/b/init","tty":true,"stdin":true,"container":{"record_dir":"/c","log":"/0.log","#,
            r#""cgroup":"/pod/c","stdin_once":false,"shares_pids":false},"kill_on_disconnect":false,"#,
            r#""oom_score_adj":null},"process":{"pid":7,"start_ticks":9},"holder":{"pid":8,"start_ticks":10},"#,
            r#""streams":[true,true,false],"earlier_oom_kills_in_pod":0}"#,
        );
        let identity =
            r#"{"version":1,"monitor":{"pid":6,"start_ticks":2},"reaper":{"pid":5,"start_ticks":1}}"#;
        let samples =
            [("7-9.json", record), ("7-9.exit", r#"{"version":1,"code":3}"#), ("monitor", identity)];
        for (name, text) in samples {
            fs::write(handover.0.join(name), text).unwrap();
        }
        let [record] = &handover.records().unwrap()[..] else { panic!("one record") };
        assert_eq!(handover.exit_code(record.process), Some(3));

        handover.save(record).unwrap();
        handover.save_exit(record.process, 3).unwrap();
        handover.save_identity(handover.identity().unwrap().unwrap()).unwrap();
        for (name, text) in samples {
            assert_eq!(fs::read_to_string(handover.0.join(name)).unwrap(), text);
        }
    }

    #[test]
    fn a_successor_saves_its_records_on_a_full_disk() {
        if !prerequisites::has_root() {
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let handover = Handover(directory.path().to_owned());
        let identity = |pid| {
            let process = ProcessId { pid, start_ticks: 1 };
            Identity { monitor: process, reaper: process }
        };
        linux::mount::mount("tmpfs", &handover.0, "tmpfs", nix::mount::MsFlags::empty(), "size=4k").unwrap();
        let read = [100, 1, 10_000]
            .map(|pid| handover.save_identity(identity(pid)).and_then(|()| handover.identity()));
        let is_full = fs::write(handover.0.join("other"), "x").is_err();
        linux::mount::unmount_lazily(&handover.0).unwrap();
        assert!(is_full);
        assert_eq!(read.map(Result::unwrap), [100, 1, 10_000].map(|pid| Some(identity(pid))));
    }

    #[test]
    fn a_reused_pid_is_another_process() {
        let own = ProcessId::of(std::process::id() as i32).unwrap();
        assert!(own.pidfd().is_some());
        assert!(ProcessId { start_ticks: own.start_ticks + 1, ..own }.pidfd().is_none());
    }
}
