//! The audit log file of `--audit-log-path`, with one event per line. At its size limit it is rotated to a
//! name with a timestamp, as upstream: `audit-2026-01-31T12-00-00.000.log`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use apimachinery::clock::Clock;
use jiff::{SignedDuration, Timestamp};
use ordered::StableSort;
use tokio::sync::mpsc;

use super::Entry;

/// How many events are written with one system call.
const MAX_BATCH: usize = 256;

/// When the file is rotated, and which backups are kept. Zero disables each limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rotation {
    pub bytes: u64,
    pub files: usize,
    pub days: u32,
    pub compress: bool,
}

/// An open log.
pub struct AuditLog {
    /// `None` for standard output.
    path: Option<PathBuf>,
    out: Box<dyn Write + Send>,
    written: u64,
    /// A write has failed in the middle of a line.
    is_torn: bool,
    rotation: Rotation,
    /// The most recently started cleanup thread.
    tidying: Option<JoinHandle<()>>,
}

fn append(path: &Path) -> io::Result<(File, u64)> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    let length = file.metadata()?.len();
    Ok((file, length))
}

impl AuditLog {
    /// # Errors
    /// The file or its directory cannot be created or written.
    pub fn open(path: &Path, rotation: Rotation) -> io::Result<AuditLog> {
        if path == Path::new("-") {
            return Ok(AuditLog {
                path: None,
                out: Box::new(io::stdout()),
                written: 0,
                is_torn: false,
                rotation,
                tidying: None,
            });
        }
        if let Some(directory) = path.parent().filter(|directory| !directory.as_os_str().is_empty()) {
            fs::create_dir_all(directory)?;
        }
        let (file, written) = append(path)?;
        Ok(AuditLog {
            path: Some(path.to_owned()),
            out: Box::new(file),
            written,
            is_torn: false,
            rotation,
            tidying: None,
        })
    }

    /// Writes entries until the channel is closed.
    pub fn run(mut self, mut entries: mpsc::Receiver<Entry>, clock: &dyn Clock) {
        while let Some(first) = entries.blocking_recv() {
            let mut batch = vec![first];
            while batch.len() < MAX_BATCH
                && let Ok(next) = entries.try_recv()
            {
                batch.push(next);
            }
            let written = self.write(&batch, clock.now());
            if let Err(error) = &written {
                tracing::error!(events = batch.len(), "failed to write audit events: {error}");
            }
            for entry in batch {
                entry.done(written.is_ok());
            }
        }
    }

    fn write(&mut self, batch: &[Entry], now: Timestamp) -> io::Result<()> {
        let mut text = Vec::with_capacity(batch.iter().map(|entry| entry.event.len() + 1).sum());
        for entry in batch.iter().filter(|entry| !entry.event.is_empty()) {
            text.extend_from_slice(&entry.event);
            text.push(b'\n');
        }
        let length = text.len() as u64;
        let full = self.rotation.bytes > 0 && self.written > 0 && self.written + length > self.rotation.bytes;
        if let Some(path) = self.path.clone().filter(|_| full) {
            match fs::rename(&path, backup_path(&path, now)) {
                // The file was removed, or the previous rotation stopped here.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                renamed => renamed?,
            }
            let (file, written) = append(&path)?;
            (self.out, self.written, self.is_torn) = (Box::new(file), written, false);
            self.begin_to_tidy(path, now);
        }
        if self.is_torn {
            // End the torn line, or the next event would be unreadable although it counts as written.
            self.put(b"\n")?;
        }
        self.put(&text)?;
        self.out.flush()
    }

    /// Starts the cleanup on its own thread, after the previous one. Compression is slow, and requests wait
    /// for the writer thread.
    fn begin_to_tidy(&mut self, path: PathBuf, now: Timestamp) {
        let (before, rotation) = (self.tidying.take(), self.rotation);
        let warn = |error: &io::Error| tracing::warn!("failed to clean up old audit logs: {error}");
        let work = move || {
            if let Some(before) = before {
                let _ = before.join();
            }
            if let Err(error) = tidy(&path, rotation, now) {
                warn(&error);
            }
        };
        self.tidying = thread::Builder::new().spawn(work).inspect_err(warn).ok();
    }

    /// Like `write_all`, but records a partial write.
    fn put(&mut self, mut text: &[u8]) -> io::Result<()> {
        while !text.is_empty() {
            let (done, rest) = match self.out.write(text) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(length) => text.split_at(length),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            self.written += done.len() as u64;
            self.is_torn = !done.ends_with(b"\n");
            text = rest;
        }
        Ok(())
    }
}

/// The parts of a backup's name before and after the timestamp.
fn around(path: &Path) -> (String, String) {
    let text = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
    let end = path.extension().map(|_| format!(".{}", text(path.extension()))).unwrap_or_default();
    (format!("{}-", text(path.file_stem())), end)
}

const TIME: &str = "%Y-%m-%dT%H-%M-%S";

fn backup_path(path: &Path, now: Timestamp) -> PathBuf {
    let (start, end) = around(path);
    let milliseconds = now.subsec_millisecond();
    path.with_file_name(format!("{start}{}.{milliseconds:03}{end}", now.strftime(TIME)))
}

