//! When to read which manifests.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use linux::inotify::FileWatch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// From the word of a change to the reading: an editor moves the old file aside before it writes the new one.
const SETTLE: Duration = Duration::from_millis(200);
/// How soon a path that has gone is looked for; then after twice as long each time, as upstream.
const MISSING: Duration = Duration::from_secs(1);

/// What is worth reading.
#[derive(Debug, PartialEq, Eq)]
pub enum Due {
    All,
    /// By their names. Others may be half written.
    Files(BTreeSet<OsString>),
}

pub struct Changes {
    path: PathBuf,
    watch: Option<FileWatch>,
    /// All is read so often, whatever was heard.
    period: Duration,
    next_poll: Instant,
    if_missing: Duration,
}

impl Changes {
    /// From now on. Within a tokio runtime.
    pub fn of(path: PathBuf, period: Duration) -> Changes {
        let watch = FileWatch::open().inspect_err(unheard).ok();
        let mut changes = Changes { path, watch, period, next_poll: Instant::now(), if_missing: MISSING };
        changes.listen();
        changes
    }

    pub async fn next(&mut self) -> Due {
        match &self.watch {
            None => sleep_until(self.next_poll).await,
            Some(watch) => {
                if let Ok(Some(names)) = timeout_at(self.next_poll, settled(watch)).await {
                    return Due::Files(names);
                }
            }
        }
        self.listen();
        Due::All
    }

    /// Before all is read, so that no change falls between the two. The path may be new, or another directory than before.
    fn listen(&mut self) {
        let refused = self.watch.as_ref().and_then(|watch| watch.add(&self.path).err());
        let is_missing = refused.as_ref().is_some_and(|error| error.kind() == ErrorKind::NotFound);
        refused.iter().filter(|_| !is_missing).for_each(unheard);
        let wait = if is_missing { self.if_missing.min(self.period) } else { self.period };
        self.if_missing = if is_missing { wait.saturating_mul(2) } else { MISSING };
        self.next_poll = Instant::now() + wait;
    }
}

fn unheard(error: &linux::Error) {
    tracing::warn!("manifests are only polled: {}", error.chain());
}

/// The names in a burst of changes; `None` if anything may have changed.
async fn settled(watch: &FileWatch) -> Option<BTreeSet<OsString>> {
    let mut names = BTreeSet::from_iter(watch.changed().await);
    while let Ok(more) = timeout(SETTLE, watch.changed()).await {
        names.extend(more);
    }
    names.into_iter().collect()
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
        assert_eq!(next().await, Due::All);
        std::fs::create_dir(&dir).expect("dir");
        assert_eq!(next().await, Due::All);
        let _half = std::fs::File::create(dir.path().join("half")).expect("create");
        std::fs::write(dir.path().join("whole"), "").expect("write");
        assert_eq!(next().await, Due::Files(["whole".into()].into()));
    }
}
