//! The binding cycle: after a decision, binds the pod or reports why it failed.

use std::sync::Arc;

use api::core::v1::Pod;
use client::{EventType, Patch};
use ordered::StableSort;
use tokio::time::Instant;
use tree::json;

use super::SchedulerState;
use super::decide::{Attempt, Outcome, Reservation, SchedulingFailure, on_one_node, refused_by};
use crate::framework::{Point, Profile, Rejection, status_of};
use crate::metrics;
use crate::pod::PodInfo;

impl SchedulerState {
    pub(super) async fn finish(self: Arc<SchedulerState>, attempt: Attempt) {
        let Attempt { pod, profile: number, begun, mut counts, outcome } = attempt;
        let Some(profile) = self.profiles.iter().nth(number) else { return };
        let (metrics, recorder) = (&self.metrics, &self.recorders[number]);
        let attempted = |outcome| metrics.attempted(&profile.scheduler_name, outcome, begun.elapsed());
        self.report_member(&pod, &outcome);
        match outcome {
            Outcome::Skipped => {
                let message = format!("skip schedule deleting pod: {}", pod.key());
                recorder.record(pod.reference(), EventType::Warning, "FailedScheduling", message);
            }
            Outcome::Refused(failed) => {
                attempted(outcome_of(&failed));
                self.explain(&pod, recorder, failed, false).await;
            }
            Outcome::Place(mut place) => match self.bind(&pod, profile, &mut place).await {
                Ok(()) => {
                    self.core().queue.remove(pod.uid);
                    attempted(metrics::Outcome::Scheduled);
                    counts.waited += begun.elapsed();
                    metrics.scheduled(&counts);
                    let message = format!("Successfully assigned {} to {}", pod.key(), place.node);
                    recorder.record(pod.reference(), EventType::Normal, "Scheduled", message);
                    let after = |plugin: &dyn crate::framework::Plugin| {
                        plugin.post_bind(&place.state, &pod, &place.node);
                    };
                    profile.at(Point::PostBind).for_each(after);
                }
                Err(rejection) => {
                    let nominated = place.nominated;
                    let failed = self.give_up(&pod, profile, place, &rejection).await;
                    attempted(outcome_of(&failed));
                    self.explain(&pod, recorder, failed, nominated).await;
                }
            },
        }
    }

    async fn bind(
        &self,
        pod: &Arc<PodInfo>,
        profile: &Profile,
        place: &mut Reservation,
    ) -> Result<(), Rejection> {
        let name = &profile.scheduler_name;
        if place.permit.is_some() {
            self.nominate(pod, place).await;
            let begun = Instant::now();
            let allowed = self.wait_for_permit(pod, place).await;
            self.metrics.waited_for_permit(allowed.as_ref().copied(), begun.elapsed());
            allowed?;
        }
        let begun = Instant::now();
        let prepared = self.prepare(pod, profile, place).await;
        self.metrics.point(Point::PreBind, prepared.as_ref().copied(), name, begun.elapsed());
        prepared?;
        let begun = Instant::now();
        let mut bound = self.bind_with(pod, profile, place).await;
        if bound.is_err() && self.is_bound(pod, &place.node).await {
            bound = Ok(());
        }
        self.metrics.point(Point::Bind, bound.as_ref().copied(), name, begun.elapsed());
        bound
    }

    async fn bind_with(
        &self,
        pod: &Arc<PodInfo>,
        profile: &Profile,
        place: &Reservation,
    ) -> Result<(), Rejection> {
        if let Some(bound) = self.handle.extenders.bind(pod, &place.node).await {
            return bound;
        }
        for plugin in profile.at(Point::Bind) {
            if let Some(step) = plugin.bind(&place.state, pod, &place.node) {
                let doing = || format!("Bind plugin {:?}", plugin.name());
                let begun = Instant::now();
                let bound = step.await;
                if place.is_sampled {
                    profile.timer.record(plugin.name(), Point::Bind, status_of(&bound), begun);
                }
                return bound.map_err(|rejection| rejection.during(&doing()));
            }
        }
        Err(Rejection::error("", "no plugin binds the pod"))
    }

