//! What plugins get to do their work with.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use apimachinery::clock::{Clock, Entropy};
use client::{Client, Key, Kind, Recorder, SharedInformers};
use tokio::sync::oneshot;

use super::Rejection;
use crate::device_classes::DeviceClasses;
use crate::extender::Extenders;
use crate::plugins::dynamic_resources::{Claims, Offered};
use crate::pod::{PodInfo, Uid};

/// Given to every plugin when it is made. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    pub client: Client,
    /// For kinds other than pods and nodes: a plugin asks for them when it is made, and they are synced before the first
    /// pod is decided about.
    pub informers: SharedInformers,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub recorder: Recorder,
    pub waiting: WaitingPods,
    pub extenders: Extenders,
    /// Kept up to date as long as some plugin wants to hear of DeviceClasses.
    pub device_classes: DeviceClasses,
    /// Which devices are in use or promised, once a plugin has asked.
    pub(crate) claims: Arc<OnceLock<Arc<Claims>>>,
    /// Which devices there are, likewise.
    pub(crate) offered: Arc<OnceLock<Arc<Offered>>>,
}

/// How long to wait before asking again a server that does not answer.
const PAUSE: Duration = Duration::from_secs(1);

/// Whether a request may have done what it asked for all the same: it has no answer, or one that the server gives when
/// it does not know.
pub(crate) fn is_open(error: &client::Error) -> bool {
    matches!(error.code(), 0 | 500..)
}

/// Whether the same request may succeed later.
pub(crate) fn may_pass(error: &client::Error) -> bool {
    is_open(error) || matches!(error.code(), 409 | 429)
}

impl Handle {
    /// Reads an object, and tries again as long as there is no answer: for whoever must know how a write has ended.
    pub(crate) async fn read<K: Kind>(&self, key: &Key) -> client::Result<K> {
        loop {
            let read = self.client.get(&key.namespace, &key.name).await;
            if !read.as_ref().is_err_and(may_pass) || self.waiting.closed.load(Ordering::SeqCst) {
                return read;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Pods that have a node, and whose binding waits for plugins to allow it or to prepare it. Cheap to clone.
#[derive(Clone, Default)]
pub struct WaitingPods {
    pods: Arc<Mutex<BTreeMap<Uid, Waiting>>>,
    closed: Arc<AtomicBool>,
}

struct Waiting {
    pod: Arc<PodInfo>,
    plugins: BTreeSet<&'static str>,
    answer: oneshot::Sender<Result<(), Rejection>>,
}

fn stopping() -> Rejection {
    Rejection::error("", "the scheduler is stopping")
}

impl WaitingPods {
    fn pods(&self) -> MutexGuard<'_, BTreeMap<Uid, Waiting>> {
        self.pods.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The pod waits until all these plugins allow it or one refuses.
    pub(crate) fn add(
        &self,
        pod: Arc<PodInfo>,
        plugins: BTreeSet<&'static str>,
    ) -> oneshot::Receiver<Result<(), Rejection>> {
        let (answer, receiver) = oneshot::channel();
        let uid = pod.uid;
        self.pods().insert(uid, Waiting { pod, plugins, answer });
        if self.closed.load(Ordering::SeqCst) {
            self.reject(uid, stopping());
        }
        receiver
    }

    /// The scheduler ends: nothing waits any more.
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

    /// The plugin has nothing against it any more.
    pub fn allow(&self, pod: Uid, plugin: &'static str) {
        let mut pods = self.pods();
        let Some(waiting) = pods.get_mut(&pod) else { return };
        waiting.plugins.remove(plugin);
        if waiting.plugins.is_empty()
            && let Some(waiting) = pods.remove(&pod)
        {
            // Nobody listens when the pod has just given up.
            drop(waiting.answer.send(Ok(())));
        }
    }

    /// The pod loses its node. False when it does not wait.
    pub fn reject(&self, pod: Uid, rejection: Rejection) -> bool {
        let waiting = self.pods().remove(&pod);
        waiting.is_some_and(|waiting| waiting.answer.send(Err(rejection)).is_ok())
    }
}
