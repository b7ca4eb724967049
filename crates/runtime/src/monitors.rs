//! The runtime's watch on the monitor: it starts one, and replaces one that has exited, hangs, or runs another program.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, sleep_until, timeout};
use tonic::Code;

use crate::error::{Context as _, Error, Result};
use crate::monitor::client::{self, Connection};
use crate::monitor::handover::{Handover, Identity, ProcessId};
use crate::monitor::protocol::{Hello, Reply, Request};
use crate::node::Node;
use crate::task::Task;

/// A monitor that leaves this many pings without a reply is killed when the next is due.
const MAX_MISSED_PINGS: u32 = 2;
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const PARALLEL_CLEANUPS: usize = 8;

#[derive(Default)]
pub struct Monitors {
    /// Whether a monitor is being watched. Locked while one is started.
    is_running: tokio::sync::Mutex<bool>,
}

impl Node {
    fn handover(&self) -> Handover {
        Handover(self.layout.handover(&self.host.boot_id))
    }

    /// Starts to watch the monitor that the last runtime has left. Call it before the records are read, so that an exit in
    /// between is seen twice rather than never.
    pub async fn find_monitor(&self) -> Result<Option<(Connection, Hello)>> {
        let (socket, hello_timeout) =
            (self.layout.monitor_socket(), self.config.monitor.ping_interval * MAX_MISSED_PINGS);
        let known = self.handover().identity()?.map(|identity| identity.monitor).filter(|it| it.exists());
        match (known, client::watch(&socket)) {
            (None, watching) => watching.await,
            (Some(monitor), watching) => match timeout(hello_timeout, watching).await {
                Ok(found) => found,
                Err(_) => kill_hung(monitor).await.map(|()| None),
            },
        }
    }

    /// Brings the loaded tasks up to date, and goes on watching.
    pub async fn resume_monitor(&self, mut current: Option<(Connection, Hello)>) -> Result<()> {
        let mut is_running = self.monitors.is_running.lock().await;
        let program = &self.config.monitor.program;
        let is_to_be_replaced = |hello: &Hello| {
            let warn = |error: &Error| {
                tracing::warn!("the container monitor of another version stays until a later start: {error}");
            };
            !runs_program(hello.pid, program) && self.check_handover(hello).inspect_err(warn).is_ok()
        };
        if let Some((_, hello)) = current.take_if(|(_, hello)| is_to_be_replaced(hello)) {
            tracing::info!("replacing the container monitor, which runs another version");
            self.apply_hello(&hello)?;
            self.retire(&hello).await?;
        }
        *is_running = match current {
            Some(_) => self.take_up(current).await?,
            None => self.start_successor().await?,
        };
        Ok(())
    }

    /// Sends a request to the monitor, and waits for the first reply.
    pub async fn ask_monitor(&self, request: &Request) -> Result<(Connection, Reply)> {
        let mut connection = self.connect_to_monitor().await?;
        let reply = connection.ask(request).await?;
        Ok((connection, reply))
    }

