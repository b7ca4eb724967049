//! Pulls the images that the folder's `.txt` files name, one on each line.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::Backoff;
use image_store::Reference;
use settings::Directory;
use settings::problems::{Problem, Problems};
use tokio::sync::watch;

use super::listing::{File, Files};

const MAX_FILE_BYTES: u64 = 1 << 20;
/// A problem names this many of a list's failures.
const MAX_SHOWN: usize = 5;
const RETRY: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(300));

pub fn is_list(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("txt"))
}

/// Pulls as the kubelet does for a pod without pull secrets, and returns the image's ID.
pub async fn pull(directory: &Directory, client: &cri::Client, name: &str) -> Result<String, cri::Error> {
    let mut credentials =
        kubelet::node_credentials(name, &directory.kubelet().join("config.json")).into_iter();
    let mut pulled = client.pull_image(name, credentials.next(), None).await;
    while let Some(next) = credentials.next().filter(|_| pulled.is_err()) {
        pulled = client.pull_image(name, Some(next), None).await;
    }
    pulled
}

/// Runs as long as `lists` has a sender. A change of the lists interrupts a pull, which may hang.
pub async fn follow(directory: &Directory, client: &cri::Client, mut lists: watch::Receiver<Files>) {
    let subject = |path: &Path| {
        format!("image list {}", path.strip_prefix(directory.images()).unwrap_or(path).display())
    };
    let (problems, mut known) = (Problems::of(directory), BTreeSet::<String>::new());
    loop {
        let files = lists.borrow_and_update().clone();
        let subjects = ordered::btree_set(files.keys().map(|path| subject(path)));
        known.difference(&subjects).for_each(|gone| problems.clear(gone));
        known = subjects;
        let pull_all = async {
            let (mut backoff, mut pending) = (RETRY, Vec::from_iter(files.keys()));
            pending.retain(|path| files[*path] != File::Incomplete);
            while !pending.is_empty() {
                for path in std::mem::take(&mut pending) {
                    let failures = sync(directory, client, path).await;
                    report(&problems, subject(path), &failures);
                    pending.extend((!failures.pulls.is_empty()).then_some(path));
                }
                if !pending.is_empty() {
                    tokio::time::sleep(backoff.next_without_jitter()).await;
                }
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            changed = lists.changed() => if changed.is_err() { return },
            () = pull_all => {}
        }
    }
}

#[derive(Default)]
struct Failures {
    /// Those that last until the file changes.
    content: Vec<String>,
    pulls: Vec<String>,
}

async fn sync(directory: &Directory, client: &cri::Client, path: &Path) -> Failures {
    let (names, content) =
        read(path).map_or_else(|error| (Vec::new(), vec![format!("{error:#}")]), |it| parse(&it));
    let mut failures = Failures { content, ..Failures::default() };
    for name in names {
        let result = ensure_image(directory, client, &name).await;
        failures.pulls.extend(result.err().map(|error| format!("{name}: {error:#}")));
    }
    failures
}

fn read(path: &Path) -> Result<String> {
    let data = path.metadata().with_context(|| format!("reading {}", path.display()))?;
    ensure!(data.is_file(), "it is not a regular file");
    ensure!(data.len() <= MAX_FILE_BYTES, "it is larger than {} MiB", MAX_FILE_BYTES >> 20);
    process::text::read(path)
}

/// The full names of the images, and the mistakes.
fn parse(text: &str) -> (Vec<String>, Vec<String>) {
    let (mut names, mut mistakes) = (Vec::new(), Vec::new());
    for (number, line) in (1..).zip(text.lines()) {
        // Files that were joined have a byte order mark in the middle.
        let name = line.split('#').next().unwrap_or_default().trim_start_matches('\u{feff}').trim();
        match name.parse::<Reference>() {
            _ if name.is_empty() => {}
            Ok(reference) => names.push(reference.to_string()),
            Err(error) => mistakes.push(format!("line {number}: {error}")),
        }
    }
    (names, mistakes)
}

/// As in k3s, an image that the node has is not pulled again, and garbage collection spares it.
async fn ensure_image(directory: &Directory, client: &cri::Client, name: &str) -> Result<()> {
    if client.image_status(name).await?.is_none() {
        pull(directory, client, name).await?;
        client.sync_images().await;
        tracing::info!(image = name, "pulled a listed image");
    }
    let (root, names) = (directory.kubelet(), [name.to_owned()]);
    linux::run_blocking(move || kubelet::note_import(&root, &names)).await.context("recording the image")
}

fn report(problems: &Problems, subject: String, Failures { content, pulls }: &Failures) {
    let mut lines = Vec::from_iter(content.iter().chain(pulls).take(MAX_SHOWN).cloned());
    match content.len() + pulls.len() {
        0 => return problems.clear(&subject),
        count if count > MAX_SHOWN => lines.push(format!("and {} more", count - MAX_SHOWN)),
        _ => {}
    }
    let remedy =
        "give one image on each line, from a registry that this node can pull from; failed pulls are retried";
    problems.report(&Problem::error(subject, lines.join("\n"), remedy));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_as_editors_save_it_and_a_bad_line_spares_the_others() {
        let directory = tempfile::tempdir().unwrap();
        let (path, text) =
            (directory.path().join("a.TXT"), "\u{feff}# ours\r\n redis:7 # cache\r\n\r\na b\r\nr.test/app");
        for bytes in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            std::fs::write(&path, bytes).unwrap();
            let (names, mistakes) = parse(&read(&path).unwrap());
            assert_eq!(names, ["docker.io/library/redis:7", "r.test/app:latest"]);
            assert!(matches!(&mistakes[..], [only] if only.starts_with("line 4: ")), "{mistakes:?}");
        }
        std::fs::File::create(&path).unwrap().set_len(MAX_FILE_BYTES + 1).unwrap();
        assert!(is_list(&path) && read(&path).unwrap_err().to_string().contains("larger than 1 MiB"));
    }
}
