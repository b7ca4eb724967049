//! The handle through which plugins reach the client, informers and shared state (upstream's
//! `framework.Handle`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use api::feature_gates::Gates;
use apimachinery::clock::{Clock, Entropy};
use client::{Client, Key, Kind, Recorder, SharedInformers};
use tokio::sync::oneshot;

use super::Rejection;
use crate::device_classes::DeviceClasses;
use crate::extender::Extenders;
use crate::plugins::dynamic_resources::{Claims, InventoryCache};
use crate::pod::{PodInfo, Uid};

/// Passed to every plugin when it is created. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    pub client: Client,
    /// Informers for kinds other than pods and nodes. A plugin requests them when it is created, and they are
    /// synced before the first pod is scheduled.
    pub informers: SharedInformers,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub gates: Gates,
    pub recorder: Recorder,
    pub waiting: WaitingPods,
    pub extenders: Extenders,
    /// Kept up to date only if some plugin registers for DeviceClass events.
    pub device_classes: DeviceClasses,
    /// The allocated and assumed devices. Initialized on first use.
    pub(crate) claims: Arc<OnceLock<Arc<Claims>>>,
    /// The published devices. Initialized on first use.
    pub(crate) offered: Arc<OnceLock<Arc<InventoryCache>>>,
}

/// The delay before retrying a request that got no response.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Whether a failed request may still have taken effect: there was no response, or the server itself does not
/// know.
pub(crate) fn has_unknown_outcome(error: &client::Error) -> bool {
    matches!(error.code(), 0 | 500..)
}

/// Whether the same request may succeed later.
pub(crate) fn is_retryable(error: &client::Error) -> bool {
    has_unknown_outcome(error) || matches!(error.code(), 409 | 429)
}

impl Handle {
    /// Reads an object, retrying until the server responds. For callers that must know the outcome of a
    /// write.
    pub(crate) async fn read<K: Kind>(&self, key: &Key) -> client::Result<K> {
        loop {
            let read = self.client.get(&key.namespace, &key.name).await;
            if !read.as_ref().is_err_and(is_retryable) || self.waiting.closed.load(Ordering::SeqCst) {
                return read;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Pods that have a node but wait at Permit or PreBind. Cheap to clone.
#[derive(Clone, Default)]
pub struct WaitingPods {
    pods: Arc<Mutex<BTreeMap<Uid, WaitingPod>>>,
    closed: Arc<AtomicBool>,
}

struct WaitingPod {
    pod: Arc<PodInfo>,
    plugins: BTreeSet<&'static str>,
    decision: oneshot::Sender<Result<(), Rejection>>,
}

fn stopping() -> Rejection {
    Rejection::error("", "the scheduler is stopping")
}

impl WaitingPods {
    fn pods(&self) -> MutexGuard<'_, BTreeMap<Uid, WaitingPod>> {
        self.pods.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the pod wait until all these plugins allow it or one rejects it.
    pub(crate) fn add(
        &self,
        pod: Arc<PodInfo>,
        plugins: BTreeSet<&'static str>,
    ) -> oneshot::Receiver<Result<(), Rejection>> {
        let (sender, receiver) = oneshot::channel();
        let uid = pod.uid;
        self.pods().insert(uid, WaitingPod { pod, plugins, decision: sender });
        if self.closed.load(Ordering::SeqCst) {
            self.reject(uid, stopping());
        }
        receiver
    }

    /// Ends all waits, because the scheduler is stopping.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        for pod in self.list() {
            self.reject(pod.uid, stopping());
        }
    }

    pub fn list(&self) -> Vec<Arc<PodInfo>> {
        self.pods().values().map(|waiting| waiting.pod.clone()).collect()
    }

    /// Whether the pod still waits for this plugin.
    pub(crate) fn is_awaited(&self, pod: Uid, plugin: &str) -> bool {
        self.pods().get(&pod).is_some_and(|waiting| waiting.plugins.contains(plugin))
    }

    /// Records that this plugin allows the pod.
    pub fn allow(&self, pod: Uid, plugin: &'static str) {
        let mut pods = self.pods();
        let Some(waiting) = pods.get_mut(&pod) else { return };
        waiting.plugins.remove(plugin);
        if waiting.plugins.is_empty()
            && let Some(waiting) = pods.remove(&pod)
        {
            // The receiver is gone if the pod has just given up.
            drop(waiting.decision.send(Ok(())));
        }
    }

    /// Rejects a waiting pod, which loses its node. Returns false if it is not waiting.
    pub fn reject(&self, pod: Uid, rejection: Rejection) -> bool {
        let waiting = self.pods().remove(&pod);
        waiting.is_some_and(|waiting| waiting.decision.send(Err(rejection)).is_ok())
    }
}
