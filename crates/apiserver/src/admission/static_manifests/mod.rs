//! Webhooks and policies from the directories that the admission configuration names in `staticManifestsDir`
//! (KEP-5793). They are in force from the first request, run before the stored ones, and also see writes of
//! admission configuration. The API neither shows nor changes them. `parse` validates the files.
//!
//! **Invariant.** A directory takes effect as a whole. If one file is invalid, the server does not start, or keeps
//! what it has loaded.

mod parse;

use std::{
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use api::feature_gates::Gates;
use jiff::Timestamp;
use linux::inotify::FileWatch;
use ordered::StableSort;
use tree::Value;

use self::parse::ManifestFile;
use super::{Chain, policy, webhook};
use crate::metrics::Reloads;
use crate::state::ApiServer;

const GATE: &str = "ManifestBasedAdmissionControlConfig";
/// As upstream. It finds the changes that inotify misses, such as those of a symlink's target.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// An editor may move a file away before it writes the new one. Its rules must not lapse in between.
const SETTLE_DELAY: Duration = Duration::from_millis(250);

/// The `staticManifestsDir` of one plugin.
pub(super) struct ManifestDirectory {
    plugin: &'static str,
    path: PathBuf,
    reloads: Reloads,
}

impl Chain {
    /// Loads the directories that the configuration names.
    ///
    /// # Errors
    /// If one is invalid, or the feature gate is off.
    pub fn with_static_manifests(mut self, gates: &Gates) -> Result<Self, String> {
        for (plugin, path) in self.configuration.static_manifests_dirs.clone() {
            let failed = |why: String| format!("staticManifestsDir of the admission plugin {plugin}: {why}");
            if !gates.enabled(GATE) {
                return Err(failed(format!("requires the {GATE} feature gate to be enabled")));
            }
            let files = read_files(&path).map_err(failed)?;
            self.activate(plugin, &parse::objects(plugin, &files).map_err(failed)?);
            let reloads = Reloads::default();
            reloads.begin(content(&files));
            self.manifest_directories.push(ManifestDirectory { plugin, path, reloads });
        }
        Ok(self)
    }

    pub(crate) fn has_static_manifests(&self) -> bool {
        !self.manifest_directories.is_empty()
    }

    /// Increases after each change of the static webhooks or policies.
    pub(crate) fn static_generation(&self) -> u64 {
        self.static_generation.load(Ordering::Acquire)
    }

    /// Upstream counts the first load as a reload.
    pub(crate) fn count_initial_loads(&self, now: Timestamp) {
        self.manifest_directories.iter().for_each(|directory| directory.reloads.count(true, now));
    }

    /// Reads the directories again, and returns the errors of those that keep their earlier content.
    pub fn reload_static_manifests(&self, now: Timestamp) -> Vec<String> {
        let reload = |directory: &ManifestDirectory| {
            let why = self.reload(directory, now).err()?;
            directory.reloads.count(false, now);
            Some(why)
        };
        self.manifest_directories.iter().filter_map(reload).collect()
    }

    fn reload(&self, directory: &ManifestDirectory, now: Timestamp) -> Result<(), String> {
        let ManifestDirectory { plugin, path, reloads } = directory;
        let files = read_files(path)?;
        let content = content(&files);
        if !reloads.is_in_use(&content) {
            self.activate(plugin, &parse::objects(plugin, &files)?);
            reloads.begin(content);
            reloads.count(true, now);
        }
        Ok(())
    }

    fn activate(&self, plugin: &str, objects: &[Value]) {
        match plugin {
            webhook::MUTATING | webhook::VALIDATING => self.webhooks.set_static(plugin, objects),
            _ => self.policies.set_static(plugin == policy::mutating::NAME, objects),
        }
        self.static_generation.fetch_add(1, Ordering::AcqRel);
        tracing::info!(plugin, objects = objects.len(), "loaded static admission manifests");
    }

    /// `server` is the name of this server's Lease.
    pub(crate) fn write_reload_metrics(&self, server: &str, out: &mut String) {
        let all = self.manifest_directories.iter().map(|it| (Some(("plugin", it.plugin)), &it.reloads));
        Reloads::write_all(all, "manifest_admission", server, out);
    }
}

/// Reloads the directories when they change, forever.
pub async fn follow(server: Arc<ApiServer>) {
    let watch = FileWatch::open().inspect_err(|error| {
        tracing::warn!("static admission manifests are reloaded only once a minute: {}", error.chain());
    });
    let mut logged = Vec::new();
    loop {
        for directory in &server.admission.manifest_directories {
            // It may have been replaced. If it is missing, the reload reports that.
            let _ = watch.as_ref().map(|watch| watch.add(&directory.path));
        }
        let reloading = server.clone();
        let reload = move || reloading.admission.reload_static_manifests(reloading.clock.now());
        let errors = linux::run_blocking(reload).await;
        for why in errors.iter().filter(|why| !logged.contains(*why)) {
            tracing::error!("failed to reload static admission manifests; keeping the previous ones: {why}");
        }
        logged = errors;
        match &watch {
            Ok(watch) => drop(tokio::time::timeout(POLL_INTERVAL, watch.changed()).await),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
        tokio::time::sleep(SETTLE_DELAY).await;
    }
}

/// The YAML and JSON files of a directory, in name order. Subdirectories are not read.
fn read_files(directory: &Path) -> Result<Vec<ManifestFile>, String> {
    let failed = |path: &Path, error: std::io::Error| format!("reading {}: {error}", path.display());
    let entries = std::fs::read_dir(directory).and_then(|entries| entries.map(|it| Ok(it?.path())).collect());
    let mut paths: Vec<PathBuf> = entries.map_err(|error| failed(directory, error))?;
    paths.retain(|path| {
        let extension = path.extension().unwrap_or_default();
        ["yaml", "yml", "json"].iter().any(|known| extension.eq_ignore_ascii_case(known)) && !path.is_dir()
    });
    paths.stable_sort();
    let read = |path: PathBuf| {
        let bytes = std::fs::read(&path).map_err(|error| failed(&path, error))?;
        Ok(ManifestFile { path: path.display().to_string(), bytes })
    };
    paths.into_iter().map(read).collect()
}

/// What upstream hashes for the `last_config_info` metric.
fn content(files: &[ManifestFile]) -> Vec<u8> {
    let filled = files.iter().filter(|file| !file.bytes.is_empty());
    filled.flat_map(|file| file.bytes.iter().chain(&[0])).copied().collect()
}
