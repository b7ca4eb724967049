//! An adapter that lets one controller serve both ReplicaSets and ReplicationControllers. Upstream wraps the
//! older kind in the same way.

use std::borrow::Cow;

use api::apps::v1::{ReplicaSetCondition, ReplicaSetStatus};
use api::core::v1::{
    ReplicationController, ReplicationControllerCondition, ReplicationControllerSpec,
    ReplicationControllerStatus,
};
use api::meta::v1::LabelSelector;
use serde::Serialize;

use super::plan;
use crate::cached_pod::HasLabels;
use crate::owners::Owner;
use crate::workloads::{ReplicaSet, ReplicaSetSpec};

/// A kind that asks for a number of pods.
pub(crate) trait ReplicaOwner: Owner + HasLabels + Serialize {
    type Spec: Serialize + Sync;
    type Status: Serialize + Send + Sync;

    /// The source component of its events.
    const CONTROLLER: &'static str;

    /// This may copy the template, so call it once per sync, not for each pod event.
    fn as_set(&self) -> Cow<'_, ReplicaSet>;

    /// `spec.minReadySeconds`.
    fn min_ready(&self) -> i32;

    fn spec(&self) -> Option<&Self::Spec>;

    /// Converts a status to this kind's type.
    fn own_status(status: ReplicaSetStatus) -> Self::Status;

    /// Reduces a status to the fields that this kind has.
    fn of_its(status: ReplicaSetStatus) -> ReplicaSetStatus;
}

impl ReplicaOwner for ReplicaSet {
    type Spec = ReplicaSetSpec;
    type Status = ReplicaSetStatus;

    const CONTROLLER: &'static str = "replicaset-controller";

    fn as_set(&self) -> Cow<'_, ReplicaSet> {
        Cow::Borrowed(self)
    }

    fn min_ready(&self) -> i32 {
        plan::min_ready(self)
    }

    fn spec(&self) -> Option<&ReplicaSetSpec> {
        self.spec.as_ref()
    }

    fn own_status(status: ReplicaSetStatus) -> ReplicaSetStatus {
        status
    }

    fn of_its(status: ReplicaSetStatus) -> ReplicaSetStatus {
        status
    }
}

impl ReplicaOwner for ReplicationController {
    type Spec = ReplicationControllerSpec;
    type Status = ReplicationControllerStatus;

    const CONTROLLER: &'static str = "replication-controller";

    fn as_set(&self) -> Cow<'_, ReplicaSet> {
        let none = ReplicationControllerSpec::default();
        let spec = self.spec.as_ref().unwrap_or(&none);
        let status = self.status.clone().map(|status| ReplicaSetStatus {
            replicas: status.replicas,
            fully_labeled_replicas: status.fully_labeled_replicas,
            ready_replicas: status.ready_replicas,
            available_replicas: status.available_replicas,
            terminating_replicas: None,
            observed_generation: status.observed_generation,
            conditions: status.conditions.map(|all| all.into_iter().map(condition).collect()),
        });
        Cow::Owned(ReplicaSet {
            metadata: self.metadata.clone(),
            spec: Some(ReplicaSetSpec {
                min_ready_seconds: spec.min_ready_seconds,
                replicas: spec.replicas,
                selector: LabelSelector { match_labels: spec.selector.clone(), match_expressions: None },
                template: spec.template.as_ref().map(Into::into),
            }),
            status,
        })
    }

    fn min_ready(&self) -> i32 {
        self.spec.as_ref().and_then(|spec| spec.min_ready_seconds).unwrap_or_default()
    }

    fn spec(&self) -> Option<&ReplicationControllerSpec> {
        self.spec.as_ref()
    }

    fn own_status(status: ReplicaSetStatus) -> ReplicationControllerStatus {
        ReplicationControllerStatus {
            replicas: status.replicas,
            fully_labeled_replicas: status.fully_labeled_replicas,
            ready_replicas: status.ready_replicas,
            available_replicas: status.available_replicas,
            observed_generation: status.observed_generation,
            conditions: status.conditions.map(|all| all.into_iter().map(old_condition).collect()),
        }
    }

    fn of_its(status: ReplicaSetStatus) -> ReplicaSetStatus {
        ReplicaSetStatus { terminating_replicas: None, ..status }
    }
}

fn condition(old: ReplicationControllerCondition) -> ReplicaSetCondition {
    ReplicaSetCondition {
        type_: Some(old.type_),
        status: Some(old.status),
        last_transition_time: old.last_transition_time,
        reason: old.reason,
        message: old.message,
    }
}

fn old_condition(new: ReplicaSetCondition) -> ReplicationControllerCondition {
    ReplicationControllerCondition {
        type_: new.type_.unwrap_or_default(),
        status: new.status.unwrap_or_default(),
        last_transition_time: new.last_transition_time,
        reason: new.reason,
        message: new.message,
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn the_older_kind_is_a_set_and_back() {
        let rc: ReplicationController = tree::from_value(json!({
            "metadata": {"name": "a", "namespace": "n", "generation": 3},
            "spec": {"replicas": 2, "minReadySeconds": 4, "selector": {"x": "y"}, "template": {"spec": null}},
            "status": {"replicas": 1, "readyReplicas": 1, "observedGeneration": 2, "conditions": [
                {"type": "ReplicaFailure", "status": "True", "reason": "r", "message": "m"}]},
        }))
        .unwrap();
        let set = rc.as_set().into_owned();
        let spec = set.spec.as_ref().unwrap();
        assert_eq!((spec.replicas, spec.min_ready_seconds), (Some(2), Some(4)));
        assert_eq!(spec.selector.match_labels.as_ref().unwrap()["x"], "y");
        let mut status = set.status.clone().unwrap();
        assert_eq!(Some(ReplicationController::own_status(status.clone())), rc.status);
        status.terminating_replicas = Some(1);
        assert_eq!(ReplicationController::of_its(status).terminating_replicas, None);
    }
}
