//! Measures the eviction signals of the node, and the usage of pods.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::core::v1::{Pod, Volume};
use ordered::CollectOrdered;
use tokio::time::Instant;

use super::limits::{self, ContainerStorageUsage, StorageUsage};
use super::plan::{self, Candidate, Observation, SignalGroup};
use super::settings::Signal;
use crate::context::Context;
use crate::pod::{labels, spec};
use crate::volumes::size::{self, Size};
use crate::worker::Handle;

/// The timeout of runtime calls, so that an unresponsive runtime does not block eviction.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for measuring one pod's files under disk pressure.
const RANKING_SCAN_TIMEOUT: Duration = Duration::from_secs(5);

/// The image file system (`imagefs`), which holds images and writable layers.
pub struct ImageDisk {
    path: PathBuf,
    /// Whether it is separate from the file system of the kubelet's root directory.
    pub separate_image_fs: bool,
}

pub async fn image_disk(context: &Context) -> Option<ImageDisk> {
    let path = tokio::time::timeout(RUNTIME_TIMEOUT, context.runtime.image_fs()).await.ok()?.ok()?;
    let device = |path: &Path| std::fs::metadata(path).ok().map(|meta| meta.dev());
    Some(ImageDisk { separate_image_fs: device(&path)? != device(&context.config.root_dir)?, path })
}

/// Reads the signals of `part` that have a threshold.
pub fn readings(
    context: &Context,
    images: Option<&ImageDisk>,
    part: SignalGroup,
) -> BTreeMap<Signal, Observation> {
    let signals = plan::rules(&context.config.eviction).into_iter().map(|rule| rule.signal);
    let own = signals.filter(|signal| part.has(*signal));
    own.filter_map(|signal| Some((signal, reading(context, images, signal)?))).collect_map()
}

pub fn reading(context: &Context, images: Option<&ImageDisk>, signal: Signal) -> Option<Observation> {
    let left = |capacity: u64, used: u64| Observation { available: capacity.saturating_sub(used), capacity };
    let found = match signal {
        // Neither memory signal counts page cache. Upstream uses the working set, which includes active page cache, so that
        // a build or a database can get pods evicted for memory that the kernel could reclaim
        // (kubernetes/kubernetes#43916).
        Signal::Memory => {
            let memory = linux::sysinfo::memory().ok()?;
            Observation { available: memory.available, capacity: memory.total }
        }
        Signal::PodsMemory => {
            let stats = context.cgroups.stats(&context.cgroups.tree().kubepods())?;
            // If nothing is reserved, the node-wide signal is more accurate.
            let limit = stats.memory_limit.filter(|limit| *limit < context.machine.memory as u64)?;
            left(limit, stats.memory_unreclaimable)
        }
        Signal::NodeBytes | Signal::NodeInodes | Signal::ImageBytes | Signal::ImageInodes => {
            let path = if signal.is_of_images() { &images?.path } else { &context.config.root_dir };
            let disk = linux::mount::usage(path).ok()?;
            match signal.is_bytes() {
                true => Observation { available: disk.available, capacity: disk.capacity },
                false => Observation { available: disk.inodes_free, capacity: disk.inodes },
            }
        }
        Signal::Pids => {
            let number = |path: &str, field: usize| -> Option<u64> {
                let text = std::fs::read_to_string(path).ok()?;
                text.split([' ', '/', '\n']).nth(field)?.parse().ok()
            };
            left(linux::sysinfo::max_tasks()?, number("/proc/loadavg", 4)?)
        }
    };
    // Some file systems do not count inodes.
    (found.capacity > 0).then_some(found)
}

