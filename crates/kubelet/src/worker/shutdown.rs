//! The worker's part of graceful node shutdown. The pod either fails, as upstream, or is suspended and starts
//! again later.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use api::core::v1::Pod;

use super::{DesiredState, RETRY, Stage, Step, Worker};
use crate::pod::spec;
use crate::pod::status::Verdict;
use crate::shutdown::{self, ShutdownOrder, interruption};

/// The longest time for which an unreachable API server can delay the shutdown.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

impl Worker {
    /// Fails the pod if the shutdown order says so, unless it has already terminated for another reason.
    pub(super) fn apply_shutdown(&mut self, desired: &DesiredState) {
        let fails = desired.shutdown.as_ref().is_some_and(|order| order.disruption.is_some());
        if !fails || self.stage != Stage::Running || self.verdict.is_some() {
            return;
        }
        if !spec::is_terminal(self.shown.lock().unwrap_or_else(PoisonError::into_inner).phase.as_deref()) {
            self.verdict =
                Some(Verdict { reason: shutdown::REASON.into(), message: shutdown::MESSAGE.into() });
        }
        self.stage = Stage::Terminating;
    }

    /// Stops a pod's containers and its sandbox. Volumes and cgroups are kept.
    pub(super) async fn suspend(&mut self, desired: &DesiredState, order: &ShutdownOrder) -> Step {
        let (pod, context) = (&desired.pod, self.context.clone());
        let uid = spec::uid(pod);
        let observed = match self.observe(pod).await {
            Ok(observed) => observed,
            Err(step) => return step,
        };
        if observed.has_running() || observed.sandboxes.iter().any(|sandbox| sandbox.ready) {
            context.probes.stop_liveness_and_startup(uid);
            let running = observed.running().map(|c| c.id.clone()).collect();
            let all = observed.containers.iter().map(|c| c.id.clone()).collect();
            interruption::mark(&context.pod_dir(uid), running, all).await;
            if let Err(error) = self.kill_all(pod, &observed, desired.grace()).await {
                tracing::warn!("stopping the pod for a shutdown: {error}");
                return Step::Failed;
            }
            context.probes.remove(uid);
            return Step::Wait(Duration::from_millis(100));
        }
        // A status would tell the next kubelet that the pod has been admitted.
        if self.admitted {
            self.show(pod, &observed, false);
        }
        self.confirm_stopped(order).await;
        Step::Wait(context.config.sync_frequency)
    }

    /// Lets the shutdown proceed, once the API server has the pod's status.
    pub(super) async fn confirm_stopped(&self, order: &ShutdownOrder) {
        if !order.stopped.is_cancelled() {
            let _ = tokio::time::timeout(STATUS_TIMEOUT, self.writer.flush()).await;
            order.stopped.cancel();
        }
    }

    /// No pod starts during a shutdown. If the shutdown fails pods, a new pod is rejected, as upstream. Any
    /// other pod waits.
    pub(super) fn admit_during_shutdown(&mut self, pod: &Arc<Pod>, is_new: bool) -> Result<(), Step> {
        if !*self.context.shutting_down.borrow() {
            return Ok(());
        }
        if is_new && !self.context.config.shutdown.resume_pods && !spec::is_static(pod) {
            self.reject(pod, shutdown::NODE_SHUTDOWN, "Pod was rejected as the node is shutting down.");
            return Err(Step::Again);
        }
        Err(Step::Wait(RETRY))
    }
}
