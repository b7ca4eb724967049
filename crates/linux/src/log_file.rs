//! Caps a log file under its writers, which have it open for appending and cannot be asked to open another.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// Tells a Corten program that its standard error is this file, and that it is to rotate it.
pub const PATH_VARIABLE: &str = "CORTEN_STDERR_FILE";

/// The most that stays in a log whose lines cannot be moved to another file.
const MAX_KEPT_BYTES: u64 = 512 << 10;

/// Once `log` has `limit` bytes, moves its lines to `older`, which is replaced. Without `older`, or if the disk has no
/// space for it, the newest lines stay in the log, and the others are dropped. Blocks.
///
/// ext4, XFS and F2FS can remove the start of a file, so no line is lost that another process appends meanwhile. The
/// log may then begin with a blank line. Elsewhere the file is emptied, right after its last line was read.
pub fn rotate(log: impl AsFd, older: Option<&Path>, limit: u64) -> io::Result<()> {
    if rustix::fs::fstat(&log)?.st_size.cast_unsigned() < limit {
        return Ok(());
    }
    // The writers' descriptor cannot read, and writes only at the end.
    let path = format!("/proc/self/fd/{}", log.as_fd().as_raw_fd());
    let file = File::options().read(true).write(true).open(&path)?;
    if let Some(older) = older {
        match move_lines(&file, older, limit) {
            Ok(()) => return Ok(()),
            // That passes, and is no reason to drop lines.
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {
                return Err(error);
            }
            // It may be what fills the disk.
            Err(_) => drop(fs::remove_file(older)),
        }
    }
    let start = line_start(&file, file.metadata()?.len().saturating_sub(MAX_KEPT_BYTES.min(limit / 2)))?;
    if remove_before(&file, start).is_ok() {
        return Ok(());
    }
    let (mut appender, mut newest) = (File::options().append(true).open(&path)?, Vec::new());
    at(&file, start)?.read_to_end(&mut newest)?;
    file.set_len(0)?;
    appender.write_all(&newest)
}

fn move_lines(file: &File, older: &Path, limit: u64) -> io::Result<()> {
    let metadata = file.metadata()?;
    // A log can have any size after a time in which nothing rotated it.
    let start = line_start(file, metadata.len().saturating_sub(2 * limit))?;
    let end = line_start(file, last_block(file, metadata.len().saturating_sub(1))?)?.max(start);
    let mut copy =
        File::options().write(true).create(true).truncate(true).mode(metadata.mode()).open(older)?;
    io::copy(&mut at(file, start)?.take(end - start), &mut copy)?;
    if remove_before(file, end).is_ok() {
        return Ok(());
    }
    io::copy(&mut at(file, end)?, &mut copy)?;
    file.set_len(0)
}

/// Removes whole blocks, and blanks the rest. It changes nothing if it fails.
fn remove_before(file: &File, line_start: u64) -> io::Result<()> {
    let length = last_block(file, line_start.min(file.metadata()?.len().saturating_sub(1)))?;
    fallocate(file, FallocateFlags::COLLAPSE_RANGE, 0, length)?;
    let blanks = (line_start - length).saturating_sub(1);
    let _ = file.write_all_at(&vec![b' '; blanks as usize], 0);
    Ok(())
}

/// The start of the block that has this offset.
fn last_block(file: &File, offset: u64) -> io::Result<u64> {
    Ok(offset - offset % file.metadata()?.blksize().max(1))
}

/// Where the first line begins that does not begin before `offset`; or the end of the file.
fn line_start(file: &File, offset: u64) -> io::Result<u64> {
    let Some(before) = offset.checked_sub(1) else { return Ok(0) };
    Ok(before + BufReader::new(at(file, before)?).skip_until(b'\n')? as u64)
}

fn at(mut file: &File, offset: u64) -> io::Result<&File> {
    file.seek(SeekFrom::Start(offset)).map(|_| file)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const LIMIT: u64 = 40_000;

    fn append(mut log: &File, numbers: Range<u32>) {
        numbers.for_each(|number| log.write_all(format!("line {number}\n").as_bytes()).unwrap());
    }

    fn numbers(path: &Path) -> Vec<u32> {
        let text = fs::read_to_string(path).unwrap();
        let lines = text.lines().filter(|line| !line.trim().is_empty());
        lines.map(|line| line.strip_prefix("line ").expect(line).parse().unwrap()).collect()
    }

    fn open(path: &Path) -> File {
        File::options().create(true).append(true).mode(0o600).open(path).unwrap()
    }

    /// The second cannot remove the start of a file.
    fn directories() -> [tempfile::TempDir; 2] {
        [tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap()]
    }

    #[test]
    fn each_line_is_in_one_of_the_two_files() {
        for directory in directories() {
            let [path, older] = ["a.log", "a.log.1"].map(|name| directory.path().join(name));
            let log = open(&path);
            append(&log, 0..100);
            rotate(&log, Some(&older), LIMIT).unwrap();
            assert!(!older.exists());
            append(&log, 100..5000);
            rotate(&log, Some(&older), LIMIT).unwrap();
            append(&log, 5000..5010);
            assert!(log.metadata().unwrap().len() < LIMIT / 2);
            assert_eq!([numbers(&older), numbers(&path)].concat(), Vec::from_iter(0..5010));
            assert_eq!(older.metadata().unwrap().mode() & 0o777, 0o600);
            // Far beyond its limit.
            append(&log, 5010..30_000);
            rotate(&log, Some(&older), LIMIT).unwrap();
            let kept = [numbers(&older), numbers(&path)].concat();
            assert!(older.metadata().unwrap().len() <= 2 * LIMIT);
            assert_eq!(kept, Vec::from_iter(kept[0]..30_000));
        }
    }

    #[test]
    fn on_a_full_disk_the_newest_lines_stay() {
        for directory in directories() {
            let [path, older] = ["a.log", "a.log.1"].map(|name| directory.path().join(name));
            std::os::unix::fs::symlink("/dev/full", &older).unwrap();
            let log = open(&path);
            append(&log, 0..5000);
            rotate(&log, Some(&older), LIMIT).unwrap();
            append(&log, 5000..5010);
            let kept = numbers(&path);
            assert!((1500..2500).contains(&kept.len()), "{}", kept.len());
            assert_eq!(kept, Vec::from_iter(kept[0]..5010));
            assert!(!older.is_symlink());
        }
    }

    #[test]
    fn lines_that_are_appended_during_a_rotation_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let [path, older, trial] = ["a.log", "a.log.1", "trial"].map(|name| directory.path().join(name));
        let (log, trial) = (open(&path), File::create(trial).unwrap());
        trial.set_len(1 << 20).unwrap();
        if fallocate(&trial, FallocateFlags::COLLAPSE_RANGE, 0, 1 << 16).is_err() {
            return prerequisites::skip_unsupported("a temporary directory on ext4 or XFS");
        }
        let mut all = Vec::new();
        // The log stays below twice its limit, beyond which the oldest lines are dropped.
        for first in (10_000..60_000).step_by(5000) {
            append(&log, first..first + 4000);
            std::thread::scope(|scope| {
                scope.spawn(|| append(&log, first + 4000..first + 5000));
                rotate(&log, Some(&older), LIMIT).unwrap();
            });
            all.extend(numbers(&older));
        }
        all.extend(numbers(&path));
        assert_eq!(all.iter().zip(10_000..).find(|(found, expected)| *found != expected), None);
        assert_eq!(all.len(), 50_000);
    }
}
