//! Maintains mirror pods, which represent static pods in the API.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{Node, Pod};
use api::meta::v1::{DeleteOptions, OwnerReference};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::context::Context;
use crate::pod::{spec, status};
use crate::pods::Pods;

/// The retry delay after the API server rejected a mirror pod.
const REJECTION_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The time of the last rejection, by pod UID.
pub type RejectionTimes = Arc<Mutex<HashMap<String, Instant>>>;

/// Creates and deletes mirror pods to match the static pods, and updates their statuses. The mirror pods of
/// the `unread` sources stay.
pub async fn sync(
    context: Arc<Context>,
    pods: Pods,
    known: BTreeMap<String, Arc<Pod>>,
    unread: Vec<&'static str>,
    refused: RejectionTimes,
) {
    let mut refused = refused.lock().await;
    refused.retain(|_, at| at.elapsed() < REJECTION_RETRY_DELAY);
    let client = &context.client;
    for mirror in pods.mirrors() {
        if spec::annotation(&mirror, spec::CONFIG_SOURCE).is_some_and(|source| unread.contains(&source)) {
            continue;
        }
        let hash = spec::annotation(&mirror, spec::CONFIG_MIRROR).unwrap_or_default();
        // No worker finishes the graceful deletion of a mirror pod. It is deleted here, and then recreated.
        let waits = mirror.metadata.deletion_grace_period_seconds.is_some_and(|grace| grace > 0);
        if !waits && known.values().any(|p| spec::annotation(p, spec::CONFIG_HASH) == Some(hash)) {
            continue;
        }
        let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
        let options = client::with_uid(options, spec::uid(&mirror));
        let deleted = client.delete::<Pod>(spec::namespace(&mirror), spec::name(&mirror), &options).await;
        if let Err(error) = deleted.or_else(|e| if e.is_not_found() { Ok(()) } else { Err(e) }) {
            tracing::debug!("deleting a mirror pod: {}", error.chain());
        }
    }
    for pod in known.values() {
        let Some(mirror) = pods.mirror(pod) else {
            // A missing Node is not logged here, because registration logs its own errors.
            if !refused.contains_key(spec::uid(pod))
                && let Ok(node) = client.get("", &context.config.node_name).await
                && let Err(error) = create(&context, node, pod).await
            {
                tracing::warn!(pod = spec::full_name(pod), "creating the mirror pod: {error}");
                refused.insert(spec::uid(pod).to_owned(), Instant::now());
            }
            continue;
        };
        let Some(handle) = pods.get(spec::uid(pod)) else { continue };
        let status = handle.status();
        let Some(patch) = status::patch(spec::uid(&mirror), spec::status(&mirror), &status) else { continue };
        let patch = client::Patch::Strategic(patch);
        if let Err(error) = client.patch_status::<Pod>(spec::namespace(pod), spec::name(pod), &patch).await {
            tracing::debug!("writing a mirror pod's status: {}", error.chain());
        }
    }
}

async fn create(context: &Context, node: Node, pod: &Pod) -> Result<(), String> {
    let mut mirror = pod.clone();
    let hash = spec::annotation(pod, spec::CONFIG_HASH).unwrap_or_default().to_owned();
    (mirror.metadata.uid, mirror.metadata.resource_version) = (None, None);
    mirror.metadata.annotations.get_or_insert_default().insert(spec::CONFIG_MIRROR.into(), hash);
    mirror.metadata.owner_references = Some(vec![OwnerReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: context.config.node_name.clone(),
        uid: node.metadata.uid.unwrap_or_default(),
        controller: Some(true),
        ..OwnerReference::default()
    }]);
    match context.client.create(&mirror).await {
        Err(error) if !error.is_already_exists() => Err(error.chain()),
        _ => Ok(()),
    }
}
