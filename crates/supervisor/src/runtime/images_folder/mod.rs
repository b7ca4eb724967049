//! The folder `D/images`, which is watched as in k3s: its archives are imported, and the images that its text
//! files list are pulled. Removing a file removes no image.

mod archives;
mod listing;
mod lists;

use std::path::{Path, PathBuf};
use std::time::Duration;

use addons::manifests::watch::FolderWatch;
use anyhow::Result;
use cri::containerd::Images;
use settings::Directory;
use settings::problems::{Problem, Problems};
use tasks::Tasks;
use tokio::sync::watch;

use archives::Archives;
use listing::{File, Files};

pub use lists::pull;

/// How soon the folder is read again when no event can be counted on.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const INOTIFY: &str = "inotify for images";

/// Imports the archives that are there, which pods may need at once, and then follows the folder. Pulls never hold
/// up the start. `external` is the runtime's socket, unless it is the cluster's containerd.
pub async fn start(
    directory: &Directory,
    (client, images): (&cri::Client, Images),
    external: Option<&Path>,
    tasks: &Tasks,
) -> Result<()> {
    let mut archives = Archives::new(directory, images, external);
    let mut files = listing::list(&directory.images(), &mut |_| ());
    files.retain(|path, _| !lists::is_list(path));
    archives.sync(&files).await?;
    let (directory, client) = (directory.clone(), client.clone());
    tasks.restarting("images-folder", move |_| {
        let (directory, client, archives) = (directory.clone(), client.clone(), archives.clone());
        async move {
            let (sender, receiver) = watch::channel(Files::new());
            tokio::join!(follow(&directory, archives, sender), lists::follow(&directory, &client, receiver));
        }
    });
    Ok(())
}

async fn follow(directory: &Directory, mut archives: Archives, lists: watch::Sender<Files>) {
    let mut watch = None;
    loop {
        let (files, opened) = scan(directory.images(), watch.take()).await;
        let error =
            opened.as_ref().map_or_else(|error| Some(error.to_string()), |it| Some(it.error()?.to_string()));
        report_unwatched(directory, error.as_deref());
        watch = opened.ok();
        let is_incomplete = files.values().any(|file| *file == File::Incomplete);
        let (listed, files): (Files, Files) = files.into_iter().partition(|(path, _)| lists::is_list(path));
        lists.send_if_modified(|old| std::mem::replace(old, listed) != *old);
        if let Err(error) = archives.sync(&files).await {
            tracing::warn!("the next pass imports the archives again: {error:#}");
        }
        let changed = async {
            let Some(watch) = &mut watch else { return std::future::pending().await };
            watch.changed().await;
            watch.settle().await;
        };
        tokio::select! {
            () = changed => {}
            () = tokio::time::sleep(RETRY_INTERVAL), if error.is_some() || is_incomplete || archives.needs_retry() => {}
        }
    }
}

async fn scan(root: PathBuf, watch: Option<FolderWatch>) -> (Files, std::io::Result<FolderWatch>) {
    let mut watch = watch.map_or_else(|| FolderWatch::open(&root), Ok);
    linux::run_blocking(move || {
        let Ok(open) = &mut watch else { return (listing::list(&root, &mut |_| ()), watch) };
        let mut files = open.scan_with(listing::list);
        for name in open.open_files() {
            files.entry(root.join(name)).and_modify(|file| *file = File::Incomplete);
        }
        (files, watch)
    })
    .await
}

fn report_unwatched(directory: &Directory, error: Option<&str>) {
    let Some(error) = error else { return Problems::of(directory).clear(INOTIFY) };
    let message = format!("{error}; new files are noticed after up to {} s", RETRY_INTERVAL.as_secs());
    let remedy = "raise the sysctls fs.inotify.max_user_instances and fs.inotify.max_user_watches";
    Problems::of(directory).report(&Problem::warning(INOTIFY, message, remedy));
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[tokio::test]
    async fn a_file_is_incomplete_until_its_writer_closes_it() {
        let parent = tempfile::tempdir().unwrap();
        let (root, path) = (parent.path().join("images"), parent.path().join("images/a.tar"));
        std::fs::create_dir(&root).unwrap();
        let (_, watch) = scan(root.clone(), None).await;
        let mut writer = std::fs::File::create(&path).unwrap();
        writer.write_all(b"half").unwrap();
        let (files, watch) = scan(root.clone(), watch.ok()).await;
        assert_eq!(files[&path], File::Incomplete);
        drop(writer);
        assert!(matches!(scan(root, watch.ok()).await.0[&path], File::Complete(_)));
    }
}
