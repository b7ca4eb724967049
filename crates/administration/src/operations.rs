//! Runs an operation's command, and keeps its progress in the store, where every server reads it.

use std::time::Duration;

use anyhow::{Context, Result};
use cluster_backup::backup_command::{self, PARTIAL};
use cluster_backup::backup_record::message;
use etcd::{Put, Store};
use process::world::World;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::sync::oneshot;
use tokio::time::{Instant, MissedTickBehavior, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::operation::{self, Operation, Runner, State, Work};
use super::{Call, refusal};

/// The version of the format is part of the key. It is no API object, so no role can read or forge it.
const KEY: &str = "/corten/v1/operations";
const KEY_IN_EXTERNAL_ETCD: &str = "/registry/corten/v1/operations";
/// New lines are written at most this often.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// A store without a majority must hold up neither the command's output nor a shutdown.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

struct Ledger {
    store: Store,
    key: &'static str,
    runner: Runner,
    world: World,
}

impl Ledger {
    fn of(Call { shared, settings, .. }: &Call) -> Ledger {
        Ledger {
            store: shared.store.clone(),
            key: if settings.etcd.is_some() { KEY_IN_EXTERNAL_ETCD } else { KEY },
            runner: Runner {
                cluster: settings.cluster_id.clone(),
                server: settings.node_name.clone(),
                server_started: shared.started,
            },
            world: shared.world.clone(),
        }
    }

    /// The newest first, with the revision of their last change.
    fn read(&self) -> Result<(Vec<Operation>, i64)> {
        let Some(stored) = self.store.get(self.key.as_bytes()) else { return Ok(Default::default()) };
        let all = serde_json::from_slice(&stored.value).context("reading the stored operations")?;
        Ok((operation::observe(all, &self.runner, self.world.clock.now()), stored.mod_revision))
    }

    /// `change` runs again if another write comes first.
    async fn change(&self, change: impl Fn(Vec<Operation>) -> Result<Vec<Operation>>) -> Result<()> {
        loop {
            self.store.linearizable().await?;
            let (before, revision) = self.read()?;
            let put = Put::new(self.key, serde_json::to_vec(&change(before)?)?);
            if self.store.put_if(put, revision).await?.is_ok() {
                return Ok(());
            }
        }
    }

    /// Returns whether it has worked.
    async fn save(&self, operation: &mut Operation) -> bool {
        operation.updated = self.world.clock.now();
        let replace = |mut all: Vec<Operation>| {
            all.iter_mut().filter(|it| it.id == operation.id).for_each(|it| it.clone_from(operation));
            Ok(all)
        };
        let saved = timeout(WRITE_TIMEOUT, self.change(replace)).await.context("no response").flatten();
        saved.inspect_err(|error| tracing::debug!("recording {}: {error:#}", operation.work)).is_ok()
    }

    /// Copies the command's output into the operation, and returns its end state.
    async fn follow(&self, operation: &mut Operation, mut command: Command) -> Result<State> {
        // One pipe keeps the order of both streams.
        let (reader, writer) = std::io::pipe()?;
        command.stdout(writer.try_clone()?).stderr(writer);
        let mut child = backup_command::spawn(command)?;
        let mut lines = BufReader::new(pipe::Receiver::from_owned_fd(reader.into())?).split(b'\n');
        let (mut ticks, mut saved_at, mut has_news) =
            (tokio::time::interval(WRITE_INTERVAL), Instant::now(), false);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            tokio::select! {
                biased;
                line = lines.next_segment() => {
                    let Some(line) = line? else { break };
                    operation.add_line(message(&String::from_utf8_lossy(&line)));
                    has_news = true;
                }
                _ = ticks.tick() => {
                    if (has_news || saved_at.elapsed() >= HEARTBEAT_INTERVAL) && self.save(operation).await {
                        (saved_at, has_news) = (Instant::now(), false);
                    }
                }
            }
        }
        let status = child.wait().await.context("waiting for the command")?;
        backup_command::result(status, operation.lines.iter().map(String::as_str))?;
        Ok(if status.code() == Some(PARTIAL) { State::Partial } else { State::Succeeded })
    }

    async fn run(&self, mut operation: Operation, command: Command, shutdown: CancellationToken) {
        let (state, message) = match shutdown.run_until_cancelled(self.follow(&mut operation, command)).await
        {
            Some(Ok(state)) => (state, String::new()),
            // The signal that stops the server may reach the command first.
            Some(Err(error)) if !shutdown.is_cancelled() => (State::Failed, format!("{error:#}")),
            _ => (State::CutOff, format!("{} was stopped", self.runner.server)),
        };
        tracing::info!("{} for {} has ended: {state:?} {message}", operation.work, operation.user);
        operation.end(state, message, self.world.clock.now());
        while !self.save(&mut operation).await && !shutdown.is_cancelled() {
            sleep(WRITE_INTERVAL).await;
        }
    }
}

/// The operations of the request's resource, the newest first.
pub fn list(call: &Call) -> Result<Vec<Operation>> {
    let (mut all, _) = Ledger::of(call).read()?;
    all.retain(|operation| operation.work.resource() == call.request.resource);
    Ok(all)
}

/// Returns once the operation is stored.
pub async fn start(call: &Call, work: Work, command: Command) -> Result<Operation> {
    let (ledger, tasks, mut id) = (Ledger::of(call), &call.shared.tasks, [0; 8]);
    ledger.world.entropy.fill(&mut id);
    let user = call.request.user.name.clone();
    let operation = Operation::new(hex::encode(id), work, user, ledger.runner.clone(), call.now());
    let ((sender, stored), shutdown) = (oneshot::channel(), tasks.shutdown().clone());
    // The task stores it too, since a request that is dropped after that would leave a record without work.
    tasks.graceful().job("operation", async move {
        let begin = |all| operation::begin(all, &operation).map_err(|error| refusal(409, error.to_string()));
        let begun = shutdown.run_until_cancelled(ledger.change(begin)).await;
        let begun = begun.context("the server is stopping").flatten();
        let has_begun = begun.is_ok();
        let _ = sender.send(begun.map(|()| operation.clone()));
        if has_begun {
            ledger.run(operation, command, shutdown).await;
        }
    });
    stored.await.context("the server is stopping")?
}
