//! restic's locks, which `rustic_core` does not take. Backups and restores share a repository. A prune needs it
//! alone: it would delete the data of a backup that has no snapshot yet.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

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
/// The same for Corten's own exclusive lock. A machine that is lost in a prune must not hold up its restore for long.
const PRUNE_REFRESH_INTERVAL: Duration = Duration::from_secs(20);
const PRUNE_STALE_AFTER: SignedDuration = SignedDuration::from_mins(2);
/// How long a backup or a restore waits for that lock, which a schedule takes without the user's knowledge.
const PRUNE_TIMEOUT: Duration = Duration::from_secs(3600);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const USER: &str = "corten";
/// The first byte of a file that is compressed.
const ZSTD_MARK: u8 = 2;

/// Another process's lock is in the way.
#[derive(Debug)]
struct Locked {
    holder: String,
    is_prune: bool,
}

impl std::fmt::Display for Locked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: try again when that has finished", self.holder)
    }
}

/// Repeats an attempt while a prune is in its way, or any lock if it `is_exclusive`.
fn wait_for_others<T>(is_exclusive: bool, timeout: Duration, attempt: impl Fn() -> Result<T>) -> Result<T> {
    let (started, mut is_announced) = (Instant::now(), false);
    loop {
        let result = attempt();
        let locked = result.as_ref().err().and_then(|error| error.downcast_ref::<Locked>());
        let Some(locked) = locked.filter(|it| (is_exclusive || it.is_prune) && started.elapsed() < timeout)
        else {
            return result;
        };
        if !std::mem::replace(&mut is_announced, true) {
            eprintln!("waiting for the repository: {}", locked.holder);
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

/// The lock files of a repository.
pub struct LockFiles {
    storage: Arc<Storage>,
    cipher: Cipher,
}

fn hostname() -> String {
    nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned()
}

fn is_prune(holder: &Value) -> bool {
    holder["exclusive"] == true && holder["username"] == USER
}

fn stale_after(is_prune: bool) -> SignedDuration {
    if is_prune { PRUNE_STALE_AFTER } else { STALE_AFTER }
}

/// By the rule of `restic unlock`.
fn is_stale(holder: &Value, now: Timestamp) -> bool {
    let time = holder["time"].as_str().and_then(|time| time.parse().ok());
    let pid = holder["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 0);
    let has_exited = |pid| nix::sys::signal::kill(Pid::from_raw(pid), None) == Err(Errno::ESRCH);
    time.is_some_and(|time| now.duration_since(time) > stale_after(is_prune(holder)))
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

    fn write_own(&self, is_exclusive: bool) -> Result<(String, Timestamp)> {
        let (time, pid) = (Timestamp::now(), std::process::id());
        let holder = json!({
            "time": time.to_string(), "exclusive": is_exclusive, "hostname": hostname(), "username": USER, "pid": pid,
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

    /// Fails if the repository is locked exclusively.
    pub fn check(&self) -> Result<()> {
        wait_for_others(false, PRUNE_TIMEOUT, || self.check_others(false, "").map(drop))
    }

    /// Fails if another lock than the file `own` is in the way. Returns the paths of the stale locks to remove.
    fn check_others(&self, for_exclusive: bool, own: &str) -> Result<Vec<String>> {
        let mut stale = Vec::new();
        // restic ignores empty files too: some of its back ends show one while they upload.
        for (name, _) in
            self.storage.list("locks")?.iter().filter(|(name, size)| name.len() == 64 && *size > 0)
        {
            let path = format!("locks/{name}");
            let Some(content) = self.storage.read(&path, None)?.filter(|_| path != own) else { continue };
            let holder = self.decode(&content).with_context(|| {
                format!("{path} is damaged: if no other program uses the repository, delete that file")
            })?;
            let is_exclusive = holder["exclusive"] == true;
            if (is_exclusive || for_exclusive) && !is_stale(&holder, Timestamp::now()) {
                let action = if is_exclusive { "has locked it for maintenance" } else { "is using it" };
                let text = format!("process {} on {} {action}", holder["pid"], holder["hostname"]);
                bail!(Locked { holder: text, is_prune: is_prune(&holder) });
            }
            // A prune that is still alive stops when its lock is gone.
            if (!is_exclusive || for_exclusive || is_prune(&holder)) && is_stale(&holder, Timestamp::now()) {
                stale.push(path);
            }
        }
        Ok(stale)
    }
}

pub type SharedLock = Lock<false>;
pub type ExclusiveLock = Lock<true>;

/// A lock that is refreshed until it is dropped.
pub struct Lock<const IS_EXCLUSIVE: bool> {
    files: Arc<LockFiles>,
    /// The path and the time of the present file.
    current: Arc<Mutex<(String, Timestamp)>>,
    refresher: Option<(Sender<()>, JoinHandle<()>)>,
}

impl SharedLock {
    pub fn acquire(files: LockFiles) -> Result<SharedLock> {
        Lock::acquire_within(files, PRUNE_TIMEOUT)
    }
}

impl<const IS_EXCLUSIVE: bool> Lock<IS_EXCLUSIVE> {
    pub fn acquire_within(files: LockFiles, timeout: Duration) -> Result<Self> {
        let files = Arc::new(files);
        wait_for_others(IS_EXCLUSIVE, timeout, || Self::try_acquire(files.clone()))
    }

    fn try_acquire(files: Arc<LockFiles>) -> Result<Self> {
        // Those of killed backups would keep `restic prune` out for ever.
        for path in files.check_others(IS_EXCLUSIVE, "")? {
            let _ = files.storage.remove(&path);
        }
        let current = Arc::new(Mutex::new(files.write_own(IS_EXCLUSIVE)?));
        let interval = if IS_EXCLUSIVE { PRUNE_REFRESH_INTERVAL } else { REFRESH_INTERVAL };
        let (stop, stopped) = channel();
        let refresher = std::thread::spawn({
            let (files, current) = (files.clone(), current.clone());
            move || {
                while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                    // If it keeps failing, `verify` says so.
                    let _ = refresh(&files, &mut lock(&current), IS_EXCLUSIVE);
                }
            }
        });
        let acquired = Lock { files, current, refresher: Some((stop, refresher)) };
        // Another lock may have been written at the same moment.
        std::thread::sleep(RECHECK_DELAY);
        let own = lock(&acquired.current).0.clone();
        acquired.files.check_others(IS_EXCLUSIVE, &own).map(|_| acquired)
    }

    /// Fails unless the lock has been held without a gap.
    pub fn verify(&self) -> Result<()> {
        verify(&self.files, &lock(&self.current), IS_EXCLUSIVE)
    }
}

fn verify(files: &LockFiles, (path, time): &(String, Timestamp), is_exclusive: bool) -> Result<()> {
    ensure!(
        Timestamp::now().duration_since(*time) < stale_after(is_exclusive)
            && files.storage.read(path, None)?.is_some(),
        "its lock has expired or was removed, so its data may have been pruned: run it again"
    );
    Ok(())
}

fn refresh(files: &LockFiles, current: &mut (String, Timestamp), is_exclusive: bool) -> Result<()> {
    verify(files, current, is_exclusive)?;
    let (old, _) = std::mem::replace(current, files.write_own(is_exclusive)?);
    files.storage.remove(&old)
}

impl<const IS_EXCLUSIVE: bool> Drop for Lock<IS_EXCLUSIVE> {
    fn drop(&mut self) {
        if let Some((stop, refresher)) = self.refresher.take() {
            drop(stop);
            let _ = refresher.join();
        }
        // One that stays becomes stale.
        let _ = self.files.storage.remove(&lock(&self.current).0);
    }
}
