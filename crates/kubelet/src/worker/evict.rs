//! The worker's part of eviction. An evicted pod terminates like any other, but leaves nothing behind: even
//! its containers and their logs are removed.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use api::core::v1::{Pod, PodStatus};

use super::{DesiredState, Handle, Worker};
use crate::eviction::REASON;
use crate::pod::status::{DISRUPTION_TARGET, Verdict};
use crate::pod::{preemption, spec};
use crate::shutdown;

/// The timeout for writing the status, so that an unresponsive API server does not keep the disk full.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

fn is_evicted(status: &PodStatus) -> bool {
    status.phase.as_deref() == Some("Failed") && status.reason.as_deref() == Some(REASON)
}

impl Handle {
    /// Whether the pod's last status is terminal.
    pub fn has_ended(&self) -> bool {
        spec::is_terminal(self.status.lock().unwrap_or_else(PoisonError::into_inner).phase.as_deref())
    }
}

impl Worker {
    /// Fails the pod if it has an eviction notice, unless it has already terminated for another reason.
    pub(super) fn apply_eviction(&mut self, desired: &DesiredState) {
        let Some(notice) = &desired.evicted else { return };
        let phase = self.shown.lock().unwrap_or_else(PoisonError::into_inner).phase.clone();
        if self.verdict.is_none() && !spec::is_terminal(phase.as_deref()) {
            self.verdict = Some(Verdict { reason: notice.reason.into(), message: notice.message.clone() });
        }
    }

    /// Adds `DisruptionTarget` together with the terminal phase, because a Job's pod failure policy checks
    /// both.
    pub(super) fn mark_disruption(&self, status: &mut PodStatus) {
        let desired = self.desired.borrow();
        let condition = match status.reason.as_deref().filter(|_| status.phase.as_deref() == Some("Failed")) {
            Some(REASON | preemption::REASON) => {
                desired.evicted.as_ref().and_then(|notice| notice.condition.clone())
            }
            Some(shutdown::REASON) => desired.shutdown.as_ref().and_then(|order| order.disruption.clone()),
            _ => None,
        };
        if let Some(condition) = condition {
            let all = status.conditions.get_or_insert_default();
            all.retain(|c| c.type_ != DISRUPTION_TARGET);
            all.push(condition);
        }
    }

    /// Removes an evicted pod's containers and files. It checks the status, so that a restarted kubelet
    /// finishes an interrupted cleanup.
    pub(super) async fn free_if_evicted(&self, pod: &Arc<Pod>) -> Result<(), String> {
        let evicted = is_evicted(&self.shown.lock().unwrap_or_else(PoisonError::into_inner));
        if !evicted {
            return Ok(());
        }
        // Until the status is written, the containers are the only record of how they exited.
        let _ = tokio::time::timeout(STATUS_TIMEOUT, self.writer.flush()).await;
        self.remove(pod).await
    }
}
