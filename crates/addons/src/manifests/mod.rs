//! Keeps the cluster in sync with the manifests in a folder, like k3s's auto-deploying manifests.
//!
//! A pass reads the folder ([`folder`], [`parse`]), decides ([`plan`]), applies and deletes ([`requests`]),
//! and reports failures ([`report`]). One pass runs at the start and one after each change ([`watch`]);
//! passes repeat on a timer only while something fails. No object is kept in memory between them.
//!
//! An object is deleted only if the [`record`] says that the folder created it, only if no data goes with it
//! ([`deletion`]), and never while a broken file may still define it. Of several servers, only the leader runs
//! the controller ([`shared_record`]).

mod deletion;
mod folder;
mod mounts;
mod parse;
mod plan;
mod record;
mod report;
mod requests;
mod shared_record;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use apimachinery::clock::Backoff;
use client::{ApiResource, Client, DiscoveryResult};
use machine::problems::{Problem, Problems};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use folder::{Entries, Entry};
use mounts::Mounts;
use plan::{Item, Removal, Stage};
use record::{ObjectId, Origin, Record};
use report::Report;
use requests::{ApplyResult, DataOwners, Failure};
use shared_record::SharedRecord;
use watch::FolderWatch;

const FIRST_RETRY: Duration = Duration::from_millis(250);
const MAX_RETRY: Duration = Duration::from_secs(30);
/// How long a pass waits for the CRDs that it has created to be served, and the polling interval.
const CRD_TIMEOUT: Duration = Duration::from_secs(5);
const CRD_POLL: Duration = Duration::from_millis(50);

/// The last attempt to apply an object since the start.
struct Attempt {
    /// The file's stamp at that time.
    stamp: u64,
    failure: Option<Failure>,
}

pub struct Controller {
    folder: PathBuf,
    record_file: PathBuf,
    client: Client,
    problems: Problems,
    /// `None` if inotify is not available.
    watch: Option<FolderWatch>,
    record: Record,
    mounts: Mounts,
    is_record_saved: bool,
    has_other_servers: bool,
    /// With other servers, from the first pass on.
    shared: Option<SharedRecord>,
    attempts: BTreeMap<ObjectId, Attempt>,
    /// The subjects of the problems that are currently reported.
    reported: BTreeSet<String>,
}

/// Creates the folder, unless it has gone missing: an empty one in its place would delete everything.
pub fn create_folder(folder: &Path, record_file: &Path) {
    if record::load(record_file).is_ok_and(|(record, _)| record.is_empty()) {
        // If it cannot be created, a pass reports that it cannot be listed.
        let _ = std::fs::DirBuilder::new().mode(0o700).create(folder);
    }
}

impl Controller {
    pub fn new(
        folder: PathBuf,
        record_file: PathBuf,
        has_other_servers: bool,
        client: Client,
        problems: Problems,
    ) -> Controller {
        Controller {
            folder,
            record_file,
            client,
            problems,
            watch: None,
            record: Record::new(),
            mounts: Mounts::new(),
            is_record_saved: true,
            has_other_servers,
            shared: None,
            attempts: BTreeMap::new(),
            reported: BTreeSet::new(),
        }
    }

    /// Runs for one term as leader, until `shutdown`. `first_pass` is dropped when the first pass has ended.
    pub async fn run(mut self, first_pass: Option<oneshot::Sender<()>>, shutdown: CancellationToken) {
        match record::load(&self.record_file) {
            Ok(saved) => (self.record, self.mounts) = saved,
            Err(error) => {
                let remedy =
                    "remove that file and restart Corten; objects of manifests that have gone then stay";
                let message = format!("no manifest is applied: {error:#}");
                return self.problems.report(&Problem::error("manifests", message, remedy));
            }
        }
        shutdown.run_until_cancelled(self.follow(first_pass)).await;
        self.reported.iter().for_each(|subject| self.problems.clear(subject));
        if let Some(problem) = self.save() {
            self.problems.report(&problem);
        }
    }

