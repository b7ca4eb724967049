//! All pods of the node with their workers, whatever source they come from.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use api::core::v1::Pod;
use tokio::sync::Notify;

use crate::context::Context;
use crate::pod::{news, spec};
use crate::worker::{self, Desired, Handle};

#[derive(Default)]
struct Table {
    workers: BTreeMap<String, Handle>,
    /// The API's images of static pods, by namespace and name.
    mirrors: BTreeMap<(String, String), Arc<Pod>>,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Pods {
    context: Arc<Context>,
    table: Arc<Mutex<Table>>,
    /// Told whenever a pod comes or goes.
    pub changed: Arc<Notify>,
}

impl Pods {
    pub fn new(context: Arc<Context>) -> Pods {
        Pods { context, table: Arc::default(), changed: Arc::default() }
    }

    fn table(&self) -> std::sync::MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A new or changed pod.
    pub fn put(&self, pod: Arc<Pod>) {
        if spec::is_mirror(&pod) {
            self.table().mirrors.insert(full_name(&pod), pod);
            return;
        }
        let uid = spec::uid(&pod).to_owned();
        if spec::is_terminal(spec::status(&pod).phase.as_deref()) {
            // Whoever has said so, the scheduler gives its room to others.
            self.context.allocations.release(&uid);
        }
        let mut table = self.table();
        if let Some(handle) = table.workers.get(&uid) {
            let said = handle.status();
            // The newest pod is kept in any case: statuses are written against it.
            handle.desired.send_if_modified(|d| {
                let wakes = d.removed || news::is_news(&d.pod, &pod, &said);
                d.pod = pod;
                d.removed = false;
                wakes
            });
            return;
        }
        self.context.allocations.arrive(&pod);
        let (this, of) = (self.clone(), uid.clone());
        let handle = worker::spawn(self.context.clone(), pod, move || {
            this.table().workers.remove(&of);
            this.changed.notify_one();
        });
        table.workers.insert(uid, handle);
        drop(table);
        self.changed.notify_one();
    }

    /// A pod that its source does not have any more.
    pub fn remove(&self, pod: &Pod) {
        if spec::is_mirror(pod) {
            self.table().mirrors.remove(&full_name(pod));
            self.changed.notify_one();
            return;
        }
        // Deleted by force, it does not stand in the way of the next one.
        self.context.allocations.release(spec::uid(pod));
        if let Some(handle) = self.table().workers.get(spec::uid(pod)) {
            handle.desired.send_modify(|d| d.removed = true);
        }
    }

    pub fn get(&self, uid: &str) -> Option<Handle> {
        self.table().workers.get(uid).cloned()
    }

    /// By namespace and name; a running one before one that is ending.
    pub fn find(&self, namespace: &str, name: &str) -> Option<Handle> {
        let table = self.table();
        let named = |h: &&Handle| {
            let pod = h.pod();
            spec::namespace(&pod) == namespace && spec::name(&pod) == name
        };
        table.workers.values().filter(named).min_by_key(|h| how_far_gone(&h.desired.borrow())).cloned()
    }

    pub fn uids(&self) -> Vec<String> {
        self.table().workers.keys().cloned().collect()
    }

    /// Everything, by uid.
    pub fn list(&self) -> Vec<Handle> {
        self.table().workers.values().cloned().collect()
    }

    pub fn mirror(&self, pod: &Pod) -> Option<Arc<Pod>> {
        self.table().mirrors.get(&full_name(pod)).cloned()
    }

    pub fn mirrors(&self) -> Vec<Arc<Pod>> {
        self.table().mirrors.values().cloned().collect()
    }

    /// Makes the worker of a pod look again.
    pub fn wake(&self, uid: &str) {
        if let Some(handle) = self.table().workers.get(uid) {
            handle.wake.notify_one();
        }
    }
}

/// Orders namesakes. One whose deletion only a new list has shown has no time of deletion.
fn how_far_gone(desired: &Desired) -> (bool, bool) {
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
            how_far_gone(&Desired { pod: Arc::new(pod), removed, evicted: None, shutdown: None })
        };
        assert!(rank(false, false) < rank(false, true));
        assert!(rank(false, true) < rank(true, false));
    }
}
