//! A pod that is evicted ends like any other, but leaves nothing behind: not even its containers, for their logs.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use api::core::v1::{Pod, PodStatus};

use super::{Desired, Handle, Worker};
use crate::eviction::REASON;
use crate::pod::spec;
use crate::pod::status::{DISRUPTION_TARGET, Verdict};
use crate::shutdown;

/// An API that says nothing does not keep the disk full.
const WRITTEN_WITHIN: Duration = Duration::from_secs(5);

fn is_evicted(status: &PodStatus) -> bool {
    status.phase.as_deref() == Some("Failed") && status.reason.as_deref() == Some(REASON)
}

impl Handle {
    /// Whether its last status says so.
    pub fn has_ended(&self) -> bool {
        spec::is_terminal(self.status.lock().unwrap_or_else(PoisonError::into_inner).phase.as_deref())
    }
}

impl Worker {
    /// Takes a notice for the verdict, unless the pod has come to another end first.
    pub(super) fn heed_eviction(&mut self, desired: &Desired) {
        let Some(notice) = &desired.evicted else { return };
        let phase = self.shown.lock().unwrap_or_else(PoisonError::into_inner).phase.clone();
        if self.verdict.is_none() && !spec::is_terminal(phase.as_deref()) {
            self.verdict = Some(Verdict { reason: REASON.into(), message: notice.message.clone() });
        }
    }

    /// The condition comes with the last phase: a Job's rules for failures look at both.
    pub(super) fn mark_disruption(&self, status: &mut PodStatus) {
        let desired = self.desired.borrow();
        let condition = match status.reason.as_deref().filter(|_| status.phase.as_deref() == Some("Failed")) {
            Some(REASON) => desired.evicted.as_ref().and_then(|notice| notice.condition.clone()),
            Some(shutdown::REASON) => desired.shutdown.as_ref().and_then(|order| order.disruption.clone()),
            _ => None,
        };
        if let Some(condition) = condition {
            let all = status.conditions.get_or_insert_default();
            all.retain(|c| c.type_ != DISRUPTION_TARGET);
            all.push(condition);
        }
    }

    /// Goes by the status, so that a kubelet which starts anew finishes what the last one has begun.
    pub(super) async fn free_if_evicted(&self, pod: &Arc<Pod>) -> Result<(), String> {
        let evicted = is_evicted(&self.shown.lock().unwrap_or_else(PoisonError::into_inner));
        if !evicted {
            return Ok(());
        }
        // Until the API has the status, the containers are all that tells how they ended.
        let _ = tokio::time::timeout(WRITTEN_WITHIN, self.writer.flush()).await;
        self.remove(pod).await
    }
}
