//! Measures local-path volumes: for `corten volume ls`, for the kubelet's statistics, and to report a volume that
//! has outgrown its claim.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use apimachinery::quantity::{Format, Quantity};
use client::{EventType, Key, WorkQueue};
use kinds::volume_binding::capacity;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::quota::Project;
use super::{Location, Locations, Worker, parameters, plan};
use crate::volumes::size::{self, Size};

/// The wait before a volume's first check, which keeps the walks out of a node's start.
pub(super) const FIRST_CHECK: Duration = Duration::from_secs(60);
/// Well below the hour after which an event expires.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The pause after a check is this many times as long as the check, so that walks take a bounded share of the disk.
const PAUSE_FACTOR: u32 = 20;
/// How long a walk may take for a check, and for a request.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The response to `/stats/volumes/NAME`, which is `null` if the node does not have the volume's directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Usage {
    pub used_bytes: u64,
    /// The walk ran out of time, or the tree is too deep.
    pub is_lower_bound: bool,
    /// What can still be written.
    pub available_bytes: u64,
    /// Whether a quota limits the volume.
    pub is_enforced: bool,
}

/// The figures of the file system that holds a path. For a volume with a limit, the kernel gives those of its
/// quota; they are corrected for a disk that is full before the quota is. Blocks.
pub fn file_system(path: &Path) -> io::Result<linux::mount::Usage> {
    let mut found = linux::mount::usage(path).map_err(io::Error::other)?;
    if let Some((project, parent)) = Project::of(path).zip(path.parent()) {
        let quota = project.quota()?;
        if quota.limit_bytes > 0 {
            let disk = linux::mount::usage(parent).map_err(io::Error::other)?;
            (found.used, found.available) = (quota.used_bytes, found.available.min(disk.available));
        }
    }
    Ok(found)
}

/// The directory of a volume whose PersistentVolume has the path `named`, if this node has it. Blocks.
pub(super) fn find(locations: &Locations, name: &str, named: &Path) -> io::Result<Option<PathBuf>> {
    let path = match locations.locate(name, named)? {
        Location::Own(directory) => directory.join(name),
        // `named` may come from a request.
        Location::Unrecorded
            if name.starts_with("pvc-") && parameters::is_plain(named) && named.ends_with(name) =>
        {
            named.to_owned()
        }
        Location::Unrecorded | Location::Foreign(_) => return Ok(None),
    };
    Ok(path.is_dir().then_some(path))
}

/// Measures a volume for the kubelet with this root directory.
pub async fn measure(kubelet_root: &Path, name: &str, named: &Path) -> io::Result<Option<Usage>> {
    let (root, name, named) = (kubelet_root.to_owned(), name.to_owned(), named.to_owned());
    match linux::run_blocking(move || find(&Locations::of_kubelet(&root), &name, &named)).await? {
        Some(path) => measure_directory(path, REQUEST_TIMEOUT).await.map(Some),
        None => Ok(None),
    }
}

/// The walk runs on a blocking thread, and stops when the future is dropped.
pub(crate) async fn measure_directory(path: PathBuf, timeout: Duration) -> io::Result<Usage> {
    let (runtime, stop) = (tokio::runtime::Handle::current(), CancellationToken::new());
    let _stop_on_drop = stop.clone().drop_guard();
    let work = move || {
        let usage = Usage { available_bytes: file_system(&path)?.available, ..Usage::default() };
        if let Some(project) = Project::of(&path) {
            let quota = project.quota()?;
            return Ok(Usage { used_bytes: quota.used_bytes, is_enforced: quota.limit_bytes > 0, ..usage });
        }
        // The volume's directory may be a link to another disk.
        let (path, until) = (path.canonicalize()?, Instant::now() + timeout);
        Ok(match runtime.block_on(stop.run_until_cancelled(size::of(&path, until))) {
            None | Some(Size::ENDLESS) => Usage { is_lower_bound: true, ..usage },
            Some(size) => Usage { used_bytes: size.bytes, is_lower_bound: Instant::now() >= until, ..usage },
        })
    };
    linux::run_blocking(work).await
}

