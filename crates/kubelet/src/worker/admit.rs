//! The worker's admission checks. The node admits or rejects a pod at its first sync (`pod::admission`), and
//! checks for each new sandbox that it can provide the requested isolation (`pod::refusal`).

use std::sync::Arc;
use std::time::Duration;

use api::core::v1::Pod;

use super::assign::TERMINATION_POLL;
use super::{RETRY, Step, Worker};
use crate::images::describe;
use crate::pod::admission::{self, AdmissionState, Decision};
use crate::pod::refusal::{self, Outcome, Refusal};
use crate::pod::runtime_state::PodRuntimeState;
use crate::pod::status::Verdict;
use crate::pod::{security, spec};

/// How long to wait for the workers of older pods to finish their admission.
const ADMISSION_RETRY: Duration = Duration::from_millis(100);

impl Worker {
    /// Runs admission. No status is written and nothing is started before it has passed, because a start time
    /// marks a pod as admitted.
    pub(super) async fn admit(&mut self, pod: &Arc<Pod>, observed: &PodRuntimeState) -> Result<(), Step> {
        if self.admitted {
            return Ok(());
        }
        let context = self.context.clone();
        let standing = admission::state(pod, !observed.sandboxes.is_empty());
        if standing != AdmissionState::Exempt {
            self.admit_during_shutdown(pod, standing == AdmissionState::New)?;
        }
        match standing {
            AdmissionState::Exempt => {}
            AdmissionState::Admitted => {
                context.allocations.restore(pod);
                if observed.ready_sandbox().is_some()
                    && let Ok(Some(Refusal { message, .. })) = self.refusal(pod).await
                {
                    let message = format!(
                        "The pod keeps running in its current sandbox, but will not get a new one: {message}"
                    );
                    context.events.pod(pod, true, "UnsupportedSpec", &message);
                }
            }
            AdmissionState::New if !self.victims.is_empty() => {}
            AdmissionState::New => {
                let decision = self.judge(pod).await.map_err(|error| {
                    tracing::warn!("{error}");
                    Step::Wait(RETRY)
                })?;
                match decision {
                    Decision::Admit => {}
                    Decision::Preempt(victims) => self.victims = victims,
                    Decision::Later => return Err(Step::Wait(ADMISSION_RETRY)),
                    Decision::Reject(verdict) => {
                        self.reject(pod, &verdict.reason, &verdict.message);
                        return Err(Step::Again);
                    }
                }
            }
        }
        self.victims.retain(|uid| {
            context.allocations.contains(uid) && crate::eviction::preempt(&context, &self.pods, uid)
        });
        if !self.victims.is_empty() {
            return Err(Step::Wait(TERMINATION_POLL));
        }
        if standing != AdmissionState::Exempt {
            self.assign(pod, observed, standing == AdmissionState::New).await?;
        }
        self.admitted = true;
        Ok(())
    }

    /// The Node is read from the API server only before a rejection or preemption, or while the cache has
    /// none.
    async fn judge(&self, pod: &Arc<Pod>) -> Result<Decision, String> {
        let context = &self.context;
        if let Some(node) = crate::node::cached_for_admission(context, pod)
            && let Some(decision) =
                context.allocations.admit_by_cached(pod, &node, context.eviction.pressure())
        {
            return Ok(decision);
        }
        let mut node = crate::node::for_admission(context, pod).await?;
        // The Node may be missing, or from before a restart.
        node.allocatable.extend(context.huge_pages.capacity());
        Ok(context.allocations.admit(pod, &node, context.eviction.pressure()))
    }

    /// Whether the pod is refused a new sandbox.
    pub(super) async fn refuses(&mut self, pod: &Pod) -> Result<bool, String> {
        let refusal = self.refusal(pod).await.inspect_err(|error| {
            let message = format!("Failed to create pod sandbox: {error}");
            self.context.events.pod(pod, true, "FailedCreatePodSandBox", &message);
        })?;
        let Some(Refusal { reason, outcome, message }) = refusal else { return Ok(false) };
        match outcome {
            Outcome::Waits => {
                self.context.events.pod(
                    pod,
                    true,
                    reason,
                    &format!("Failed to create pod sandbox: {message}"),
                );
            }
            Outcome::Fails => self.reject(pod, reason, &message),
        }
        Ok(true)
    }

    async fn refusal(&self, pod: &Pod) -> Result<Option<Refusal>, String> {
        let context = &self.context;
        let strict_groups = security::has_strict_groups(pod)
            && context.runtime.has_strict_groups().await.map_err(|e| describe(&e))?;
        let node = refusal::Node {
            strict_groups,
            user_namespaces: spec::has_user_namespace(pod) && self.handler_has_user_namespaces(pod).await?,
            is_docker: context.runtime.kind() == cri::RuntimeKind::Docker,
            unsafe_sysctls: &context.config.allowed_unsafe_sysctls,
        };
        Ok(refusal::of(pod, &node))
    }

    pub(super) fn reject(&mut self, pod: &Pod, reason: &str, message: &str) {
        self.context.events.pod(pod, true, reason, message);
        self.verdict =
            Some(Verdict { reason: reason.into(), message: format!("Pod was rejected: {message}") });
    }
}
