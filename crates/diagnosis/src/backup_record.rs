//! What a Corten cluster records about its backups, and what that shows to be wrong. `corten why`, `corten status`
//! and the metrics all judge by [`BackupRecord::findings`]. `membership::backup_record` writes it.

use api::core::v1::ConfigMap;
use client::Client;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::Severity;
use crate::text::shell;

/// The ConfigMap, which exists only once backups are used.
pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "corten-backups";
const KEY: &str = "record.json";
const FORMAT: u64 = 1;

/// How late a scheduled backup may be, besides twice the time that the last one took.
const GRACE: SignedDuration = SignedDuration::from_hours(2);
/// Without a schedule, a backup is old after this: a weekly cron job may be a day late.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(8 * 24);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupRecord {
    /// Scheduled or by hand.
    pub last: Option<Attempt>,
    pub last_saved: Option<Attempt>,
    pub last_complete: Option<Attempt>,
    pub schedule: Option<ScheduleState>,
    /// The last scheduled `corten backup prune`, if it has failed.
    pub failed_prune: Option<Attempt>,
    /// The last scheduled `corten backup verify`, if it has failed.
    pub failed_verify: Option<Attempt>,
    /// Where the next one continues. This stays while they fail, so damage is found again until it is repaired.
    pub verified_until: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub started: Timestamp,
    pub ended: Timestamp,
    /// The server that has run it.
    pub node: String,
    pub repository: String,
    pub outcome: Outcome,
    /// The backup's short ID; empty if none was saved.
    pub id: String,
    /// Why it has failed, or is partial.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Complete,
    Partial,
    Failed,
}

/// Where the servers are in the schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScheduleState {
    /// The cluster's ID, which a restore changes.
    pub cluster: Option<String>,
    /// When the last scheduled backup was saved, or else when the schedule began.
    pub since: Timestamp,
    /// The first time of the schedule after that.
    pub due: Option<Timestamp>,
    pub last_run: Option<Run>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub node: String,
    pub ended: Timestamp,
    /// How many runs in a row have saved nothing.
    pub failures: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    #[error("reading the ConfigMap {NAMESPACE}/{NAME}: {0}")]
    Request(String),
    #[error("the ConfigMap {NAMESPACE}/{NAME} is damaged: {0}")]
    Damaged(#[from] serde_json::Error),
    #[error("the ConfigMap {NAMESPACE}/{NAME} has format {0}, and this corten knows format {FORMAT}")]
    Format(u64),
}

/// The label `reason` of the metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Failed,
    Partial,
    Old,
    Retention,
    Verify,
}

#[derive(Debug)]
pub struct Finding {
    pub reason: Reason,
    pub severity: Severity,
    pub summary: String,
    pub fix: String,
    /// The server on which to run the command.
    pub machine: String,
    /// A `corten` command, quoted for a shell.
    pub command: Option<String>,
}

impl BackupRecord {
    /// An empty record if the cluster has none.
    pub async fn read(client: &Client) -> Result<BackupRecord, RecordError> {
        match client.get::<ConfigMap>(NAMESPACE, NAME).await {
            Ok(object) => BackupRecord::decode(&object),
            Err(error) if error.is_not_found() => Ok(BackupRecord::default()),
            Err(error) => Err(RecordError::Request(error.chain())),
        }
    }

    pub fn decode(object: &ConfigMap) -> Result<BackupRecord, RecordError> {
        let text = object.data.as_ref().and_then(|data| data.get(KEY)).map_or("{}", String::as_str);
        let document: serde_json::Value = serde_json::from_str(text)?;
        match document["format"].as_u64() {
            Some(format) if format != FORMAT => Err(RecordError::Format(format)),
            _ => Ok(serde_json::from_value(document)?),
        }
    }

    pub fn encode_into(&self, object: &mut ConfigMap) {
        let mut document = serde_json::json!(self);
        document["format"] = FORMAT.into();
        object.data = Some(ordered::btree_map([(KEY.to_owned(), format!("{document:#}"))]));
    }

