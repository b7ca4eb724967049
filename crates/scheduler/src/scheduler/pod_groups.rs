//! Follows PodGroups and their members, and writes the groups' condition.

use std::sync::Arc;

use client::{Event, Informer, Key, Patch, SharedInformers, WorkQueue, key_of};
use tasks::Tasks;
use tree::json;

use super::decide::Outcome;
use super::{Core, SchedulerState};
use crate::framework::is_retryable;
use crate::plugins::budgets::Budgets;
use crate::pod::PodInfo;
use crate::pod_groups::{GroupCondition, GroupSpec, PodGroup};

const CONDITION: &str = "PodGroupInitiallyScheduled";

/// What the scheduler needs only with the feature gate GenericWorkload.
pub(super) struct GroupSupport {
    informer: Informer<PodGroup>,
    pub budgets: Budgets,
    /// The groups whose condition must be written. One task writes them, so the writes keep their order.
    unwritten: WorkQueue<Key>,
}

impl GroupSupport {
    /// Unless `is_served`, scheduling does not wait for the list of PodGroups. Only their pods do.
    pub fn new(informers: &SharedInformers, is_served: bool) -> GroupSupport {
        GroupSupport {
            informer: if is_served { informers.get() } else { informers.scoped().get() },
            budgets: Budgets::new(informers.get()),
            unwritten: WorkQueue::new(),
        }
    }
}

impl SchedulerState {
    pub(super) fn follow_pod_groups(self: &Arc<SchedulerState>, tasks: &Tasks) {
        let Some(groups) = &self.groups else { return };
        let shared = self.clone();
        groups.informer.add_handler(move |event| {
            let key = key_of(&**event.object());
            let spec = (!matches!(event, Event::Deleted(_))).then(|| GroupSpec::of(event.object()));
            let core = &mut shared.core();
            if core.cluster.pod_groups.set_spec(&key, spec) {
                shared.retry_group(core, &key);
            }
        });
        let (shared, shutdown) = (self.clone(), tasks.shutdown().clone());
        let write = async move { shutdown.run_until_cancelled(shared.write_conditions()).await };
        tasks.job("pod group conditions", write);
    }

    /// Updates the pod's group, after the cluster and the queue have handled the event.
    pub(super) fn member_event(&self, core: &mut Core, event: &Event<PodInfo>) {
        let pod = event.object();
        let Some(key) = core.cluster.pod_groups.key_of(pod) else { return };
        let is_unbound = !matches!(event, Event::Deleted(_))
            && pod.node_name.is_empty()
            && !pod.is_terminating()
            && pod.template.gates.is_empty()
            && self.profiles.find(pod).is_some();
        if core.cluster.pod_groups.set_unbound(&key, pod, is_unbound) || matches!(event, Event::Added(_)) {
            self.retry_group(core, &key);
        }
    }

    fn retry_group(&self, core: &mut Core, key: &Key) {
        let Some(group) = core.cluster.pod_groups.get_mut(key) else { return };
        group.take_waiting().into_iter().for_each(|uid| core.queue.activate(uid, self.now()));
        self.wake.notify_one();
    }

    /// Derives the group's condition from the outcome for one member.
    pub(super) fn report_member(&self, pod: &PodInfo, outcome: &Outcome) {
        if self.groups.is_none() || pod.template.pod_group.is_none() {
            return;
        }
        let core = &mut self.core();
        let Some(key) = core.cluster.pod_groups.key_of(pod) else { return };
        let condition = match outcome {
            Outcome::Skipped => return,
            Outcome::Place(_) => GroupCondition::Scheduled,
            Outcome::Refused(failed) => {
                let is_gang = core.cluster.pod_groups.get(&key).is_some_and(|group| group.missing() > 0);
                let message = match failed.reason {
                    // The gang's attempt has reported more.
                    "Unschedulable" if is_gang => return,
                    "Unschedulable" => super::gang::UNSCHEDULABLE.to_owned(),
                    _ => failed.message.clone(),
                };
                GroupCondition::NotScheduled { reason: failed.reason, message }
            }
        };
        self.report_group(core, &key, condition);
    }

    /// Queues a write of the condition, if it changes. A group that was scheduled once stays so.
    pub(super) fn report_group(&self, core: &mut Core, key: &Key, condition: GroupCondition) {
        let (Some(groups), Some(group)) = (&self.groups, core.cluster.pod_groups.get_mut(key)) else {
            return;
        };
        let is_settled = |known: &GroupCondition| *known == GroupCondition::Scheduled || *known == condition;
        if group.spec.is_some() && !group.condition.as_ref().is_some_and(is_settled) {
            group.condition = Some(condition);
            groups.unwritten.add(key.clone());
        }
    }

    async fn write_conditions(&self) {
        let Some(groups) = &self.groups else { return };
        while let Some(key) = groups.unwritten.get().await {
            match self.write_condition(groups, &key).await {
                Err(error) if !error.is_not_found() => {
                    tracing::warn!(group = %key, "failed to write the PodGroup's condition: {error}");
                    if is_retryable(&error) {
                        groups.unwritten.add_rate_limited(key.clone());
                    }
                }
                _ => groups.unwritten.forget(&key),
            }
            groups.unwritten.done(&key);
        }
    }

    async fn write_condition(&self, groups: &GroupSupport, key: &Key) -> client::Result<()> {
        let Some(group) = groups.informer.store().get_key(key) else { return Ok(()) };
        let condition = self.core().cluster.pod_groups.get(key).and_then(|group| group.condition.clone());
        let (status, reason, message) = match condition {
            None => return Ok(()),
            Some(GroupCondition::Scheduled) => ("True", "Scheduled", String::new()),
            Some(GroupCondition::NotScheduled { reason, message }) => ("False", reason, message),
        };
        let conditions =
            group.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
        let since = match conditions.iter().find(|condition| condition.type_ == CONDITION) {
            Some(stored) if stored.status == "True" => return Ok(()),
            Some(stored) if stored.status == status => stored.last_transition_time.0,
            _ => self.handle.clock.now(),
        };
        let patch = json!({"metadata": {"uid": group.metadata.uid}, "status": {"conditions": [{
            "type": CONDITION, "status": status, "reason": reason, "message": message,
            "observedGeneration": group.metadata.generation,
            "lastTransitionTime": since.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        }]}});
        let patch = Patch::Strategic(patch);
        self.handle.client.patch_status::<PodGroup>(&key.namespace, &key.name, &patch).await.map(drop)
    }
}