    /// Starts the monitor, unless it is running.
    pub async fn connect_to_monitor(&self) -> Result<Connection> {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        loop {
            let mut is_running = self.monitors.is_running.lock().await;
            if !*is_running {
                *is_running = self.start_monitor().await?;
            }
            match Connection::connect(&self.layout.monitor_socket()).await {
                // It has just exited, and its watch is about to notice.
                Err(error)
                    if error.kind() == std::io::ErrorKind::ConnectionRefused && Instant::now() < deadline => {
                }
                connected => return connected.context("connecting to the container monitor"),
            }
            drop(is_running);
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Waits until the monitor has exited. It does once it has neither a container nor a runtime.
    pub async fn wait_for_monitor(&self) -> Result<()> {
        let current = self.handover().identity()?.map(|Identity { monitor, reaper }| [monitor, reaper]);
        for process in current.into_iter().flatten() {
            timeout(EXIT_TIMEOUT, process.ended())
                .await
                .context("waiting for the container monitor to exit")??;
        }
        let _ = std::fs::remove_file(self.layout.monitor_socket());
        Ok(())
    }

    async fn start_monitor(&self) -> Result<bool> {
        if self.shutdown.is_cancelled() {
            return Err(Error::new(Code::Unavailable, "the container runtime is shutting down"));
        }
        let (handover, hello_timeout) =
            (self.handover(), self.config.monitor.ping_interval * MAX_MISSED_PINGS);
        let mut starting = std::pin::pin!(client::spawn(&self.layout, &self.config.monitor, &handover));
        loop {
            if let Ok(started) = timeout(hello_timeout, &mut starting).await {
                return self.take_up(Some(started?)).await;
            }
            // Its end fails the start, which is then tried again. It records itself before anything else.
            if let Some(Identity { monitor, .. }) = handover.identity()?.filter(|it| it.monitor.exists()) {
                kill_hung(monitor).await?;
            }
        }
    }

    /// Starts a monitor if there are containers to take over.
    async fn start_successor(&self) -> Result<bool> {
        if self.handover().records()?.is_empty() {
            self.take_up(None).await
        } else {
            self.start_monitor().await
        }
    }

    /// Ends the tasks that no monitor knows, and watches this one. Returns whether there is one.
    async fn take_up(&self, monitor: Option<(Connection, Hello)>) -> Result<bool> {
        let (connection, hello) = monitor.unzip();
        let hello = hello.unwrap_or_default();
        self.apply_hello(&hello)?;
        self.lose_tasks(|id| !hello.containers.contains(id)).await;
        let Some(connection) = connection else { return Ok(false) };
        self.spawn_watch(connection, ProcessId::of(hello.pid as i32));
        Ok(true)
    }

    fn spawn_watch(&self, connection: Connection, monitor: Option<ProcessId>) {
        let node = self.shared();
        self.tasks.job("monitor", async move {
            let earliest_restart = Instant::now() + RETRY_DELAY;
            node.watch(connection, monitor).await;
            tracing::warn!("the container monitor has exited; a new one takes over its containers");
            sleep_until(earliest_restart).await;
            node.replace(monitor).await;
        });
    }

    fn apply_hello(&self, hello: &Hello) -> Result<()> {
        for task in self.tasks().iter().filter(|task| task.state().exit.is_none()) {
            if hello.containers.contains(&task.id) {
                task.state.send_modify(|state| state.is_launched = true);
                task.saved_start()?.into_iter().for_each(|start| self.task_started(&task.id, start));
            }
            if let Some(exit) = hello.exits.get(&task.id) {
                self.task_exited(&task.id, exit.clone());
            }
        }
        Ok(())
    }

    async fn lose_tasks(&self, is_lost: impl Fn(&str) -> bool) {
        let lost: Vec<Arc<Task>> =
            self.tasks().into_iter().filter(|task| task.is_active() && is_lost(&task.id)).collect();
        futures::stream::iter(0..lost.len())
            .for_each_concurrent(PARALLEL_CLEANUPS, |index| lost[index].lose(self))
            .await;
    }

    /// Whether a successor would get all of a monitor's containers. A full disk can have cost one its record, and
    /// `pidfd_getfd` needs Linux 5.6 and the right to trace, which Yama can deny even to root.
    fn check_handover(&self, hello: &Hello) -> Result<()> {
        let records = self.handover().records()?;
        for id in &hello.containers {
            let record = records.iter().find(|record| record.launch.id == *id);
            record
                .ok_or("it has no record")
                .context(format_args!("handing over container {id}"))?
                .take_streams()?;
        }
        Ok(())
    }

    async fn retire(&self, hello: &Hello) -> Result<()> {
        let Some(monitor) = ProcessId::of(hello.pid as i32) else { return Ok(()) };
        let exits = async {
            // It may exit before it replies, or already have.
            if let Ok(mut connection) = Connection::connect(&self.layout.monitor_socket()).await {
                let _ = connection.ask(&Request::Retire).await;
            }
            monitor.ended().await
        };
        match timeout(self.config.monitor.ping_interval, exits).await {
            Ok(ended) => ended,
            Err(_) => kill_hung(monitor).await,
        }
    }

    fn apply_reply(&self, reply: Reply) {
        match reply {
            Reply::Started { id, start } => self.task_started(&id, start),
            Reply::Exited { id, exit } => self.task_exited(&id, exit),
            _ => {}
        }
    }

    /// Returns when the monitor has closed the connection.
    async fn watch(&self, Connection { mut reader, mut writer }: Connection, monitor: Option<ProcessId>) {
        let period = self.config.monitor.ping_interval;
        let (mut pings, mut missed) = (interval_at(Instant::now() + period, period), 0);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                reply = reader.reply() => match reply {
                    Ok(reply) => {
                        missed = 0;
                        self.apply_reply(reply);
                    }
                    Err(_) => break,
                },
                _ = pings.tick() => {
                    if missed == MAX_MISSED_PINGS {
                        tracing::error!("the container monitor does not respond; killing it");
                        monitor.into_iter().for_each(ProcessId::kill);
                    } else if missed < MAX_MISSED_PINGS {
                        // The reader notices a closed connection.
                        let _ = writer.request(&Request::Ping).await;
                    }
                    missed += 1;
                }
            }
        }
    }

    async fn replace(&self, monitor: Option<ProcessId>) {
        let mut is_running = self.monitors.is_running.lock().await;
        // Two monitors must not read the same streams.
        if let Some(monitor) = monitor {
            monitor.kill();
            let _ = monitor.ended().await;
        }
        *is_running = false;
        // A request may start one in between.
        while !*is_running {
            match self.start_successor().await {
                Ok(has_started) => return *is_running = has_started,
                Err(error) => tracing::error!("{error}"),
            }
            drop(is_running);
            sleep(RETRY_DELAY).await;
            is_running = self.monitors.is_running.lock().await;
        }
    }
}

fn runs_program(pid: u32, program: &Path) -> bool {
    let inode = |path: &Path| std::fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
    inode(Path::new(&format!("/proc/{pid}/exe"))) == inode(program)
}

async fn kill_hung(monitor: ProcessId) -> Result<()> {
    tracing::error!("the container monitor does not respond; killing it");
    monitor.kill();
    timeout(EXIT_TIMEOUT, monitor.ended()).await.context("waiting for the container monitor to exit")?
}
