//! A container or an exec process, from its launch until its output has ended.

use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;

use linux::cgroup::Cgroups;
use nix::sys::epoll::Epoll;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpgid, getpgrp};
use rustix::io::Errno;
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::time::Instant;

use super::launch::Launcher;
use super::log::Log;
use super::poll::{self, Source};
use super::protocol::Launch;
use crate::error::{Context as _, Error, Result};
use crate::records::{Exit, Start};

/// After a process has exited, its children may write to its streams for this long.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const KILLED: i32 = 128 + Signal::SIGKILL as i32;

pub struct Process {
    pub launch: Launch,
    pub launcher: Option<Launcher>,
    /// From the end of the launch until the process is reaped.
    pub pid: Option<i32>,
    /// Once it has exited: how, and when to stop waiting for the end of its output.
    pub exit: Option<(Exit, Instant)>,
    /// The keys of the connections that wait for its start, or have its streams.
    pub clients: Vec<u64>,
    pub log: Option<Log>,
    launched_at: i64,
    earlier_oom_kills_in_pod: u64,
    stdin: Option<Source<OwnedFd>>,
    pending_input: Vec<u8>,
    closes_stdin: bool,
    outputs: [Option<Source<OwnedFd>>; 2],
}

impl Process {
    /// A failure becomes the process's exit.
    pub fn spawn(launch: Launch, cgroups: &Cgroups) -> Process {
        let mut process = Process {
            launch,
            launcher: None,
            pid: None,
            exit: None,
            clients: Vec::new(),
            log: None,
            launched_at: crate::now(),
            earlier_oom_kills_in_pod: 0,
            stdin: None,
            pending_input: Vec::new(),
            closes_stdin: false,
            outputs: [None, None],
        };
        process.earlier_oom_kills_in_pod = process.oom_kills_in_pod(cgroups);
        let log = process.launch.container.as_ref().and_then(|container| container.log.as_deref());
        match log.map(Log::open).transpose().and_then(|log| Ok((log, Launcher::spawn(&process.launch)?))) {
            Ok((log, launcher)) => (process.log, process.launcher) = (log, Some(launcher)),
            Err(error) => process.fail(&error),
        }
        process.set_oom_score(process.launcher.as_ref().map(|launcher| launcher.pid));
        process
    }

    pub fn is_container(&self, id: &str) -> bool {
        self.launch.container.is_some() && self.launch.id == id
    }

    fn set_oom_score(&self, pid: Option<i32>) {
        if let Some((pid, score)) = pid.zip(self.launch.oom_score_adj) {
            // It may have exited.
            let _ = linux::process::set_oom_score_adj(Some(pid as u32), score);
        }
    }

    fn fail(&mut self, error: &Error) {
        self.exit = Some((Exit::start_error(error.to_string()), Instant::now()));
    }

    /// Takes over from the OCI runtime, which has exited with `code`. Until now the streams were not read,
    /// so the OCI runtime's own errors stay out of the log.
    pub fn adopt(&mut self, code: i32, epoll: &Rc<Epoll>, key: u64) -> Option<Start> {
        let mut launcher = self.launcher.take()?;
        if code == 0 && launcher.spawn_next(&self.launch).inspect_err(|error| self.fail(error)).ok()? {
            self.launcher = Some(launcher);
            return None;
        }
        let pid = launcher.process_id(code).inspect_err(|error| self.fail(error)).ok()?;
        let streams = launcher.take_streams().inspect_err(|error| {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            self.fail(error);
        });
        let streams = streams.ok()?;
        let source = |fd: Option<OwnedFd>, slot| fd.map(|fd| Source::new(fd, epoll, key + slot));
        self.stdin = source(streams.stdin.filter(|_| self.launch.stdin), poll::STDIN);
        self.outputs = [source(streams.stdout, poll::STDOUT), source(streams.stderr, poll::STDERR)];
        self.pid = Some(pid);
        // Again, in case the OCI runtime had already forked.
        self.set_oom_score(self.pid);
        Some(Start { pid, started_at: self.launched_at })
    }

    pub fn exited(&mut self, code: i32, cgroups: &Cgroups) {
        let mut oom_killed = false;
        if let Some(container) = &self.launch.container {
            oom_killed = code != 0
                && match cgroups.stats(&container.cgroup) {
                    Ok(stats) => stats.oom_kills > 0,
                    // systemd removes a scope as soon as it is empty.
                    Err(_) => {
                        code == KILLED && self.oom_kills_in_pod(cgroups) > self.earlier_oom_kills_in_pod
                    }
                };
            if container.shares_pids
                && let Err(error) = cgroups.kill(&container.cgroup)
            {
                super::report(&error.into());
            }
        }
        self.pid = None;
        self.stdin = None;
        let exit = Exit { code, finished_at: crate::now(), oom_killed, error: None };
        self.exit = Some((exit, Instant::now() + DRAIN_TIMEOUT));
    }