    pub fn add(&mut self, attempt: Attempt) {
        if attempt.outcome == Outcome::Complete {
            self.last_complete = Some(attempt.clone());
        }
        if attempt.outcome != Outcome::Failed {
            self.last_saved = Some(attempt.clone());
        }
        self.last = Some(attempt);
    }

    pub fn findings(&self, now: Timestamp) -> Vec<Finding> {
        let retention = self.failed_prune.as_ref().map(|prune| {
            let summary = format!("old backups were not deleted at {:.0}: {}", prune.ended, prune.message);
            Finding::about(prune, Reason::Retention, summary, "correct that, and delete them", "prune")
        });
        let verify = self.failed_verify.as_ref().map(|verify| {
            let summary =
                format!("backups may not be restorable; at {:.0}: {}", verify.ended, verify.message);
            let fix = "repair the repository or use a new one, back up, and verify it";
            Finding {
                severity: Severity::Error,
                ..Finding::about(verify, Reason::Verify, summary, fix, "verify")
            }
        });
        let backup =
            self.failed().or_else(|| self.overdue(now)).or_else(|| self.partial()).or_else(|| self.old(now));
        let backup = backup.map(|finding| {
            let newest = match &self.last_complete {
                Some(complete) => format!("the last complete backup is from {:.0}", complete.started),
                None => "no complete backup is recorded".to_owned(),
            };
            Finding { summary: format!("{}; {newest}", finding.summary), ..finding }
        });
        backup.into_iter().chain(verify).chain(retention).collect()
    }

    fn failed(&self) -> Option<Finding> {
        let last = self.last.as_ref().filter(|last| last.outcome == Outcome::Failed)?;
        let summary = format!("the backup of {:.0} failed: {}", last.started, last.message);
        let finding =
            Finding::about(last, Reason::Failed, summary, "correct that, and back up again", "create");
        Some(Finding { severity: Severity::Error, ..finding })
    }

    fn partial(&self) -> Option<Finding> {
        let last = self.last.as_ref().filter(|last| last.outcome == Outcome::Partial)?;
        let summary = format!("backup {} is partial: {}", last.id, last.message);
        Some(Finding::about(last, Reason::Partial, summary, "correct that, and back up again", "create"))
    }

    fn overdue(&self, now: Timestamp) -> Option<Finding> {
        let due = self.schedule.as_ref()?.due?;
        let usual =
            self.last_saved.as_ref().map_or(SignedDuration::ZERO, |it| it.ended.duration_since(it.started));
        (now.duration_since(due) > GRACE + usual.abs() * 2).then(|| Finding {
            reason: Reason::Old,
            severity: Severity::Error,
            summary: format!("the backup that was due at {due:.0} has not been made"),
            fix: "unless it is still running, see what keeps the servers from it".to_owned(),
            machine: "each server".to_owned(),
            command: Some("corten status".to_owned()),
        })
    }

    fn old(&self, now: Timestamp) -> Option<Finding> {
        let last = self.last.as_ref().filter(|_| self.schedule.is_none())?;
        let age = now.duration_since(last.ended);
        let summary = format!("no backup has been made for {} days", age.as_hours() / 24);
        (age > MAX_AGE).then(|| {
            Finding::about(last, Reason::Old, summary, "set backup-schedule, or back up now", "create")
        })
    }
}

