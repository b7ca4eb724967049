//! The pure logic of log rotation: when a log is rotated, and which rotated files are compressed or removed.
//! File names are upstream's, which log collectors rely on: `0.log`, `0.log.20240101-120000`,
//! `0.log.20240101-110000.gz`.

use std::time::Duration;

use apimachinery::quantity::Quantity;
use jiff::{SignedDuration, Timestamp};

pub const COMPRESSED: &str = ".gz";
/// The suffix of a compressed file while it is being written.
pub const UNFINISHED: &str = ".tmp";

/// The log rotation policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRotation {
    /// The size in bytes at which a file is rotated; `None` disables rotation.
    pub max_size: Option<u64>,
    /// The maximum number of files, including the active one.
    pub max_files: usize,
    /// How often the sizes are checked.
    pub interval: Duration,
}

impl Default for LogRotation {
    fn default() -> LogRotation {
        LogRotation { max_size: Some(10 << 20), max_files: 5, interval: Duration::from_secs(10) }
    }
}

impl LogRotation {
    /// Parses a size such as `10Mi`. A negative size disables rotation, as upstream.
    pub fn parse_size(text: &str) -> Result<Option<u64>, String> {
        match Quantity::parse(text) {
            Ok(size) => Ok(u64::try_from(size.value()).ok()),
            Err(_) => Err(format!(
                "containerLogMaxSize (--container-log-max-size) {text:?}: must be a quantity such as 10Mi"
            )),
        }
    }

    /// Validates the settings with upstream's bounds.
    pub fn check(&self) -> Result<(), String> {
        if self.max_files < 2 {
            return Err("containerLogMaxFiles (--container-log-max-files) must be at least 2".into());
        }
        if self.interval < Duration::from_secs(3) {
            return Err("containerLogMonitorInterval must be at least 3s".into());
        }
        Ok(())
    }

    pub fn is_due(&self, size: u64) -> bool {
        size > 0 && self.max_size.is_some_and(|most| size >= most)
    }
}

/// The steps of one rotation. Files are identified by their suffix after the log's name.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub remove: Vec<String>,
    /// The suffix that the active log gets.
    pub rename: String,
    /// The files to compress, the oldest first. The newest is never included, because collectors may still be
    /// reading it.
    pub compress: Vec<String>,
}

/// Parses the timestamp in a suffix.
fn rotated_at(ending: &str) -> Option<Timestamp> {
    let (day, time) = ending.get(1..16)?.split_once('-')?;
    format!("{day}T{time}Z").parse().ok()
}

/// Plans one rotation of a log whose rotated files have the sorted suffixes `older`. Returns `None` if the
/// log was already rotated in this second.
pub fn plan(older: &[String], max_files: usize, now: Timestamp) -> Option<Plan> {
    let newest = older.iter().rev().find_map(|ending| rotated_at(ending));
    let at = match newest {
        Some(newest) if newest.as_second() == now.as_second() => return None,
        // The clock was set back. The names must still sort in the order of the files.
        Some(newest) if newest > now => newest.checked_add(SignedDuration::from_secs(1)).unwrap_or(now),
        _ => now,
    };
    let rename = at.strftime(".%Y%m%d-%H%M%S").to_string();
    // An interrupted compression leaves a partial result or its source.
    let is_left_over =
        |ending: &String| ending.ends_with(UNFINISHED) || older.contains(&format!("{ending}{COMPRESSED}"));
    let (mut remove, mut stay): (Vec<String>, Vec<String>) = older.iter().cloned().partition(is_left_over);
    // Two more files are about to exist: the renamed log, and the new active one.
    let excess = stay.len().saturating_sub(max_files.saturating_sub(2));
    remove.extend(stay.drain(..excess));
    stay.retain(|ending| !ending.ends_with(COMPRESSED));
    Some(Plan { remove, rename, compress: stay })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_files_are_compressed_and_the_oldest_go() {
        let now: Timestamp = "2024-01-02T03:04:05.6Z".parse().expect("a time");
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        for (older, max_files, remove, compress) in [
            ("", 5, "", ""),
            (".1", 5, "", ".1"),
            (".1.gz .2.gz .3", 5, "", ".3"),
            (".1.gz .2.gz .3.gz .4", 5, ".1.gz", ".4"),
            (".1.gz .2.gz .3.gz .4", 3, ".1.gz .2.gz .3.gz", ".4"),
            (".1", 2, ".1", ""),
            (".1 .1.gz .2 .2.tmp .3", 5, ".1 .2.tmp", ".2 .3"),
        ] {
            let expect =
                Plan { remove: list(remove), rename: ".20240102-030405".into(), compress: list(compress) };
            assert_eq!(plan(&list(older), max_files, now), Some(expect), "{older}");
        }
        assert_eq!(plan(&list(".20240102-030405"), 5, now), None);
    }

    #[test]
    fn the_newest_file_sorts_last_though_the_clock_was_set_back() {
        let now: Timestamp = "2024-01-02T03:04:05Z".parse().expect("a time");
        for (newest, expect) in [
            (".20240102-030404", ".20240102-030405"),
            (".20240102-040000", ".20240102-040001"),
            (".20241231-235959.gz", ".20250101-000000"),
        ] {
            let older = [".20240101-000000.gz", newest, ".bak"].map(str::to_owned);
            assert_eq!(plan(&older, 5, now).expect("a plan").rename, expect);
        }
    }

    #[test]
    fn sizes_and_bounds() {
        let usual = LogRotation::default();
        assert_eq!(LogRotation::parse_size("10Mi"), Ok(usual.max_size));
        assert_eq!(LogRotation::parse_size("-1"), Ok(None));
        assert!(LogRotation::parse_size("10MB").is_err());
        for (max_size, size, expect) in
            [(Some(10), 9, false), (Some(10), 10, true), (Some(0), 0, false), (None, u64::MAX, false)]
        {
            assert_eq!(LogRotation { max_size, ..usual }.is_due(size), expect, "{max_size:?} {size}");
        }
        assert_eq!(usual.check(), Ok(()));
        assert!(LogRotation { max_files: 1, ..usual }.check().is_err());
        assert!(LogRotation { interval: Duration::from_secs(2), ..usual }.check().is_err());
    }
}
