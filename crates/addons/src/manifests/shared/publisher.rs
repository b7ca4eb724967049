//! Publishes the changes of this server's folder to the cluster, and reports the problems of all manifests here.

use std::collections::BTreeSet;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use go_compat::shell_quote;
use linux::file::Draft;
use serde::{Deserialize, Serialize};
use settings::problems::{Problem, Problems};
use tokio::sync::watch;
use tokio::time::sleep;

use super::merge::{Folder, merge};
use super::state::{File, FileCopy, SKIP, State};
use super::{Server, store};
use crate::manifests::folder::{self, Entries, Entry};
use crate::manifests::local_folder::{LocalFolder, Scan};
use crate::manifests::mounts::Mounts;
use crate::manifests::report::{Report, Reporter};
use crate::manifests::{RETRY, record};

/// How often a cluster with manifests looks whether a server was removed.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(2);

/// What a server remembers of its folder. Without it, the folder counts as a new one, which removes nothing.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    id: String,
    mounts: Mounts,
}

/// The folder as it was last read.
struct Contents {
    folder: Folder,
    problems: Vec<Problem>,
    /// A file is being written, or may have been missed in a rename.
    is_unsettled: bool,
}

struct Publisher {
    server: Server,
    folder: LocalFolder,
    identity_file: PathBuf,
    /// As it is in that file.
    saved: Option<Identity>,
    /// The files that were removed here since the start, and stay because of other copies.
    kept: BTreeSet<String>,
    has_files: bool,
}

/// Never returns.
pub async fn run(server: Server, mut changes: watch::Receiver<String>) {
    let identity_file = server.directory.state().join("manifests-folder.v1.json");
    let saved: Option<Identity> =
        std::fs::read(&identity_file).ok().and_then(|it| serde_json::from_slice(&it).ok());
    // An empty folder in the place of one that has gone missing would remove its files.
    if saved.is_none() {
        let _ = std::fs::DirBuilder::new().mode(0o700).create(server.directory.manifests());
    }
    let folder = LocalFolder::new(server.directory.manifests(), saved.clone().unwrap_or_default().mounts);
    let mut reporter = Reporter::new(Problems::of(&server.directory));
    let (mut leads, all_servers) = (server.leads.clone(), server.all_servers.clone());
    let mut own = Publisher { server, folder, identity_file, saved, kept: BTreeSet::new(), has_files: false };
    let (mut contents, mut backoff) = (own.read().await, RETRY);
    loop {
        let servers = all_servers();
        let published = own.publish(&mut contents).await;
        let needs_retry = !matches!(published, Ok(Some(_))) || !contents.problems.is_empty();
        match published {
            Ok(Some(problems)) => {
                reporter.set(&with_one_per_subject([&contents.problems[..], &problems].concat()))
            }
            Ok(None) => {}
            Err(error) => {
                let message = format!("changes in this server's folder do not reach the cluster: {error:#}");
                let problem = Problem::warning("sharing of manifests", message, "Corten keeps trying");
                reporter.set(&[&contents.problems[..], &[problem]].concat());
            }
        }
        let members_changed = async {
            while all_servers() == servers {
                sleep(tasks::until_tick(&linux::time::SystemClock, MEMBERS_INTERVAL)).await;
            }
        };
        tokio::select! {
            biased;
            () = own.folder.changed() => backoff.reset(),
            () = sleep(backoff.next_without_jitter()), if needs_retry => {}
            Ok(()) = changes.changed() => continue,
            Ok(()) = leads.changed() => continue,
            () = members_changed, if own.has_files => continue,
        }
        own.folder.settle().await;
        contents = own.read().await;
    }
}

/// Keeps the first.
fn with_one_per_subject(mut problems: Vec<Problem>) -> Vec<Problem> {
    let mut subjects = BTreeSet::new();
    problems.retain(|problem| subjects.insert(problem.subject.clone()));
    problems
}

fn milliseconds(time: SystemTime) -> i64 {
    time.duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |since| since.as_millis().try_into().unwrap_or(i64::MAX))
}

