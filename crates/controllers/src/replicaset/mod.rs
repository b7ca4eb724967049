//! The ReplicaSet controller, which maintains the desired number of pods. It also serves
//! ReplicationControllers.

mod plan;
mod replica_owner;

use std::sync::Arc;
use std::time::Duration;

use api::core::v1::ReplicationController;
use client::{Event, Key, Store, WorkQueue, key_of};

use crate::cached_pod::Pod;
use crate::context::{Context, write_status};
use crate::metrics::Metric;
use crate::pacing::Pacer;
use crate::pod_control::PodControl;
use crate::replacement_backoff::ReplacementBackoff;
use crate::workloads::ReplicaSet;
use crate::write_tracker::WriteTracker;
use crate::{Error, Result, owners, pods};
use plan::Scale;
use replica_owner::ReplicaOwner;

pub(crate) fn start(context: &Context) {
    start_for::<ReplicaSet>(context, "replicaset", context.config.concurrency.replicaset);
}

/// Starts the controller for ReplicationControllers.
pub(crate) fn start_replication_controller(context: &Context) {
    start_for::<ReplicationController>(context, "replicationmanager", context.config.concurrency.rc);
}

const AGES: Metric = Metric::histogram(
    "replicaset_controller_sorting_deletion_age_ratio",
    "Age of each pod chosen for deletion, relative to the youngest pod.",
    (0.25, 2.0, 6),
);

/// `queue_name` is the queue's name in metrics.
fn start_for<K: ReplicaOwner>(context: &Context, queue_name: &'static str, workers: usize) {
    context.metrics.show(&AGES);
    let sets = context.informers.get::<K>();
    let all_pods = context.informers.get::<Pod>();
    owners::index(sets.store());
    owners::index(all_pods.store());
    let (recorder, queue) = (context.recorder(K::CONTROLLER), WorkQueue::new());
    let controller = Arc::new(Controller {
        context: context.clone(),
        backoff: ReplacementBackoff::new(context, &recorder, &queue),
        control: PodControl::new(context.client.clone(), recorder, all_pods.store()),
        sets: sets.store().clone(),
        pods: all_pods.store().clone(),
        pacer: Pacer::new(&queue),
        statuses: WriteTracker::default(),
        queue,
    });
    let this = controller.clone();
    sets.add_handler(move |event| {
        if let Event::Deleted(set) = event {
            this.control.expectations.forget(&key_of(&**set));
        }
        this.pacer.add_changed(event);
    });
    let this = controller.clone();
    all_pods.add_handler(move |event| this.pod_changed(event));
    let queue = controller.queue.clone();
    context.work(queue_name, &queue, workers, move |key| {
        let controller = controller.clone();
        async move {
            let done = controller.sync(key.clone()).await;
            controller.control.expectations.remind(key, &controller.queue);
            done
        }
    });
}

struct Controller<K> {
    context: Context,
    backoff: ReplacementBackoff,
    control: PodControl,
    sets: Store<K>,
    pods: Store<Pod>,
    queue: WorkQueue<Key>,
    pacer: Pacer<Key>,
    /// A sync of an older state would write the status again, after a conflict and a read.
    statuses: WriteTracker,
}

impl<K: ReplicaOwner> Controller<K> {
    fn pod_changed(&self, event: &Event<Pod>) {
        self.backoff.see(event, &self.sets, "");
        self.control.see(event, &self.sets).into_iter().for_each(|key| self.queue.add(key));
        // Otherwise a set of thousands of pods would be synced again for every binding.
        if pods::leaves_counts_unchanged(event) {
            return;
        }
        for set in owners::affected(event, &self.sets) {
            let key = key_of(&*set);
            let min_ready = u64::try_from(set.min_ready()).unwrap_or_default();
            if min_ready > 0 && pods::became_ready(event) {
                self.pacer.add_after(key.clone(), Duration::from_secs(min_ready));
            }
            self.pacer.add(key);
        }
    }

    async fn sync(&self, key: Key) -> Result<()> {
        let Some(owner) = self.statuses.current(&self.sets, &key)? else {
            self.control.expectations.forget(&key);
            return Ok(());
        };
        let set = owner.as_set();
        let satisfied = self.control.expectations.satisfied(&key);
        let selector = owner.selector();
        let mut candidates = owners::candidates(&*owner, &selector, &self.pods);
        self.pacer.pause(&key, candidates.len());
        let terminating = candidates
            .iter()
            .filter(|pod| owners::controller_of(&pod.metadata).is_some())
            .filter(|pod| pods::is_terminating(pod) && selector.matches_map(pod.metadata.labels.as_deref()))
            .count();
        candidates.retain(|pod| pods::is_active(pod));
        let active = owners::claim_all(&self.control.client, &*owner, &selector, candidates).await?;
        let mut failure = None;
        if satisfied && set.metadata.deletion_timestamp.is_none() {
            let now = self.context.clock.now();
            failure = match plan::scale(&set, &active, || self.related(&owner), now) {
                Scale::Right => None,
                Scale::Create(number) => {
                    let number = self.backoff.admit(&*owner, "", number);
                    let pod = plan::pod(&set, owners::controller_ref(&*owner))?;
                    self.control.expectations.expect_creations(&key, number);
                    self.control.create(&key, &*owner, number, |_| pod.clone()).await.err()
                }
                Scale::Delete(chosen) => {
                    for ratio in plan::age_ratios(&active, &chosen, now) {
                        self.context.metrics.observe(&AGES, &[], ratio);
                    }
                    self.control.expectations.expect(&key, 0, &chosen);
                    self.control.delete(&key, &*owner, &chosen).await.err()
                }
            };
        }
        let now = self.context.clock.now();
        let text = failure.as_ref().map(Error::cause);
        let status = K::of_its(plan::status(&set, &active, terminating, text.as_deref(), now));
        if set.status.as_ref() != Some(&status) {
            let own = K::own_status(status.clone());
            let written = write_status(&self.control.client, &*owner, owner.spec(), &own).await?;
            written.iter().for_each(|written| self.statuses.note(written));
        }
        if let Some(failure) = failure {
            return Err(failure);
        }
        let min_ready = plan::min_ready(&set);
        if min_ready > 0 && status.ready_replicas != status.available_replicas {
            let next = active.iter().filter_map(|pod| pods::available_in(pod, min_ready, now)).min();
            let all = Duration::from_secs(u64::try_from(min_ready).unwrap_or_default());
            self.pacer.add_after(key, next.unwrap_or(all));
        }
        Ok(())
    }

    /// The pods of all sets with the same owner, used to rank pods for deletion.
    fn related(&self, set: &K) -> Vec<Arc<Pod>> {
        let Some(siblings) = owners::siblings(set, &self.sets) else { return owners::owned(set, &self.pods) };
        siblings.iter().flat_map(|other| owners::owned(&**other, &self.pods)).collect()
    }
}
