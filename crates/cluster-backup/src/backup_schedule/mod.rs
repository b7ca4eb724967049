//! Scheduled backups. At the time that [`plan`] gives, a server takes a Lease, and runs `corten backup create`,
//! `verify` and `prune` as processes of their own. So its own process never holds a repository's index or key.

mod plan;

use std::time::Duration;

use anyhow::Result;
use client::{Client, LeaderConfig, LeaderElector};
use diagnosis::backup_record::{NAMESPACE, ScheduleState};
use jiff::Timestamp;
use machine::configs::backups::BackupSchedule;
use machine::snapshots::schedule::{self, Job};
use process::world::World;
use settings::Directory;
use settings::problems::{Problem, Problems};
use tokio_util::sync::CancellationToken;

use crate::backup_command::{self, RepositoryAccess};
use crate::backup_record::{self, Attempt, BackupRecord, Outcome};

const LEASE: &str = "corten-backup";
/// The Lease's duration, renew deadline and retry period. A backup outlasts an election among the servers.
const LEASE_SECONDS: [u64; 3] = [60, 45, 5];
/// How long the prune waits for the backups of other clusters in the same repository.
const LOCK_TIMEOUT: &str = "--lock-timeout=30m";
/// How often a server looks for its password file while a backup is due.
const PASSWORD_INTERVAL: Duration = Duration::from_secs(10);
const SUBJECT: &str = "scheduled backups";

/// Makes backups on schedule until `shutdown`, which cuts a running one off. It is then still due.
pub async fn run(
    directory: Directory,
    config: BackupSchedule,
    cluster_id: Option<String>,
    client: Client,
    world: World,
    shutdown: CancellationToken,
) {
    let server = plan::Server {
        name: config.node_name.clone(),
        cluster: cluster_id,
        schedule: config.schedule.clone(),
        zone: linux::time::time_zone(),
        started: world.clock.now(),
    };
    let clock = world.clock.clone();
    let job =
        BackupJob { directory, config, server, client, world, shutdown: shutdown.clone(), last_state: None };
    schedule::repeat(job, clock, shutdown).await;
}

/// For a server without a schedule: no backup is due any longer. Another server that has one records it again.
pub async fn end(client: &Client) -> Result<()> {
    let clear = |record: &mut BackupRecord| {
        (record.schedule, record.failed_prune, record.failed_verify) = (None, None, None);
    };
    backup_record::update(client, clear).await.map(drop)
}

struct BackupJob {
    directory: Directory,
    config: BackupSchedule,
    server: plan::Server,
    client: Client,
    world: World,
    shutdown: CancellationToken,
    /// As this process last saw it. It is recorded again if a user or a server without the schedule has removed it.
    last_state: Option<ScheduleState>,
}

impl Job for BackupJob {
    const ACTIVITY: &str = "running a scheduled backup";

    async fn due(&mut self, now: Timestamp) -> Result<Option<Timestamp>> {
        let (record, start) = self.look(now).await?;
        self.last_state = record.schedule;
        if self.has_password().await {
            return Ok(start);
        }
        // The other servers make the backup meanwhile.
        Ok(Some(start.filter(|start| *start > now).unwrap_or(now + PASSWORD_INTERVAL)))
    }

    async fn run(&mut self, _: Timestamp) -> Result<()> {
        let [lease_duration, renew_deadline, retry_period] = LEASE_SECONDS.map(Duration::from_secs);
        let defaults = LeaderConfig::new(NAMESPACE, LEASE, &self.server.name);
        let config = LeaderConfig { lease_duration, renew_deadline, retry_period, ..defaults };
        let World { clock, entropy } = self.world.clone();
        let (this, mut result) = (&*self, None);
        let slot = &mut result;
        let lead =
            |term: CancellationToken| async move { *slot = term.run_until_cancelled(this.back_up()).await };
        LeaderElector::new(config, self.client.clone(), clock, entropy)
            .run(self.shutdown.clone(), lead)
            .await;
        // After a lost Lease, the record says whether a backup is still due.
        result.unwrap_or(Ok(()))
    }
}

