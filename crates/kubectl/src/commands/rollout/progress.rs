//! Reads from a workload's status how far its rollout has come.

use go_compat::quote;
use tree::Value;

use super::Workload;
use super::revisions::REVISION_ANNOTATION;
use crate::object::ValueExt as _;
use crate::{Result, fail};

/// The line that `rollout status` prints.
#[derive(Debug)]
pub(super) enum Progress {
    Waiting(String),
    Done(String),
}

/// A `revision` above zero is the one that a Deployment must be at. Other kinds have no such number.
pub(super) fn progress(workload: Workload, object: &Value, revision: i64) -> Result<Progress> {
    if workload != Workload::Deployment && object["spec"]["updateStrategy"]["type"] != "RollingUpdate" {
        fail!("rollout status is only available for RollingUpdate strategy type");
    }
    match workload {
        Workload::Deployment => deployment(object, revision),
        Workload::DaemonSet => Ok(daemon_set(object)),
        Workload::StatefulSet => Ok(stateful_set(object)),
    }
}

fn count(object: &Value, field: &str) -> i64 {
    object["status"][field].as_i64().unwrap_or(0)
}

fn is_observed(object: &Value) -> bool {
    object["metadata"]["generation"].as_i64().unwrap_or(0) <= count(object, "observedGeneration")
}

fn deployment(object: &Value, revision: i64) -> Result<Progress> {
    let name = quote(object.name());
    if revision > 0 {
        let text = object["metadata"]["annotations"][REVISION_ANNOTATION].as_str().unwrap_or("0");
        let Ok(running) = text.parse::<i64>() else {
            let text = quote(text);
            fail!(
                "cannot get the revision of deployment {name}: strconv.ParseInt: parsing {text}: invalid syntax"
            );
        };
        if running != revision {
            fail!("desired revision ({revision}) is different from the running revision ({running})");
        }
    }
    if !is_observed(object) {
        return Ok(Progress::Waiting("Waiting for deployment spec update to be observed...".into()));
    }
    let progressing = object["status"]["conditions"].items().iter().find(|it| it["type"] == "Progressing");
    if progressing.is_some_and(|condition| condition["reason"] == "ProgressDeadlineExceeded") {
        fail!("deployment {name} exceeded its progress deadline");
    }
    let desired = object["spec"]["replicas"].as_i64().unwrap_or(0);
    let [total, updated, available] =
        ["replicas", "updatedReplicas", "availableReplicas"].map(|it| count(object, it));
    let detail = if updated < desired {
        format!("{updated} out of {desired} new replicas have been updated")
    } else if total > updated {
        format!("{} old replicas are pending termination", total.saturating_sub(updated))
    } else if available < updated {
        format!("{available} of {updated} updated replicas are available")
    } else {
        return Ok(Progress::Done(format!("deployment {name} successfully rolled out")));
    };
    Ok(Progress::Waiting(format!("Waiting for deployment {name} rollout to finish: {detail}...")))
}

fn daemon_set(object: &Value) -> Progress {
    if !is_observed(object) {
        return Progress::Waiting("Waiting for daemon set spec update to be observed...".into());
    }
    let name = quote(object.name());
    let [desired, updated, available] =
        ["desiredNumberScheduled", "updatedNumberScheduled", "numberAvailable"].map(|it| count(object, it));
    let detail = if updated < desired {
        format!("{updated} out of {desired} new pods have been updated")
    } else if available < desired {
        format!("{available} of {desired} updated pods are available")
    } else {
        return Progress::Done(format!("daemon set {name} successfully rolled out"));
    };
    Progress::Waiting(format!("Waiting for daemon set {name} rollout to finish: {detail}..."))
}

fn stateful_set(object: &Value) -> Progress {
    if count(object, "observedGeneration") == 0 || !is_observed(object) {
        return Progress::Waiting("Waiting for statefulset spec update to be observed...".into());
    }
    let desired = object["spec"]["replicas"].as_i64().unwrap_or(0);
    let [ready, updated, current] =
        ["readyReplicas", "updatedReplicas", "currentReplicas"].map(|it| count(object, it));
    if ready < desired {
        return Progress::Waiting(format!(
            "Waiting for {} pods to be ready...",
            desired.saturating_sub(ready)
        ));
    }
    let rolling_update = &object["spec"]["updateStrategy"]["rollingUpdate"];
    let revision = object["status"]["updateRevision"].text();
    match rolling_update["partition"].as_i64().map(|partition| desired.saturating_sub(partition)) {
        Some(target) if updated < target => Progress::Waiting(format!(
            "Waiting for partitioned roll out to finish: {updated} out of {target} new pods have been updated..."
        )),
        _ if !rolling_update.is_null() => {
            Progress::Done(format!("partitioned roll out complete: {updated} new pods have been updated..."))
        }
        _ if revision != object["status"]["currentRevision"].text() => Progress::Waiting(format!(
            "waiting for statefulset rolling update to complete {updated} pods at revision {revision}..."
        )),
        _ => Progress::Done(format!(
            "statefulset rolling update complete {current} pods at revision {revision}..."
        )),
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::Workload::*;
    use super::*;

    #[test]
    fn the_first_unmet_condition_is_reported() {
        let timed_out = json!([{"type": "Progressing", "reason": "ProgressDeadlineExceeded"}]);
        for (workload, partition, mut status, done, expected) in [
            (Deployment, None, json!({"observedGeneration": 1}), false, "spec update to be observed"),
            (Deployment, None, json!({"conditions": timed_out}), false, "exceeded its progress deadline"),
            (Deployment, None, json!({"updatedReplicas": 1}), false, "1 out of 3 new replicas"),
            (Deployment, None, json!({"updatedReplicas": 3, "replicas": 5}), false, "2 old replicas"),
            (Deployment, None, json!({"updatedReplicas": 3}), false, "0 of 3 updated replicas"),
            (Deployment, None, json!({"updatedReplicas": 3, "availableReplicas": 3}), true, "rolled out"),
            (DaemonSet, None, json!({"desiredNumberScheduled": 2}), false, "0 out of 2 new pods"),
            (
                DaemonSet,
                None,
                json!({"desiredNumberScheduled": 2, "updatedNumberScheduled": 2}),
                false,
                "0 of 2",
            ),
            (DaemonSet, None, json!({}), true, "rolled out"),
            (StatefulSet, None, json!({"readyReplicas": 1}), false, "2 pods to be ready"),
            (StatefulSet, Some(1), json!({"readyReplicas": 3, "updatedReplicas": 1}), false, "1 out of 2"),
            (StatefulSet, Some(1), json!({"readyReplicas": 3, "updatedReplicas": 2}), true, "partitioned"),
            (StatefulSet, None, json!({"readyReplicas": 3, "updateRevision": "b"}), false, "at revision b"),
            (StatefulSet, None, json!({"readyReplicas": 3, "currentReplicas": 3}), true, "complete 3 pods"),
        ] {
            if status["observedGeneration"].is_null() {
                status["observedGeneration"] = json!(2);
            }
            let rolling_update = partition.map(|partition: i64| json!({"partition": partition}));
            let spec = json!({"replicas": 3, "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling_update}});
            let object = json!({"metadata": {"name": "w", "generation": 2}, "spec": spec, "status": status});
            let (is_done, line) = match progress(workload, &object, 0) {
                Ok(Progress::Done(line)) => (true, line),
                Ok(Progress::Waiting(line)) => (false, line),
                Err(error) => (false, error.to_string()),
            };
            assert!(is_done == done && line.contains(expected), "{status}: {line}");
        }
    }
}
