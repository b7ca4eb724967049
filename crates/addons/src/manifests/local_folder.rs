//! This server's folder: reads it, and waits for it to change.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use settings::problems::Problem;

use super::MAX_RETRY;
use super::folder::{self, Entries, Entry};
use super::kustomizations;
use super::mounts::{self, Mounts};
use super::watch::FolderWatch;

pub struct LocalFolder {
    pub path: PathBuf,
    pub mounts: Mounts,
    /// `None` if inotify is not available.
    watch: Option<FolderWatch>,
}

pub struct Scan {
    pub entries: Entries,
    /// A file is still being written. It counts as skipped, and nothing may be deleted.
    pub is_incomplete: bool,
    /// Why the folder cannot be watched.
    pub problem: Option<Problem>,
}

impl LocalFolder {
    pub fn new(path: PathBuf, mounts: Mounts) -> LocalFolder {
        LocalFolder { path, mounts, watch: None }
    }

    pub async fn scan(&mut self) -> Scan {
        let mut open_files = self.open_files();
        let (mut entries, problem) = self.read().await;
        open_files.extend(self.open_files());
        let mut is_incomplete = false;
        let is_input_open = open_files.iter().any(|file| kustomizations::may_read(&self.path.join(file)));
        let is_open = |path: &String| {
            open_files.contains(path) || (is_input_open && kustomizations::has_file_name(path.as_ref()))
        };
        for (_, entry) in entries.iter_mut().filter(|(path, _)| is_open(path)) {
            (*entry, is_incomplete) = (Entry::Skipped, true);
        }
        Scan { entries, is_incomplete, problem }
    }

    async fn read(&mut self) -> (Entries, Option<Problem>) {
        let mut watch = self.watch.take().map_or_else(|| FolderWatch::open(&self.path), Ok);
        let (folder, known) = (self.path.clone(), self.mounts.clone());
        let (entries, mounts, watch) = linux::run_blocking(move || {
            let mut entries = match &mut watch {
                Ok(watch) => watch.scan(),
                Err(_) => folder::scan(&folder, &mut |_| ()),
            };
            let is_mount = |path: &Path| linux::mount::is_mount_point(path).unwrap_or(false);
            let mounts = mounts::mark_missing(&folder, &known, &mut entries, is_mount);
            (entries, mounts, watch)
        })
        .await;
        self.mounts = mounts;
        let error = match watch {
            Ok(watch) => self.watch.insert(watch).error(),
            Err(error) => Some(error),
        };
        let problem = |error| {
            let message = format!("{error}; changes are applied after up to {} s", MAX_RETRY.as_secs());
            let remedy = "raise the sysctls fs.inotify.max_user_instances and fs.inotify.max_user_watches";
            Problem::warning("inotify for manifests", message, remedy)
        };
        (entries, error.map(problem))
    }

    fn open_files(&mut self) -> BTreeSet<String> {
        self.watch.as_mut().map(FolderWatch::open_files).unwrap_or_default()
    }

    pub fn has_changed(&mut self) -> bool {
        self.watch.as_mut().is_some_and(FolderWatch::has_changed)
    }

    pub fn is_absent(&self) -> bool {
        !self.path.exists() && !self.path.is_symlink()
    }

    /// Waits for a change since the last scan. Safe to cancel.
    pub async fn changed(&mut self) {
        match &mut self.watch {
            Some(watch) => watch.changed().await,
            None => std::future::pending().await,
        }
    }

    /// Waits for the end of a burst of changes.
    pub async fn settle(&mut self) {
        if let Some(watch) = &mut self.watch {
            watch.settle().await;
        }
    }
}
