//! Writes the problems' files on a thread of its own. A stalled disk is just when parts have something to report, and
//! two of them would otherwise block both threads of a small machine's runtime.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long a caller waits for its write. After that, none waits until the disk responds again.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

struct Queue {
    /// The content that each file is yet to get, or is getting. `None` removes it.
    files: BTreeMap<PathBuf, Option<Vec<u8>>>,
    has_thread: bool,
    is_stalled: bool,
}

pub struct Writer {
    queue: Mutex<Queue>,
    written: Condvar,
}

pub static WRITER: Writer = Writer::new();

impl Writer {
    const fn new() -> Writer {
        let queue = Queue { files: BTreeMap::new(), has_thread: false, is_stalled: false };
        Writer { queue: Mutex::new(queue), written: Condvar::new() }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What the file has, or will have.
    pub fn content(&self, file: &Path) -> Option<Vec<u8>> {
        let pending = self.queue().files.get(file).cloned();
        pending.unwrap_or_else(|| std::fs::read(file).ok())
    }

    /// Unless the disk is stalled, the file is written when this returns.
    #[expect(
        clippy::disallowed_methods,
        reason = "the thread ends with its last write, and reports on the tasks"
    )]
    pub fn set(&'static self, file: PathBuf, content: Option<Vec<u8>>) {
        let mut queue = self.queue();
        queue.files.insert(file.clone(), content);
        // If it cannot start, the next call tries again.
        queue.has_thread = queue.has_thread || std::thread::Builder::new().spawn(|| self.write_all()).is_ok();
        let is_pending = |queue: &mut Queue| !queue.is_stalled && queue.files.contains_key(&file);
        let waited = self.written.wait_timeout_while(queue, STALL_TIMEOUT, is_pending);
        let (mut queue, result) = waited.unwrap_or_else(PoisonError::into_inner);
        queue.is_stalled |= result.timed_out();
    }

    fn write_all(&self) {
        let mut state = self.queue();
        while let Some((file, content)) = state.files.first_key_value().map(|(a, b)| (a.clone(), b.clone())) {
            drop(state);
            if let Err(error) = write(&file, content.as_deref()) {
                tracing::warn!("writing {}: {error}", file.display());
            }
            state = self.queue();
            if state.files.get(&file) == Some(&content) {
                state.files.remove(&file);
            }
            state.is_stalled = false;
            self.written.notify_all();
        }
        state.has_thread = false;
    }
}

fn write(file: &Path, content: Option<&[u8]>) -> std::io::Result<()> {
    let Some(content) = content else {
        // Its first write may have failed.
        let _ = std::fs::remove_file(file);
        return Ok(());
    };
    file.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    // No fsync: the next start clears it anyway.
    std::fs::write(file, content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_blocks_holds_up_no_caller_and_the_last_content_wins() {
        static OWN: Writer = Writer::new();
        let directory = tempfile::tempdir().unwrap();
        let [blocking, other] = ["a", "b"].map(|name| directory.path().join(name));
        // Opening it blocks until it has a reader.
        nix::unistd::mkfifo(&blocking, nix::sys::stat::Mode::S_IRWXU).unwrap();
        OWN.set(blocking.clone(), Some(b"first".into()));
        OWN.set(other.clone(), Some(b"old".into()));
        OWN.set(other.clone(), Some(b"new".into()));
        assert_eq!((OWN.content(&other), other.exists()), (Some(b"new".into()), false));

        assert_eq!(std::fs::read(&blocking).unwrap(), b"first");
        drop(OWN.written.wait_while(OWN.queue(), |queue| queue.files.contains_key(&other)).unwrap());
        assert_eq!(std::fs::read(&other).unwrap(), b"new");
    }
}