/// Blocks. The entries that are no files to share stay in `entries`.
fn describe(root: &Path, entries: &mut Entries) -> Folder {
    let mut folder = Folder::default();
    entries.retain(|path, entry| {
        match entry {
            Entry::Objects { .. } | Entry::Invalid { .. } | Entry::Empty => {
                match folder::content(&root.join(path), &mut |_| ()) {
                    Ok((bytes, modified)) => {
                        folder.files.insert(path.clone(), FileCopy::of(&bytes, milliseconds(modified)));
                        return false;
                    }
                    Err(failure) => *entry = failure,
                }
            }
            Entry::Skipped => drop(folder.files.insert(format!("{path}{SKIP}"), FileCopy::of(b"", 0))),
            Entry::Unlistable(_) | Entry::BuildFailure(_) | Entry::Unreadable(_) | Entry::Unmounted => {}
        }
        // Any file may have been moved there.
        if matches!(entry, Entry::Unlistable(_) | Entry::BuildFailure(_)) {
            folder.unread.push(String::new());
        }
        folder.unread.push(path.clone());
        true
    });
    folder
}

impl Publisher {
    async fn read(&mut self) -> Contents {
        let Scan { mut entries, is_incomplete, problem } = self.folder.scan().await;
        let root = self.folder.path.clone();
        let (folder, entries) = linux::run_blocking(move || (describe(&root, &mut entries), entries)).await;
        let mut problems = Report::default().problems(&self.folder.path, &entries);
        problems.extend(problem);
        let folder = Folder { server: self.server.name.clone(), ..folder };
        Contents { folder, problems, is_unsettled: is_incomplete || self.folder.has_changed() }
    }

    /// The folder's ID, which is on disk before the cluster sees it.
    fn save_identity(&mut self) -> Result<String> {
        let id = self.saved.as_ref().map(|saved| saved.id.clone()).unwrap_or_else(|| {
            let mut random = [0; 8];
            self.server.world.entropy.fill(&mut random);
            hex::encode(random)
        });
        let identity = Identity { id: id.clone(), mounts: self.folder.mounts.clone() };
        if self.saved.as_ref() != Some(&identity) {
            pki::file::write_file(&self.identity_file, &serde_json::to_vec(&identity)?, 0o600)?;
            self.saved = Some(identity);
        }
        Ok(id)
    }

    /// Returns the problems of the cluster's manifests; `None` if it is too early to publish.
    async fn publish(&mut self, contents: &mut Contents) -> Result<Option<Vec<Problem>>> {
        let client = self.server.client.clone();
        let state = loop {
            // In this order, the list has every server that the state has.
            let (stored, servers) = (store::load(&client).await?, (self.server.all_servers)());
            if contents.is_unsettled || !servers.contains(&self.server.name) {
                return Ok(None);
            }
            if stored.metadata.uid.is_none() && contents.folder.files.is_empty() {
                break stored.state;
            }
            contents.folder.id = self.save_identity()?;
            let (folder, now, mut state) =
                (&contents.folder, self.server.world.clock.now(), stored.state.clone());
            if state.folders.get(&folder.server) != Some(&folder.id) {
                state.created.extend(self.created_before_sharing().await?);
            }
            let kept = merge(&mut state, folder, &servers, now.as_millisecond());
            let chunks = store::list_chunks(&client).await?;
            for (path, file) in &state.files {
                // Also what a user has deleted from the cluster.
                let is_missing = store::chunk_names(&file.current).any(|name| !chunks.contains_key(&name));
                if is_missing && folder.files.get(path).is_some_and(|copy| file.is_current(copy)) {
                    self.upload(path, file).await.with_context(|| format!("storing {path}"))?;
                }
            }
            if store::save(&client, &stored, &state).await? {
                self.kept.extend(kept);
                store::delete_unused(&client, &chunks, [&stored.state, &state], now.as_second()).await?;
                break state;
            }
        };
        let has_copies = state.files.values().any(|file| file.copies.contains_key(&self.server.name));
        if !has_copies && self.folder.is_absent() {
            contents.problems.clear();
        }
        self.has_files = !state.files.is_empty();
        let mut problems = self.adopt_orphans(&state, &contents.folder).await;
        problems.extend(self.conflicts(&state).await);
        problems.extend(self.kept_files(&state));
        Ok(Some([problems, state.problems].concat()))
    }

    async fn created_before_sharing(&self) -> Result<Vec<String>> {
        let mut uids = store::created_before_sharing(&self.server.client).await?;
        // Without the record, objects only stay when their files go.
        let (record, _) = record::load(&self.server.directory.manifests_record()).unwrap_or_default();
        uids.extend(record.into_values().filter(|origin| origin.created).map(|origin| origin.uid));
        Ok(uids)
    }

