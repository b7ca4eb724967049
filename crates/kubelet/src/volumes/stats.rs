//! The usage of pods' volumes, for `/stats/summary` and `kubelet_volume_stats_*`. Volumes are measured only
//! when a client asks, and only those that need no walk: CSI, NFS and `local` volumes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::core::v1::{Pod, Volume};
use futures::FutureExt as _;
use jiff::Timestamp;
use ordered::CollectOrdered;
use tokio::time::Instant;

use super::own_size::{OwnSize, OwnSizes};
use crate::context::Context;
use crate::csi;
use crate::pod::spec;

/// How long a result is reused.
const MAX_AGE: Duration = Duration::from_secs(10);
/// How long a client waits for new results. A later one serves the next client.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeStats {
    pub pod_uid: String,
    pub namespace: String,
    /// The volume's name in the pod.
    pub name: String,
    /// The name of the PersistentVolumeClaim.
    pub claim: Option<String>,
    pub time: Timestamp,
    pub bytes: Option<Amounts>,
    pub inodes: Option<Amounts>,
    /// `None` if the driver does not report the volume's condition.
    pub is_abnormal: Option<bool>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amounts {
    pub total: u64,
    pub used: u64,
    pub available: u64,
}

#[derive(Clone)]
pub(crate) enum Source {
    /// As upstream, the figures are those of the whole file system that holds the path, unless a quota limits it.
    FileSystem(PathBuf),
    Driver(Arc<csi::Request>),
}

/// The pod's UID and the volume's name.
type Key = (String, String);

struct Entry {
    source: Source,
    /// Has no figures before the first result, or after a failure.
    stats: VolumeStats,
    measured_at: Option<Instant>,
    /// A measurement that hangs is not started again.
    is_measuring: bool,
}

/// The volumes that are measured, with their last results.
#[derive(Default)]
pub(crate) struct StatsCache {
    entries: Mutex<BTreeMap<Key, Entry>>,
    own_sizes: Arc<OwnSizes>,
}

impl StatsCache {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<Key, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add(&self, pod: &Pod, volume: &Volume, source: Source) {
        let stats = VolumeStats {
            pod_uid: spec::uid(pod).to_owned(),
            namespace: spec::namespace(pod).to_owned(),
            name: volume.name.clone(),
            claim: kinds::volume_binding::claim_name(pod, volume),
            ..VolumeStats::default()
        };
        let key = (stats.pod_uid.clone(), stats.name.clone());
        self.entries().insert(key, Entry { source, stats, measured_at: None, is_measuring: false });
    }

    pub fn forget(&self, pod_uid: &str) {
        self.entries().retain(|(uid, _), _| uid != pod_uid);
    }
}

/// Counts an operation in `storage_operation_duration_seconds`.
pub(crate) fn observe_operation(
    context: &Context,
    plugin: &str,
    operation: &str,
    is_success: bool,
    started: Instant,
) {
    let status = if is_success { "success" } else { "fail-unknown" };
    context.metrics.storage_operations.observe([plugin, operation, status, "false"], started.elapsed());
}

/// Returns within a bounded time, even if a driver or a disk hangs.
pub(crate) async fn read(context: &Arc<Context>) -> Vec<VolumeStats> {
    let mut measurements = Vec::new();
    for (key, entry) in context.volume_stats.entries().iter_mut() {
        if !entry.is_measuring && entry.measured_at.is_none_or(|at| at.elapsed() >= MAX_AGE) {
            entry.is_measuring = true;
            measurements
                .push(tokio::spawn(measure(context.clone(), key.clone(), entry.source.clone()).boxed()));
        }
    }
    let _ = tokio::time::timeout(TIMEOUT, futures::future::join_all(measurements)).await;
    let has_figures =
        |it: &&VolumeStats| it.bytes.is_some() || it.inodes.is_some() || it.is_abnormal.is_some();
    context.volume_stats.entries().values().map(|entry| &entry.stats).filter(has_figures).cloned().collect()
}

/// The volumes of claims. One is left out until it is known whether it shares its disk.
pub(crate) async fn read_with_own_sizes(context: &Arc<Context>) -> Vec<(VolumeStats, OwnSize)> {
    let path_of = |(key, entry): (&Key, &Entry)| match &entry.source {
        // One without figures may hang.
        Source::FileSystem(path) if entry.stats.claim.is_some() && entry.stats.bytes.is_some() => {
            Some((key.clone(), path.clone()))
        }
        _ => None,
    };
    let volumes = read(context).await;
    let paths = ordered::btree_map(context.volume_stats.entries().iter().filter_map(path_of));
    let sizes = context.volume_stats.own_sizes.read(paths.values().cloned().collect_set());
    let with_size = |volume: VolumeStats| {
        let path = paths.get(&(volume.pod_uid.clone(), volume.name.clone()));
        Some((volume, path.map_or(Some(OwnSize::AsFileSystem), |path| sizes.get(path).copied())?))
    };
    volumes.into_iter().filter(|volume| volume.claim.is_some()).filter_map(with_size).collect()
}

async fn measure(context: Arc<Context>, key: Key, source: Source) {
    let found = match source {
        Source::Driver(request) => {
            context.tasks.catch_panic("volume-stats", csi::measure(&context, &request)).await.flatten()
        }
        Source::FileSystem(path) => {
            linux::run_blocking(move || crate::local_path::usage::file_system(&path)).await.ok().map(|it| {
                let inodes_used = it.inodes.saturating_sub(it.inodes_free);
                VolumeStats {
                    bytes: Some(Amounts { total: it.capacity, used: it.used, available: it.available }),
                    inodes: Some(Amounts { total: it.inodes, used: inodes_used, available: it.inodes_free }),
                    ..VolumeStats::default()
                }
            })
        }
    };
    let VolumeStats { bytes, inodes, is_abnormal, .. } = found.unwrap_or_default();
    if let Some(entry) = context.volume_stats.entries().get_mut(&key) {
        let time = context.clock.now();
        entry.stats = VolumeStats { time, bytes, inodes, is_abnormal, ..std::mem::take(&mut entry.stats) };
        (entry.measured_at, entry.is_measuring) = (Some(Instant::now()), false);
    }
}
