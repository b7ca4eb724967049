//! Rotation and reading of containerd's log file, which receives its standard output and error.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

/// The size at which the log is rotated.
const MAX_SIZE: u64 = 16 << 20;
/// How often the size is checked.
const PERIOD: Duration = Duration::from_secs(60);

/// Opens the log in append mode, so that the writer continues at the start after a truncation.
pub(super) async fn open(path: &Path) -> io::Result<File> {
    trim(path).await;
    File::options().create(true).append(true).mode(0o600).open(path)
}

/// Rotates the log as needed while `work` runs.
pub(super) async fn rotate_during<T>(path: &Path, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(PERIOD, work.as_mut()).await {
            Ok(outcome) => return outcome,
            Err(_) => trim(path).await,
        }
    }
}

/// containerd never reopens its log, and a pipe would break when this process exits.
async fn trim(path: &Path) {
    let Some(log) = File::open(path).ok().filter(|log| log.metadata().is_ok_and(|it| it.len() >= MAX_SIZE))
    else {
        return;
    };
    let older = path.with_added_extension("1");
    if let Err(error) =
        linux::run_blocking(move || linux::log_file::rotate(log, Some(&older), MAX_SIZE)).await
    {
        tracing::warn!("rotating {}: {error}", path.display());
    }
}

/// Opens the file and seeks to `bytes` before its end.
fn last(path: &Path, bytes: u64) -> io::Result<File> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(bytes)))?;
    Ok(file)
}

/// The last lines of a log, for an error message.
pub(super) fn tail(path: &Path) -> String {
    let mut bytes = Vec::new();
    let _ = last(path, 1000).and_then(|mut end| end.read_to_end(&mut bytes));
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(3)..].join(" | ")
}

/// Why the CRI plugin was not loaded, as far as the log says.
pub(super) fn cri_failure(path: &Path) -> String {
    let mut bytes = Vec::new();
    let _ = last(path, 64 << 10).and_then(|mut end| end.read_to_end(&mut bytes));
    let text = String::from_utf8_lossy(&bytes);
    let this_start = text.rsplit("msg=\"starting containerd\"").next().unwrap_or_default();
    let failure =
        this_start.lines().find(|line| line.contains("failed to load plugin") && line.contains(".cri"));
    failure.and_then(|line| line.split_once("error=")).map_or_else(|| tail(path), |(_, why)| why.to_owned())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_log_is_moved_aside_under_its_writer() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("containerd.log");
        let mut writer = open(&path).await.unwrap();
        writer.set_len(MAX_SIZE).unwrap();
        let work = async {
            for lines in ["\na\nb\nc\n", "d\n", "e\n"] {
                writer.write_all(lines.as_bytes()).unwrap();
                tokio::time::sleep(PERIOD * 3 / 2).await;
            }
        };
        rotate_during(&path, work).await;
        let texts = [path.with_added_extension("1"), path].map(|file| std::fs::read_to_string(file).unwrap());
        assert!(texts[1].len() < 20, "{}", texts[1].len());
        assert_eq!(Vec::from_iter(texts.concat().split_whitespace().skip(1)), ["a", "b", "c", "d", "e"]);
    }
}
