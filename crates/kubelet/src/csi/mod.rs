//! CSI volumes. Pod workers say which volumes they [`want`] and when they [`Csi::release`] them. Each volume
//! has its own task ([`task`]), which makes one call to the driver at a time, as [`plan`] decides. So a driver
//! that hangs holds up only the pods of its volumes.
//!
//! **Invariants.**
//! - An attachable volume is in the node's `volumesInUse` from before it is staged until it is unstaged.
//! - A record is on disk from before a call until the driver has undone it ([`layout`]). After a restart, the
//!   records are all that is needed.
//! - Only the driver unmounts its mounts, and a target only after its pod's containers have stopped.

mod attachment;
mod driver;
mod expand;
mod expand_plan;
pub mod layout;
mod mount_label;
mod node_info;
mod operations;
mod plan;
mod registration;
mod request;
mod task;
mod volume_stats;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::config::Config;
use crate::context::Context;
use crate::volumes::setup::is_mounted;
use attachment::InUse;
use layout::{Layout, StagingArea, Target, VolumeId};
use plan::{Demand, Presence, Publication, VolumeState};
pub use registration::{create_csi_node, deregister, register};
pub use request::Request;
pub use volume_stats::measure;

/// How long a worker waits for its volumes before it reports a failure and syncs again, as upstream.
const POD_TIMEOUT: Duration = Duration::from_secs(123);

pub struct Csi {
    layout: Layout,
    drivers: registration::Drivers,
    volumes: Mutex<BTreeMap<VolumeId, Volume>>,
    /// Tells waiting pod workers that a task has finished a step.
    progress: watch::Sender<()>,
    started: Instant,
}

#[derive(Default)]
struct Volume {
    state: VolumeState,
    /// The last request for each publication. One that was found on disk has none.
    requests: BTreeMap<Target, Arc<Request>>,
    in_use: InUse,
    /// Whether the driver has refused the attachment because the node has too many.
    is_over_limit: bool,
    has_task: bool,
    /// Makes the task skip its back-offs, because something that it may wait for has happened.
    retry_now: bool,
    wake: Arc<Notify>,
}

/// Why a pod's volumes are not ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitError {
    Timeout,
    AttachmentLimit,
}

impl Volume {
    fn retry(&mut self) {
        self.retry_now = true;
        self.wake.notify_one();
    }

    fn start_task(&mut self, context: &Arc<Context>, id: &VolumeId) {
        if !std::mem::replace(&mut self.has_task, true) {
            let task = task::run(context.clone(), id.clone(), self.wake.clone());
            context.tasks.job("csi-volume", task);
        }
        self.wake.notify_one();
    }
}

impl Csi {
    /// Reconstructs the volumes of an earlier kubelet, before any pod is synced or the node's status written.
    pub fn new(config: &Config) -> Csi {
        let layout = Layout { root: config.root_dir.clone(), node: config.node_name.clone() };
        let (found, mut volumes) = (layout.scan(), BTreeMap::<_, Volume>::new());
        for (id, area, label) in found.staged {
            let state = &mut volumes.entry(id).or_default().state;
            if area == StagingArea::Filesystem {
                state.staging_label = label;
            }
            state.staging.insert(area, Presence::Unconfirmed);
        }
        for (id, target, is_inline, label) in found.published {
            let state = &mut volumes.entry(id).or_default().state;
            state.is_inline = is_inline;
            let publication =
                Publication { presence: Presence::Unconfirmed, label, ..Publication::default() };
            state.publications.insert(target, publication);
        }
        // Until the CSIDriver is known, any of them may be attached.
        volumes.values_mut().filter(|it| !it.state.is_inline).for_each(|it| it.in_use = InUse::Marked);
        Csi {
            layout,
            drivers: Default::default(),
            volumes: Mutex::new(volumes),
            progress: Default::default(),
            started: Instant::now(),
        }
    }

