//! Says in an event and in the pod's condition why it has no node.

use std::sync::Arc;

use api::core::v1::Pod;
use client::{EventType, Patch, Recorder};
use tree::json;

use super::Shared;
use super::decide::Failed;
use crate::framework::may_pass;
use crate::pod::{PodInfo, Uid};

impl Shared {
    /// `was_nominated`: its binding has written a nomination, which the informer may not show yet.
    pub(super) async fn explain(
        self: &Arc<Shared>,
        pod: &Arc<PodInfo>,
        recorder: &Recorder,
        mut failed: Failed,
        was_nominated: bool,
    ) {
        let (work, held) = (failed.work.take().map(tokio::spawn), failed.held);
        let told = self.write_why(pod, recorder, failed, was_nominated).await;
        if let Some(work) = work {
            let (shared, uid) = (self.clone(), pod.uid);
            tokio::spawn(async move {
                let done = work.await.unwrap_or(false);
                shared.release(uid, told && done);
            });
        } else if held {
            self.release(pod.uid, told);
        }
    }

    /// The pod may be tried again. `done`: nothing that was begun for it has failed.
    fn release(&self, uid: Uid, done: bool) {
        let mut core = self.core();
        core.queue.release(uid, self.now());
        if !done {
            core.queue.retry(uid, self.now());
        }
        self.wake.notify_one();
    }

    /// False if it is worth another try: an autoscaler waits for the condition.
    async fn write_why(
        &self,
        pod: &PodInfo,
        recorder: &Recorder,
        failed: Failed,
        was_nominated: bool,
    ) -> bool {
        let Failed { reason, message, nominated, .. } = failed;
        // Gone, made anew, or bound all the same: nothing to explain.
        let Some(current) = self.pods.store().get_key(&pod.key()) else { return true };
        if current.uid != pod.uid || !current.node_name.is_empty() {
            return true;
        }
        recorder.record(pod.reference(), EventType::Warning, "FailedScheduling", message.clone());
        let told = current.unscheduled.as_ref();
        let same = told.is_some_and(|told| *told.reason == *reason && *told.message == *message);
        let nominated = nominated.filter(|node| was_nominated || *node != current.nominated_node_name);
        if same && nominated.is_none() {
            return true;
        }
        let mut condition = json!({
            "type": "PodScheduled", "status": "False", "reason": reason, "message": message,
            "observedGeneration": current.meta.generation,
        });
        // Another reason is no transition: the time says since when the pod has had no node.
        if told.is_none() {
            let now = self.handle.clock.now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
            condition["lastTransitionTime"] = json!(now);
        }
        let mut status = json!({"conditions": [condition]});
        if let Some(node) = nominated {
            status["nominatedNodeName"] = if node.is_empty() { json!(null) } else { json!(node) };
        }
        let patch = Patch::Strategic(json!({"metadata": {"uid": pod.meta.uid}, "status": status}));
        let patched = self.handle.client.patch_status::<Pod>(pod.namespace(), pod.name(), &patch).await;
        if let Err(error) = &patched
            && !error.is_not_found()
        {
            tracing::warn!(pod = %pod.key(), "writing why the pod has no node: {error}");
        }
        !patched.is_err_and(|error| may_pass(&error))
    }
}
