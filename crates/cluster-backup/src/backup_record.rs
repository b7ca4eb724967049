//! Writes the cluster's record of its backups, so that every server knows what one has done. `diagnosis` has the
//! record's format, and judges it.

use anyhow::{Context, Result};
use api::core::v1::ConfigMap;
use client::Client;
use diagnosis::backup_record::{NAME, NAMESPACE, RecordError};
use jiff::Timestamp;
use settings::Directory;
use settings::problems::Problem;

pub use diagnosis::backup_record::{Attempt, BackupRecord, Outcome, Reason};

/// The most characters of an attempt's message. A backup may lack thousands of files.
const MAX_MESSAGE: usize = 400;

/// Changes the record, unless `change` leaves it as it is, and returns it. A damaged one is replaced.
pub async fn update(client: &Client, change: impl Fn(&mut BackupRecord)) -> Result<BackupRecord> {
    loop {
        let found = client::optional(client.get::<ConfigMap>(NAMESPACE, NAME).await);
        let mut object = found.context("reading the record of backups")?.unwrap_or_default();
        let old = match BackupRecord::decode(&object) {
            Err(RecordError::Damaged(_)) => None,
            decoded => Some(decoded?),
        };
        let mut record = old.clone().unwrap_or_default();
        change(&mut record);
        if old.as_ref() == Some(&record) {
            return Ok(record);
        }
        record.encode_into(&mut object);
        (object.metadata.namespace, object.metadata.name) = (Some(NAMESPACE.into()), Some(NAME.into()));
        let exists = object.metadata.resource_version.is_some();
        match if exists { client.update(&object).await } else { client.create(&object).await } {
            Err(error) if error.is_conflict() || error.is_already_exists() => {}
            written => return written.map(|_| record).context("writing the record of backups"),
        }
    }
}

/// One line of bounded length, for [`Attempt::message`].
pub fn message(text: &str) -> String {
    let line = text.trim().replace(char::is_control, " ");
    match line.char_indices().nth(MAX_MESSAGE) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}

/// The line of `corten status`; `None` if backups are not in use.
pub fn summary(record: &BackupRecord) -> Option<String> {
    let saved = record.last_saved.as_ref().map(|Attempt { started, id, repository, node, .. }| {
        format!("{started:.0}, {id} in {repository}, by {node}").replace(char::is_control, " ")
    });
    match (saved, record.schedule.as_ref().and_then(|state| state.due)) {
        (saved, Some(due)) => {
            Some(format!("{}; the next is due at {due:.0}", saved.as_deref().unwrap_or("none yet")))
        }
        (saved, None) => saved,
    }
}

/// The record and its findings, for `corten status`.
pub async fn examine(
    client: &Client,
    directory: &Directory,
    now: Timestamp,
) -> Result<(BackupRecord, Vec<Problem>)> {
    let record = match BackupRecord::read(client).await {
        Ok(record) => record,
        Err(error @ RecordError::Request(_)) => return Err(error.into()),
        Err(error) => {
            let remedy = format!("kubectl -n {NAMESPACE} delete configmap {NAME}");
            return Ok((
                BackupRecord::default(),
                vec![Problem::warning("backup", error.to_string(), remedy)],
            ));
        }
    };
    let problems = record.findings(now).into_iter().map(|finding| {
        let subject = match finding.reason {
            Reason::Retention => "backup retention",
            Reason::Verify => "backup repository",
            Reason::Failed | Reason::Partial | Reason::Old => "backup",
        };
        let command = finding
            .command
            .map(|command| format!("; on {}: {command}{}", finding.machine, directory.as_flag()));
        let [message, remedy] = [finding.summary, finding.fix + &command.unwrap_or_default()]
            .map(|text| text.replace(char::is_control, " "));
        match finding.severity {
            diagnosis::Severity::Error => Problem::error(subject, message, remedy),
            diagnosis::Severity::Warning => Problem::warning(subject, message, remedy),
        }
    });
    let problems = problems.collect();
    Ok((record, problems))
}
