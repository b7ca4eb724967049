//! Keeps the cluster in sync with the manifests in a folder, like k3s's auto-deploying manifests.
//!
//! A pass reads the folder ([`folder`], [`parse`]), decides ([`plan`]), applies and deletes ([`applier`]),
//! and reports failures ([`report`]). One pass runs at the start and one after each change ([`watch`]);
//! passes repeat on a timer only while something fails. No object is kept in memory between them.
//!
//! An object is deleted only if the [`record`] says that the folder created it, only if no data goes with it
//! ([`deletion`]), and never while a broken file may still define it. The [`Controller`] does this for a lone
//! server. Several servers keep the files and the record in the cluster ([`shared`]).

mod applier;
mod deletion;
mod folder;
mod kustomizations;
mod local_folder;
mod mounts;
mod parse;
mod plan;
pub mod record;
mod report;
mod requests;
pub mod shared;
pub mod watch;

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use apimachinery::clock::Backoff;
use client::Client;
use settings::problems::{Problem, Problems};
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use applier::Applier;
use folder::Entry;
use local_folder::{LocalFolder, Scan};
use report::{Report, Reporter};

pub(crate) use deletion::deletion_may_lose_data;

const MAX_RETRY: Duration = Duration::from_secs(30);
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), MAX_RETRY);

pub struct Controller {
    folder: LocalFolder,
    record_file: PathBuf,
    applier: Applier,
    reporter: Reporter,
}

/// Creates the folder, unless it has gone missing: an empty one in its place would delete everything.
pub fn create_folder(folder: &Path, record_file: &Path) {
    if record::load(record_file).is_ok_and(|(record, _)| record.is_empty()) {
        // If it cannot be created, a pass reports that it cannot be listed.
        let _ = std::fs::DirBuilder::new().mode(0o700).create(folder);
    }
}

impl Controller {
    pub fn new(folder: PathBuf, record_file: PathBuf, client: Client, problems: Problems) -> Controller {
        Controller {
            folder: LocalFolder::new(folder, Default::default()),
            record_file,
            applier: Applier::new(client, Default::default()),
            reporter: Reporter::new(problems),
        }
    }

    /// Runs until `shutdown`. `first_pass` is dropped when the first pass has ended.
    pub async fn run(mut self, first_pass: Option<oneshot::Sender<()>>, shutdown: CancellationToken) {
        match record::load(&self.record_file) {
            Ok(saved) => (self.applier.record, self.folder.mounts) = saved,
            Err(error) => {
                let remedy =
                    "remove that file and restart Corten; objects of manifests that have gone then stay";
                let message = format!("no manifest is applied: {error:#}");
                return self.reporter.add(&Problem::error("manifests", message, remedy));
            }
        }
        shutdown.run_until_cancelled(self.follow(first_pass)).await;
        let unsaved = self.save();
        self.reporter.set(unsaved.as_slice());
    }

    async fn follow(&mut self, mut first_pass: Option<oneshot::Sender<()>>) {
        let mut backoff = RETRY;
        loop {
            let needs_retry = self.pass().await;
            drop(first_pass.take());
            tokio::select! {
                biased;
                () = self.folder.changed() => backoff.reset(),
                () = sleep(backoff.next_without_jitter()), if needs_retry => {}
            }
            self.folder.settle().await;
        }
    }

    /// Returns whether to try again without a change of the folder.
    async fn pass(&mut self) -> bool {
        let Controller { folder, applier, reporter, .. } = self;
        let mounts = folder.mounts.clone();
        let Scan { mut entries, is_incomplete, problem } = folder.scan().await;
        applier.is_record_saved &= folder.mounts == mounts;
        let mut problems = Vec::from_iter(problem);
        if applier.record.is_empty() && folder.is_absent() {
            entries.clear();
        }
        let mut report = Report::default();
        // Report syntax errors now, since applying may take long.
        for (path, entry) in entries
            .iter()
            .filter(|(_, entry)| matches!(entry, Entry::Invalid { .. } | Entry::BuildFailure(_)))
        {
            report.problem(&folder.path, path, Some(entry)).iter().for_each(|problem| reporter.add(problem));
        }
        if (!entries.is_empty() || !applier.record.is_empty())
            && let Err(error) =
                applier.sync(&entries, is_incomplete, &mut || folder.has_changed(), &mut report).await
        {
            let message = format!("listing the cluster's kinds: {}", error.chain());
            problems.push(Problem::warning("API access for manifests", message, "Corten keeps trying"));
        }
        problems.extend(self.save());
        let needs_retry = is_incomplete || !problems.is_empty() || report.needs_retry(&entries);
        problems.extend(report.problems(&self.folder.path, &entries));
        self.reporter.set(&problems);
        needs_retry
    }

    fn save(&mut self) -> Option<Problem> {
        if !self.applier.is_record_saved
            && let Err(error) = record::save(&self.record_file, &self.applier.record, &self.folder.mounts)
        {
            let remedy = "free disk space; until then, a restart forgets which objects came from manifests";
            return Some(Problem::error("record of manifests", format!("{error:#}"), remedy));
        }
        self.applier.is_record_saved = true;
        None
    }
}
