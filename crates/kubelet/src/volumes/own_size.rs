//! The data in volumes that are directories without a quota, whose file system tells only the figures of its disk.
//! They are walked only while a server records usage, one at a time, and rarely.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use ordered::CollectOrdered;
use tokio::time::Instant;

use crate::local_path::usage::measure_directory;

const MIN_PAUSE: Duration = Duration::from_secs(15 * 60);
/// The pause after a volume's walk is this many times as long as the walk.
const PAUSE_FACTOR: u32 = 1000;
const MAX_PAUSE: Duration = Duration::from_secs(24 * 3600);
const WALK_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnSize {
    /// The volume has a file system or a quota of its own.
    AsFileSystem,
    /// Without bytes if the walk did not finish.
    SharesDisk(Option<u64>),
}

/// With the time of the next one, if there is any.
type Measurement = (OwnSize, Option<Instant>);

#[derive(Default)]
pub(crate) struct OwnSizes {
    known: Mutex<BTreeMap<PathBuf, Measurement>>,
    walker: Arc<tokio::sync::Mutex<()>>,
}

impl OwnSizes {
    fn known(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Measurement>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last results for these volumes; others are forgotten. Starts the walks that are due, and waits for none.
    pub fn read(self: &Arc<Self>, paths: BTreeSet<PathBuf>) -> BTreeMap<PathBuf, OwnSize> {
        let mut known = self.known();
        known.retain(|path, _| paths.contains(path));
        let is_due = |path: &PathBuf| {
            known.get(path).is_none_or(|(_, next)| next.is_some_and(|next| next <= Instant::now()))
        };
        let due = Vec::from_iter(paths.into_iter().filter(is_due));
        if !due.is_empty()
            && let Ok(turn) = self.walker.clone().try_lock_owned()
        {
            let sizes = self.clone();
            let walk = async move {
                for path in due {
                    let measurement = measure(&path).await;
                    sizes.known().insert(path, measurement);
                }
                drop(turn);
            };
            tokio::spawn(walk.boxed());
        }
        known.iter().map(|(path, (size, _))| (path.clone(), *size)).collect_map()
    }
}

async fn measure(path: &Path) -> Measurement {
    let started = Instant::now();
    // `..` is that of a link's target.
    let paths = [path.to_owned(), path.join("..")];
    let [own, parent] =
        linux::run_blocking(move || paths.map(|path| Some(path.metadata().ok()?.dev()))).await;
    // A mount is not touched again: one whose NFS server has gone would hold up all other volumes.
    if own != parent {
        return (OwnSize::AsFileSystem, None);
    }
    let size = match measure_directory(path.to_owned(), WALK_TIMEOUT).await {
        Ok(usage) if usage.is_enforced => OwnSize::AsFileSystem,
        result => OwnSize::SharesDisk(result.ok().filter(|it| !it.is_lower_bound).map(|it| it.used_bytes)),
    };
    let pause = (started.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
    (size, Some(Instant::now() + pause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_mount_is_examined_only_once() {
        assert_eq!(measure(Path::new("/proc")).await, (OwnSize::AsFileSystem, None));
    }

    #[tokio::test]
    async fn a_directory_is_walked_once_for_many_requests() {
        let root = tempfile::tempdir().expect("tempdir");
        let (sizes, paths) = (Arc::new(OwnSizes::default()), BTreeSet::from([root.path().to_owned()]));
        let write = |name: &str| {
            std::fs::write(root.path().join(name), vec![1; 1 << 20]).expect("a file");
            std::fs::File::open(root.path().join(name)).and_then(|file| file.sync_all()).expect("written");
        };
        write("first");
        assert_eq!(sizes.read(paths.clone()), BTreeMap::new());
        for name in ["second", "third"] {
            drop(sizes.walker.lock().await);
            write(name);
            let size = sizes.read(paths.clone())[root.path()];
            assert!(matches!(size, OwnSize::SharesDisk(Some(bytes)) if bytes >> 20 == 1), "{size:?}");
        }
        assert_eq!(sizes.read(BTreeSet::new()), BTreeMap::new());
    }
}