impl BackupJob {
    /// The record, and when this server starts the next backup.
    async fn look(&self, now: Timestamp) -> Result<(BackupRecord, Option<Timestamp>)> {
        let adopt = |record: &mut BackupRecord| {
            let state = record.schedule.take().or_else(|| self.last_state.clone());
            record.schedule = Some(self.server.adopt(state, self.last_state.is_none(), now));
        };
        let record = backup_record::update(&self.client, adopt).await?;
        let start = record.schedule.as_ref().and_then(|state| self.server.start_time(state, now));
        Ok((record, start))
    }

    /// Reports a problem if not.
    async fn has_password(&self) -> bool {
        let (file, problems) = (self.config.password_file.clone(), Problems::of(&self.directory));
        let Err(error) = linux::run_blocking(move || process::text::read(&file)).await else {
            problems.clear(SUBJECT);
            return true;
        };
        let message = format!("this server cannot make them: {error:#}");
        problems.report(&Problem::warning(SUBJECT, message, "put the repository's password into that file"));
        false
    }

    /// Runs under the Lease.
    async fn back_up(&self) -> Result<()> {
        let now = self.world.clock.now();
        let (before, start) = self.look(now).await?;
        // Another server has made it meanwhile.
        if start.is_none_or(|start| start > now) {
            return Ok(());
        }
        let failure = self.corten(&["create", "--scheduled"]).await;
        let (is_saved, ended) = (failure.is_none(), self.world.clock.now());
        let finish = |record: &mut BackupRecord| {
            // The command records its own result, unless it is killed or cannot start.
            if let Some(failure) = failure.clone().filter(|_| record.last == before.last) {
                record.add(failure);
            }
            let state = self.server.adopt(record.schedule.take(), false, ended);
            record.schedule = Some(self.server.after_run(state, is_saved, ended));
        };
        backup_record::update(&self.client, finish).await?;
        // In a damaged repository, an old backup may be the only one that can be restored.
        if !is_saved || !self.verify(before.verified_until.unwrap_or(now), ended).await? {
            return Ok(());
        }
        let failed_prune = match &self.config.retention {
            Some(rules) => self.corten(&["prune", LOCK_TIMEOUT, &format!("--retention={rules}")]).await,
            None => None,
        };
        backup_record::update(&self.client, |record| record.failed_prune.clone_from(&failed_prune))
            .await
            .map(drop)
    }

    /// Reads the part of the repository that has become due, and returns whether it is intact.
    async fn verify(&self, since: Timestamp, now: Timestamp) -> Result<bool> {
        let failure = self.corten(&["verify", &format!("--due-since={since}")]).await;
        let finish = |record: &mut BackupRecord| {
            record.failed_verify.clone_from(&failure);
            record.verified_until = Some(if failure.is_none() { now } else { since });
        };
        backup_record::update(&self.client, finish).await.map(|_| failure.is_none())
    }

    /// Runs `corten backup`, and returns its failure.
    async fn corten(&self, arguments: &[&str]) -> Option<Attempt> {
        let started = self.world.clock.now();
        let error = self.run_command(arguments).await.err()?;
        tracing::error!("corten backup {}: {error:#}", arguments[0]);
        Some(Attempt {
            started,
            ended: self.world.clock.now(),
            node: self.server.name.clone(),
            repository: self.config.repository.clone(),
            outcome: Outcome::Failed,
            id: String::new(),
            message: backup_record::message(&format!("{error:#}")),
        })
    }

    /// The process is killed if the future is dropped. Its guard then thaws the pods.
    async fn run_command(&self, arguments: &[&str]) -> Result<()> {
        let repository = RepositoryAccess {
            location: self.config.repository.clone(),
            password_file: self.config.password_file.clone(),
        };
        let command =
            backup_command::new(&self.directory, &[&["backup"], arguments].concat(), Some(&repository));
        let (output, result) = backup_command::output(command).await?;
        result.map(|()| tracing::info!("{}", output.lines().last().unwrap_or_default()))
    }
}
