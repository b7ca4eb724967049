//! Starts a server's scheduled backups, and has the metrics of all backups.

use std::time::Duration;

use anyhow::Result;
use client::Client;
use cluster_backup::backup_record::{BackupRecord, Reason};
use cluster_backup::backup_schedule;
use exposition::Samples;
use jiff::Timestamp;
use kubelet::MetricsSources;
use machine::configs::backups::BackupSchedule;
use process::world::World;
use settings::{Directory, Settings};
use tasks::{Finished, Tasks};

/// A scrape does not wait longer for a control plane that is down.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

pub fn start(
    directory: &Directory,
    settings: &Settings,
    cluster_id: Option<String>,
    admin: &Client,
    world: &World,
    tasks: &Tasks,
) -> Result<()> {
    let admin = admin.clone();
    let Some(config) = BackupSchedule::of(settings)? else {
        tasks.job("backups", async move {
            if let Err(error) = backup_schedule::end(&admin).await {
                tracing::warn!("recording that no backups are scheduled: {error:#}");
            }
        });
        return Ok(());
    };
    let own = (directory.clone(), config, cluster_id, admin, world.clone());
    tasks.graceful().restarting("backups", move |tasks| {
        let (directory, config, cluster_id, admin, world) = own.clone();
        async move {
            backup_schedule::run(directory, config, cluster_id, admin, world, tasks.shutdown().clone()).await;
            Finished
        }
    });
    Ok(())
}

/// They are read during the scrape, and are the same on every server.
pub fn add_metrics(sources: &MetricsSources, admin: &Client, world: &World) {
    let own = (admin.clone(), world.clock.clone());
    sources.add(move || {
        let (admin, clock) = own.clone();
        Box::pin(async move {
            match tokio::time::timeout(READ_TIMEOUT, BackupRecord::read(&admin)).await {
                Ok(Ok(record)) => render(&record, clock.now()),
                _ => String::new(),
            }
        })
    });
}

fn render(record: &BackupRecord, now: Timestamp) -> String {
    let (mut text, findings) = (String::new(), record.findings(now));
    let help = "1 if the last backup failed, is partial or is old, or if a prune or a verification failed.";
    let mut problems = Samples::gauge(&mut text, "corten_backup_problem", help);
    for (name, reason) in [
        ("failed", Reason::Failed),
        ("partial", Reason::Partial),
        ("old", Reason::Old),
        ("retention", Reason::Retention),
        ("verify", Reason::Verify),
    ] {
        problems
            .sample(&[("reason", name)], u8::from(findings.iter().any(|finding| finding.reason == reason)));
    }
    let complete = record.last_complete.as_ref().map(|backup| backup.started);
    let due = record.schedule.as_ref().and_then(|state| state.due);
    for (name, help, time) in [
        ("corten_backup_last_complete_timestamp_seconds", "When the last complete backup began.", complete),
        (
            "corten_backup_due_timestamp_seconds",
            "When the next backup is due; in the past while backups fail.",
            due,
        ),
    ] {
        if let Some(time) = time {
            Samples::gauge(&mut text, name, help).sample(&[], time.as_second());
        }
    }
    text
}
