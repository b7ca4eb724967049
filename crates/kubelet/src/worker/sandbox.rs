//! The worker's sandbox operations: creating a sandbox with its runtime handler, detecting a lost network,
//! and stopping it.

use std::sync::PoisonError;

use api::core::v1::Pod;
use api::node::v1::RuntimeClass;
use cri::v1;

use super::Worker;
use crate::cm::userns::IdMapping;
use crate::images::describe;
use crate::pod::runtime_state::{PodRuntimeState, Sandbox};
use crate::pod::spec;

impl Worker {
    /// Clears the IPs of sandboxes that are cut off from the network, so that the plan replaces them.
    pub(super) fn clear_unreachable_ips(&self, pod: &Pod, mut observed: PodRuntimeState) -> PodRuntimeState {
        let cut_off = self.context.cut_off.borrow();
        for sandbox in observed.sandboxes.iter_mut().filter(|s| s.ready && cut_off.contains(&s.id)) {
            let ips = std::mem::take(&mut sandbox.ips).join(", ");
            let message =
                format!("{ips} is unreachable: the node's pod CIDR changed, or its bridge was deleted");
            self.context.events.pod(pod, true, "NetworkLost", &message);
        }
        observed
    }

    /// Stops each sandbox that `which` selects, once. Returns the last error.
    pub(super) async fn stop_sandboxes(
        &self,
        observed: &PodRuntimeState,
        which: fn(&Sandbox) -> bool,
    ) -> Result<(), cri::Error> {
        let stopped = || self.stopped.lock().unwrap_or_else(PoisonError::into_inner);
        stopped().retain(|id| observed.sandboxes.iter().any(|s| s.id == *id && !s.ready));
        let mut result = Ok(());
        for sandbox in &observed.sandboxes {
            if !which(sandbox) || stopped().contains(&sandbox.id) {
                continue;
            }
            match self.context.runtime.client.stop_pod_sandbox(&sandbox.id).await {
                Err(error) if !error.is_not_found() => result = Err(error),
                _ => stopped().push(sandbox.id.clone()),
            }
        }
        result
    }

    /// Stops dead sandboxes, which hold their IP and host ports until then, and returns whether that
    /// succeeded. No pod waits for it, because after a power loss the CNI plugins may fail forever
    /// (containerd#8197).
    pub(super) async fn release_dead(&self, observed: &PodRuntimeState, which: fn(&Sandbox) -> bool) -> bool {
        let stopped = self.stop_sandboxes(observed, which).await;
        stopped
            .inspect_err(|error| tracing::warn!("stopping a dead sandbox to release its IP: {error}"))
            .is_ok()
    }

    /// The handler of the pod's RuntimeClass; empty for the default one.
    async fn handler(&self, pod: &Pod) -> Result<String, String> {
        let name = spec::spec(pod).runtime_class_name.as_deref().filter(|name| !name.is_empty());
        let Some(name) = name else { return Ok(String::new()) };
        let class = self.context.client.get::<RuntimeClass>("", name).await;
        Ok(class.map_err(|e| format!("reading RuntimeClass {name:?}: {}", e.chain()))?.handler)
    }

    /// A runtime that does not report the feature would ignore the request.
    pub(super) async fn handler_has_user_namespaces(&self, pod: &Pod) -> Result<bool, String> {
        let name = self.handler(pod).await?;
        let handlers = self.context.runtime.client.status().await.map_err(|e| describe(&e))?.runtime_handlers;
        Ok(handlers.iter().any(|h| h.name == name && h.features.is_some_and(|f| f.user_namespaces)))
    }

    /// The pod's user namespace. IDs are allocated only for a new sandbox.
    pub(super) fn user_namespace(
        &self,
        pod: &Pod,
        is_new: bool,
    ) -> Result<Option<v1::UserNamespace>, String> {
        if !spec::has_user_namespace(pod) {
            return Ok(None);
        }
        let (all, uid) = (&self.context.user_namespaces, spec::uid(pod));
        let mapping = if is_new { all.allocate(uid).map(Some) } else { all.get(uid) };
        mapping.map(|mapping| mapping.map(IdMapping::to_cri)).inspect_err(|error| {
            let message = format!("Failed to set up the user namespace: {error}");
            self.context.events.pod(pod, true, "FailedCreatePodSandBox", &message);
        })
    }

    /// Creates a sandbox with the handler of the pod's RuntimeClass, and returns its ID.
    pub(super) async fn run_sandbox(
        &self,
        pod: &Pod,
        config: v1::PodSandboxConfig,
    ) -> Result<String, String> {
        let handler = self.handler(pod).await?;
        let create = Box::pin(async {
            let _making = self.making.lock().await;
            self.context.runtime.client.run_pod_sandbox(config, &handler).await.map_err(|e| describe(&e))
        });
        self.context.restoration.with_former_ips(pod, create).await
    }
}
