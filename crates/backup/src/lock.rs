//! restic's locks, which `rustic_core` does not take. Backups and restores share a repository. `restic prune` needs
//! it alone: it would delete the data of a backup that has no snapshot yet.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::errno::Errno;
use nix::unistd::Pid;
use rustic_core::jiff::{SignedDuration, Timestamp};
use rustic_core::repofile::MasterKey;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::cipher::Cipher;
use crate::{Storage, lock};

/// These three are restic's.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const STALE_AFTER: SignedDuration = SignedDuration::from_mins(30);
const RECHECK_DELAY: Duration = Duration::from_millis(200);
/// The first byte of a file that is compressed.
const ZSTD_MARK: u8 = 2;

/// The lock files of a repository.
pub struct LockFiles {
    storage: Arc<Storage>,
    cipher: Cipher,
}

fn hostname() -> String {
    nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned()
}

/// By the rule of `restic unlock`.
fn is_stale(holder: &Value, now: Timestamp) -> bool {
    let time = holder["time"].as_str().and_then(|time| time.parse().ok());
    let pid = holder["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 0);
    let has_exited = |pid| nix::sys::signal::kill(Pid::from_raw(pid), None) == Err(Errno::ESRCH);
    time.is_some_and(|time| now.duration_since(time) > STALE_AFTER)
        || (holder["hostname"] == hostname() && pid.is_some_and(has_exited))
}

impl LockFiles {
    pub fn new(storage: Arc<Storage>, key: &MasterKey) -> LockFiles {
        LockFiles { storage, cipher: Cipher::new(key) }
    }

    /// Returns the file's path.
    pub fn write(&self, holder: &Value) -> Result<String> {
        let content = self.cipher.seal(holder.to_string().as_bytes())?;
        let path = format!("locks/{}", hex::encode(Sha256::digest(&content)));
        self.storage.write(&path, &[content]).map(|()| path)
    }

    fn write_own(&self) -> Result<(String, Timestamp)> {
        let (time, pid) = (Timestamp::now(), std::process::id());
        let holder = json!({
            "time": time.to_string(), "exclusive": false, "hostname": hostname(), "username": "corten", "pid": pid,
        });
        Ok((self.write(&holder)?, time))
    }

    fn decode(&self, content: &[u8]) -> Option<Value> {
        let plain = self.cipher.open(content)?;
        match plain.split_first()? {
            (&ZSTD_MARK, compressed) => serde_json::from_slice(&zstd::decode_all(compressed).ok()?).ok(),
            _ => serde_json::from_slice(&plain).ok(),
        }
    }

    /// Fails if the repository is locked exclusively. Returns the paths of the shared locks that are stale.
    pub fn check(&self) -> Result<Vec<String>> {
        let mut stale = Vec::new();
        // restic ignores empty files too: some of its back ends show one while they upload.
        for (name, _) in
            self.storage.list("locks")?.iter().filter(|(name, size)| name.len() == 64 && *size > 0)
        {
            let path = format!("locks/{name}");
            let Some(content) = self.storage.read(&path, None)? else { continue };
            let holder = self.decode(&content).with_context(|| {
                format!("{path} is damaged: if no other program uses the repository, delete that file")
            })?;
            let is_exclusive = holder["exclusive"] == true;
            if is_exclusive && !is_stale(&holder, Timestamp::now()) {
                bail!(
                    "process {} on {} has locked it for maintenance: try again when that has finished",
                    holder["pid"],
                    holder["hostname"]
                );
            }
            if !is_exclusive && is_stale(&holder, Timestamp::now()) {
                stale.push(path);
            }
        }
        Ok(stale)
    }
}

/// A shared lock, which is refreshed until it is dropped.
pub struct SharedLock {
    files: Arc<LockFiles>,
    /// The path and the time of the present file.
    current: Arc<Mutex<(String, Timestamp)>>,
    refresher: Option<(Sender<()>, JoinHandle<()>)>,
}

impl SharedLock {
    pub fn acquire(files: LockFiles) -> Result<SharedLock> {
        // Those of killed backups would keep `restic prune` out for ever.
        for path in files.check()? {
            let _ = files.storage.remove(&path);
        }
        let current = Arc::new(Mutex::new(files.write_own()?));
        let files = Arc::new(files);
        let (stop, stopped) = channel();
        let refresher = std::thread::spawn({
            let (files, current) = (files.clone(), current.clone());
            move || {
                while stopped.recv_timeout(REFRESH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    // If it keeps failing, `verify` says so.
                    let _ = refresh(&files, &mut lock(&current));
                }
            }
        });
        let acquired = SharedLock { files, current, refresher: Some((stop, refresher)) };
        // An exclusive lock may have been written at the same moment.
        std::thread::sleep(RECHECK_DELAY);
        acquired.files.check().map(|_| acquired)
    }

    /// Fails unless the lock has been held without a gap.
    pub fn verify(&self) -> Result<()> {
        verify(&self.files, &lock(&self.current))
    }
}

fn verify(files: &LockFiles, (path, time): &(String, Timestamp)) -> Result<()> {
    ensure!(
        Timestamp::now().duration_since(*time) < STALE_AFTER && files.storage.read(path, None)?.is_some(),
        "its lock has expired or was removed, so its data may have been pruned: run it again"
    );
    Ok(())
}

fn refresh(files: &LockFiles, current: &mut (String, Timestamp)) -> Result<()> {
    verify(files, current)?;
    let (old, _) = std::mem::replace(current, files.write_own()?);
    files.storage.remove(&old)
}

impl Drop for SharedLock {
    fn drop(&mut self) {
        if let Some((stop, refresher)) = self.refresher.take() {
            drop(stop);
            let _ = refresher.join();
        }
        // One that stays becomes stale.
        let _ = self.files.storage.remove(&lock(&self.current).0);
    }
}
