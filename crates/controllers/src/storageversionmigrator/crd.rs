//! The status of the CRD whose objects are migrated.
//!
//! The `StorageMigrating` condition records the CRD's generation when the migration begins. If that has not
//! changed by the end, every object is in the storage version, and `storedVersions` lists only that one.

use api::meta::v1::Time;
use client::{Client, Gvr, Patch};
use tree::{Value, json};

use crate::Result;
use crate::conditions::status_text;
use crate::error::ErrorContext;

const MIGRATING: &str = "StorageMigrating";

fn gvr() -> Gvr {
    Gvr::new("apiextensions.k8s.io", "v1", "customresourcedefinitions")
}

/// `None` for a built-in or aggregated resource.
pub(super) async fn get(client: &Client, name: &str) -> Result<Option<Value>> {
    match client.dynamic(&gvr()).get("", name).await {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some).doing(|| format!("getting CRD {name}")),
    }
}

/// Writes the fields of the status that `plan` returns, if the resource has a CRD.
pub(super) async fn update_status(
    client: &Client,
    name: &str,
    plan: impl FnOnce(&Value) -> Option<Value>,
) -> Result<()> {
    let Some(crd) = get(client, name).await? else { return Ok(()) };
    let Some(status) = plan(&crd) else { return Ok(()) };
    let metadata = json!({"resourceVersion": crd["metadata"]["resourceVersion"]});
    let patch = Patch::Merge(json!({"metadata": metadata, "status": status}));
    let written = client.dynamic(&gvr()).patch("", name, &patch, "status").await;
    written.map(drop).doing(|| format!("writing the status of CRD {name}"))
}

pub(super) fn storage_version(crd: &Value) -> Option<&str> {
    let mut versions = crd["spec"]["versions"].as_array()?.iter();
    versions.find(|version| version["storage"].as_bool() == Some(true))?["name"].as_str()
}

fn conditions(crd: &Value) -> impl Iterator<Item = &Value> {
    crd["status"]["conditions"].as_array().into_iter().flatten()
}

fn running_message(migration: &str) -> String {
    format!("Migration {migration} is running")
}

/// The condition that says that this migration runs.
fn running<'a>(crd: &'a Value, migration: &str) -> Option<&'a Value> {
    let message = running_message(migration);
    conditions(crd).find(|it| it["type"] == MIGRATING && it["status"] == "True" && it["message"] == *message)
}

fn status_with(crd: &Value, is_running: bool, reason: &str, message: &str, now: &Time) -> Value {
    let own = json!({"type": MIGRATING, "status": status_text(is_running), "reason": reason, "message": message,
        "lastTransitionTime": now, "observedGeneration": crd["metadata"]["generation"]});
    let all: Vec<Value> =
        conditions(crd).filter(|it| it["type"] != MIGRATING).cloned().chain([own]).collect();
    json!({"conditions": all})
}

/// A repeated start keeps the first generation, because a new leader's cache may lag behind the migration.
pub(super) fn plan_start(crd: &Value, migration: &str, now: &Time) -> Option<Value> {
    let status = || status_with(crd, true, "MigrationRunning", &running_message(migration), now);
    running(crd, migration).is_none().then(status)
}

/// Unlike upstream, a failure leaves `storedVersions` alone: without its version, an old object is unreadable.
pub(super) fn plan_end(crd: &Value, migration: &str, has_succeeded: bool, now: &Time) -> Option<Value> {
    let is_unchanged = running(crd, migration)?["observedGeneration"] == crd["metadata"]["generation"];
    if !has_succeeded {
        return Some(status_with(crd, false, "MigrationFailed", "The migration has failed", now));
    }
    let only_version = storage_version(crd).filter(|_| is_unchanged);
    let detail = match only_version {
        Some(_) => "and the stored versions have been updated",
        None => "but the stored versions have not been updated due to a generation mismatch",
    };
    let message = format!("The migration has succeeded {detail}");
    let mut status = status_with(crd, false, "MigrationSucceeded", &message, now);
    if let Some(version) = only_version {
        status["storedVersions"] = json!([version]);
    }
    Some(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time(jiff::Timestamp::UNIX_EPOCH);

    fn started() -> Value {
        let versions = json!([{"name": "v1", "storage": false}, {"name": "v2", "storage": true}]);
        let mut crd = json!({"metadata": {"generation": 2}, "spec": {"versions": versions},
            "status": {"conditions": [{"type": "Established", "status": "True"}]}});
        crd["status"] = plan_start(&crd, "m", &NOW).unwrap();
        crd
    }

    #[test]
    fn stored_versions_are_trimmed_only_after_a_success_on_an_unchanged_crd() {
        for (generation, has_succeeded, reason, stored) in [
            (2, true, "MigrationSucceeded", json!(["v2"])),
            (3, true, "MigrationSucceeded", Value::Null),
            (2, false, "MigrationFailed", Value::Null),
        ] {
            let mut crd = started();
            crd["metadata"]["generation"] = json!(generation);
            let status = plan_end(&crd, "m", has_succeeded, &NOW).unwrap();
            assert_eq!(status["storedVersions"], stored);
            assert_eq!(status["conditions"][0]["type"], "Established");
            assert_eq!(status["conditions"][1]["status"], "False");
            assert_eq!(status["conditions"][1]["reason"], reason);
            // The condition now has the new generation, which a retry must not take for the first.
            crd["status"] = status;
            assert_eq!(plan_end(&crd, "m", has_succeeded, &NOW), None);
        }
    }

    #[test]
    fn a_late_step_changes_nothing() {
        assert_eq!(plan_start(&started(), "m", &NOW), None);
        assert_eq!(plan_end(&started(), "earlier", true, &NOW), None);
    }
}