    async fn upload(&self, path: &str, file: &File) -> Result<()> {
        let path = self.folder.path.join(path);
        let content = linux::run_blocking(move || folder::content(&path, &mut |_| ()).ok()).await;
        let bytes = content.map(|(bytes, _)| bytes).filter(|bytes| file.is_current(&FileCopy::of(bytes, 0)));
        let bytes = bytes.context("it has changed meanwhile")?;
        store::upload(&self.server.client, &file.current, &bytes).await
    }

    /// Writes the cluster's version of a file to `target`, with its time.
    async fn download(&self, file: &File, target: PathBuf) -> Result<()> {
        let bytes = store::download(&self.server.client, &file.current).await?;
        let modified =
            SystemTime::UNIX_EPOCH + Duration::from_millis(file.current.content.modified.unsigned_abs());
        let write = move || {
            let parent = target.parent().unwrap_or(&target);
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
            let draft = Draft::with_content(&parent.join(".corten-draft"), &bytes, 0o600)?;
            draft.file().set_modified(modified)?;
            draft.commit(&target)
        };
        Ok(linux::run_blocking(write).await?)
    }

    /// The leader takes the files whose servers have all left into its folder, where users can edit and remove them.
    async fn adopt_orphans(&self, state: &State, folder: &Folder) -> Vec<Problem> {
        let (leads, mut problems) = (*self.server.leads.borrow(), Vec::new());
        for (path, file) in state.files.iter().filter(|(_, file)| leads && file.copies.is_empty()) {
            let target = self.folder.path.join(path);
            if folder.may_hide(path) || target.symlink_metadata().is_ok() {
                continue;
            }
            match self.download(file, target).await {
                Ok(()) => {
                    tracing::warn!("no server had the manifest {path} any more, so this one has it now")
                }
                Err(error) => problems.push(Problem::warning(
                    format!("copies of manifest {path}"),
                    format!("it is applied, but no server has it, and writing it here fails: {error:#}"),
                    format!("put it into {}, from where you can also remove it", self.folder.path.display()),
                )),
            }
        }
        problems
    }

    async fn conflicts(&self, state: &State) -> Vec<Problem> {
        let (mut problems, versions) = (Vec::new(), self.server.directory.state().join("cluster-manifests"));
        let quote = |path: &Path| shell_quote(&path.to_string_lossy());
        let mut has_own = false;
        for (path, file) in &state.files {
            let outdated = file.copies.iter().filter(|(_, copy)| !file.is_current(copy));
            let outdated = Vec::from_iter(outdated.map(|(name, _)| name.as_str()));
            if outdated.is_empty() {
                continue;
            }
            let mut remedy = format!("see corten status on {}", outdated.join(" and "));
            if outdated.contains(&self.server.name.as_str()) {
                let (own, current) = (quote(&self.folder.path.join(path)), versions.join(path));
                has_own = true;
                remedy = format!("to apply this server's copy instead, run touch {own}; else remove it");
                if self.download(file, current.clone()).await.is_ok() {
                    remedy.push_str(&format!(", or run cp {} {own}", quote(&current)));
                }
            }
            let (outdated, source) = (outdated.join(" and "), &file.current.source);
            let message =
                format!("the copy on {outdated} differs from the newer one from {source}, which is applied");
            problems.push(Problem::warning(format!("copies of manifest {path}"), message, remedy));
        }
        if !has_own && versions.exists() {
            // What is left misleads no part of Corten.
            let _ = std::fs::remove_dir_all(&versions);
        }
        problems
    }

    fn kept_files(&mut self, state: &State) -> Vec<Problem> {
        let elsewhere =
            |path: &String| state.files.get(path).filter(|file| !file.copies.contains_key(&self.server.name));
        self.kept.retain(|path| elsewhere(path).is_some());
        let problem = |path: &String| {
            let holders = elsewhere(path)?.holders();
            let message = format!("it was removed here, and stays in force because of the copy on {holders}");
            let remedy = "if it is to go from the cluster, remove it there too";
            Some(Problem::warning(format!("removed manifest {path}"), message, remedy))
        };
        self.kept.iter().filter_map(problem).collect()
    }
}