    /// Whether the pod was bound although the request failed, since the response may have been lost. The pod
    /// stays assumed until this is known.
    async fn is_bound(&self, pod: &PodInfo, node: &str) -> bool {
        let now = self.handle.read::<Pod>(&pod.key()).await;
        now.is_ok_and(|now| {
            now.metadata.uid == pod.meta.uid
                && now.spec.is_some_and(|spec| spec.node_name.as_deref() == Some(node))
        })
    }

    /// Publishes the node of a pod whose binding takes a while, for autoscalers and for the next leader
    /// (KEP-5278).
    async fn nominate(&self, pod: &PodInfo, place: &mut Reservation) {
        if std::mem::replace(&mut place.nominated, true) {
            return;
        }
        let node: &str = &place.node;
        let patch = Patch::Strategic(
            json!({"metadata": {"uid": pod.meta.uid}, "status": {"nominatedNodeName": node}}),
        );
        if let Err(error) = self.handle.client.patch_status::<Pod>(pod.namespace(), pod.name(), &patch).await
        {
            tracing::debug!("failed to write the pod's nominated node: {error}");
        }
    }

    /// Runs PreBind. This may take long, and ends early if the pod is rejected meanwhile.
    async fn prepare(
        &self,
        pod: &Arc<PodInfo>,
        profile: &Profile,
        place: &mut Reservation,
    ) -> Result<(), Rejection> {
        for plugin in profile.at(Point::PreBind) {
            let Some(step) = plugin.pre_bind(&place.state, pod, &place.node) else { continue };
            let mut lost = self.handle.waiting.add(pod.clone(), ordered::btree_set([plugin.name()]));
            let step = async {
                self.nominate(pod, place).await;
                let begun = Instant::now();
                let done = step.await;
                if place.is_sampled {
                    profile.timer.record(plugin.name(), Point::PreBind, status_of(&done), begun);
                }
                done
            };
            let done = tokio::select! {
                biased;
                done = step => done,
                lost = &mut lost => lost.unwrap_or(Ok(())),
            };
            self.handle.waiting.allow(pod.uid, plugin.name());
            // A rejection that arrived just as the step ended must still take effect.
            lost.close();
            let done = done.and(lost.try_recv().unwrap_or(Ok(())));
            done.map_err(|rejection| rejection.during(&format!("PreBind plugin {:?}", plugin.name())))?;
        }
        Ok(())
    }

    async fn wait_for_permit(&self, pod: &Arc<PodInfo>, place: &mut Reservation) -> Result<(), Rejection> {
        let Some(mut permit) = place.permit.take() else { return Ok(()) };
        let begun = Instant::now();
        place.waits.stable_sort_by_key(|(_, longest)| *longest);
        for (plugin, longest) in &place.waits {
            let result = tokio::time::timeout_at(begun + *longest, &mut permit).await;
            if let Ok(result) = result {
                self.core().queue.binding(pod.uid);
                // The caller that removed the pod from the waiting list has sent the result.
                return result.unwrap_or(Ok(()));
            }
            if self.handle.waiting.is_awaited(pod.uid, plugin) {
                let message = format!("rejected due to timeout after waiting {longest:?} at plugin {plugin}");
                self.handle.waiting.reject(pod.uid, Rejection::unschedulable(plugin, message));
            }
        }
        permit.await.unwrap_or(Ok(()))
    }

    /// Undoes the pod's reservations and requeues it.
    async fn give_up(
        &self,
        pod: &Arc<PodInfo>,
        profile: &Profile,
        mut place: Reservation,
        rejection: &Rejection,
    ) -> SchedulingFailure {
        for plugin in profile.at(Point::Reserve).rev() {
            if let Some(undo) = plugin.unreserve(&mut place.state, pod, &place.node) {
                undo.await;
            }
        }
        let mut core = self.core();
        // Order matters: the space that the pod frees must not trigger its own retry.
        core.queue.failed(pod.uid, refused_by(rejection), self.now());
        self.forget(&mut core, pod);
        self.wake.notify_one();
        on_one_node(rejection)
    }
}

fn outcome_of(failed: &SchedulingFailure) -> metrics::Outcome {
    match failed.reason {
        "Unschedulable" => metrics::Outcome::Unschedulable,
        _ => metrics::Outcome::Error,
    }
}
