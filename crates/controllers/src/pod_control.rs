//! Makes and deletes the pods of an owner: with upstream's events about it, and never more in vain than one
//! batch.

use api::core::v1;
use std::sync::Arc;

use api::meta::v1::DeleteOptions;
use client::{Client, Event, EventType, Key, Kind, Recorder, Store, key_of};
use futures::future::join_all;

use crate::context::{name, namespace};
use crate::error::Doing;
use crate::expectations::Expectations;
use crate::observed::Pod;
use crate::{Result, owners};

/// What one controller makes and deletes pods with. What it is about to ask for, the controller notes in
/// `expectations` first; what does not come about is taken back here.
pub(crate) struct PodControl {
    pub(crate) client: Client,
    pub(crate) recorder: Recorder,
    pub(crate) expectations: Expectations,
}

impl PodControl {
    /// Without any expectation.
    pub(crate) fn new(client: Client, recorder: Recorder, pods: &Store<Pod>) -> PodControl {
        PodControl { client, recorder, expectations: Expectations::of(pods) }
    }

    /// Takes note of what an event shows of what was asked for. Answers those who are to look again although the pod does not
    /// name them.
    pub(crate) fn see<K: Kind>(&self, event: &Event<Pod>, owners: &Store<K>) -> Vec<Key> {
        let pod = event.object();
        let Some(owner) = owners::owner_of(&pod.metadata, owners) else {
            // After a break the last that is known of it may be from before its owner took it on.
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

    /// Makes pods in batches that double while they succeed, so that an owner whose pods are refused does not
    /// ask for all of them. `pod` gives the pod of a number below `number`.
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
            let answers = join_all(pods.iter().map(|pod| self.client.create_brief(pod))).await;
            done = end;
            batch *= 2;
            let mut failed = None;
            for answer in answers {
                match answer {
                    Ok(made) => {
                        self.expectations.created(key, &made);
                        let message = format!("Created pod: {}", made.metadata.name.unwrap_or_default());
                        self.recorder.event(owner, EventType::Normal, "SuccessfulCreate", message);
                    }
                    // Every creation will fail until the namespace is gone: nothing to do, nothing to expect.
                    Err(error) if error.is_namespace_terminating() => self.expectations.creation_seen(key),
                    Err(error) => {
                        self.expectations.creation_seen(key);
                        let message = format!("Error creating: {}", error.chain());
                        self.recorder.event(owner, EventType::Warning, "FailedCreate", message);
                        failed = Some(error);
                    }
                }
            }
            if let Some(error) = failed {
                (done..number).for_each(|_| self.expectations.creation_seen(key));
                return Err(error).doing(|| format!("creating a pod of {} {key}", K::KIND));
            }
        }
        Ok(())
    }

    /// Deletes pods, all at once.
    pub(crate) async fn delete<K: Kind>(&self, key: &Key, owner: &K, chosen: &[Arc<Pod>]) -> Result<()> {
        let options = DeleteOptions::default();
        let deletions =
            chosen.iter().map(|pod| self.client.delete::<Pod>(namespace(&**pod), name(&**pod), &options));
        let answers = join_all(deletions).await;
        let mut failed = None;
        for (pod, answer) in chosen.iter().zip(answers) {
            match answer {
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
