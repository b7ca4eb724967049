//! A checkpoint on disk, which is replaced atomically and durably.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::Mutex;

pub struct CheckpointFile {
    pub path: PathBuf,
    /// What this process wrote last. The lock is held during a write.
    written: Arc<Mutex<String>>,
}

impl CheckpointFile {
    pub fn new(path: PathBuf) -> CheckpointFile {
        CheckpointFile { path, written: Arc::default() }
    }

    /// A missing file gives the default.
    pub fn read<T: Default>(&self, decode: impl FnOnce(&[u8]) -> Result<T, String>) -> Result<T, String> {
        let decoded = match fs::read(&self.path) {
            Ok(bytes) => decode(&bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
            Err(error) => Err(error.to_string()),
        };
        decoded.map_err(|error| format!("reading {}: {error}", self.path.display()))
    }

    /// `encode` is called once earlier writes are done, so an older state never replaces a newer one.
    pub async fn write(&self, encode: impl FnOnce() -> serde_json::Result<String>) -> Result<(), String> {
        let failed = |error: io::Error| format!("failed to write checkpoint file {:?}: {error}", self.path);
        let mut written = self.written.clone().lock_owned().await;
        let (path, text) = (self.path.clone(), encode().map_err(|error| failed(error.into()))?);
        if text == *written {
            return Ok(());
        }
        let write = move || {
            written.clear();
            replace(&path, &text).map(|()| *written = text)
        };
        linux::run_blocking(write).await.map_err(failed)
    }
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
