//! One sync of a Job: creates and deletes pods, then writes the status.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::batch::v1::{JobCondition, JobStatus};
use api::core::v1::PodSchedulingGroup;
use api::meta::v1::DeleteOptions;
use client::{EventType, Key, key_of};
use futures::future::join_all;

use super::count::{self, PodChanges};
use super::metrics::SyncLabels;
use super::orphans::without_finalizer;
use super::plan::{self, Change, NewPod, SyncInput};
use super::{Controller, facts};
use crate::cached_pod::Pod;
use crate::context::{name, namespace, uid};
use crate::error::ErrorContext;
use crate::owners::Owner;
use crate::slow_start::slow_start;
use crate::workloads::Job;
use crate::{Error, Result, owners, pods};

impl Controller {
    /// Sets `looked` to the sync's metric labels if there was a Job to reconcile.
    pub(super) async fn sync(&self, key: Key, looked: &mut Option<SyncLabels>) -> Result<()> {
        let Some(job) = self.written.current(&self.jobs, &key)? else {
            self.forget(&key);
            return Ok(());
        };
        let Some(spec) = &job.spec else { return Ok(()) };
        if facts::managed_elsewhere(&job).is_some() {
            return Ok(());
        }
        if facts::finished(&job).is_some() {
            self.forget(&key);
            return Ok(());
        }
        if !matches!(spec.completion_mode.as_deref(), None | Some("NonIndexed" | "Indexed")) {
            let message = "Skipped Job sync because completion mode is unknown";
            self.recorder.event(&*job, EventType::Warning, "UnknownCompletionMode", message);
            return Ok(());
        }
        let looked = looked.insert(SyncLabels::at(spec));
        // Read both before listing the pods, so that a pod observed in between is not created or counted
        // twice.
        let settled = self.expectations.satisfied(&key);
        let note = self.notes.of(&key);
        let selector = job.selector();
        let candidates = owners::candidates(&*job, &selector, &self.pods);
        let finalizer = Some(facts::FINALIZER);
        let matches = |pod: &Pod| selector.matches_map(pod.metadata.labels.as_deref());
        let pods = owners::claim_matching(&self.client, &*job, matches, candidates, finalizer).await?;
        let group = match &self.pod_groups {
            Some(groups) => Box::pin(groups.ensure(&job, spec, !pods.is_empty())).await?,
            None => None,
        };
        let status = job.status.clone().unwrap_or_default();
        let seen = SyncInput {
            job: &job,
            spec,
            status: &status,
            pods: &pods,
            released: &note.released,
            settled,
            failures: note.failures,
        };
        let now = self.context.clock.now();
        let plan = plan::plan(&seen, now);
        looked.decided(&plan.change);
        if let Some(again) = plan.again {
            self.queue.add_after(key.clone(), again);
        }
        let (done, failure) = self.change(&key, &job, &plan.change, group).await;
        let mut count = count::count(&seen, &plan, done, now);
        if let Some((reason, message)) = count.event {
            self.recorder.event(&*job, EventType::Normal, reason, message);
        }
        let mut written = (*job).clone();
        if self.write(&mut written, &count.status).await? {
            self.notes.failed(&key, plan.failures);
        }
        let (released, unreleased) = self.release(&key, &count.release).await;
        let counted = count.release.iter().filter(|pod| released.contains(uid(&***pod)));
        counted.for_each(|pod| self.count_failure(spec, pod));
        count.settle(&released);
        let end = match unreleased {
            None => count.finish(self.context.clock.now()),
            Some(_) => None,
        };
        self.write(&mut written, &count.status).await?;
        if let Some(end) = end {
            self.report(&written, &end);
        }
        unreleased.or(failure).map_or(Ok(()), Err)
    }

    /// Writes the status if it has changed, and updates `job` to the stored object.
    async fn write(&self, job: &mut Job, status: &JobStatus) -> Result<bool> {
        if job.status.as_ref() == Some(status) {
            return Ok(false);
        }
        let before = job.status.replace(status.clone());
        let doing = || format!("writing the status of Job {}", key_of(job));
        let stored = self.client.update_status(job).await.doing(doing)?;
        self.written.note(&stored);
        if let Some(spec) = &stored.spec {
            self.count_ended(spec, before.as_ref(), status);
        }
        *job = stored;
        Ok(true)
    }

    /// New pods join the PodGroup named `group`.
    async fn change(
        &self,
        key: &Key,
        job: &Job,
        change: &Change,
        group: Option<String>,
    ) -> (PodChanges, Option<Error>) {
        match change {
            Change::Unjudged | Change::Right => (PodChanges::default(), None),
            Change::Create(pods) => self.create(key, job, pods.clone(), group).await,
            Change::Stop(pods) => self.delete(key, job, pods, false).await,
            Change::Delete(pods) => {
                self.expectations.expect(key, 0, pods);
                self.delete(key, job, pods, true).await
            }
        }
    }