/// The backups with their timestamps, newest first.
fn old_files(path: &Path) -> io::Result<Vec<(Timestamp, PathBuf)>> {
    let (start, end) = around(path);
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    let mut found = Vec::new();
    for entry in fs::read_dir(directory.unwrap_or(Path::new(".")))? {
        let file = entry?.path();
        let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let plain = name.strip_suffix(".gz").unwrap_or(&name);
        let time = plain.strip_prefix(&start).and_then(|rest| rest.strip_suffix(&end));
        let whole = time.and_then(|time| time.split_once('.')).map(|(seconds, _)| seconds);
        let at = whole.and_then(|text| jiff::civil::DateTime::strptime(TIME, text).ok());
        if let Some(at) = at.and_then(|at| at.to_zoned(jiff::tz::TimeZone::UTC).ok()) {
            found.push((at.timestamp(), file));
        }
    }
    found.stable_sort_by(|a, b| b.1.cmp(&a.1));
    Ok(found)
}

/// Deletes the backups beyond the age and count limits, and compresses the rest if configured.
fn tidy(path: &Path, rotation: Rotation, now: Timestamp) -> io::Result<()> {
    let age = SignedDuration::from_hours(24 * i64::from(rotation.days));
    let oldest = now.checked_sub(age).unwrap_or(Timestamp::MIN);
    for (index, (at, file)) in old_files(path)?.into_iter().enumerate() {
        let too_many = rotation.files > 0 && index >= rotation.files;
        if too_many || rotation.days > 0 && at < oldest {
            // The server may have stopped while it compressed this one.
            let _ = fs::remove_file(file.with_added_extension("gz.tmp"));
            fs::remove_file(&file)?;
        } else if rotation.compress && file.extension().is_none_or(|end| end != "gz") {
            compress(&file)?;
        }
    }
    Ok(())
}

/// Compresses into a temporary file first, so that a crash leaves a complete file.
fn compress(file: &Path) -> io::Result<()> {
    let named = |end: &str| PathBuf::from(format!("{}{end}", file.display()));
    let (unfinished, packed) = (named(".gz.tmp"), named(".gz"));
    let _ = fs::remove_file(&unfinished);
    let mut encoder = flate2::write::GzEncoder::new(append(&unfinished)?.0, flate2::Compression::default());
    io::copy(&mut File::open(file)?, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    fs::rename(&unfinished, &packed)?;
    fs::remove_file(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log/audit.log");
        let rotation = Rotation { bytes: 10, files: 2, days: 1, compress: true };
        let mut log = AuditLog::open(&path, rotation).unwrap();
        let mut at: Timestamp = "2026-01-31T12:00:00.5Z".parse().unwrap();
        let mut write = |text: &'static str, hours: i64| {
            at += SignedDuration::from_hours(hours);
            log.write(&[Entry::new(text.into())], at).unwrap();
            if let Some(tidying) = log.tidying.take() {
                tidying.join().unwrap();
            }
            let files = fs::read_dir(path.parent().unwrap()).unwrap();
            let mut names: Vec<_> =
                files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
            names.sort();
            (fs::read_to_string(&path).unwrap(), names)
        };
        assert_eq!(write("first", 0).0, "first\n");
        assert_eq!(write("two", 0).0, "first\ntwo\n");
        let (text, names) = write("third", 1);
        assert_eq!((&*text, &*names[0]), ("third\n", "audit-2026-01-31T13-00-00.500.log.gz"));
        write("fourth", 1);
        // The third backup exceeds the limit.
        assert_eq!(
            write("a line that is longer than a file", 1).1,
            ["audit-2026-01-31T14-00-00.500.log.gz", "audit-2026-01-31T15-00-00.500.log.gz", "audit.log"]
        );
        // A day later the others are too old.
        assert_eq!(write("last", 30).1, ["audit-2026-02-01T21-00-00.500.log.gz", "audit.log"]);
        fs::remove_file(&path).unwrap();
        assert_eq!(write("after that", 1).0, "after that\n");
    }

    #[test]
    fn an_event_after_a_full_disk_has_a_line_of_its_own() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let mut log = AuditLog::open(&path, Rotation::default()).unwrap();
        let event = || [Entry::new("event".into())];
        // With space for no bytes, and for part of a line.
        for (room, expect) in [(0, "event\n"), (3, "event\n\nevent\n")] {
            let full = Box::new(io::Cursor::new(vec![0_u8; room].into_boxed_slice()));
            let file = std::mem::replace(&mut log.out, full);
            log.write(&event(), Timestamp::UNIX_EPOCH).unwrap_err();
            log.out = file;
            log.write(&event(), Timestamp::UNIX_EPOCH).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), expect);
        }
    }

    #[test]
    fn events_do_not_wait_for_old_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let rotation = Rotation { bytes: 1, files: 0, days: u32::MAX, compress: true };
        let mut log = AuditLog::open(&path, rotation).unwrap();
        let (go, held) = std::sync::mpsc::channel::<()>();
        log.tidying = Some(thread::Builder::new().spawn(move || held.recv().unwrap()).unwrap());
        for event in ["first", "second"] {
            log.write(&[Entry::new(event.into())], Timestamp::UNIX_EPOCH).unwrap();
        }
        let packed = directory.path().join("audit-1970-01-01T00-00-00.000.log.gz");
        assert_eq!(fs::read_to_string(&path).unwrap(), "second\n");
        assert!(!packed.exists());
        go.send(()).unwrap();
        log.tidying.take().unwrap().join().unwrap();
        assert!(packed.exists());
    }

    #[test]
    fn half_a_compression_goes_with_its_file() {
        let directory = tempfile::tempdir().unwrap();
        for end in ["log", "log.gz.tmp"] {
            fs::write(directory.path().join(format!("audit-1970-01-01T00-00-00.000.{end}")), "").unwrap();
        }
        let rotation = Rotation { bytes: 1, files: 0, days: 1, compress: true };
        tidy(&directory.path().join("audit.log"), rotation, "2026-01-01T00:00:00Z".parse().unwrap()).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
