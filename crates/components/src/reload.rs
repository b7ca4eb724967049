//! Reloads files when they change: certificates, and the authentication and authorization configuration. An
//! invalid file is logged once, and the previous content stays in use.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::BoxFuture;
use pki::identity::Identity;
use pki::issue::CertKeyPair;
use tasks::Tasks;
use tokio::time::Instant;

/// How often files are polled; shorter in tests.
const POLL_INTERVAL: Duration = if cfg!(test) { Duration::from_millis(100) } else { Duration::from_secs(5) };

/// The retry interval for content that is valid but could not be applied.
const RETRY_INTERVAL: Duration = if cfg!(test) { POLL_INTERVAL } else { Duration::from_secs(60) };

/// Applies the contents of the files.
type ApplyFn = Box<dyn Fn(&[String]) -> Result<()> + Send>;

/// A set of files, and the callback that gets their contents when any of them changes.
pub struct FileReloader {
    files: Vec<PathBuf>,
    texts: Vec<Option<String>>,
    read: fn(&Path) -> Result<String>,
    apply: ApplyFn,
}

impl FileReloader {
    /// Applies the files at once: they may have changed since the caller read them.
    pub fn new(files: Vec<PathBuf>, apply: impl Fn(&[String]) -> Result<()> + Send + 'static) -> Self {
        Self::read_by(process::text::read, files, apply)
    }

    /// Like [`Self::new`], with a custom function that reads a file.
    pub fn read_by(
        read: fn(&Path) -> Result<String>,
        files: Vec<PathBuf>,
        apply: impl Fn(&[String]) -> Result<()> + Send + 'static,
    ) -> Self {
        let mut watched = Self { files, texts: Vec::new(), read, apply: Box::new(apply) };
        watched.take_over();
        watched
    }

    /// Reloads a certificate and its key into `identity`.
    pub fn pair(files: [PathBuf; 2], identity: Arc<Identity>) -> Self {
        Self::new(files.into(), move |texts| match texts {
            [certificate, key] => {
                identity.set(&CertKeyPair { certificate: certificate.clone(), key: key.clone() })
            }
            _ => Ok(()),
        })
    }

    /// Polls the files once, and returns whether a change was applied.
    pub fn poll(&mut self) -> bool {
        let applied = self.take_over();
        if applied {
            tracing::info!(files = self.names(), "reloaded");
        }
        applied
    }

    fn names(&self) -> String {
        self.files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(", ")
    }

    /// Applies the contents if they have changed. Only a failure is logged.
    fn take_over(&mut self) -> bool {
        let texts: Vec<Option<String>> = self.files.iter().map(|file| (self.read)(file).ok()).collect();
        if texts == self.texts {
            return false;
        }
        self.texts = texts;
        let Some(texts) = self.texts.iter().cloned().collect::<Option<Vec<String>>>() else {
            tracing::warn!(files = self.names(), "not reloaded: a file is missing or cannot be read");
            return false;
        };
        match (self.apply)(&texts) {
            Ok(()) => true,
            Err(error) => {
                tracing::error!(files = self.names(), "not reloaded: {error:#}");
                false
            }
        }
    }
}

/// Polls the files in the background until shutdown.
pub fn follow(mut watched: Vec<FileReloader>, tasks: &Tasks) {
    tasks.vital("file-reload", async move {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            for one in &mut watched {
                one.poll();
            }
        }
    });
}

/// Polls, forever, a file whose content can be applied only after remote calls have succeeded. `seen` is the
/// content in use. `check` rejects content for good, or returns a future that applies it, which is retried if
/// it fails. `tried` is called after each attempt, with the content if it was applied.
pub async fn follow_with_retry(
    file: PathBuf,
    mut seen: Option<String>,
    check: impl Fn(&str) -> Result<BoxFuture<'static, Result<()>>>,
    tried: impl Fn(Option<&str>),
) {
    let files = file.display().to_string();
    let mut again: Option<Instant> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let text = process::text::read(&file).ok();
        if text == seen && again.is_none_or(|at| Instant::now() < at) {
            continue;
        }
        (seen, again) = (text, None);
        let Some(text) = seen.as_deref() else {
            tracing::warn!(files, "not reloaded: a file is missing or cannot be read");
            continue;
        };
        let taken = match check(text) {
            Ok(take) => {
                let taken = take.await;
                again = taken.is_err().then(|| Instant::now() + RETRY_INTERVAL);
                taken
            }
            Err(error) => Err(error),
        };
        tried(taken.is_ok().then_some(text));
        match taken {
            Ok(()) => tracing::info!(files, "reloaded"),
            Err(error) => tracing::error!(files, "not reloaded: {error:#}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[tokio::test]
    async fn a_text_is_tried_until_it_is_taken() {
        use futures::FutureExt as _;
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a");
        std::fs::write(&file, "new").unwrap();
        let results = Mutex::new(vec![Ok(()), Err(anyhow::anyhow!("down"))]);
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(follow_with_retry(
            file,
            Some("old".to_owned()),
            move |_| Ok(std::future::ready(results.lock().unwrap().pop().unwrap()).boxed()),
            move |text| sender.send(text.map(str::to_owned)).unwrap(),
        ));
        assert_eq!(receiver.recv().await, Some(None));
        assert_eq!(receiver.recv().await, Some(Some("new".to_owned())));
    }

    #[test]
    fn changes() {
        let directory = tempfile::tempdir().unwrap();
        let (a, b) = (directory.path().join("a"), directory.path().join("b"));
        std::fs::write(&a, "1").unwrap();
        std::fs::write(&b, "2").unwrap();
        let seen = Arc::new(Mutex::new(Vec::new()));
        let note = seen.clone();
        let mut watched = FileReloader::new(vec![a.clone(), b.clone()], move |texts| {
            note.lock().unwrap().push(texts.concat());
            if texts[0] == "bad" { anyhow::bail!("bad") } else { Ok(()) }
        });
        assert!(!watched.poll());
        std::fs::write(&b, "3").unwrap();
        assert!(watched.poll());
        assert!(!watched.poll());
        std::fs::write(&a, "bad").unwrap();
        assert!(!watched.poll());
        assert!(!watched.poll(), "what is bad is tried once");
        std::fs::remove_file(&a).unwrap();
        assert!(!watched.poll(), "half of it says nothing");
        std::fs::write(&a, "4").unwrap();
        assert!(watched.poll());
        assert_eq!(*seen.lock().unwrap(), ["12", "13", "bad3", "43"]);
    }
}
