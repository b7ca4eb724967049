//! Writes statuses in the background, so that thousands of them do not delay a change of endpoints.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{Client, Gvr, Key, Patch, WorkQueue};
use tasks::Tasks;
use tree::{Value, json};

use crate::lock;

/// The resource's plural, and the object.
type Target = (String, Key);

pub struct StatusWriter {
    /// The newest patch for each object.
    pending: Arc<Mutex<BTreeMap<Target, (Gvr, Value)>>>,
    queue: WorkQueue<Target>,
}

impl StatusWriter {
    pub fn start(client: Client, tasks: &Tasks) -> StatusWriter {
        let queue = WorkQueue::with_delays(Duration::from_secs(1), Duration::from_secs(60));
        let writer = StatusWriter { pending: Arc::default(), queue };
        let (pending, queue) = (writer.pending.clone(), writer.queue.clone());
        tasks.vital("statuses", async move {
            while let Some(target) = queue.get().await {
                let (next, (plural, key)) = (lock(&pending).remove(&target), &target);
                if let Some((gvr, patch)) = next {
                    match client
                        .dynamic(&gvr)
                        .patch(&key.namespace, &key.name, &Patch::Merge(patch.clone()), "status")
                        .await
                    {
                        // After a conflict the object's new version is on its way, and gets a new patch.
                        Err(error) if !error.is_conflict() && !error.is_not_found() => {
                            tracing::warn!("writing the status of {plural} {key}: {}", error.chain());
                            lock(&pending).entry(target.clone()).or_insert((gvr, patch));
                            queue.add_rate_limited(target.clone());
                        }
                        _ => queue.forget(&target),
                    }
                }
                queue.done(&target);
            }
        });
        writer
    }

    /// Merges `status` into that of the object, if it still has this version.
    pub fn write(&self, gvr: Gvr, key: Key, resource_version: &str, status: Value) {
        let target = (gvr.resource.to_string(), key);
        let patch = json!({"metadata": {"resourceVersion": resource_version}, "status": status});
        lock(&self.pending).insert(target.clone(), (gvr, patch));
        self.queue.add(target);
    }
}
