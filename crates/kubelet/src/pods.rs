//! The pod manager: all pods of the node, from any source, with their workers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use api::core::v1::Pod;
use tokio::sync::{Notify, broadcast};

use crate::context::Context;
use crate::pod::{manifest, spec, updates};
use crate::worker::{self, DesiredState, Handle};

/// How many changes a subscriber may lag behind before it must read all pods again.
const MAX_LAG: usize = 128;

#[derive(Default)]
struct Table {
    workers: BTreeMap<String, Handle>,
    /// Mirror pods, by namespace and name.
    mirrors: BTreeMap<(String, String), Arc<Pod>>,
}

/// The node's pods and their workers. Cheap to clone.
#[derive(Clone)]
pub struct Pods {
    context: Arc<Context>,
    table: Arc<Mutex<Table>>,
    /// Notified whenever a pod is added or removed.
    pub changed: Arc<Notify>,
    /// Created for the first subscriber.
    updates: Arc<OnceLock<broadcast::Sender<String>>>,
}

impl Pods {
    pub fn new(context: Arc<Context>) -> Pods {
        Pods { context, table: Arc::default(), changed: Arc::default(), updates: Arc::default() }
    }

    fn table(&self) -> std::sync::MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Receives the UID of each pod that may have been added, changed or removed.
    pub fn subscribe(&self) -> broadcast::Receiver<String> {
        self.updates.get_or_init(|| broadcast::Sender::new(MAX_LAG)).subscribe()
    }

    /// Called after a change of a pod or of its status.
    pub fn announce(&self, uid: &str) {
        if let Some(updates) = self.updates.get() {
            let _ = updates.send(uid.to_owned());
        }
    }

    /// Adds or updates a pod.
    pub fn put(&self, mut pod: Arc<Pod>) {
        if spec::is_mirror(&pod) {
            self.table().mirrors.insert(full_name(&pod), pod);
            return;
        }
        if spec::is_static(&pod) && !self.context.config.gates.enabled("PodLevelResourcesFixKubeletQOSClass")
        {
            pod = manifest::with_former_qos_class(pod);
        }
        let uid = spec::uid(&pod).to_owned();
        if spec::is_terminal(spec::status(&pod).phase.as_deref()) {
            // The scheduler reuses the resources of a terminal pod, regardless of which component set the
            // phase.
            self.context.allocations.release(&uid);
        }
        let mut table = self.table();
        if let Some(handle) = table.workers.get(&uid) {
            let reported = handle.status();
            // Always store the newest pod, because status patches are computed against it.
            handle.desired.send_if_modified(|d| {
                let wakes = d.removed || updates::needs_sync(&d.pod, &pod, &reported);
                d.pod = pod;
                d.removed = false;
                wakes
            });
            self.announce(&uid);
            return;
        }
        self.context.allocations.register(&pod);
        let (this, of) = (self.clone(), uid.clone());
        let handle = worker::spawn(self.context.clone(), self.clone(), pod, move || {
            this.table().workers.remove(&of);
            this.announce(&of);
            this.changed.notify_one();
        });
        table.workers.insert(uid.clone(), handle);
        drop(table);
        self.announce(&uid);
        self.changed.notify_one();
    }

    /// Handles a pod that was removed from its source.
    pub fn remove(&self, pod: &Pod) {
        if spec::is_mirror(pod) {
            self.table().mirrors.remove(&full_name(pod));
            self.changed.notify_one();
            return;
        }
        // A force-deleted pod must not block the admission of the next one.
        self.context.allocations.release(spec::uid(pod));
        if let Some(handle) = self.table().workers.get(spec::uid(pod)) {
            handle.desired.send_modify(|d| d.removed = true);
        }
        self.announce(spec::uid(pod));
    }

    /// Removes the pods that a new informer does not list, and syncs the others. They come from the saved state, or from
    /// an informer that has failed.
    pub fn retain_listed(&self, listed: &client::Store<Pod>) {
        let of_api = self.list().into_iter().map(|worker| worker.pod()).filter(|pod| !spec::is_static(pod));
        for pod in of_api.chain(self.mirrors()) {
            match listed.get(spec::namespace(&pod), spec::name(&pod)) {
                Some(now) if spec::uid(&now) == spec::uid(&pod) => self.wake(spec::uid(&pod)),
                _ => self.remove(&pod),
            }
        }
    }

    pub fn get(&self, uid: &str) -> Option<Handle> {
        self.table().workers.get(uid).cloned()
    }

    /// Finds a pod by namespace and name. A running pod is preferred over a terminating one.
    pub fn find(&self, namespace: &str, name: &str) -> Option<Handle> {
        let table = self.table();
        let named = |h: &&Handle| {
            let pod = h.pod();
            spec::namespace(&pod) == namespace && spec::name(&pod) == name
        };
        table.workers.values().filter(named).min_by_key(|h| termination_rank(&h.desired.borrow())).cloned()
    }

    pub fn uids(&self) -> Vec<String> {
        self.table().workers.keys().cloned().collect()
    }

    /// All workers, ordered by pod UID.
    pub fn list(&self) -> Vec<Handle> {
        self.table().workers.values().cloned().collect()
    }

    pub fn mirror(&self, pod: &Pod) -> Option<Arc<Pod>> {
        self.table().mirrors.get(&full_name(pod)).cloned()
    }

    pub fn mirrors(&self) -> Vec<Arc<Pod>> {
        self.table().mirrors.values().cloned().collect()
    }

    /// Triggers a sync of a pod's worker.
    pub fn wake(&self, uid: &str) {
        if let Some(handle) = self.table().workers.get(uid) {
            handle.wake.notify_one();
        }
    }
}

/// The sort key for pods with the same name. A pod whose deletion was noticed only by a relist has no
/// deletion timestamp.
fn termination_rank(desired: &DesiredState) -> (bool, bool) {
    (desired.removed, desired.pod.metadata.deletion_timestamp.is_some())
}

fn full_name(pod: &Pod) -> (String, String) {
    (spec::namespace(pod).to_owned(), spec::name(pod).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namesake_that_its_source_has_lost_comes_last() {
        let rank = |removed: bool, deleted: bool| {
            let mut pod = Pod::default();
            pod.metadata.deletion_timestamp =
                deleted.then_some(api::meta::v1::Time(jiff::Timestamp::UNIX_EPOCH));
            termination_rank(&DesiredState { pod: Arc::new(pod), removed, evicted: None, shutdown: None })
        };
        assert!(rank(false, false) < rank(false, true));
        assert!(rank(false, true) < rank(true, false));
    }
}