    async fn follow(&mut self, mut first_pass: Option<oneshot::Sender<()>>) {
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
        loop {
            let needs_retry = self.pass().await;
            drop(first_pass.take());
            let changed = async {
                match &mut self.watch {
                    Some(watch) => watch.changed().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = changed => backoff.reset(),
                () = sleep(backoff.next_without_jitter()), if needs_retry => {}
            }
            if let Some(watch) = &mut self.watch {
                watch.settle().await;
            }
        }
    }

    /// Returns whether to try again without a change of the folder.
    async fn pass(&mut self) -> bool {
        let mut open_files = self.open_files();
        let (mut entries, unwatched) = self.scan().await;
        open_files.extend(self.open_files());
        let mut problems = Vec::from_iter(unwatched);
        if self.record.is_empty() && !self.folder.exists() && !self.folder.is_symlink() {
            entries.clear();
        }
        // Files that are still being written are left to the next pass, and nothing is deleted before it.
        let mut is_incomplete = false;
        for (_, entry) in entries.iter_mut().filter(|(path, _)| open_files.contains(*path)) {
            (*entry, is_incomplete) = (Entry::Skipped, true);
        }
        let mut report = Report::default();
        // Report syntax errors now, since applying may take long.
        for (path, _) in entries.iter().filter(|(_, entry)| matches!(entry, Entry::Invalid { .. })) {
            let problem = report.problem(&self.folder, path, entries.get(path));
            if let Some(problem) = problem.filter(|problem| self.reported.insert(problem.subject.clone())) {
                self.problems.report(&problem);
            }
        }
        if (!entries.is_empty() || !self.record.is_empty() || self.shared.is_some())
            && let Err(error) = self.sync(&entries, is_incomplete, &mut report).await
        {
            let message =
                format!("listing the cluster's kinds, or recording the created objects: {}", error.chain());
            problems.push(Problem::warning("API access for manifests", message, "Corten keeps trying"));
        }
        problems.extend(self.save());
        let needs_retry = is_incomplete || !problems.is_empty() || report.needs_retry(&entries);
        problems.extend(report.problems(&self.folder, &entries));
        let subjects = problems.iter().map(|problem| problem.subject.clone()).collect();
        self.reported.difference(&subjects).for_each(|subject| self.problems.clear(subject));
        problems.iter().for_each(|problem| self.problems.report(problem));
        self.reported = subjects;
        needs_retry
    }

    /// Reads the folder, with the problem if it cannot be watched.
    async fn scan(&mut self) -> (Entries, Option<Problem>) {
        let mut watch = self.watch.take().map_or_else(|| FolderWatch::open(&self.folder), Ok);
        let (folder, known) = (self.folder.clone(), self.mounts.clone());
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
        self.is_record_saved &= self.mounts == mounts;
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

    async fn sync(
        &mut self,
        entries: &Entries,
        is_incomplete: bool,
        report: &mut Report,
    ) -> client::Result<()> {
        if self.has_other_servers && self.shared.is_none() {
            self.shared = Some(SharedRecord::take_over(&self.client, &mut self.record).await?);
        }
        let served = self.apply_definitions(entries).await?;
        let items = plan::items(entries, &served.resources, &self.record);
        let mut failed = Vec::new();
        for item in &items {
            let failure = match &item.resource {
                Ok(_) if item.id.stage() == Stage::Definitions => self.last_failure(&item.id),
                Ok(resource) => self.apply(item, resource).await,
                Err(obstacle) => Some(report::explain(item, obstacle)),
            };
            if let Some(failure) = failure {
                report.fail(item.file, "applying", &item.id, &failure);
                failed.push(item);
            }
        }
        let present: BTreeSet<&ObjectId> = items.iter().map(|item| &item.id).collect();
        self.attempts.retain(|id, _| present.contains(id));
        // A file that was renamed during the scan may have been missed.
        let may_delete = !is_incomplete && !self.has_changed();
        let mut owners = DataOwners::default();
        for (id, removal) in plan::removals(&self.record, entries, &items, &failed) {
            match removal {
                Removal::WaitFor(path) => report.keep(path, &id),
                Removal::Delete if may_delete => self.delete(&served, &id, &mut owners, report).await,
                Removal::Release(reason) if may_delete => self.release(&id, reason),
                Removal::Delete | Removal::Release(_) => {}
            }
        }
        match &mut self.shared {
            Some(shared) => shared.save().await,
            None => Ok(()),
        }
    }

    /// Applies Namespaces and CRDs, and returns the API discovery that results.
    async fn apply_definitions(&mut self, entries: &Entries) -> client::Result<DiscoveryResult> {
        let mut served = self.client.discover_all().await?;
        let mut expected = Vec::new();
        for item in plan::items(entries, &served.resources, &self.record) {
            let (Stage::Definitions, Ok(resource)) = (item.id.stage(), &item.resource) else { continue };
            let is_fresh = self.attempts.get(&item.id).is_none_or(|attempt| attempt.stamp != item.stamp);
            if self.apply(&item, resource).await.is_none() && is_fresh && item.id.group_kind() == plan::CRD {
                let spec = &item.object.body["spec"];
                let versions = spec["versions"].as_array().into_iter().flatten();
                for version in versions.filter(|version| version["served"] == true) {
                    expected
                        .push([&spec["group"], &version["name"], &spec["names"]["kind"]].map(Clone::clone));
                }
            }
        }
        let begin = Instant::now();
        let serves = |served: &DiscoveryResult, [group, version, kind]: &[tree::Value; 3]| {
            let is_it =
                |r: &ApiResource| *group == *r.gvr.group && *version == *r.gvr.version && *kind == *r.kind;
            served.resources.iter().any(is_it)
        };
        while !expected.iter().all(|kind| serves(&served, kind)) && begin.elapsed() < CRD_TIMEOUT {
            sleep(CRD_POLL).await;
            served = self.client.discover_all().await?;
        }
        Ok(served)
    }

    fn last_failure(&self, id: &ObjectId) -> Option<Failure> {
        self.attempts.get(id)?.failure.clone()
    }

    fn open_files(&mut self) -> BTreeSet<String> {
        self.watch.as_mut().map(FolderWatch::open_files).unwrap_or_default()
    }

    fn has_changed(&mut self) -> bool {
        self.watch.as_mut().is_some_and(FolderWatch::has_changed)
    }

    /// Applies an object, unless that was done since its file last changed.
    async fn apply(&mut self, item: &Item<'_>, resource: &ApiResource) -> Option<Failure> {
        if let Some(origin) = self.record.get_mut(&item.id).filter(|origin| origin.file != item.file) {
            (origin.file, self.is_record_saved) = (item.file.to_owned(), false);
        }
        let is_retry = match self.attempts.get(&item.id).filter(|attempt| attempt.stamp == item.stamp) {
            Some(Attempt { failure: None, .. }) => return None,
            attempt => attempt.is_some(),
        };
        // Each retry may wait for a webhook's timeout, and a change to another file must not wait for them
        // all.
        if is_retry && self.has_changed() {
            return self.last_failure(&item.id);
        }
        let applied = requests::apply(&self.client, resource, &item.id, &item.object.body).await;
        if let Ok(result) = &applied {
            self.note_applied(item, resource, result);
        }
        let failure = applied.err();
        self.attempts.insert(item.id.clone(), Attempt { stamp: item.stamp, failure: failure.clone() });
        failure
    }

    fn note_applied(&mut self, item: &Item<'_>, resource: &ApiResource, result: &ApplyResult) {
        // An object that the user has deleted and created again has another UID.
        let before = self.record.get(&item.id).filter(|origin| origin.uid == result.uid);
        if before.is_none() {
            tracing::info!("applied {} from the manifest {}", item.id, item.file);
        }
        let created = result.is_new
            || before.is_some_and(|origin| origin.created)
            || self.shared.as_ref().is_some_and(|shared| shared.uids.contains(&result.uid));
        let (file, resource) = (item.file.to_owned(), resource.gvr.resource.to_string());
        let origin = Origin { file, resource, uid: result.uid.clone(), created };
        self.is_record_saved &= before == Some(&origin);
        let replaced = self.record.insert(item.id.clone(), origin);
        if let Some(shared) = &mut self.shared {
            if let Some(replaced) = replaced {
                shared.uids.remove(&replaced.uid);
            }
            shared.uids.extend(created.then(|| result.uid.clone()));
        }
    }

    async fn delete(
        &mut self,
        served: &DiscoveryResult,
        id: &ObjectId,
        owners: &mut DataOwners,
        report: &mut Report,
    ) {
        let Some(origin) = self.record.get(id) else { return };
        match requests::delete(&self.client, served, id, origin, owners).await {
            Ok(None) => {
                tracing::info!("{id} was removed from the manifest {}, and is deleted", origin.file);
                self.forget(id);
            }
            Ok(Some(reason)) => self.release(id, reason),
            Err(failure) => report.fail(&origin.file, "deleting", id, &failure),
        }
    }

    fn release(&mut self, id: &ObjectId, reason: &str) {
        tracing::info!("{id} is no longer in a manifest, and is not deleted: {reason}");
        self.forget(id);
    }

    fn forget(&mut self, id: &ObjectId) {
        // Another server's folder may still have an object that this one has not applied in this term.
        let origin = self.record.remove(id).filter(|origin| origin.created);
        if let (Some(shared), Some(origin)) = (&mut self.shared, origin) {
            shared.uids.remove(&origin.uid);
        }
        self.is_record_saved = false;
    }

    fn save(&mut self) -> Option<Problem> {
        if !self.is_record_saved
            && let Err(error) = record::save(&self.record_file, &self.record, &self.mounts)
        {
            let remedy = "free disk space; until then, a restart forgets which objects came from manifests";
            return Some(Problem::error("record of manifests", format!("{error:#}"), remedy));
        }
        self.is_record_saved = true;
        None
    }
}
