//! The parts of `corten backup` that keep backups going: the record of each attempt, and `prune`.

use std::io::IsTerminal as _;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use backup::{Backup, Repository};
use clap::Args;
use cluster_backup::backup_record::{self, Attempt, BackupRecord, Outcome};
use jiff::Timestamp;
use machine::resolve::data_dir_flag::DataDirFlag;
use machine::resolve::up_flags;
use process::world::World;
use settings::Directory;
use settings::backup_retention::{self, Retention};

use super::local_server::{Server, block_on};

#[derive(Args)]
pub struct PruneFlags {
    /// Which scheduled backups to keep, such as 10 or daily=7,weekly=4 [default: the setting backup-retention]
    #[arg(long, value_name = "RULES")]
    retention: Option<Retention>,
    /// How long to wait for backups and restores that are using the repository
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = settings::flag_values::duration)]
    lock_timeout: Duration,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

fn update_record(directory: &Directory, change: impl Fn(&mut BackupRecord)) -> Result<()> {
    let which = DataDirFlag { data_dir: Some(directory.root.clone()) };
    block_on(async {
        backup_record::update(&Server::connect(&which, "backup")?.client, change).await.map(drop)
    })
}

/// An attempt to make a backup, which `status`, `why` and the metrics are to show.
pub struct Recording<'a> {
    directory: &'a Directory,
    attempt: Attempt,
    is_running: bool,
}

/// The repository's library has another version of this type.
fn time_of(backup: &Backup) -> Timestamp {
    Timestamp::from_nanosecond(backup.time.as_nanosecond()).unwrap_or(Timestamp::MAX)
}

impl Recording<'_> {
    pub fn begin<'a>(directory: &'a Directory, node: &str, repository: &str) -> Recording<'a> {
        let (started, node, repository) = (World::real().clock.now(), node.to_owned(), repository.to_owned());
        let (outcome, id, message) = (Outcome::Failed, String::new(), String::new());
        Recording {
            directory,
            attempt: Attempt { started, ended: started, node, repository, outcome, id, message },
            is_running: true,
        }
    }

    /// For a backup that was made earlier.
    pub fn of<'a>(directory: &'a Directory, backup: &Backup, repository: &str) -> Recording<'a> {
        let (Recording { attempt, .. }, time) =
            (Recording::begin(directory, &backup.node, repository), time_of(backup));
        Recording { directory, attempt: Attempt { started: time, ended: time, ..attempt }, is_running: false }
    }

    /// Whether the last backup went to this repository.
    pub fn has_used_repository(&self) -> Result<bool> {
        let which = DataDirFlag { data_dir: Some(self.directory.root.clone()) };
        // This replaces a record that is damaged.
        let record = block_on(async {
            backup_record::update(&Server::connect(&which, "backup")?.client, |_| {}).await
        })?;
        Ok(record.last_saved.is_some_and(|it| it.repository == self.attempt.repository))
    }

    /// Takes the backup with the reasons why it is partial, or the error.
    pub fn finish(self, result: Result<(&Backup, &[String]), &anyhow::Error>) {
        let (outcome, id, message) = match result {
            Ok((backup, problems)) if backup.is_partial => {
                (Outcome::Partial, backup.short_id(), problems.join("; "))
            }
            Ok((backup, _)) => (Outcome::Complete, backup.short_id(), String::new()),
            Err(error) => (Outcome::Failed, "", format!("{error:#}")),
        };
        let ended = if self.is_running { World::real().clock.now() } else { self.attempt.ended };
        let message = backup_record::message(&message);
        let attempt = Attempt { ended, outcome, id: id.to_owned(), message, ..self.attempt };
        let add = |record: &mut BackupRecord| {
            if self.is_running || record.last.as_ref().is_none_or(|last| last.started < attempt.started) {
                record.add(attempt.clone());
            }
        };
        if let Err(error) = update_record(self.directory, add) {
            eprintln!("warning: corten status will not show this backup: {error:#}");
        }
    }
}

/// Clears the schedule's finding about this repository. That needs a running cluster, which `verify` does not.
pub fn record_verified(directory: &Directory, repository: &str) {
    let clear =
        |record: &mut BackupRecord| drop(record.failed_verify.take_if(|it| it.repository == repository));
    let _ = update_record(directory, clear);
}

/// Deletes only what the schedule of this cluster has made. The cluster's ID changes in a restore, so a cluster and
/// its restored copy leave each other's backups alone.
pub fn prune(directory: &Directory, repository: &Repository, flags: &PruneFlags) -> Result<()> {
    let settings =
        directory.settings()?.with_context(|| format!("no cluster in {}", directory.root.display()))?;
    let owner =
        settings.cluster_id.context("the cluster has no ID: run this on a server that has started")?;
    // As for the repository, the configuration file counts without a restart.
    let file = up_flags::Flags::parse(&["--data-dir".into(), directory.root.clone().into()])?.control_plane;
    let rules =
        file.backup_retention.or(settings.control_plane.backup_retention).filter(|text| !text.is_empty());
    let retention =
        flags.retention.map_or_else(|| rules.as_deref().unwrap_or(backup_retention::DEFAULT).parse(), Ok)?;
    let mut is_confirmed = Ok(true);
    let choose = |own: &[Backup]| {
        let times = Vec::from_iter(own.iter().map(|backup| (time_of(backup), !backup.is_partial)));
        let surplus = retention.surplus(&times, World::real().clock.now(), &linux::time::time_zone());
        if !surplus.is_empty() && !flags.yes && std::io::stdin().is_terminal() {
            surplus
                .iter()
                .for_each(|index| eprintln!("backup {} of {:.0}", own[*index].short_id(), own[*index].time));
            is_confirmed =
                super::ask(&format!("Delete {} of {} scheduled backups?", surplus.len(), own.len()));
        }
        if matches!(is_confirmed, Ok(true)) { surplus } else { Vec::new() }
    };
    let pruned = repository.prune(&owner, flags.lock_timeout, choose)?;
    ensure!(is_confirmed?, "no backup was deleted");
    for backup in &pruned.deleted {
        println!("deleted backup {} of {:.0}", backup.short_id(), backup.time);
    }
    println!("pruned {}: {:.1} MB freed", repository.location(), pruned.freed_bytes as f64 / 1e6);
    // A prune needs no running cluster. The next scheduled one then clears the record.
    let _ = update_record(directory, |record| record.failed_prune = None);
    Ok(())
}