/// Measures a pod's usage of the resource of `signal`. For `separate_image_fs`, see [`ImageDisk`].
pub async fn candidate(
    context: &Context,
    handle: &Handle,
    signal: Signal,
    separate_image_fs: bool,
) -> Candidate {
    let pod = handle.pod();
    let mut containers = Vec::new();
    let group = context.cgroups.tree().pod(&pod);
    let used = if signal.is_disk() {
        let written = written(context, handle, Instant::now() + RANKING_SCAN_TIMEOUT).await;
        let size = match (separate_image_fs, signal.is_of_images()) {
            (false, _) => written.all(),
            (true, true) => written.layers(),
            (true, false) => written.others(),
        };
        if signal.is_bytes() {
            containers.extend(written.containers.into_iter().map(|(name, c)| (name, c.bytes())));
        }
        Some(if signal.is_bytes() { size.bytes } else { size.inodes })
    } else if signal.is_memory() {
        let of = |group: &str| context.cgroups.stats(group).map(|s| s.memory_working_set);
        for (container, id) in spec::running(&handle.status()) {
            containers.extend(
                of(&context.cgroups.container(&group, id)).map(|used| (container.name.clone(), used)),
            );
        }
        of(&group)
    } else {
        context.cgroups.stats(&group).map(|s| s.pids)
    };
    Candidate { pod, used, containers }
}

/// Measures only the storage that the pod has limits for. For most pods nothing is read.
pub async fn usage_with_limits(context: &Context, handle: &Handle, until: Instant) -> StorageUsage {
    let pod = handle.pod();
    if limits::of_pod(&pod).is_some() {
        return written(context, handle, until).await;
    }
    let volumes = volumes(context, &pod, |volume| limits::of_volume(volume).is_some(), until).await;
    StorageUsage { volumes, ..StorageUsage::default() }
}

async fn written(context: &Context, handle: &Handle, until: Instant) -> StorageUsage {
    let pod = handle.pod();
    let layers = layers(context, &pod).await;
    let (dir, log_dir) = (context.pod_dir(spec::uid(&pod)), context.log_dir(&pod));
    let mut out = StorageUsage::default();
    let status = handle.status();
    let containers: Vec<_> = spec::running(&status).collect();
    for (container, id) in containers {
        let own_dir = log_dir.join(&container.name);
        let mut logs = size::of(&own_dir, until).await;
        // cri-dockerd puts only a link there.
        if context.runtime.kind() == cri::RuntimeKind::Docker
            && let Ok(file) = std::fs::read_link(own_dir.join(format!("{}.log", container.restart_count)))
        {
            logs = logs.plus(size::of(&file, until).await);
        }
        let layer = layers.get(id).copied().unwrap_or_default();
        out.containers.insert(container.name.clone(), ContainerStorageUsage { layer, logs });
    }
    for part in ["etc-hosts", "containers"] {
        let more = size::of(&dir.join(part), until).await;
        out.files = out.files.plus(more);
    }
    out.volumes = volumes(context, &pod, limits::is_on_disk, until).await;
    out
}

async fn volumes(
    context: &Context,
    pod: &Pod,
    predicate: fn(&Volume) -> bool,
    until: Instant,
) -> BTreeMap<String, Size> {
    let mut out = BTreeMap::new();
    for volume in spec::spec(pod).volumes.as_deref().unwrap_or_default() {
        if predicate(volume)
            && let Some(path) = crate::volumes::path(&context.config.root_dir, pod, volume)
        {
            let found = size::of(&path, until).await;
            out.insert(volume.name.clone(), found);
        }
    }
    out
}

/// The sizes of the writable layers of a pod's containers, by container ID, as last measured by the runtime.
async fn layers(context: &Context, pod: &Pod) -> BTreeMap<String, Size> {
    let selector = ordered::btree_map([(labels::POD_UID.to_owned(), spec::uid(pod).to_owned())]);
    let result = context.runtime.client.container_stats_by_labels(selector);
    let Ok(Ok(all)) = tokio::time::timeout(RUNTIME_TIMEOUT, result).await else {
        tracing::warn!(
            pod = spec::full_name(pod),
            "cannot get the size of writable layers from the container runtime"
        );
        return BTreeMap::new();
    };
    let layer = |stats: cri::v1::ContainerStats| {
        let layer = stats.writable_layer?;
        let (bytes, inodes) = (layer.used_bytes?.value, layer.inodes_used.map_or(0, |n| n.value));
        Some((stats.attributes?.id, Size { bytes, inodes }))
    };
    all.into_iter().filter_map(layer).collect_map()
}
