//! Turns the failures of a pass into problems, one for each file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ordered::CollectOrdered;
use settings::problems::{Problem, Problems};

use super::folder::{Entries, Entry};
use super::plan::{Item, Obstacle};
use super::record::ObjectId;
use super::requests::Failure;

/// A problem lists no more objects than this.
const MAX_LINES: usize = 10;

/// The failures of a pass, by file path.
#[derive(Default)]
pub struct Report {
    failures: BTreeMap<String, Vec<Failure>>,
    /// Objects that are not deleted because of the file.
    kept: BTreeMap<String, Vec<String>>,
}

/// Keeps the machine's problems equal to those of the last pass.
pub struct Reporter {
    problems: Problems,
    subjects: BTreeSet<String>,
}

impl Reporter {
    pub fn new(problems: Problems) -> Reporter {
        Reporter { problems, subjects: BTreeSet::new() }
    }

    /// Does nothing if the subject has a problem already.
    pub fn add(&mut self, problem: &Problem) {
        if self.subjects.insert(problem.subject.clone()) {
            self.problems.report(problem);
        }
    }

    pub fn set(&mut self, problems: &[Problem]) {
        let subjects = problems.iter().map(|problem| problem.subject.clone()).collect_set();
        self.subjects.difference(&subjects).for_each(|subject| self.problems.clear(subject));
        problems.iter().for_each(|problem| self.problems.report(problem));
        self.subjects = subjects;
    }
}

/// Why an item was not even sent to the API server.
pub fn explain(item: &Item, obstacle: &Obstacle) -> Failure {
    let (kind, api_version) = (&item.id.kind, item.object.body["apiVersion"].as_str().unwrap_or_default());
    Failure::new(match obstacle {
        Obstacle::UnknownKind => {
            format!("the cluster has no kind {kind} in {api_version}: check the spelling, or install its CRD")
        }
        Obstacle::UnknownVersion(served) => format!("{api_version} is not served: use version {served}"),
        Obstacle::Duplicate(file) => format!("{file} already defines it differently: remove one of the two"),
    })
}

impl Report {
    /// `action` is `applying` or `deleting`.
    pub fn fail(&mut self, file: &str, action: &str, id: &ObjectId, failure: &Failure) {
        let failure = Failure { message: format!("{action} {id}: {}", failure.message), ..*failure };
        self.failures.entry(file.to_owned()).or_default().push(failure);
    }

    pub fn keep(&mut self, file: &str, id: &ObjectId) {
        self.kept.entry(file.to_owned()).or_default().push(id.to_string());
    }

    /// Whether another pass may succeed even if no file changes.
    pub fn needs_retry(&self, entries: &Entries) -> bool {
        let is_unread = |entry: &Entry| {
            matches!(
                entry,
                Entry::Unreadable(_) | Entry::Unlistable(_) | Entry::Unmounted | Entry::BuildFailure(_)
            )
        };
        !self.failures.is_empty() || entries.values().any(is_unread)
    }

    pub fn problems(&self, folder: &Path, entries: &Entries) -> Vec<Problem> {
        let deleted_files = self.failures.keys().filter(|file| !entries.contains_key(*file));
        let problem = |file: &String| self.problem(folder, file, entries.get(file));
        entries.keys().chain(deleted_files).filter_map(problem).collect()
    }

    pub fn problem(&self, folder: &Path, file: &str, entry: Option<&Entry>) -> Option<Problem> {
        let subject = if file.is_empty() { "manifests".to_owned() } else { format!("manifest {file}") };
        let path = folder.join(file).display().to_string();
        let kept = self.kept.get(file);
        let mut problem = match entry {
            Some(Entry::Invalid { error, .. }) => Problem::error(
                subject,
                format!("nothing in it is applied: {error}"),
                format!("correct {path}"),
            ),
            Some(Entry::BuildFailure(error)) => Problem::error(
                subject,
                format!("nothing in it is applied: {error}"),
                "correct the kustomization; kubectl kustomize FOLDER shows what it builds",
            ),
            Some(Entry::Unreadable(error)) => {
                Problem::error(subject, format!("reading it: {error}"), format!("repair or remove {path}"))
            }
            Some(Entry::Unlistable(error)) => {
                let remedy = format!(
                    "make {path} a readable directory; if it is empty, the objects that it created are deleted"
                );
                Problem::error(subject, format!("listing it: {error}"), remedy)
            }
            Some(Entry::Unmounted) => Problem::error(
                subject,
                "its disk is not mounted",
                format!("mount it at {path}; if it is gone for good, put the manifests there"),
            ),
            Some(Entry::Empty) => {
                Problem::warning(subject, "it is empty", format!("put objects into {path}, or remove it"))
            }
            _ => {
                let failures = self.failures.get(file)?;
                let message = abridge(failures.iter().map(|failure| failure.message.as_str()), "\n");
                if failures.iter().all(|failure| failure.is_temporary) {
                    Problem::warning(
                        subject,
                        message,
                        "Corten keeps trying; check that what it waits for is running",
                    )
                } else if entry.is_none() {
                    Problem::error(
                        subject,
                        message,
                        "Corten keeps trying; remove the cause, or use kubectl delete",
                    )
                } else {
                    Problem::error(subject, message, format!("correct {path}; its other objects are applied"))
                }
            }
        };
        if let Some(kept) = kept {
            let objects = abridge(kept.iter().map(String::as_str), ", ");
            problem.message.push_str(&format!("\nnot deleted until this is fixed: {objects}"));
        }
        Some(problem)
    }
}

fn abridge<'a>(lines: impl ExactSizeIterator<Item = &'a str>, separator: &str) -> String {
    let more = lines.len().saturating_sub(MAX_LINES);
    let text = lines.take(MAX_LINES).collect::<Vec<_>>().join(separator);
    if more == 0 { text } else { format!("{text}{separator}and {more} more") }
}
