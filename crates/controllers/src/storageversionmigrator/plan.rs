//! Pure planning for StorageVersionMigrations: which one of a resource runs, and what its status says.

use std::sync::Arc;

use api::meta::v1::{Condition, ObjectMeta, Time};
use api::storagemigration::v1::{
    StorageVersionMigration, StorageVersionMigrationSpec, StorageVersionMigrationStatus,
};
use serde::Deserialize;

use crate::conditions;
use crate::context::name;

const RUNNING: &str = "Running";
const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";
/// A webhook's error can be longer than a condition's message may be.
const MAX_ERROR_CHARS: usize = 4096;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Migration {
    pub(super) metadata: ObjectMeta,
    pub(super) spec: StorageVersionMigrationSpec,
    pub(super) status: StorageVersionMigrationStatus,
}

api::stands_for!(Migration, StorageVersionMigration);

/// In the order in which the migrations of one resource are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// It has a result, but is still marked as running. Upstream's controller ends one in two writes.
    Ending,
    Running,
    Pending,
    Ended,
}

/// The error is the message of the `Failed` condition.
pub(super) type Outcome = Result<(), String>;

impl Migration {
    /// `plural.group`, which is also the name of the resource's CRD.
    pub(super) fn resource(&self) -> String {
        format!("{}.{}", self.spec.resource.resource, self.spec.resource.group)
    }

    fn holds(&self, kind: &str) -> bool {
        conditions::find(&self.status.conditions, kind).is_some_and(|condition| condition.status == "True")
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.holds(SUCCEEDED)
    }

    pub(super) fn phase(&self) -> Phase {
        match (self.holds(RUNNING), self.has_succeeded() || self.holds(FAILED)) {
            (true, true) => Phase::Ending,
            (true, false) => Phase::Running,
            (false, false) => Phase::Pending,
            (false, true) => Phase::Ended,
        }
    }

    /// An object with a higher resourceVersion was written after the migration began, and needs no rewrite.
    pub(super) fn checkpoint(&self) -> Option<u128> {
        self.status.resource_version.as_ref()?.parse().ok()
    }

    fn set(&mut self, kind: &str, holds: bool, (reason, message): (&str, String), now: Time) {
        let condition = Condition {
            type_: kind.into(),
            status: conditions::status_text(holds),
            reason: reason.into(),
            message,
            observed_generation: self.metadata.generation,
            last_transition_time: now,
        };
        conditions::set(&mut self.status.conditions, condition);
    }

    pub(super) fn set_running(&mut self, count: ObjectCount, transient_error: Option<&str>, now: Time) {
        let mut message = "The migration is running".to_owned();
        match (count.left(), count.total) {
            (_, 0) => {}
            (0, total) => message += &format!(", {total} objects verified migrated"),
            (left, total) => message += &format!(", {left}/{total} objects not yet migrated"),
        }
        if let Some(error) = transient_error {
            message += &format!("; transient error: {error:.MAX_ERROR_CHARS$}");
        }
        self.set(RUNNING, true, ("MigrationRunning", message), now);
    }

    pub(super) fn set_outcome(&mut self, outcome: Outcome, now: Time) {
        let (kind, why) = match outcome {
            Ok(()) => (SUCCEEDED, ("StorageVersionMigrationSucceeded", "Migration completed".into())),
            Err(message) => (FAILED, ("StorageVersionMigrationFailed", message)),
        };
        self.set(kind, true, why, now);
    }

    pub(super) fn clear_running(&mut self, now: Time) {
        self.set(RUNNING, false, ("MigrationCompleted", "Migration completed".into()), now);
    }
}

/// The migration to work on, among those of one resource. Only one runs at a time, the oldest first.
pub(super) fn next(all: &[Arc<Migration>]) -> Option<&Migration> {
    let open = all.iter().map(|migration| &**migration).filter(|migration| migration.phase() != Phase::Ended);
    open.min_by_key(|&one| {
        (one.phase(), one.metadata.creation_timestamp.as_ref().map(|time| time.0), name(one))
    })
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ObjectCount {
    pub(super) done: usize,
    pub(super) total: usize,
}

impl ObjectCount {
    fn left(self) -> usize {
        self.total.saturating_sub(self.done)
    }

    /// The message of a migration that this error ends.
    pub(super) fn failure(self, error: &str) -> String {
        let (left, total) = (self.left(), self.total);
        format!(
            "{left}/{total} not yet migrated. migration encountered unhandled error: {error:.MAX_ERROR_CHARS$}"
        )
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    /// `name second condition…`, where the conditions are true.
    fn migration(text: &str) -> Arc<Migration> {
        let words: Vec<&str> = text.split(' ').collect();
        let time = format!("2024-01-01T00:00:0{}Z", words[1]);
        let holds = |kind: &str| {
            json!({"type": kind, "status": "True", "reason": "R", "message": "",
                "lastTransitionTime": time})
        };
        let conditions: Vec<_> = words[2..].iter().copied().map(holds).collect();
        let metadata = json!({"name": words[0], "creationTimestamp": time});
        Arc::new(
            tree::from_value(json!({"metadata": metadata, "status": {"conditions": conditions}})).unwrap(),
        )
    }

    #[test]
    fn one_runs_at_a_time_and_the_oldest_first() {
        let check = |all: &[&str], expect: Option<&str>| {
            let migrations: Vec<_> = all.iter().map(|text| migration(text)).collect();
            assert_eq!(next(&migrations).map(name), expect, "{all:?}");
        };
        check(&[], None);
        check(&["a 1 Succeeded", "b 2 Failed"], None);
        check(&["a 2", "c 1", "b 1", "d 0 Failed"], Some("b"));
        check(&["a 1", "b 2 Running"], Some("b"));
        check(&["a 1 Running", "b 2 Running Succeeded"], Some("b"));
    }

    #[test]
    fn progress_in_words() {
        let check = |done, total, error, expect: &str| {
            let mut migration = Migration::default();
            migration.set_running(ObjectCount { done, total }, error, Time(jiff::Timestamp::UNIX_EPOCH));
            assert_eq!(
                migration.status.conditions.unwrap()[0].message,
                format!("The migration is running{expect}")
            );
        };
        check(0, 0, None, "");
        check(1, 3, None, ", 2/3 objects not yet migrated");
        check(3, 3, None, ", 3 objects verified migrated");
        check(0, 0, Some("busy"), "; transient error: busy");
        assert!(ObjectCount::default().failure(&"x".repeat(100_000)).len() < 32768);
    }
}
