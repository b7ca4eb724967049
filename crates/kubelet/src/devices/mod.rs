//! Devices: device plugins ([`device_plugin`]), DRA drivers ([`dra`]) and the pod resources API.
//!
//! A pod's worker calls in through `worker/devices.rs`.
//!
//! **Invariant.** What a pod holds is in a checkpoint before any of its containers starts, and is released only
//! after all of them have exited.

pub mod cdi;
mod checkpoint_file;
pub mod device_plugin;
pub mod dra;
mod pod_resources;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use api::core::v1::{NodeStatus, Pod};
use futures::future::join_all;
use ordered::CollectOrdered;
use tokio::sync::{Notify, OwnedMutexGuard, watch};
use tonic::{Response, Status};

use crate::config::Config;
use crate::context::Context;
use crate::plugins::rpc;
use crate::pod::spec;
use crate::pods::Pods;
use crate::worker::DesiredState;

/// The reason of the events that say why a pod waits.
pub const WAITING: &str = "WaitingForDevices";
/// After this time without a reply, the pod gets an event. The call goes on until its own timeout.
const SLOW_REPLY: Duration = Duration::from_secs(5);

/// The worker of a pod that asks for devices.
struct PodWorker {
    desired: watch::Receiver<DesiredState>,
    wake: Arc<Notify>,
}

pub struct Devices {
    pub plugins: device_plugin::Manager,
    pub dra: dra::Manager,
    workers: Mutex<BTreeMap<String, PodWorker>>,
    /// The pods that were deleted while no kubelet ran, and still hold something.
    orphans: Mutex<BTreeSet<String>>,
    /// Notified by each round of housekeeping that finds one, and when a DRA driver registers.
    retry_orphans: Notify,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Devices {
    /// Reads the checkpoints.
    pub fn new(config: &Config) -> Devices {
        Devices {
            plugins: device_plugin::Manager::new(&config.root_dir),
            dra: dra::Manager::new(&config.root_dir),
            workers: Mutex::default(),
            orphans: Mutex::default(),
            retry_orphans: Notify::new(),
        }
    }

    /// Adds the resources of device plugins to `capacity` and `allocatable`.
    pub fn add_to_node_status(&self, status: &mut NodeStatus) {
        self.plugins.add_to_node_status(status);
    }

    /// Makes `wake` be notified when a plugin or a device changes.
    pub fn add_worker(&self, uid: &str, desired: watch::Receiver<DesiredState>, wake: Arc<Notify>) {
        lock(&self.orphans).remove(uid);
        lock(&self.workers).insert(uid.to_owned(), PodWorker { desired, wake });
    }

    pub fn remove_worker(&self, uid: &str) {
        lock(&self.workers).remove(uid);
    }

    fn wake_workers(&self) {
        lock(&self.workers).values().for_each(|worker| worker.wake.notify_one());
    }

    /// The pods that will keep their devices. Any other is about to release them.
    fn lasting_pods(&self) -> BTreeSet<String> {
        let lasts = |desired: &DesiredState| {
            !desired.removed
                && desired.evicted.is_none()
                && desired.pod.metadata.deletion_timestamp.is_none()
                && !spec::is_terminal(spec::status(&desired.pod).phase.as_deref())
        };
        let workers = lock(&self.workers);
        workers
            .iter()
            .filter(|(_, worker)| lasts(&worker.desired.borrow()))
            .map(|(uid, _)| uid.clone())
            .collect_set()
    }

    /// Releases in the background what the pods hold that `is_orphan` selects. Their containers must be gone.
    pub fn release_orphans(&self, is_orphan: impl Fn(&str) -> bool) {
        let holders = self.plugins.pods().into_iter().chain(self.dra.pods());
        let orphans = Vec::from_iter(holders.filter(|uid| is_orphan(uid)));
        if !orphans.is_empty() {
            lock(&self.orphans).extend(orphans);
            self.retry_orphans.notify_one();
        }
    }
}

pub async fn run(context: Arc<Context>, pods: Pods) {
    tokio::join!(
        device_plugin::serve(&context),
        pod_resources::serve(&context, pods),
        dra::wipe_slices(&context),
        clean_up_orphans(&context),
    );
}

async fn clean_up_orphans(context: &Context) {
    let devices = &context.devices;
    loop {
        devices.retry_orphans.notified().await;
        let release = async |uid: String| {
            let (plugins, claims) =
                (device_plugin::release(context, &uid).await, dra::unprepare(context, &uid).await);
            match plugins.and(claims) {
                Ok(()) => drop(lock(&devices.orphans).remove(&uid)),
                Err(error) => {
                    tracing::info!(uid, "the devices of a deleted pod are not released yet: {error}")
                }
            }
        };
        let orphans = lock(&devices.orphans).clone();
        join_all(orphans.into_iter().map(release)).await;
    }
}

async fn serve_socket(context: &Context, directory: &Path, router: unix_grpc::Router) {
    crate::plugins::serve_socket(context, &directory.join("kubelet.sock"), router).await;
}

/// Awaits a call on behalf of a pod. `plugin` and `method` are for the event about a slow reply.
async fn call_for_pod<T>(
    context: &Context,
    pod: &Pod,
    (plugin, method): (&str, &str),
    timeout: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, String> {
    let mut call = Box::pin(rpc::call(timeout, call));
    if let Ok(reply) = tokio::time::timeout(SLOW_REPLY, &mut call).await {
        return reply;
    }
    let message = format!("{plugin} has not replied to {method} for {}s", SLOW_REPLY.as_secs());
    context.events.pod(pod, true, WAITING, &message);
    call.await
}

/// A lock for each key, which exists only while it is in use.
#[derive(Default)]
struct KeyedLocks<K>(Mutex<HashMap<K, Weak<tokio::sync::Mutex<()>>>>);

impl<K: Eq + Hash + Clone> KeyedLocks<K> {
    async fn lock(&self, key: &K) -> OwnedMutexGuard<()> {
        let mutex = {
            let mut all = lock(&self.0);
            all.retain(|_, mutex| mutex.strong_count() > 0);
            let mutex = all.get(key).and_then(Weak::upgrade).unwrap_or_default();
            all.insert(key.clone(), Arc::downgrade(&mutex));
            mutex
        };
        mutex.lock_owned().await
    }
}
