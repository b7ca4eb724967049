//! The configuration of scheduled backups.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use kinds::cron::Schedule;
use settings::{Settings, backup_retention};

#[derive(Clone, Debug)]
pub struct BackupSchedule {
    pub schedule: Schedule,
    pub repository: String,
    pub password_file: PathBuf,
    /// `None` if all backups are kept.
    pub retention: Option<String>,
    pub node_name: String,
}

impl BackupSchedule {
    /// `None` if no backups are scheduled. The password file is not read: a server starts without it.
    pub fn of(settings: &Settings) -> Result<Option<BackupSchedule>> {
        let options = &settings.control_plane;
        let Some(text) = &options.backup_schedule else { return Ok(None) };
        let schedule = kinds::cron::parse(text).context("--backup-schedule")?;
        let first = schedule.next(Timestamp::UNIX_EPOCH, &TimeZone::UTC);
        ensure!(first.is_some(), "--backup-schedule {text:?}: there is no such day");
        let retention = options.backup_retention.as_deref().unwrap_or(backup_retention::DEFAULT);
        let rules: backup_retention::Retention = retention.parse().context("--backup-retention")?;
        Ok(Some(BackupSchedule {
            schedule,
            repository: options
                .backup_repository
                .clone()
                .context("--backup-schedule needs --backup-repository")?,
            password_file: (options.backup_password_file.clone())
                .context("--backup-schedule needs --backup-password-file")?,
            retention: (!rules.keeps_all()).then(|| retention.to_owned()),
            node_name: settings.node_name.clone(),
        }))
    }
}
