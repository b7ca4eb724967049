//! Imports the folder's archives when they are new or have changed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cri::containerd::{Error, Images};
use settings::Directory;
use settings::problems::{Problem, Problems};

use super::listing::{File, Files, fingerprint};

/// Fingerprints by path.
type Fingerprints = BTreeMap<PathBuf, String>;

#[derive(Clone)]
pub struct Archives {
    directory: Directory,
    images: Images,
    /// Follows the recorded fingerprints, so that another runtime gets the archives too.
    runtime: String,
    /// The archives with a reported problem. The fingerprint is empty if another attempt may succeed.
    failed: Fingerprints,
}

impl Archives {
    /// `external` is the runtime's socket, unless it is the cluster's containerd.
    pub fn new(directory: &Directory, images: Images, external: Option<&Path>) -> Archives {
        let runtime = external.map(|socket| format!(" {}", socket.display())).unwrap_or_default();
        Archives { directory: directory.clone(), images, runtime, failed: Fingerprints::new() }
    }

    /// Whether an import has failed for a reason that was not in its file.
    pub fn needs_retry(&self) -> bool {
        self.failed.values().any(String::is_empty)
    }

    /// A bad archive is reported, is not read again until it changes, and does not hold up the others.
    pub async fn sync(&mut self, files: &Files) -> Result<()> {
        let record = self.directory.containerd().join("imported.json");
        let before: BTreeMap<String, String> = std::fs::read(&record)
            .ok()
            .and_then(|text| serde_json::from_slice(&text).ok())
            .unwrap_or_default();
        let (mut imported, failed_before) = (BTreeMap::new(), std::mem::take(&mut self.failed));
        for (path, file) in files {
            let name = path.display().to_string();
            match file {
                File::Incomplete => {}
                File::Unreadable(why) => self.fail(path, why.clone(), "unreadable"),
                File::Complete(now) => {
                    let recorded = format!("{now}{}", self.runtime);
                    if failed_before.get(path) == Some(now) {
                        self.failed.insert(path.clone(), now.clone());
                    } else if before.get(&name) == Some(&recorded) || self.import(path, now).await {
                        imported.insert(name, recorded);
                    }
                }
            }
        }
        for path in failed_before.keys().filter(|path| !self.failed.contains_key(*path)) {
            Problems::of(&self.directory).clear(&self.subject(path));
        }
        if imported == before {
            return Ok(());
        }
        pki::file::write_file(&record, &serde_json::to_vec_pretty(&imported)?, 0o644)
    }

    /// Returns whether it succeeded.
    async fn import(&mut self, path: &Path, listed: &str) -> bool {
        let Err(error) = self.try_import(path).await else { return true };
        // A file that has changed meanwhile was incomplete, and the change leads to another pass.
        if fingerprint(path).is_ok_and(|now| now == listed) {
            let is_final =
                matches!(error.downcast_ref(), Some(Error::Import { .. } | Error::NotInstalled { .. }));
            self.fail(path, format!("{error:#}"), if is_final { listed } else { "" });
        }
        false
    }

    async fn try_import(&self, path: &Path) -> Result<()> {
        let names = retry_timeouts(|| self.images.import(path)).await?;
        tracing::info!(file = %path.display(), images = %names.join(" "), "imported");
        let root = self.directory.kubelet();
        linux::run_blocking(move || kubelet::note_import(&root, &names)).await.context("recording the import")
    }

    fn fail(&mut self, path: &Path, message: String, fingerprint: &str) {
        let remedy = "replace the file with one from `docker save` (tar, gzip or zstd), or remove it; `touch` it to try again";
        Problems::of(&self.directory).report(&Problem::error(self.subject(path), message, remedy));
        self.failed.insert(path.to_owned(), fingerprint.to_owned());
    }

    fn subject(&self, path: &Path) -> String {
        format!("image archive {}", path.strip_prefix(self.directory.images()).unwrap_or(path).display())
    }
}

/// How often an import is tried while the runtime does not respond.
const ATTEMPTS: usize = 6;

/// A runtime that is starting on a slow machine responds late, which says nothing about the archive.
async fn retry_timeouts<T, F>(mut import: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    for _ in 1..ATTEMPTS {
        match import().await {
            Err(Error::Cri(cri::Error::Timeout { .. })) => {}
            outcome => return outcome,
        }
    }
    import().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_import_outlasts_a_slow_runtime_but_not_a_silent_one() {
        for (timeouts, expected) in [(0, (true, 1)), (2, (true, 3)), (usize::MAX, (false, ATTEMPTS))] {
            let mut calls = 0;
            let outcome = retry_timeouts(|| {
                calls += 1;
                let timeout = cri::Error::Timeout { call: "Version", seconds: 10 };
                std::future::ready(if calls > timeouts { Ok(()) } else { Err(timeout.into()) })
            })
            .await;
            assert_eq!((outcome.is_ok(), calls), expected);
        }
    }
}