    fn oom_kills_in_pod(&self, cgroups: &Cgroups) -> u64 {
        let scope = self.launch.container.as_ref().filter(|container| container.cgroup.ends_with(".scope"));
        let pod = scope.and_then(|container| container.cgroup.rsplit_once('/'));
        pod.and_then(|(pod, _)| cgroups.stats(pod).ok()).map_or(0, |stats| stats.oom_kills)
    }

    /// The PID cannot have been reused, because only this process reaps it.
    pub fn signal(&self, signal: i32) -> Result<()> {
        let signal = Signal::try_from(signal).context("sending a signal")?;
        let launcher = self.launcher.as_ref().filter(|_| signal == Signal::SIGKILL).map(|it| it.pid);
        match self.pid.or(launcher).map(|pid| kill(Pid::from_raw(pid), signal)) {
            None | Some(Err(nix::errno::Errno::ESRCH)) => Ok(()),
            Some(result) => result.context(format_args!("sending {signal}")),
        }
    }

    /// What happens to an exec process whose client is gone.
    pub fn abandon(&mut self) {
        if let Some(pid) = self.pid.map(Pid::from_raw).filter(|_| self.launch.kill_on_disconnect) {
            // With crun the leader of its group is a process that has already exited.
            if let Some(group) = getpgid(Some(pid)).ok().filter(|group| *group != getpgrp()) {
                let _ = killpg(group, Signal::SIGKILL);
            }
            let _ = kill(pid, Signal::SIGKILL);
        }
        self.closes_stdin = true;
        if self.launch.tty {
            // Closing the terminal sends SIGHUP.
            (self.stdin, self.outputs) = (None, [None, None]);
        }
    }

    pub fn push_input(&mut self, bytes: &[u8]) {
        if !self.closes_stdin {
            self.pending_input.extend_from_slice(bytes);
        }
    }

    /// Takes effect once the pending input is written.
    pub fn close_stdin(&mut self) {
        self.closes_stdin = true;
    }

    pub fn accepts_input(&self) -> bool {
        self.launcher.is_none() && self.pending_input.is_empty()
    }

    pub fn resize(&self, width: u16, height: u16) {
        if let Some(terminal) = self.outputs[0].as_ref().filter(|_| self.launch.tty) {
            let _ = tcsetwinsize(
                &terminal.io,
                Winsize { ws_row: height, ws_col: width, ws_xpixel: 0, ws_ypixel: 0 },
            );
        }
    }

    /// Writes as much pending input as fits.
    pub fn flush_input(&mut self) {
        let is_open =
            self.stdin.as_ref().is_some_and(|stdin| poll::flush(&stdin.io, &mut self.pending_input));
        if !is_open || (self.closes_stdin && self.pending_input.is_empty()) {
            (self.stdin, self.pending_input) = (None, Vec::new());
        }
        if let Some(stdin) = &mut self.stdin {
            stdin.set_interest(false, !self.pending_input.is_empty());
        }
    }

    /// Pauses or resumes reading the output.
    pub fn read_output(&mut self, reads: bool) {
        for output in self.outputs.iter_mut().flatten() {
            output.set_interest(reads, false);
        }
    }

    /// Reads once from stdout (0) or stderr (1), and logs it.
    pub fn read<'a>(&mut self, stream: usize, buffer: &'a mut [u8]) -> &'a [u8] {
        let Some(output) = &self.outputs[stream] else { return &[] };
        let length = match rustix::io::read(&output.io, &mut *buffer) {
            Err(Errno::AGAIN | Errno::INTR) => return &[],
            // A terminal ends with EIO.
            result => result.unwrap_or(0),
        };
        if length == 0 {
            self.close_output(stream);
        } else if let Some(log) = &mut self.log {
            log.write(stream, &buffer[..length]);
        }
        &buffer[..length]
    }

    pub fn close_output(&mut self, stream: usize) {
        self.outputs[stream] = None;
        if self.launch.tty {
            self.stdin = None;
        }
        if let Some(log) = &mut self.log {
            log.write(stream, &[]);
        }
    }

    pub fn is_finished(&self) -> bool {
        self.exit.is_some() && self.outputs.iter().all(Option::is_none)
    }
}
