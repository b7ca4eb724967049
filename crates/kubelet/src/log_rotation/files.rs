//! File operations of log rotation: renaming, compressing and finding rotated files.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;

use super::plan::{COMPRESSED, Plan, UNFINISHED};
use crate::volumes::pinned_path::PinnedPath;

/// The number of bytes compressed before yielding to other tasks.
const BLOCK: usize = 32 << 10;

pub fn with_ending(log: &Path, ending: &str) -> PathBuf {
    let mut name = log.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

/// The suffixes of a log's rotated files, the oldest first.
pub fn older(log: &Path) -> Vec<String> {
    let name = log.file_name().and_then(|name| name.to_str());
    let (Some(name), Some(Ok(entries))) = (name, log.parent().map(fs::read_dir)) else { return Vec::new() };
    let ending = |entry: fs::DirEntry| Some(entry.file_name().to_str()?.strip_prefix(name)?.to_owned());
    let mut all: Vec<String> = entries.flatten().filter_map(ending).filter(|e| e.starts_with('.')).collect();
    all.sort();
    all
}

/// Removes a log and its rotated files.
pub fn remove(log: &Path) {
    let _ = fs::remove_file(log);
    for ending in older(log) {
        let _ = fs::remove_file(with_ending(log, &ending));
    }
}

/// Executes a plan, except for the compression. `reopen` makes the runtime start a new file.
pub async fn rotate(
    log: &Path,
    plan: &Plan,
    reopen: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    for ending in &plan.remove {
        let _ = fs::remove_file(with_ending(log, ending));
    }
    let rotated = with_ending(log, &plan.rename);
    fs::rename(log, &rotated).map_err(|error| format!("renaming the log file: {error}"))?;
    let reopened = reopen.await;
    // The runtime then keeps writing to the old file, unless only its response was lost.
    if reopened.is_err() && !log.exists() {
        let _ = fs::rename(&rotated, log);
    }
    reopened
}

/// Replaces a file with `PATH.gz`.
pub async fn compress(path: &Path) -> io::Result<()> {
    let unfinished = with_ending(path, UNFINISHED);
    let written = write_compressed(path, &unfinished).await;
    if let Err(error) = written.and_then(|()| fs::rename(&unfinished, with_ending(path, COMPRESSED))) {
        let _ = fs::remove_file(&unfinished);
        return Err(error);
    }
    fs::remove_file(path)
}

async fn write_compressed(from: &Path, to: &Path) -> io::Result<()> {
    // Log collectors mount this directory, so symlinks are followed neither for reading nor for writing.
    let held = PinnedPath::new(from)?;
    if !held.meta.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    let mut source = File::open(&held.path)?;
    let target = File::options().write(true).create_new(true).mode(held.meta.mode() & 0o666).open(to)?;
    let (mut encoder, mut block) = (GzEncoder::new(target, Compression::fast()), vec![0; BLOCK]);
    loop {
        let read = source.read(&mut block)?;
        if read == 0 {
            return encoder.finish().map(drop);
        }
        encoder.write_all(&block[..read])?;
        tokio::task::yield_now().await;
    }
}

/// The file in which the log continues after `current`; `None` while `current` is the newest. Compressed
/// files are skipped.
pub fn successor(log: &Path, current: &File) -> Option<File> {
    let current = current.metadata().ok()?;
    if fs::metadata(log).ok()?.ino() == current.ino() {
        return None;
    }
    // Opened before the listing, so that no rotation in between is missed.
    let newest = File::open(log).ok()?;
    let is_plain = |ending: &String| !ending.ends_with(COMPRESSED) && !ending.ends_with(UNFINISHED);
    let with_meta = |ending: String| {
        let path = with_ending(log, &ending);
        fs::symlink_metadata(&path).ok().filter(fs::Metadata::is_file).map(|meta| (path, meta))
    };
    let plain: Vec<_> = older(log).into_iter().filter(is_plain).filter_map(with_meta).collect();
    let next = match plain.iter().position(|(_, meta)| meta.ino() == current.ino()) {
        Some(at) => plain.get(at + 1),
        // The current file has been deleted.
        None => plain.iter().find(|(_, meta)| meta.modified().ok() >= current.modified().ok()),
    };
    Some(next.and_then(|(path, _)| File::open(path).ok()).unwrap_or(newest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_rotation::plan::plan;

    /// Rotates the log, and then writes `text` as a runtime would.
    async fn turn(log: &Path, second: i64, text: &str) {
        let now = jiff::Timestamp::from_second(second).expect("a time");
        let plan = plan(&older(log), 4, now).expect("a plan");
        rotate(log, &plan, async { fs::write(log, text).map_err(|e| e.to_string()) }).await.expect("rotated");
        for ending in &plan.compress {
            compress(&with_ending(log, ending)).await.expect("compressed");
        }
    }

    #[tokio::test]
    async fn a_log_keeps_to_its_files_and_goes_with_them() {
        let dir = tempfile::tempdir().expect("tempdir");
        let (log, other) = (dir.path().join("1.log"), dir.path().join("11.log.19700101-000001"));
        let text = |round: i64| format!("round {round}\n").repeat(10_000);
        fs::write(&other, "").expect("write");
        fs::write(&log, text(0)).expect("write");
        for round in 1..=5 {
            turn(&log, round, &text(round)).await;
        }
        assert_eq!(older(&log), [".19700101-000003.gz", ".19700101-000004.gz", ".19700101-000005"]);
        let packed = File::open(with_ending(&log, ".19700101-000003.gz")).expect("open");
        assert!(io::read_to_string(flate2::read::GzDecoder::new(packed)).expect("gzip") == text(2));
        remove(&log);
        assert_eq!(fs::read_dir(dir.path()).expect("list").count(), 1);
        assert!(other.exists());
    }

    #[tokio::test]
    async fn a_log_that_is_not_opened_anew_gets_its_name_back() {
        let dir = tempfile::tempdir().expect("tempdir");
        let log = dir.path().join("0.log");
        let plan = Plan { rename: ".1".into(), ..Plan::default() };
        fs::write(&log, "old").expect("write");
        assert!(rotate(&log, &plan, async { Err("not running".to_owned()) }).await.is_err());
        assert_eq!(fs::read_to_string(&log).expect("read"), "old");
        assert!(older(&log).is_empty());
        let unanswered = async {
            fs::write(&log, "new").expect("write");
            Err("no response".to_owned())
        };
        assert!(rotate(&log, &plan, unanswered).await.is_err());
        assert_eq!(fs::read_to_string(&log).expect("read"), "new");
        assert_eq!(older(&log), [".1"]);
    }

    #[tokio::test]
    async fn a_link_is_not_compressed() {
        let dir = tempfile::tempdir().expect("tempdir");
        let (log, secret) = (dir.path().join("0.log"), dir.path().join("secret"));
        fs::write(&secret, "secret").expect("write");
        std::os::unix::fs::symlink(&secret, with_ending(&log, ".1")).expect("link");
        assert!(compress(&with_ending(&log, ".1")).await.is_err());
        assert_eq!(older(&log), [".1"]);
    }

    #[tokio::test]
    async fn who_is_two_files_behind_skips_none() {
        let dir = tempfile::tempdir().expect("tempdir");
        let log = dir.path().join("0.log");
        fs::write(&log, "a").expect("write");
        let mut file = File::open(&log).expect("open");
        turn(&log, 1, "b").await;
        turn(&log, 2, "c").await;
        let mut all = io::read_to_string(&file).expect("read");
        while let Some(next) = successor(&log, &file) {
            file = next;
            file.read_to_string(&mut all).expect("read");
        }
        assert_eq!(all, "abc");
    }
}
