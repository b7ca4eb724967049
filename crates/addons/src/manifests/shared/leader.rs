//! Applies the cluster's files, on the server that leads.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;
use client::Client;
use ordered::CollectOrdered;
use settings::problems::{Problem, Problems};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::Server;
use super::state::{SKIP, State};
use super::store::{self, Stored};
use crate::manifests::RETRY;
use crate::manifests::applier::Applier;
use crate::manifests::folder::{self, Entries, Entry};
use crate::manifests::record::Record;
use crate::manifests::report::{Report, Reporter};

#[derive(Clone)]
pub struct Leader {
    client: Client,
    problems: Problems,
    /// The fingerprint of the files.
    changes: watch::Receiver<String>,
}

/// What a leader keeps between passes.
struct Term {
    client: Client,
    /// Of the state's Secret. If a user deletes that, the record must go with the files.
    uid: Option<String>,
    applier: Applier,
    /// The UIDs for [`State::created`] that are not saved yet.
    created: BTreeSet<String>,
    fingerprint: String,
}

impl Leader {
    pub(super) fn new(server: &Server, changes: watch::Receiver<String>) -> Leader {
        Leader { client: server.client.clone(), problems: Problems::of(&server.directory), changes }
    }

    /// Runs for one term, until `shutdown`.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut reporter = Reporter::new(self.problems.clone());
        shutdown.run_until_cancelled(self.follow(&mut reporter)).await;
        reporter.set(&[]);
    }

    async fn follow(mut self, reporter: &mut Reporter) {
        let applier = Applier::new(self.client.clone(), Record::new());
        let mut term = Term {
            client: self.client,
            uid: None,
            applier,
            created: BTreeSet::new(),
            fingerprint: String::new(),
        };
        let mut backoff = RETRY;
        loop {
            self.changes.mark_unchanged();
            let result = term.pass().await;
            let failure = result.as_ref().err().map(|error| {
                Problem::warning("API access for manifests", format!("{error:#}"), "Corten keeps trying")
            });
            reporter.set(failure.as_slice());
            let needs_retry = result.unwrap_or(true);
            // Its own writes leave the fingerprint as it is.
            let changed = async {
                while self.changes.changed().await.is_ok() {
                    if *self.changes.borrow() != term.fingerprint {
                        return;
                    }
                }
                std::future::pending().await
            };
            tokio::select! {
                () = changed => backoff.reset(),
                () = sleep(backoff.next_without_jitter()), if needs_retry => {}
            }
        }
    }
}

impl Term {
    /// Returns whether to try again without a change of the files.
    async fn pass(&mut self) -> Result<bool> {
        let Stored { metadata, state } = store::load(&self.client).await?;
        self.fingerprint = state.fingerprint();
        if metadata.uid != self.uid {
            self.applier = Applier::new(self.client.clone(), state.objects.iter().cloned().collect_map());
            self.uid = metadata.uid;
        }
        if state.files.is_empty()
            && self.applier.record.is_empty()
            && state.objects.is_empty()
            && state.problems.is_empty()
        {
            return Ok(false);
        }
        mark_created(&mut self.applier.record, &state, &mut self.created);
        let (entries, mut report) = (self.entries(&state).await, Report::default());
        // The files were read at one instant, so none can have been missed in a rename.
        let synced = self.applier.sync(&entries, false, &mut || false, &mut report).await;
        let mut problems = report.problems(Path::new("manifests"), &entries);
        for problem in &mut problems {
            let file = problem.subject.strip_prefix("manifest ").and_then(|path| state.files.get(path));
            problem.remedy.extend(file.map(|file| format!(" (it came from {})", file.current.source)));
        }
        self.save(&problems).await?;
        synced?;
        Ok(report.needs_retry(&entries))
    }

    async fn entries(&self, state: &State) -> Entries {
        let skipped = Vec::from_iter(state.files.keys().filter_map(|path| path.strip_suffix(SKIP)));
        let mut entries = ordered::btree_map(skipped.iter().map(|path| ((*path).to_owned(), Entry::Skipped)));
        for (path, file) in &state.files {
            if path.ends_with(SKIP) || skipped.iter().any(|skipped| Path::new(path).starts_with(skipped)) {
                continue;
            }
            let entry = match store::download(&self.client, &file.current).await {
                Ok(bytes) => {
                    let (path, blob) = (path.clone(), file.current.blob.clone());
                    linux::run_blocking(move || folder::parse_bytes(path.as_ref(), &bytes, blob)).await
                }
                Err(error) => Entry::Unreadable(format!("{error:#}")),
            };
            entries.insert(path.clone(), entry);
        }
        entries
    }

    async fn save(&mut self, problems: &[Problem]) -> Result<()> {
        loop {
            let stored = store::load(&self.client).await?;
            if stored.metadata.uid != self.uid {
                return Ok(());
            }
            let objects = Vec::from_iter(self.applier.record.clone());
            let mut state = State { objects, problems: problems.to_vec(), ..stored.state.clone() };
            state.created.extend(self.created.iter().cloned());
            for origin in self.applier.record.values().filter(|origin| origin.created) {
                state.created.remove(&origin.uid);
            }
            if store::save(&self.client, &stored, &state).await? {
                self.created.clear();
                return Ok(());
            }
        }
    }
}

/// Decides which objects may be deleted in this pass. The UIDs of those that may only later go to `created`.
fn mark_created(record: &mut Record, state: &State, created: &mut BTreeSet<String>) {
    for origin in record.values_mut() {
        origin.created |= state.created.contains(&origin.uid) || created.contains(&origin.uid);
        if origin.created && state.files.get(&origin.file).is_some_and(|file| file.current.is_merged) {
            origin.created = false;
            created.insert(origin.uid.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::merge::{Folder, merge};
    use super::super::state::FileCopy;
    use super::*;
    use crate::manifests::record::{ObjectId, Origin};

    #[test]
    fn a_merge_of_two_folders_deletes_nothing_and_a_later_edit_may() {
        let id =
            ObjectId { group: String::new(), kind: "Pod".into(), namespace: "n".into(), name: "p".into() };
        let origin =
            Origin { file: "x.yaml".into(), resource: "pods".into(), uid: "7".into(), created: false };
        let (mut record, mut created) = (Record::from([(id.clone(), origin)]), BTreeSet::new());
        let mut state = State { created: ["7".to_owned()].into(), ..State::default() };
        for (server, time, may_delete) in [("a", 1, true), ("b", 2, false), ("b", 3, true)] {
            let files = [("x.yaml".to_owned(), FileCopy::of(&[time], time.into()))].into();
            let folder = Folder { server: server.into(), id: server.into(), files, unread: Vec::new() };
            merge(&mut state, &folder, &["a".into(), "b".into()], 9);
            mark_created(&mut record, &state, &mut created);
            state.created.clear();
            assert_eq!(record[&id].created, may_delete, "{server} at {time}");
        }
    }
}