/// Checks the volumes of this node, one at a time, for as long as they exist.
pub(super) async fn check_volumes(worker: Arc<Worker>, queue: WorkQueue<Key>) {
    while let Some(key) = queue.get().await {
        if let Some(volume) = worker.volumes.get_key(&key).filter(|it| plan::is_here(it, &worker.config)) {
            let (started, claim) =
                (Instant::now(), volume.spec.as_ref().and_then(|it| it.claim_ref.as_ref()));
            let claim = claim.and_then(|it| worker.claims.get(it.namespace.as_deref()?, it.name.as_deref()?));
            let claim = claim.filter(|it| {
                it.spec.as_ref().and_then(|it| it.volume_name.as_ref()) == volume.metadata.name.as_ref()
            });
            if let Some((claim, (name, named))) = claim.zip(plan::provisioned(&volume)) {
                match check(Locations::new(&worker.config.data_dir), name, named, capacity(&volume)).await {
                    Ok(None) => {}
                    Ok(Some(message)) => {
                        worker.recorder.event(&*claim, EventType::Warning, "VolumeSizeExceeded", message)
                    }
                    Err(error) => tracing::warn!("measuring volume {name}: {error}"),
                }
            }
            queue.add_after(key.clone(), CHECK_INTERVAL.max(started.elapsed() * PAUSE_FACTOR));
        }
        queue.done(&key);
    }
}

/// Sets the limit of a volume that was moved or restored here. Returns an event's message if the volume is larger
/// than `size`.
async fn check(locations: Locations, name: &str, named: &Path, size: Quantity) -> io::Result<Option<String>> {
    let (name, named, bytes) = (name.to_owned(), named.to_owned(), plan::bytes(&size));
    let find_if_large = move || {
        let Some(path) = find(&locations, &name, &named)? else { return Ok(None) };
        Project::of(&path).map_or(Ok(()), |project| project.limit(bytes))?;
        // No walk is needed while all on its disk would fit.
        Ok::<_, io::Error>((file_system(&path)?.used > bytes).then_some(path))
    };
    let Some(path) = linux::run_blocking(find_if_large).await? else { return Ok(None) };
    let usage = measure_directory(path, CHECK_TIMEOUT).await?;
    let used = Quantity::new(
        usage.used_bytes.next_multiple_of(1 << 20).try_into().unwrap_or(i64::MAX),
        Format::BinarySI,
    );
    Ok((usage.used_bytes > bytes && !usage.is_enforced).then(|| {
        format!("the volume uses {used}, more than its size of {size}, and no quota limits it: expand the claim, or delete files")
    }))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn a_volume_is_measured_and_reported_once_it_is_larger_than_its_claim() {
        let root = tempfile::tempdir().expect("tempdir");
        let (locations, kubelet) = (Locations::new(root.path()), root.path().join("kubelet"));
        let path = locations.create("pvc-1", &locations.default_directory()).expect("create").join("pvc-1");
        fs::write(path.join("file"), vec![1; 5 << 19]).expect("a file");
        fs::File::open(path.join("file")).and_then(|file| file.sync_all()).expect("written");

        let usage = measure(&kubelet, "pvc-1", &path).await.expect("measure").expect("it exists");
        assert_eq!((usage.used_bytes >> 19, usage.is_lower_bound, usage.is_enforced), (5, false, false));
        for (size, expected) in
            [("3Mi", ""), ("1Pi", ""), ("2Mi", "the volume uses 3Mi, more than its size of 2Mi")]
        {
            let message = check(locations.clone(), "pvc-1", &path, size.parse().expect("a size")).await;
            let message = message.expect("check").unwrap_or_default();
            assert!(message.starts_with(expected) && message.is_empty() == expected.is_empty(), "{message}");
        }
        // Only volumes are measured.
        for (name, named) in [("pvc-2", path.as_path()), ("pvc-2", Path::new("")), ("etc", Path::new("/etc"))]
        {
            assert_eq!(measure(&kubelet, name, named).await.expect("measure"), None, "{name}");
        }
        assert!(measure(&kubelet, "..", &path).await.is_err());
    }
}
