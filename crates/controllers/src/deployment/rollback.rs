//! Rollback by annotation, which clients of the earliest API versions use. Current versions of `kubectl
//! rollout undo` write the old template themselves.

use client::EventType;
use kinds::pod_template::TEMPLATE_HASH;
use ordered::StableSort;

use super::revision::{NOT_COPIED, revision};
use super::{Controller, Rollout};
use crate::Result;
use crate::context::name;
use crate::error::ErrorContext;
use crate::workloads::{Deployment, ReplicaSet};

const ROLLBACK_TO: &str = "deprecated.deployment.rollback.to";

/// The requested revision. 0 means the previous one.
pub(super) fn requested_revision(d: &Deployment) -> Option<i64> {
    d.metadata.annotations.as_ref()?.get(ROLLBACK_TO)?.parse().ok()
}

/// The result of a rollback: the updated Deployment, and the event to record.
struct Outcome {
    deployment: Deployment,
    event: (EventType, &'static str, String),
}

fn plan(d: &Deployment, sets: &[&ReplicaSet], to: i64) -> Outcome {
    let mut deployment = d.clone();
    deployment.metadata.annotations.get_or_insert_default().remove(ROLLBACK_TO);
    let mut numbers: Vec<i64> = sets.iter().filter_map(|set| revision(set)).collect();
    numbers.stable_sort();
    let last = numbers.iter().rev().nth(1).copied().unwrap_or_default();
    let to = if to == 0 { last } else { to };
    let missing = |text: &str| (EventType::Warning, "DeploymentRollbackRevisionNotFound", text.to_owned());
    if to == 0 {
        return Outcome { deployment, event: missing("Unable to find last revision.") };
    }
    let found = sets.iter().find(|set| revision(set) == Some(to));
    let template = found.and_then(|set| set.spec.as_ref()?.template.clone());
    let (Some(set), Some(mut template), Some(spec)) = (found, template, &mut deployment.spec) else {
        return Outcome { deployment, event: missing("Unable to find the revision to rollback to.") };
    };
    if template.equals_ignoring_hash(&spec.template) {
        let message =
            format!("The rollback revision contains the same template as current deployment {:?}", name(d));
        let event = (EventType::Warning, "DeploymentRollbackTemplateUnchanged", message);
        return Outcome { deployment, event };
    }
    if let Some(labels) = template.metadata.as_mut().and_then(|meta| meta.labels.as_mut()) {
        labels.remove(TEMPLATE_HASH);
    }
    spec.template = template;
    // The annotations belong to the revision, including the change cause that `kubectl rollout history`
    // shows.
    let is_copied = |key: &String| !NOT_COPIED.contains(&key.as_str());
    let annotations = deployment.metadata.annotations.get_or_insert_default();
    annotations.retain(|key, _| !is_copied(key));
    let old = set.metadata.annotations.iter().flatten().filter(|(key, _)| is_copied(key));
    annotations.extend(old.map(|(key, value)| (key.clone(), value.clone())));
    let message = format!("Rolled back deployment {:?} to revision {to}", name(d));
    Outcome { deployment, event: (EventType::Normal, "DeploymentRollback", message) }
}

impl Controller {
    pub(super) async fn roll_back(&self, mut rollout: Rollout, to: i64) -> Result<()> {
        self.ensure_new(&mut rollout).await?;
        let Outcome { deployment, event: (kind, reason, message) } = plan(&rollout.d, &rollout.all(), to);
        self.client
            .update(&deployment)
            .await
            .doing(|| format!("rolling back Deployment {}", name(&deployment)))?;
        self.recorder.event(&rollout.d, kind, reason, message);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn outcomes() {
        let d: Deployment = tree::from_value(json!({
            "metadata": {"name": "d", "annotations": {ROLLBACK_TO: "1", "cause": "new",
                "deployment.kubernetes.io/revision": "3"}},
            "spec": {"selector": {}, "template": {"metadata": {"labels": {"v": "3"}}}}}))
        .unwrap();
        assert_eq!(requested_revision(&d), Some(1));
        let set = |number: i64| -> ReplicaSet {
            tree::from_value(json!({
                "metadata": {"name": format!("d-{number}"), "annotations": {"cause": format!("old {number}"),
                    "deployment.kubernetes.io/revision": number.to_string()}},
                "spec": {"selector": {}, "template": {"metadata":
                    {"labels": {"v": number.to_string(), TEMPLATE_HASH: "x"}}}}}))
            .unwrap()
        };
        let sets = [set(1), set(3), set(2)];
        let check = |sets: &[ReplicaSet], to: i64, reason: &str, version: &str, cause: &str| {
            let outcome = plan(&d, &sets.iter().collect::<Vec<_>>(), to);
            assert_eq!(outcome.event.1, reason, "{to}");
            let template = outcome.deployment.spec.unwrap().template;
            assert_eq!(tree::to_value(template).unwrap(), json!({"metadata": {"labels": {"v": version}}}));
            let expect = json!({"cause": cause, "deployment.kubernetes.io/revision": "3"});
            assert_eq!(tree::to_value(outcome.deployment.metadata.annotations).unwrap(), expect);
        };
        check(&sets, 1, "DeploymentRollback", "1", "old 1");
        check(&sets, 0, "DeploymentRollback", "2", "old 2");
        check(&sets, 3, "DeploymentRollbackTemplateUnchanged", "3", "new");
        check(&sets, 7, "DeploymentRollbackRevisionNotFound", "3", "new");
        check(&sets[1..2], 0, "DeploymentRollbackRevisionNotFound", "3", "new");
    }
}
