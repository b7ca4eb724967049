//! Watches the manifest path with inotify and polling, and decides which files to read again.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use apimachinery::clock::Backoff;
use linux::inotify::FileWatch;
use ordered::CollectOrdered;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// The debounce delay after a change, because an editor renames the old file before it writes the new one.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(200);
/// The first retry delay for a missing path. It doubles each time, as upstream.
const MISSING_PATH_RETRY: Duration = Duration::from_secs(1);

/// The manifests that need to be read again.
#[derive(Debug, PartialEq, Eq)]
pub enum ReadScope {
    All,
    /// Only the files with these names. Others may be partly written.
    Files(BTreeSet<OsString>),
}

pub struct Changes {
    path: PathBuf,
    watch: Option<FileWatch>,
    /// All files are read at this interval, regardless of inotify events.
    period: Duration,
    next_poll: Instant,
    if_missing: Backoff,
}

impl Changes {
    /// Starts watching. Must be called within a tokio runtime.
    pub fn of(path: PathBuf, period: Duration) -> Changes {
        let watch = FileWatch::open().inspect_err(unheard).ok();
        let mut changes = Changes {
            path,
            watch,
            period,
            next_poll: Instant::now(),
            if_missing: Backoff::new(MISSING_PATH_RETRY, period),
        };
        changes.listen();
        changes
    }

    pub async fn next(&mut self) -> ReadScope {
        match &self.watch {
            None => sleep_until(self.next_poll).await,
            Some(watch) => {
                if let Ok(Some(names)) = timeout_at(self.next_poll, settled(watch)).await {
                    return ReadScope::Files(names);
                }
            }
        }
        self.listen();
        ReadScope::All
    }

    /// Renews the watch, because the path may be new or point to another directory. It runs before a full
    /// read, so that no change is missed in between.
    fn listen(&mut self) {
        let refused = self.watch.as_ref().and_then(|watch| watch.add(&self.path).err());
        let is_missing = refused.as_ref().is_some_and(|error| error.kind() == ErrorKind::NotFound);
        refused.iter().filter(|_| !is_missing).for_each(unheard);
        let wait = if is_missing {
            self.if_missing.next_without_jitter()
        } else {
            self.if_missing.reset();
            self.period
        };
        self.next_poll = Instant::now() + wait;
    }
}

fn unheard(error: &linux::Error) {
    tracing::warn!("cannot watch static pod manifests, falling back to polling: {}", error.chain());
}

/// Collects the file names in a burst of changes. Returns `None` if any file may have changed.
async fn settled(watch: &FileWatch) -> Option<BTreeSet<OsString>> {
    let mut names = ordered::btree_set(watch.changed().await);
    while let Ok(more) = timeout(DEBOUNCE_DELAY, watch.changed()).await {
        names.extend(more);
    }
    if names.contains(&None) { None } else { Some(names.into_iter().flatten().collect_set()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_directory_is_followed_also_after_it_was_made_anew() {
        let dir = tempfile::tempdir().expect("tempdir");
        let mut changes = Changes::of(dir.path().into(), Duration::from_secs(3600));
        let mut next = async || timeout(Duration::from_secs(60), changes.next()).await.expect("a change");
        std::fs::remove_dir(&dir).expect("remove");
        assert_eq!(next().await, ReadScope::All);
        std::fs::create_dir(&dir).expect("dir");
        assert_eq!(next().await, ReadScope::All);
        let _half = std::fs::File::create(dir.path().join("half")).expect("create");
        std::fs::write(dir.path().join("whole"), "").expect("write");
        assert_eq!(next().await, ReadScope::Files(["whole".into()].into()));
    }
}
