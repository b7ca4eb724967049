//! Further processes in a running container, and the streams of its first one.

use std::time::Duration;

use cri::v1;
use tonic::Code;

use super::Container;
use crate::error::{Context as _, Error, Result};
use crate::monitor::client::{Connection, Event};
use crate::monitor::protocol::{Launch, Reply, Request};
use crate::node::Node;
use crate::{files, spec};

/// Further output is dropped. Both streams together fit into a gRPC message.
const MAX_OUTPUT_BYTES: usize = (8 << 20) - 1024;

#[derive(Clone, Copy, Default)]
pub struct ExecOptions {
    pub tty: bool,
    pub stdin: bool,
    pub kill_on_disconnect: bool,
}

impl Container {
    /// Starts a command with the user, environment and restrictions of the container.
    pub async fn exec(&self, node: &Node, command: &[String], options: ExecOptions) -> Result<Connection> {
        self.check_running()?;
        if command.is_empty() {
            return Err(Error::invalid("no command specified"));
        }
        let ExecOptions { tty, stdin, kill_on_disconnect } = options;
        let mut process = self.task.read_spec()?["process"].take();
        (process["args"], process["terminal"]) = (command.into(), tty.into());
        if let Some(env) = process["env"].as_array_mut().filter(|_| tty) {
            env.retain(|entry| !entry.as_str().is_some_and(|entry| entry.starts_with("TERM=")));
            env.push(spec::TERMINAL_TYPE.into());
        }
        let scratch = node.layout.exec_files().join(&crate::random_id()[..16]);
        let path = scratch.with_extension("json");
        files::write(&path, process.to_string().as_bytes(), 0o600)?;
        let mut launch = self.task.launch_request(&["exec", "--process", &path.to_string_lossy()], scratch);
        launch.command.extend(tty.then(|| "--tty".to_owned()));
        launch.oom_score_adj = process["oomScoreAdj"].as_i64().and_then(|score| score.try_into().ok());
        let request = Request::Launch(Box::new(Launch { tty, stdin, kill_on_disconnect, ..launch }));
        let reply = node.ask_monitor(&request).await;
        crate::dev_null::repair(&node.host);
        // No monitor has got it, and so none removes it.
        match reply.inspect_err(|_| drop(std::fs::remove_file(&path)))? {
            (_, Reply::Exited { exit, .. }) => {
                Err(exit.error.unwrap_or_default()).context("failed to exec in container")
            }
            (connection, _) => Ok(connection),
        }
    }

    /// After `timeout`, or if the caller is gone, the command and its process group are killed.
    pub async fn exec_sync(
        &self,
        node: &Node,
        command: &[String],
        timeout: Option<Duration>,
    ) -> Result<v1::ExecSyncResponse> {
        let options = ExecOptions { kill_on_disconnect: true, ..ExecOptions::default() };
        // On a busy node the start is slow. A probe must not fail for that.
        let mut connection = self.exec(node, command, options).await?;
        let collect = async {
            let mut response = v1::ExecSyncResponse::default();
            loop {
                let (output, bytes) = match connection.reader.next().await? {
                    Event::Stdout(bytes) => (&mut response.stdout, bytes),
                    Event::Stderr(bytes) => (&mut response.stderr, bytes),
                    Event::Reply(Reply::Exited { exit, .. }) => {
                        return Ok(v1::ExecSyncResponse { exit_code: exit.code, ..response });
                    }
                    Event::Reply(_) => continue,
                };
                output.extend_from_slice(&bytes[..bytes.len().min(MAX_OUTPUT_BYTES - output.len())]);
            }
        };
        let Some(timeout) = timeout else { return collect.await };
        let late = |_| {
            Error::new(
                Code::DeadlineExceeded,
                format!("failed to exec in container: timeout {timeout:?} exceeded"),
            )
        };
        tokio::time::timeout(timeout, collect).await.map_err(late)?
    }

    pub async fn attach(&self, node: &Node) -> Result<Connection> {
        self.check_running()?;
        Ok(node.ask_monitor(&Request::Attach { id: self.task.id.clone() }).await?.0)
    }
}