    fn volumes(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Volume>> {
        self.volumes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn retry_driver(&self, name: &str) {
        self.volumes().iter_mut().filter(|(id, _)| id.driver == name).for_each(|(_, volume)| volume.retry());
    }

    /// Lets a pod that is still running go on with the mounts of an earlier kubelet, even if their driver is
    /// down.
    pub fn adopt(&self, pod_uid: &str) {
        for volume in self.volumes().values_mut() {
            for (target, publication) in &mut volume.state.publications {
                if target.pod_uid == pod_uid && publication.demand == Demand::Unknown {
                    publication.is_ready = is_mounted(&self.layout.target_path(target)) == Ok(true);
                }
            }
        }
    }

    /// The volume's path, if containers may use it.
    pub fn path(&self, request: &Request) -> Option<PathBuf> {
        let is_ready = self.volumes().get(&request.id)?.state.publications.get(&request.target)?.is_ready;
        is_ready.then(|| self.layout.target_path(&request.target))
    }

    fn mounted_label(&self, request: &Request) -> Option<String> {
        let volumes = self.volumes();
        let publication = volumes.get(&request.id)?.state.publications.get(&request.target)?;
        (publication.presence != Presence::Absent).then(|| publication.label.clone())
    }

    /// Waits until all of `requests` have a [`Csi::path`].
    pub async fn wait_until_ready(&self, requests: &[&Request]) -> Result<(), WaitError> {
        let is_over_limit = |request: &&Request| {
            self.path(request).is_none() && self.volumes().get(&request.id).is_some_and(|it| it.is_over_limit)
        };
        let is_ready = || requests.iter().all(|request| self.path(request).is_some());
        self.wait_for(POD_TIMEOUT, || is_ready() || requests.iter().any(is_over_limit)).await;
        match is_ready() {
            true => Ok(()),
            false if requests.iter().any(is_over_limit) => Err(WaitError::AttachmentLimit),
            false => Err(WaitError::Timeout),
        }
    }

    async fn wait_for(&self, timeout: Duration, condition: impl Fn() -> bool) -> bool {
        let (mut progress, deadline) = (self.progress.subscribe(), Instant::now() + timeout);
        while !condition() {
            if tokio::time::timeout_at(deadline, progress.changed()).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Starts to unpublish the volumes of a pod whose containers have stopped, and returns whether it has any.
    pub fn release(&self, pod_uid: &str) -> bool {
        let mut has_any = false;
        for volume in self.volumes().values_mut() {
            if volume.state.release(pod_uid) {
                has_any = true;
                volume.wake.notify_one();
            }
        }
        has_any
    }

    /// Waits until a released pod's volumes are unpublished, and removes their directories.
    pub async fn wait_until_released(&self, pod_uid: &str, timeout: Duration) -> Result<(), String> {
        let is_left = |volume: &Volume| volume.state.publications.keys().any(|it| it.pod_uid == pod_uid);
        if !self.wait_for(timeout, || !self.volumes().values().any(is_left)).await {
            return Err("a CSI driver has not unpublished the pod's volume yet".into());
        }
        let (layout, pod_uid) = (self.layout.clone(), pod_uid.to_owned());
        linux::run_blocking(move || layout.remove_pod(&pod_uid)).await
    }
}

/// Asks for a volume to be published. A worker calls this at each sync. As upstream, that is also when a
/// volume is republished and its size is checked: a node may not watch claims.
pub async fn want(
    context: &Arc<Context>,
    mut request: Request,
    volume_name: &str,
) -> Result<Arc<Request>, String> {
    let csi = &context.csi;
    let label = match mount_label::find(context, &request, volume_name).await {
        Ok(label) => label,
        // A running pod keeps its mount.
        Err(error) => csi.mounted_label(&request).ok_or(error)?,
    };
    let republishes = csi
        .drivers
        .cached_settings(&request.id.driver)
        .is_some_and(|driver| driver.spec.requires_republish == Some(true) && !request.target.is_block);
    let mut volumes = csi.volumes();
    let volume = volumes.entry(request.id.clone()).or_default();
    volume.state.is_inline = request.is_inline();
    request.mount_label = volume.state.choose_label(&request.target, label);
    let request = Arc::new(request);
    let publication = volume.state.publications.entry(request.target.clone()).or_default();
    publication.demand = Demand::Required;
    publication.is_exclusive = request.is_exclusive();
    publication.needs_republish = republishes && publication.is_ready;
    publication.needs_size_check = !request.is_inline() || !publication.is_ready;
    volume.start_task(context, &request.id);
    volume.requests.insert(request.target.clone(), request.clone());
    Ok(request)
}

/// Starts the tasks of the reconstructed volumes.
pub fn start(context: &Arc<Context>) {
    attachment::follow_node(context);
    context.csi.volumes().iter_mut().for_each(|(id, volume)| volume.start_task(context, id));
}
