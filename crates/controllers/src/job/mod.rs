//! The Job controller. It runs a Job's pods until enough have succeeded or too many have failed.
//!
//! [`plan`] decides which pods to create and delete, [`count`] counts every pod in the status exactly once,
//! and [`sync`] carries out both. [`orphans`] removes the finalizer from pods that outlive their Job.

mod backoff;
mod count;
mod facts;
mod indexes;
mod metrics;
mod orphans;
mod plan;
mod pod;
mod pod_failure_policy;
mod pod_group;
mod state;
mod success_policy;
mod surplus;
mod sync;

use std::sync::Arc;
use std::time::Duration;

use client::{Client, Event, Key, Recorder, Store, WorkQueue, key_of};
use tokio::time::Instant;

use crate::cached_pod::Pod;
use crate::context::{Context, namespace, uid};
use crate::expectations::Expectations;
use crate::owners;
use crate::workloads::Job;
use crate::write_tracker::WriteTracker;

pub(crate) use facts::finished;

/// Pod events and status updates of a Job are batched for this long.
const BATCH: Duration = Duration::from_secs(1);
/// The initial and the maximum retry delay after a failed sync.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

pub(crate) fn start(context: &Context) {
    let jobs = context.informers.get::<Job>();
    let pods = context.informers.get::<Pod>();
    owners::index(pods.store());
    let recorder = context.recorder("job-controller");
    let has_groups = context.config.gates.enabled("WorkloadWithJob") && context.config.has_pod_groups();
    let controller = Arc::new(Controller {
        pod_groups: has_groups.then(|| pod_group::PodGroups::new(context, &recorder)),
        context: context.clone(),
        client: context.client.clone(),
        recorder,
        jobs: jobs.store().clone(),
        pods: pods.store().clone(),
        queue: WorkQueue::with_delays(RETRY.0, RETRY.1),
        orphans: WorkQueue::with_delays(RETRY.0, RETRY.1),
        expectations: Expectations::of(pods.store()),
        written: WriteTracker::default(),
        notes: state::JobStates::default(),
    });
    let this = controller.clone();
    jobs.add_handler(move |event| this.job_changed(event));
    let this = controller.clone();
    pods.add_handler(move |event| this.pod_changed(event));
    let workers = context.config.concurrency.job;
    let this = controller.clone();
    context.work("job", &controller.queue, workers, move |key| {
        let this = this.clone();
        async move {
            let (begun, mut looked) = (Instant::now(), None);
            let done = this.sync(key.clone(), &mut looked).await;
            this.expectations.remind(key, &this.queue);
            this.count_sync(begun, looked, &done);
            done
        }
    });
    let this = controller.clone();
    context.work("job_orphan_pod", &controller.orphans, workers, move |key| {
        let this = this.clone();
        async move { this.release_orphan(key).await }
    });
}

struct Controller {
    context: Context,
    client: Client,
    recorder: Recorder,
    jobs: Store<Job>,
    pods: Store<Pod>,
    queue: WorkQueue<Key>,
    /// Pods that may have no Job left to remove their finalizer.
    orphans: WorkQueue<Key>,
    expectations: Expectations,
    written: WriteTracker,
    notes: state::JobStates,
    pod_groups: Option<pod_group::PodGroups>,
}

impl Controller {
    /// The Job that a pod's controller reference names, if the UID still matches.
    fn owner(&self, pod: &Pod) -> Option<Arc<Job>> {
        let owner = owners::controller_of(&pod.metadata).filter(|owner| owner.kind == "Job")?;
        self.jobs.get(namespace(pod), &owner.name).filter(|job| uid(&**job) == owner.uid)
    }

    fn forget(&self, key: &Key) {
        self.expectations.forget(key);
        self.written.gone(key);
        self.notes.forget(key);
    }

    fn job_changed(&self, event: &Event<Job>) {
        self.count_seen(event);
        let job = event.object();
        let key = key_of(&**job);
        match event {
            Event::Added(_) => self.queue.add(key),
            // Its remaining pods should have no finalizer by now, but make sure.
            Event::Updated { new, .. } if finished(new).is_some() => {
                self.forget(&key);
                self.release_all(new);
            }
            Event::Updated { old, new } if old.metadata.generation == new.metadata.generation => {
                self.queue.add_after(key, BATCH);
            }
            Event::Updated { .. } => self.queue.add(key),
            Event::Deleted(job) => {
                self.forget(&key);
                self.release_all(job);
            }
        }
    }

    fn pod_changed(&self, event: &Event<Pod>) {
        self.count_pod(event);
        match event {
            Event::Added(pod) if pod.metadata.deletion_timestamp.is_some() => self.pod_deleted(pod, false),
            Event::Added(pod) => {
                if owners::controller_of(&pod.metadata).is_none() {
                    return self.orphan(pod, true);
                }
                if let Some(job) = self.owner(pod) {
                    let key = key_of(&*job);
                    self.expectations.creation_seen(&key);
                    self.queue.add_after(key, BATCH);
                }
            }
            Event::Deleted(pod) => self.pod_deleted(pod, true),
            Event::Updated { old, new } if old.metadata.resource_version == new.metadata.resource_version => {
            }
            Event::Updated { new, .. } if new.metadata.deletion_timestamp.is_some() => {
                self.pod_deleted(new, false);
            }
            Event::Updated { old, new } => {
                let moved = owners::controller_of(&old.metadata) != owners::controller_of(&new.metadata);
                let before = self.owner(old).filter(|_| moved);
                for job in before.into_iter().chain(self.owner(new)) {
                    let key = key_of(&*job);
                    if !facts::is_tracked(new) {
                        self.notes.release_seen(&key, uid(&**new));
                    }
                    self.queue.add_after(key, BATCH);
                }
                if owners::controller_of(&new.metadata).is_none() {
                    self.orphan(new, moved || old.metadata.labels != new.metadata.labels);
                }
            }
        }
    }

    /// Handles a pod that is being deleted or is `gone`.
    fn pod_deleted(&self, pod: &Pod, gone: bool) {
        let tracked = facts::is_tracked(pod);
        match self.owner(pod).filter(|job| finished(job).is_none()) {
            Some(job) => {
                let key = key_of(&*job);
                self.expectations.deletion_seen(&key, &key_of(pod));
                if gone || !tracked {
                    self.notes.release_seen(&key, uid(pod));
                }
                self.queue.add_after(key, BATCH);
            }
            None => {
                if gone {
                    self.expectations.gone(&key_of(pod));
                }
                if tracked {
                    self.orphans.add(key_of(pod));
                }
            }
        }
    }

    /// Handles a pod without a controller. A matching Job may adopt it, and until then it is not counted.
    fn orphan(&self, pod: &Pod, adoptable: bool) {
        if facts::is_tracked(pod) {
            self.orphans.add(key_of(pod));
        }
        if adoptable {
            for job in owners::adopters(pod, &self.jobs) {
                self.queue.add_after(key_of(&*job), BATCH);
            }
        }
    }
}
