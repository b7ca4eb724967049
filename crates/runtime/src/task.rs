//! An OCI container under the monitor: a container of a pod, or its pause process.

use std::path::PathBuf;
use std::time::Duration;

use linux::run_blocking;
use nix::sys::signal::Signal;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::error::{Context as _, Error, Result};
use crate::files;
use crate::handler::OciRuntime;
use crate::monitor::protocol::{ContainerOptions, Launch, Reply, Request};
use crate::node::Node;
use crate::records::{self, Exit, Start};
use crate::spec::cgroup::CgroupName;

/// As the kubelet's timeout for a request.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const KILL_TIMEOUT: Duration = Duration::from_secs(60);

/// Only ever moves forward, so a report may arrive twice.
#[derive(Debug, Clone, Default)]
pub struct TaskState {
    /// The monitor was asked to start it.
    pub is_launched: bool,
    pub start: Option<Start>,
    pub exit: Option<Exit>,
}

pub struct Task {
    pub id: String,
    pub oci: OciRuntime,
    pub bundle: PathBuf,
    pub record_dir: PathBuf,
    pub cgroup: CgroupName,
    pub state: watch::Sender<TaskState>,
}

impl Task {
    pub fn state(&self) -> TaskState {
        self.state.borrow().clone()
    }

    /// `None` unless it is running.
    pub fn pid(&self) -> Option<i32> {
        let state = self.state.borrow();
        state.start.filter(|_| state.exit.is_none()).map(|start| start.pid)
    }

    pub fn is_active(&self) -> bool {
        let state = self.state.borrow();
        state.is_launched && state.exit.is_none()
    }

    /// Returns whether this is news.
    pub fn set_start(&self, start: Start) -> bool {
        self.state.send_if_modified(|state| {
            state.is_launched = true;
            state.start.replace(start).is_none()
        })
    }

    /// Returns whether this is news.
    pub fn set_exit(&self, exit: Exit) -> bool {
        self.state.send_if_modified(|state| {
            let is_news = state.exit.is_none();
            state.exit.get_or_insert(exit);
            is_news
        })
    }

    pub fn saved_start(&self) -> Result<Option<Start>> {
        records::read_json(&self.record_dir.join("start"))
    }

    /// Reads what the monitor has recorded.
    pub fn load(&self) -> Result<()> {
        self.saved_start()?.map(|start| self.set_start(start));
        records::read_json(&self.record_dir.join("exit"))?.map(|exit| self.set_exit(exit));
        Ok(())
    }

    pub fn launch_request(&self, command: &[&str], scratch: PathBuf) -> Launch {
        Launch {
            id: self.id.clone(),
            program: self.oci.program.clone(),
            options: self.oci.options(),
            command: command.iter().map(|word| (*word).to_owned()).collect(),
            scratch,
            ..Launch::default()
        }
    }

    /// Creates and starts the container. After an error it has exited.
    pub async fn start(&self, node: &Node, tty: bool, stdin: bool, options: ContainerOptions) -> Result<()> {
        // Before it counts as launched: a monitor that is started later would not know it, and must not get it.
        let mut connection = node.connect_to_monitor().await?;
        let options = ContainerOptions {
            record_dir: self.record_dir.clone(),
            cgroup: self.cgroup.path.clone(),
            ..options
        };
        let mut launch = self
            .launch_request(&["run", "--bundle", &self.bundle.to_string_lossy()], self.bundle.join("init"));
        launch.starts_separately = !self.oci.can_run_in_one_call();
        let request = Request::Launch(Box::new(Launch { tty, stdin, container: Some(options), ..launch }));
        self.state.send_modify(|state| state.is_launched = true);
        let reply = timeout(START_TIMEOUT, connection.ask(&request)).await;
        crate::dev_null::repair(&node.host);
        let error = match reply.context("starting the container").flatten() {
            Ok(Reply::Started { start, .. }) => {
                node.task_started(&self.id, start);
                return Ok(());
            }
            Ok(Reply::Exited { exit, .. }) => {
                node.task_exited(&self.id, exit.clone());
                return Err(Error::failed(exit.error.unwrap_or_default()));
            }
            Ok(_) => Error::failed("the container monitor sent an unexpected reply"),
            Err(error) => error,
        };
        let _ = self.signal(node, Signal::SIGKILL as i32).await;
        self.abort(node, Exit::start_error(error.to_string())).await;
        Err(error)
    }

    async fn signal(&self, node: &Node, signal: i32) -> Result<()> {
        if Signal::try_from(signal).is_err() {
            // Real-time signals have no safe wrapper.
            return self.oci.run(&["kill", &self.id, &signal.to_string()]).await;
        }
        let request = Request::Signal { id: self.id.clone(), signal };
        match node.ask_monitor(&request).await {
            // The monitor may have been replaced meanwhile.
            Err(_) => node.ask_monitor(&request).await.map(drop),
            Ok(_) => Ok(()),
        }
    }

    /// Sends `signal`, and SIGKILL after `grace`. Returns once the task has exited.
    pub async fn stop(&self, node: &Node, signal: i32, grace: Duration) -> Result<()> {
        let mut failure = Error::failed(format!("the container {} does not exit after SIGKILL", self.id));
        for (signal, wait) in [(signal, grace), (Signal::SIGKILL as i32, KILL_TIMEOUT)] {
            if self.is_active() && !wait.is_zero() {
                // The container, or the monitor, may be exiting just now.
                failure = self.signal(node, signal).await.err().unwrap_or(failure);
                let _ = timeout(wait, self.state.subscribe().wait_for(|state| state.exit.is_some())).await;
            }
        }
        if self.is_active() { Err(failure) } else { Ok(()) }
    }

    /// Ends a task that no monitor knows. If it still runs, it has no log, and nobody would see it exit.
    pub async fn lose(&self, node: &Node) {
        if let Ok(Some(exit)) = records::read_json(&self.record_dir.join("exit")) {
            return node.task_exited(&self.id, exit);
        }
        let error =
            Some("the node was restarted, or the container monitor could not take it over".to_owned());
        self.abort(
            node,
            Exit { code: Exit::UNKNOWN_CODE, finished_at: crate::now(), oom_killed: false, error },
        )
        .await;
    }

    async fn abort(&self, node: &Node, exit: Exit) {
        let deleted = self.delete(node).await;
        if let Err(error) = records::write_json(&self.record_dir.join("exit"), &exit).and(deleted) {
            tracing::warn!(container = self.id, "{error}");
        }
        node.task_exited(&self.id, exit);
    }

    /// Kills whatever is left of the container, and removes its cgroup and the OCI runtime's state.
    pub async fn delete(&self, node: &Node) -> Result<()> {
        if self.oci.root.join(&self.id).exists()
            && let Err(error) = self.oci.run(&["delete", "--force", &self.id]).await
        {
            tracing::warn!(container = self.id, "{error}");
        }
        let mut attempts = 0..100;
        loop {
            let (cgroups, group) = (node.cgroups.clone(), self.cgroup.path.clone());
            match run_blocking(move || cgroups.kill(&group).and_then(|_| cgroups.remove(&group))).await {
                Ok(()) => return Ok(()),
                Err(error) if attempts.next().is_none() => return Err(error.into()),
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    }

    pub fn write_spec(&self, spec: &serde_json::Value) -> Result<()> {
        files::write(&self.bundle.join("config.json"), spec.to_string().as_bytes(), 0o600)
    }

    pub fn read_spec(&self) -> Result<serde_json::Value> {
        let path = self.bundle.join("config.json");
        serde_json::from_slice(&std::fs::read(&path).at("reading", &path)?).at("reading", &path)
    }
}
