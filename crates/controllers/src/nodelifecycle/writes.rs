//! The node lifecycle controller's requests.

use api::coordination::v1::Lease;
use api::core::v1::{Node, NodeStatus, ObjectReference, Taint};
use client::{EventType, ListParams, Patch};
use tree::json;

use super::plan::{self, NoExecuteAction};
use super::{Controller, NODE_LEASES};
use crate::cached_pod::Pod;
use crate::context::{name, namespace, uid};
use crate::error::ErrorContext;
use crate::{Result, pods};

/// The number of attempts to write a node's taints on conflicts.
const MAX_WRITE_ATTEMPTS: u32 = 5;

impl Controller {
    /// Reads the node's Lease from the API server, in case this process missed the renewals. Upstream does that
    /// with NodeControllerLeaseCircuitBreaker. It uses the informers' client and a list, because the roles of
    /// v1.36 allow nothing else.
    pub(super) async fn has_renewed_unseen(&self, node: &str) -> Result<bool> {
        let named = ListParams::fields(format!("metadata.name={node}"));
        let found = self.context.informers.client().list::<Lease>(NODE_LEASES, &named).await;
        // An API server that rejects this request may have rejected the node's.
        let found = found.inspect_err(|_| self.state().tracker.stalls.record_stall(self.steady_now()));
        let leases = found.doing(|| "getting the node's lease".into())?.items;
        let renewed = leases.iter().find(|lease| name(*lease) == node).and_then(plan::renewed);
        Ok(self.state().tracker.observe_live_lease(node, renewed, self.steady_now()))
    }

    /// Fails if the node has changed since it was cached.
    pub(super) async fn write_conditions(&self, node: &Node, status: NodeStatus) -> Result<Node> {
        let change = json!({"metadata": {"resourceVersion": node.metadata.resource_version, "uid": uid(node)},
            "status": {"conditions": status.conditions}});
        let written = self.client.patch_status::<Node>("", name(node), &Patch::Merge(change)).await;
        written.doing(|| "writing the node's status".into())
    }

    /// Whether the API server confirms that the node is not ready. The informer may lag behind its return.
    pub(super) async fn is_still_lost(&self, node: &str) -> Result<bool> {
        match self.client.get::<Node>("", node).await {
            Err(error) if error.is_not_found() => Ok(false),
            found => Ok(plan::ready(&found.doing(|| format!("getting node {node}"))?) != Some("True")),
        }
    }

    pub(super) async fn mark_pod(&self, pod: &Pod) -> Result<()> {
        if !pods::is_ready(pod) {
            return Ok(());
        }
        let change = json!({"metadata": {"uid": uid(pod)}, "status": {"conditions": [
            {"type": "Ready", "status": "False", "lastTransitionTime": self.context.now()}]}});
        match self.client.patch_status::<Pod>(namespace(pod), name(pod), &Patch::Strategic(change)).await {
            Ok(_) => {
                self.recorder.event(pod, EventType::Warning, "NodeNotReady", "Node is not ready");
                Ok(())
            }
            Err(error) if error.is_not_found() => Ok(()),
            Err(error) => Err(error).doing(|| format!("marking pod {} as not ready", name(pod))),
        }
    }

    /// Updates the NoExecute taints, retrying on the latest state if the node has changed.
    pub(super) async fn taint(&self, node: &Node, execute: NoExecuteAction) {
        let mut node = node.clone();
        for _ in 0..MAX_WRITE_ATTEMPTS {
            let Some(taints) = plan::taints(&node, false, execute, &self.context.now()) else { return };
            let error = match self.write_taints(&node, taints).await {
                Ok(()) => return,
                Err(error) => error,
            };
            match self.client.get::<Node>("", name(&node)).await {
                Ok(newest) if error.is_conflict() => node = newest,
                _ => {
                    let node = name(&node);
                    tracing::debug!(node, error = %error.chain(), "failed to write the node's taints; retrying in the next pass");
                    return;
                }
            }
        }
    }

    pub(super) async fn write_taints(&self, node: &Node, taints: Vec<Taint>) -> Result<()> {
        let taints = if taints.is_empty() { json!(null) } else { json!(taints) };
        // Taints are an atomic list, so the patch is conditional on the observed resourceVersion.
        let change = json!({"metadata": {"resourceVersion": node.metadata.resource_version, "uid": uid(node)},
            "spec": {"taints": taints}});
        match self.client.patch::<Node>("", name(node), &Patch::Merge(change)).await {
            Err(error) if error.is_not_found() => Ok(()),
            result => result.map(|_| ()).doing(|| format!("tainting node {}", name(node))),
        }
    }

    pub(super) fn event(&self, name: &str, uid: &str, reason: &str, message: String) {
        let about = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Node".into()),
            name: Some(name.into()),
            uid: Some(uid.into()),
            ..ObjectReference::default()
        };
        self.recorder.record(about, EventType::Normal, reason, message);
    }
}
