//! Handles the frames that the monitor receives.

use ordered::CollectOrdered;
use tokio::time::Instant;

use super::{Monitor, Role};
use crate::error::{Context as _, Error, Result};
use crate::monitor::process::Process;
use crate::monitor::protocol::{self, Hello, Kind, Reply, Request};

impl Monitor {
    pub(super) fn handle(&mut self, key: u64, kind: Kind, payload: &[u8]) -> Result<()> {
        let Some(connection) = self.connections.get_mut(&key) else { return Ok(()) };
        let request = || -> Result<Request> {
            serde_json::from_slice(payload).context("the monitor does not know the request")
        };
        let process = match connection.role {
            Role::New => return self.handle_first(key, request()?),
            Role::Client(process) => self.processes.get_mut(&process),
            Role::Watcher if request()? == Request::Ping => {
                self.reply(key, &Reply::Done);
                return Ok(());
            }
            Role::Watcher | Role::Closing => None,
        };
        let Some(process) = process else { return Ok(()) };
        if kind == Kind::Stdin {
            connection.has_sent_stdin = true;
            process.push_input(payload);
            return Ok(());
        }
        match request()? {
            Request::Resize { width, height } => process.resize(width, height),
            Request::CloseStdin if owns_stdin(process) => process.close_stdin(),
            Request::CloseStdin => self.reply_and_close(key, &Reply::Done),
            _ => return Err(Error::invalid("this request must be the first on its connection")),
        }
        Ok(())
    }

    fn handle_first(&mut self, key: u64, request: Request) -> Result<()> {
        match request {
            Request::Watch => {
                let containers = self.processes.values().filter(|process| process.launch.container.is_some());
                let hello = Hello {
                    version: protocol::VERSION,
                    pid: std::process::id(),
                    containers: containers.map(|process| process.launch.id.clone()).collect_set(),
                    exits: self.unsaved_exits.clone(),
                };
                self.set_role(key, Role::Watcher);
                self.reply(key, &Reply::Hello(hello));
            }
            Request::Launch(launch) => {
                if launch.container.is_some() && self.container(&launch.id).is_ok() {
                    return Err(Error::wrong_state("the container is already running"));
                }
                let process = self.new_key();
                self.launch_times.insert(process, Instant::now());
                self.processes.insert(process, Process::spawn(*launch, &self.cgroups));
                self.set_role(key, Role::Client(process));
            }
            Request::Attach { id } => {
                let process = self.container(&id)?.0;
                self.set_role(key, Role::Client(process));
                self.reply(key, &Reply::Done);
            }
            Request::Signal { id, signal } => {
                // It may just have exited.
                if let Ok((_, process)) = self.container(&id) {
                    process.signal(signal)?;
                }
                self.reply_and_close(key, &Reply::Done);
            }
            Request::ReopenLog { id } => {
                self.container(&id)?.1.log.as_mut().map_or(Ok(()), |log| log.reopen())?;
                self.reply_and_close(key, &Reply::Done);
            }
            Request::Retire => {
                self.is_retiring = true;
                self.reply_and_close(key, &Reply::Done);
            }
            Request::Ping | Request::CloseStdin | Request::Resize { .. } => {
                return Err(Error::invalid("no process is attached"));
            }
        }
        Ok(())
    }

    fn container(&mut self, id: &str) -> Result<(u64, &mut Process)> {
        let found = self.processes.iter_mut().find(|(_, process)| process.is_container(id));
        found
            .map(|(key, process)| (*key, process))
            .ok_or_else(|| Error::wrong_state("the container is not running"))
    }
}

/// Whether the end of a client's input closes the process's stdin. Otherwise it detaches the client.
pub(super) fn owns_stdin(process: &Process) -> bool {
    process.launch.container.as_ref().is_none_or(|container| container.stdin_once && !process.launch.tty)
}
