//! The types for deserializing a pod's JSON, with only the fields that scheduling needs.

use std::collections::BTreeMap;

use api::core::v1::PodResourceClaimStatus;
use api::meta::v1::{ObjectMeta, OwnerReference, Time};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

type RawJson = Option<Box<RawValue>>;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Pod {
    pub metadata: Metadata,
    pub spec: Spec,
    pub status: Status,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Metadata {
    name: Option<String>,
    namespace: Option<String>,
    uid: Option<String>,
    resource_version: Option<String>,
    generation: Option<i64>,
    creation_timestamp: Option<Time>,
    deletion_timestamp: Option<Time>,
    pub labels: Option<BTreeMap<String, String>>,
    pub owner_references: Option<Vec<OwnerReference>>,
}

impl From<Metadata> for ObjectMeta {
    fn from(meta: Metadata) -> ObjectMeta {
        ObjectMeta {
            name: meta.name,
            namespace: meta.namespace,
            uid: meta.uid,
            resource_version: meta.resource_version,
            generation: meta.generation,
            creation_timestamp: meta.creation_timestamp,
            deletion_timestamp: meta.deletion_timestamp,
            ..ObjectMeta::default()
        }
    }
}

/// Serialized again, this is a template's text, so it has nothing that differs between the pods of a
/// workload.
#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Spec {
    #[serde(skip_serializing)]
    pub node_name: Option<Box<str>>,
    containers: Vec<Container>,
    #[serde(skip_serializing_if = "Option::is_none")]
    init_containers: Option<Vec<Container>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volumes: Option<Vec<Volume>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    affinity: RawJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    host_network: RawJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    host_users: RawJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    node_selector: RawJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    overhead: RawJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    preemption_policy: RawJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: RawJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource_claims: RawJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    resources: RawJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    scheduler_name: RawJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    scheduling_gates: RawJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    scheduling_group: RawJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    tolerations: RawJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    topology_spread_constraints: RawJson,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Container {
    #[serde(default)]
    name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    image: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ports: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    resources: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restart_policy: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restart_policy_rules: RawJson,
}

/// Other sources mount everywhere, and the names of service account tokens differ from pod to pod.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Volume {
    #[serde(default)]
    name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    persistent_volume_claim: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ephemeral: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    aws_elastic_block_store: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    azure_disk: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cinder: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    gce_persistent_disk: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    image: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    iscsi: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    portworx_volume: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rbd: RawJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    vsphere_volume: RawJson,
}

impl Volume {
    pub fn matters(&self) -> bool {
        let sources = [
            &self.persistent_volume_claim,
            &self.ephemeral,
            &self.aws_elastic_block_store,
            &self.azure_disk,
            &self.cinder,
            &self.gce_persistent_disk,
            &self.image,
            &self.iscsi,
            &self.portworx_volume,
            &self.rbd,
            &self.vsphere_volume,
        ];
        sources.into_iter().any(Option::is_some)
    }
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Status {
    pub nominated_node_name: Option<Box<str>>,
    pub start_time: Option<Time>,
    pub conditions: Option<Vec<Condition>>,
    pub container_statuses: Option<Vec<ContainerStatus>>,
    pub init_container_statuses: Option<Vec<ContainerStatus>>,
    pub resources: Option<PodLevelResources>,
    pub allocated_resources: RawJson,
    pub resource_claim_statuses: Option<Vec<PodResourceClaimStatus>>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Condition {
    #[serde(rename = "type")]
    pub kind: Box<str>,
    pub status: Box<str>,
    pub reason: Option<Box<str>>,
    pub message: Option<Box<str>>,
}

/// A container's actual resources, which a resize can change.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ContainerStatus {
    #[serde(default)]
    name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    resources: Option<PodLevelResources>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    allocated_resources: RawJson,
}

#[derive(Deserialize, Serialize)]
pub(super) struct PodLevelResources {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    requests: RawJson,
}

impl Pod {
    /// Whether the actual resources of the pod or of a container differ from its spec.
    pub fn is_resizing(&self) -> bool {
        self.is_resizing_as_a_whole() || self.is_resizing_containers()
    }

    /// Compares only the pod-level requests, because the status also lists resources that only containers
    /// request.
    fn is_resizing_as_a_whole(&self) -> bool {
        let (Some(requested), Some(has)) = (&self.spec.resources, &self.status.resources) else {
            return false;
        };
        let list = |raw: &RawJson| -> BTreeMap<String, String> {
            raw.as_deref().and_then(|raw| serde_json::from_str(raw.get()).ok()).unwrap_or_default()
        };
        let Ok(requested) = serde_json::from_str::<PodLevelResources>(requested.get()) else { return false };
        let reported = [list(&has.requests), list(&self.status.allocated_resources)];
        list(&requested.requests)
            .iter()
            .any(|(name, amount)| reported.iter().any(|reported| reported.get(name) != Some(amount)))
    }

    fn is_resizing_containers(&self) -> bool {
        let text = |raw: &RawJson| raw.as_deref().map(|raw| raw.get().to_owned()).filter(|text| text != "{}");
        let statuses = [&self.status.container_statuses, &self.status.init_container_statuses];
        let containers = || self.spec.containers.iter().chain(self.spec.init_containers.iter().flatten());
        statuses.into_iter().flatten().flatten().any(|status| {
            let Some(has) = &status.resources else { return false };
            let Some(container) = containers().find(|container| container.name == status.name) else {
                return false;
            };
            let requested =
                container.resources.as_deref().and_then(|raw| serde_json::from_str(raw.get()).ok());
            text(&has.requests)
                != requested.and_then(|requested: PodLevelResources| text(&requested.requests))
        })
    }
}