impl Finding {
    /// A warning whose command repeats an attempt.
    fn about(attempt: &Attempt, reason: Reason, summary: String, fix: &str, verb: &str) -> Finding {
        let command = shell("corten backup {} --repository {}", &[verb, &attempt.repository]);
        let (fix, machine) = (fix.to_owned(), attempt.node.clone());
        Finding { reason, severity: Severity::Warning, summary, fix, machine, command }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::Outcome::{Complete, Failed, Partial};
    use super::*;

    pub const GOLDEN: &str = include_str!("../testdata/backup-record-1.json");

    fn decode(text: &str) -> Result<BackupRecord, RecordError> {
        BackupRecord::decode(&ConfigMap {
            data: Some([(KEY.into(), text.into())].into()),
            ..ConfigMap::default()
        })
    }

    fn hour(number: i64) -> Timestamp {
        Timestamp::from_second(number * 3600).unwrap()
    }

    #[test]
    fn the_golden_sample_opens_and_no_part_of_it_does() {
        let (record, mut object) = (decode(GOLDEN).unwrap(), ConfigMap::default());
        assert_eq!(record.schedule.as_ref().unwrap().last_run.as_ref().unwrap().failures, 1);
        record.encode_into(&mut object);
        assert_eq!(BackupRecord::decode(&object).unwrap(), record);
        assert!(matches!(
            decode(&GOLDEN.replace(r#""format": 1"#, r#""format": 2"#)),
            Err(RecordError::Format(2))
        ));
        for end in 0..GOLDEN.trim_end().len() {
            assert!(matches!(decode(&GOLDEN[..end]), Err(RecordError::Damaged(_))), "{end}");
        }
    }

    #[test]
    fn a_failed_verification_outlasts_a_complete_backup() {
        let golden = decode(GOLDEN).unwrap();
        let mut record = BackupRecord { failed_verify: golden.last.clone(), ..BackupRecord::default() };
        let attempt = Attempt { outcome: Complete, ..golden.last.unwrap() };
        record.add(attempt.clone());
        let [finding] = &record.findings(attempt.ended)[..] else { panic!("{record:?}") };
        assert_eq!((finding.reason, finding.severity), (Reason::Verify, Severity::Error));
        assert!(finding.command.as_ref().unwrap().starts_with("corten backup verify"));
    }

    #[test]
    fn a_failed_partial_or_old_backup_is_found() {
        // The attempts take an hour each, from hour 0 on.
        let rows: [(&[Outcome], Option<i64>, i64, &str); 12] = [
            (&[], None, 9999, ""),
            (&[], Some(24), 26, ""),
            (
                &[],
                Some(24),
                27,
                "Old Error the backup that was due at 1970-01-02T00:00:00Z has not been made; no complete",
            ),
            (&[Complete], Some(24), 28, ""),
            (&[Complete], Some(24), 29, "Old Error"),
            (&[Complete], Some(720), 500, ""),
            (&[Complete], None, 193, ""),
            (&[Complete], None, 241, "Old Warning no backup has been made for 10 days"),
            (
                &[Complete, Partial],
                Some(24),
                2,
                "Partial Warning backup 1 is partial: why; the last complete backup is from 1970",
            ),
            (&[Partial], Some(24), 99, "Old Error"),
            (
                &[Partial, Failed],
                Some(24),
                99,
                "Failed Error the backup of 1970-01-01T01:00:00Z failed: why; no complete",
            ),
            (&[Failed, Complete], None, 2, ""),
        ];
        for (outcomes, due, now, expected) in rows {
            let schedule = due.map(|due| ScheduleState {
                cluster: None,
                since: hour(0),
                due: Some(hour(due)),
                last_run: None,
            });
            let mut record = BackupRecord { schedule, ..BackupRecord::default() };
            for (start, outcome) in (0..).zip(outcomes) {
                let [node, repository, id, message] = ["s1", "/r", "1", "why"].map(str::to_owned);
                let (started, ended) = (hour(start), hour(start + 1));
                record.add(Attempt { started, ended, node, repository, outcome: *outcome, id, message });
            }
            let findings = record.findings(hour(now));
            let found = Vec::from_iter(
                findings.iter().map(|it| format!("{:?} {:?} {}", it.reason, it.severity, it.summary)),
            )
            .concat();
            assert!(
                found.starts_with(expected) && found.is_empty() == expected.is_empty(),
                "{outcomes:?} {now}: {found}"
            );
        }
    }
}