    async fn create(
        &self,
        key: &Key,
        job: &Job,
        pods: Vec<NewPod>,
        group: Option<String>,
    ) -> (PodChanges, Option<Error>) {
        let mut template = match job.spec.as_ref().map(|spec| spec.template.typed()).transpose() {
            Ok(template) => template.unwrap_or_default(),
            Err(error) => return (PodChanges::default(), Some(error)),
        };
        if group.is_some() {
            template.spec.get_or_insert_default().scheduling_group =
                Some(PodSchedulingGroup { pod_group_name: group });
        }
        let (template, requested) = (&template, pods.len());
        self.expectations.expect_creations(key, requested);
        let create = |NewPod { index, replaced }| async move {
            self.client
                .create_brief(&super::pod::pod(job, template.clone(), index, replaced.as_deref()))
                .await
        };
        let results = slow_start(pods, create).await;
        (results.len()..requested).for_each(|_| self.expectations.creation_seen(key));
        let (mut done, mut failure, mut failed) = (PodChanges::default(), None, 0);
        for result in results {
            match result {
                Ok(made) => {
                    self.expectations.created(key, &made);
                    done.created += 1;
                    let message = format!("Created pod: {}", made.metadata.name.unwrap_or_default());
                    self.recorder.event(job, EventType::Normal, "SuccessfulCreate", message);
                }
                // Every creation fails until the namespace is gone, so drop the expectation.
                Err(error) if error.is_namespace_terminating() => self.expectations.creation_seen(key),
                Err(source) => {
                    self.expectations.creation_seen(key);
                    let message = format!("Error creating: {}", source.chain());
                    self.recorder.event(job, EventType::Warning, "FailedCreate", message);
                    failure = Some(Error::Client { doing: format!("creating a pod of Job {key}"), source });
                    failed += 1;
                }
            }
        }
        self.count_created(job, usize::try_from(done.created).unwrap_or_default(), failed);
        (done, failure)
    }

    /// Deletes pods. `uncounted` pods lose their finalizer first, so that they are never counted.
    async fn delete(
        &self,
        key: &Key,
        job: &Job,
        chosen: &[Arc<Pod>],
        uncounted: bool,
    ) -> (PodChanges, Option<Error>) {
        let results = join_all(chosen.iter().map(|pod| self.delete_one(pod, uncounted))).await;
        let (mut done, mut failure) = (PodChanges::default(), None);
        for (pod, result) in chosen.iter().zip(results) {
            if result.is_err() {
                self.expectations.deletion_seen(key, &key_of(&**pod));
            }
            match result {
                Err(source) if !source.is_not_found() => {
                    let message = format!("Error deleting: {}", source.chain());
                    self.recorder.event(job, EventType::Warning, "FailedDelete", message);
                    failure = Some(Error::Client { doing: format!("deleting a pod of Job {key}"), source });
                    continue;
                }
                Err(_) => {}
                Ok(()) => {
                    let message = format!("Deleted pod: {}", name(&**pod));
                    self.recorder.event(job, EventType::Normal, "SuccessfulDelete", message);
                }
            }
            done.deleted += 1;
            done.ready += i32::from(pods::is_ready(pod));
        }
        (done, failure)
    }

    async fn delete_one(&self, pod: &Pod, uncounted: bool) -> client::Result<()> {
        if uncounted && facts::is_tracked(pod) {
            self.client.patch::<Pod>(namespace(pod), name(pod), &without_finalizer()).await?;
        }
        self.client.delete::<Pod>(namespace(pod), name(pod), &DeleteOptions::default()).await
    }

    /// Removes the finalizer from counted pods. Returns the UIDs of those that no longer have it.
    async fn release(&self, key: &Key, pods: &[Arc<Pod>]) -> (BTreeSet<String>, Option<Error>) {
        self.notes.releasing(key, pods.iter().map(|pod| uid(&**pod).to_owned()));
        let patch = without_finalizer();
        let results =
            pods.iter().map(|pod| self.client.patch::<Pod>(namespace(&**pod), name(&**pod), &patch));
        let results = join_all(results).await;
        let (mut released, mut failure) = (BTreeSet::new(), None);
        for (pod, result) in pods.iter().zip(results) {
            let gone = result.as_ref().is_err_and(|error| error.is_not_found());
            match result {
                // Keep the record of a deleted pod. The store may still show it with its finalizer, and it
                // would be counted again.
                Err(source) if !gone => {
                    self.notes.release_seen(key, uid(&**pod));
                    let doing = format!("removing the finalizer from a pod of Job {key}");
                    failure = failure.or(Some(Error::Client { doing, source }));
                }
                _ => {
                    released.insert(uid(&**pod).to_owned());
                }
            }
        }
        (released, failure)
    }

    fn report(&self, job: &Job, end: &JobCondition) {
        self.count_finished(job, end);
        if end.type_ != "Complete" {
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            let (reason, message) = (text(&end.reason), text(&end.message));
            return self.recorder.event(job, EventType::Warning, &reason, message);
        }
        let completions = job.spec.as_ref().and_then(|spec| spec.completions);
        let succeeded = job.status.as_ref().and_then(|status| status.succeeded).unwrap_or_default();
        if completions.is_some_and(|completions| succeeded > completions) {
            let message = "Too many succeeded pods running after completion count reached";
            self.recorder.event(job, EventType::Warning, "TooManySucceededPods", message);
        }
        self.recorder.event(job, EventType::Normal, "Completed", "Job completed");
    }
}
