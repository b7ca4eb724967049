//! The image archives in `D/images`, which are imported at a start when they are new or have changed.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cri::containerd::{Error, Images};
use machine::Directory;
use machine::problems::{Problem, Problems};

/// Imports those that the runtime does not have in this form yet. `external` is its socket, unless it is the
/// cluster's containerd. A bad archive is reported, and keeps neither the others nor the node from starting.
pub async fn import(directory: &Directory, images: &Images, external: Option<&Path>) -> Result<()> {
    let listing = std::fs::read_dir(directory.images())
        .with_context(|| format!("listing {}", directory.images().display()))?;
    // Hidden files are temporary files of copy tools and editors.
    let visible = listing.flatten().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    let mut files: Vec<PathBuf> = visible.map(|entry| entry.path()).filter(|path| !path.is_dir()).collect();
    files.sort();
    let record = directory.containerd().join("imported.json");
    let before: BTreeMap<String, String> =
        std::fs::read(&record).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default();
    let mut imported = BTreeMap::new();
    for file in files {
        let name = file.display().to_string();
        let subject = format!("image archive {}", file.file_name().unwrap_or_default().display());
        let outcome = match stamp(&file, external) {
            Ok(stamp) if before.get(&name) != Some(&stamp) => {
                import_one(directory, images, &file).await.map(|()| stamp)
            }
            unchanged => unchanged,
        };
        match outcome {
            Ok(stamp) => {
                Problems::of(directory).clear(&subject);
                imported.insert(name, stamp);
            }
            Err(error) => Problems::of(directory).report(&Problem::error(
                subject,
                format!("{error:#}"),
                "replace the file with one from `docker save` (tar, gzip or zstd) or remove it, and restart",
            )),
        }
    }
    if imported == before {
        return Ok(());
    }
    pki::file::write_file(&record, &serde_json::to_vec_pretty(&imported)?, 0o644)
}

/// A fingerprint that changes with the file or the runtime.
fn stamp(file: &Path, external: Option<&Path>) -> Result<String> {
    let data = std::fs::metadata(file).with_context(|| format!("reading {}", file.display()))?;
    anyhow::ensure!(data.is_file(), "{} is not a regular file", file.display());
    let runtime = external.map(|socket| format!(" {}", socket.display())).unwrap_or_default();
    Ok(format!("{} {}.{}{runtime}", data.size(), data.mtime(), data.mtime_nsec()))
}

async fn import_one(directory: &Directory, images: &Images, file: &Path) -> Result<()> {
    let names = retry_timeouts(|| images.import(file)).await?;
    tracing::info!(file = %file.display(), images = %names.join(" "), "imported");
    let root = directory.kubelet();
    linux::run_blocking(move || kubelet::note_import(&root, &names)).await.context("recording the import")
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
