//! Creates and deletes an owner's pods, and records upstream's events for that (upstream's `PodControl`). At
//! most one batch of creations fails per sync.

use api::core::v1;
use std::sync::Arc;

use api::meta::v1::DeleteOptions;
use client::{Client, Event, EventType, Key, Kind, Recorder, Store, key_of};
use futures::future::join_all;

use crate::cached_pod::Pod;
use crate::context::{name, namespace};
use crate::error::ErrorContext;
use crate::expectations::Expectations;
use crate::{Result, owners};

/// The most requests that one sync has in flight.
const MAX_BATCH: usize = 256;

/// Creates and deletes pods for one controller. The controller first records its requests in `expectations`,
/// and those that fail are removed from there by this type.
pub(crate) struct PodControl {
    pub(crate) client: Client,
    pub(crate) recorder: Recorder,
    pub(crate) expectations: Expectations,
}

impl PodControl {
    /// Starts with no expectations.
    pub(crate) fn new(client: Client, recorder: Recorder, pods: &Store<Pod>) -> PodControl {
        PodControl { client, recorder, expectations: Expectations::of(pods) }
    }

    /// Updates the expectations from a pod event. Returns the owners to requeue that the pod does not name.
    pub(crate) fn see<K: Kind>(&self, event: &Event<Pod>, owners: &Store<K>) -> Vec<Key> {
        let pod = event.object();
        let Some(owner) = owners::owner_of(&pod.metadata, owners) else {
            // After a disconnect, the pod's last known state may predate its adoption.
            let deleted = matches!(event, Event::Deleted(_));
            return if deleted { self.expectations.gone(&key_of(&**pod)) } else { Vec::new() };
        };
        let leaves = matches!(event, Event::Deleted(_)) || pod.metadata.deletion_timestamp.is_some();
        if leaves {
            self.expectations.deletion_seen(&key_of(&*owner), &key_of(&**pod));
        } else if matches!(event, Event::Added(_)) {
            self.expectations.creation_seen(&key_of(&*owner));
        }
        Vec::new()
    }

    /// Creates pods in batches that double while they succeed, so that an owner whose pods are rejected does
    /// not send all the requests. `pod` builds the pod for each index below `number`.
    pub(crate) async fn create<K: Kind>(
        &self,
        key: &Key,
        owner: &K,
        number: usize,
        pod: impl Fn(usize) -> v1::Pod,
    ) -> Result<()> {
        let (mut done, mut batch) = (0, 1);
        while done < number {
            let end = number.min(done + batch);
            let pods: Vec<v1::Pod> = (done..end).map(&pod).collect();
            let results = join_all(pods.iter().map(|pod| self.client.create_brief(pod))).await;
            done = end;
            batch = MAX_BATCH.min(2 * batch);
            let (mut failed, mut is_terminating) = (None, false);
            for result in results {
                match result {
                    Ok(made) => {
                        self.expectations.created(key, &made);
                        let message = format!("Created pod: {}", made.metadata.name.unwrap_or_default());
                        self.recorder.event(owner, EventType::Normal, "SuccessfulCreate", message);
                    }
                    // Every creation fails until the namespace is gone, so drop the expectation.
                    Err(error) if error.is_namespace_terminating() => {
                        self.expectations.creation_seen(key);
                        is_terminating = true;
                    }
                    Err(error) => {
                        self.expectations.creation_seen(key);
                        let message = format!("Error creating: {}", error.chain());
                        self.recorder.event(owner, EventType::Warning, "FailedCreate", message);
                        failed = Some(error);
                    }
                }
            }
            if failed.is_some() || is_terminating {
                (done..number).for_each(|_| self.expectations.creation_seen(key));
                return failed.map_or(Ok(()), Err).doing(|| format!("creating a pod of {} {key}", K::KIND));
            }
        }
        Ok(())
    }

    /// Deletes pods concurrently.
    pub(crate) async fn delete<K: Kind>(&self, key: &Key, owner: &K, chosen: &[Arc<Pod>]) -> Result<()> {
        let options = DeleteOptions::default();
        let mut results = Vec::new();
        for batch in chosen.chunks(MAX_BATCH) {
            let deletions =
                batch.iter().map(|pod| self.client.delete::<Pod>(namespace(&**pod), name(&**pod), &options));
            results.extend(join_all(deletions).await);
        }
        let mut failed = None;
        for (pod, result) in chosen.iter().zip(results) {
            match result {
                Ok(()) => {
                    let message = format!("Deleted pod: {}", name(&**pod));
                    self.recorder.event(owner, EventType::Normal, "SuccessfulDelete", message);
                }
                Err(error) => {
                    self.expectations.deletion_seen(key, &key_of(&**pod));
                    if !error.is_not_found() {
                        let message = format!("Error deleting: {}", error.chain());
                        self.recorder.event(owner, EventType::Warning, "FailedDelete", message);
                        failed = failed.or(Some(error));
                    }
                }
            }
        }
        match failed {
            Some(error) => Err(error).doing(|| format!("deleting a pod of {} {key}", K::KIND)),
            None => Ok(()),
        }
    }
}
