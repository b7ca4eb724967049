//! Ensures one process per cluster: it holds a lock on `D/corten.pid` while it runs.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

/// The lock on the pid file. The kernel releases it however the process exits.
#[derive(Debug)]
pub struct Claim {
    _lock: Flock<File>,
}

/// Opens the file with mode 0600, even if it exists: any user who can read a file can lock it, and would pass
/// for the cluster.
fn open(path: &Path) -> Result<File> {
    std::fs::OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)
        .and_then(|file| file.set_permissions(std::fs::Permissions::from_mode(0o600)).map(|()| file))
        .with_context(|| format!("opening {}", path.display()))
}

/// Locks `D/corten.lock`, which is held while the pid file's lock is tried and its PID is written or read. So
/// a locked pid file always contains its holder's PID, and a process that only probes the lock is never
/// mistaken for a holder.
fn gate(path: &Path, mode: FlockArg) -> Result<Flock<File>> {
    let path = path.with_extension("lock");
    let is_reader = mode == FlockArg::LockShared && path.exists();
    // Mode 0600: any user who can open it can block the others.
    let locked = (File::options().read(true).append(!is_reader).create(!is_reader).mode(0o600).open(&path))
        .and_then(|file| Flock::lock(file, mode).map_err(|(_, errno)| errno.into()));
    locked.with_context(|| format!("locking {}", path.display()))
}

/// The lock of the file at `path`, or the PID of its holder.
fn try_lock(file: File, path: &Path, mode: FlockArg) -> Result<Result<Flock<File>, i32>> {
    match Flock::lock(file, mode) {
        Ok(lock) => Ok(Ok(lock)),
        Err((file, Errno::EWOULDBLOCK)) => {
            // A signal to PID zero or less would go to whole process groups.
            let pid = std::io::read_to_string(file)?.trim().parse().ok().filter(|pid| *pid > 0);
            pid.map(Err).with_context(|| format!("{} is locked, but names no process", path.display()))
        }
        Err((_, errno)) => Err(errno).with_context(|| format!("locking {}", path.display())),
    }
}

/// Claims the directory for this process, or returns the PID of the process that has it.
pub fn claim(path: &Path) -> Result<Result<Claim, i32>> {
    let _gate = gate(path, FlockArg::LockExclusive)?;
    let mut lock = match try_lock(open(path)?, path, FlockArg::LockExclusiveNonblock)? {
        Ok(lock) => lock,
        Err(pid) => return Ok(Err(pid)),
    };
    // Overwritten in place: on a full disk, a freed block may not be available again.
    let line = format!("{}\n", std::process::id());
    lock.write_all(line.as_bytes())?;
    lock.set_len(u64::try_from(line.len())?)?;
    Ok(Ok(Claim { _lock: lock }))
}

/// Serializes the starts of clusters on one machine: two that search for free ports and CIDRs at once would
/// pick the same ones.
pub const START_LOCK: &str = "/run/corten-start.lock";

/// A lock whose file exists only while it is held.
pub struct MachineLock {
    path: PathBuf,
    _lock: Flock<File>,
}

impl Drop for MachineLock {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Acquires a machine-wide lock. Returns `None` after the timeout `within`, or if the lock file cannot be
/// created.
pub fn turn(path: impl AsRef<Path>, within: Duration) -> Option<MachineLock> {
    let (path, begin) = (path.as_ref(), Instant::now());
    loop {
        match Flock::lock(open(path).ok()?, FlockArg::LockExclusiveNonblock) {
            Ok(lock) if lock.metadata().ok()?.nlink() > 0 => {
                return Some(MachineLock { path: path.to_owned(), _lock: lock });
            }
            // Its last holder has removed this file.
            Ok(_) => {}
            Err((_, Errno::EWOULDBLOCK)) if begin.elapsed() < within => {
                std::thread::sleep(Duration::from_millis(20))
            }
            Err(_) => return None,
        }
    }
}

/// The PID of the cluster's process, if it runs. This also works on a disk that has turned read-only.
pub fn running(path: &Path) -> Result<Option<i32>> {
    if !path.exists() {
        return Ok(None);
    }
    let _gate = gate(path, FlockArg::LockShared)?;
    let file = File::open(path).with_context(|| format!("opening {}", path.display()))?;
    let holder = try_lock(file, path, FlockArg::LockSharedNonblock)?.err();
    Ok(holder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_other_user_can_take_the_lock() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("corten.pid");
        std::fs::write(&path, "1").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        drop(claim(&path).unwrap().unwrap());
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_turn_is_exclusive_and_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("start.lock");
        let first = turn(&path, Duration::ZERO).unwrap();
        assert!(turn(&path, Duration::ZERO).is_none() && path.exists());
        drop(first);
        assert!(!path.exists() && turn(&path, Duration::ZERO).is_some());
    }

    /// Like a script that polls `corten status` until `corten up` has started.
    #[test]
    fn probing_the_lock_blocks_no_claim_and_finds_only_a_holder() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("corten.pid");
        let own = i32::try_from(std::process::id()).unwrap();
        std::thread::scope(|scope| {
            let claims = scope.spawn(|| (0..2000).for_each(|_| assert!(claim(&path).unwrap().is_ok())));
            while !claims.is_finished() {
                assert!(running(&path).unwrap().is_none_or(|pid| pid == own));
            }
        });
        assert_eq!(running(&path).unwrap(), None);
        let _held = claim(&path).unwrap().unwrap();
        assert_eq!((running(&path).unwrap(), claim(&path).unwrap().err()), (Some(own), Some(own)));

        for text in ["", "0", "-1"] {
            std::fs::write(&path, text).unwrap();
            assert!(running(&path).unwrap_err().to_string().ends_with("is locked, but names no process"));
        }
    }
}
