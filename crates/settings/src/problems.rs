//! The problems of a running cluster. Its parts report them here, and `up`, `status` and `check` print them.
//!
//! Each problem is a file in `D/corten.state/problems`, so that another process can read it. A start makes that a
//! link to an empty directory in `/run`: a full or stalled disk is just when parts have something to report.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};

use ordered::StableSort;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::Directory;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Severity {
    /// Something that the cluster needs, or was asked to do, does not work.
    Error,
    /// The cluster works, with a limitation.
    Warning,
}

/// One thing that is wrong, and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem {
    pub severity: Severity,
    /// What it is about, such as `nftables` or `image archive app.tar`. A subject has one problem at most.
    pub subject: String,
    pub message: String,
    pub remedy: String,
    /// A fault of the host that lets no pod start. `up --detach`, `restart` and `install` then fail.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub blocks_pods: bool,
}

impl Problem {
    pub fn error(
        subject: impl Into<String>,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Problem {
        Problem {
            severity: Severity::Error,
            subject: subject.into(),
            message: message.into(),
            remedy: remedy.into(),
            blocks_pods: false,
        }
    }

    /// An error that lets no pod start.
    pub fn blocking(
        subject: impl Into<String>,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Problem {
        Problem { blocks_pods: true, ..Problem::error(subject, message, remedy) }
    }

    pub fn warning(
        subject: impl Into<String>,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Problem {
        Problem { severity: Severity::Warning, ..Problem::error(subject, message, remedy) }
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let severity = match self.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        let indent = |text: &str| text.trim_end().replace('\n', "\n       ");
        write!(f, "{severity}: {}: {}\n  fix: {}", self.subject, indent(&self.message), indent(&self.remedy))
    }
}

/// The problems of one cluster.
#[derive(Clone, Debug)]
pub struct Problems {
    folder: PathBuf,
}

impl Problems {
    pub fn of(directory: &Directory) -> Problems {
        let link = link(directory);
        Problems { folder: fs::read_link(&link).unwrap_or(link) }
    }

    /// For a start: clears all problems, and keeps them in memory from now on.
    pub fn reset(directory: &Directory) {
        if let Err(error) = reset_to(&link(directory), &memory_folder(directory)) {
            tracing::warn!("problems cannot be recorded while the disk is full: {error}");
        }
    }

    /// Removes what [`Problems::reset`] has led to outside the data directory.
    pub fn remove(directory: &Directory) {
        // There may have been no problem.
        let _ = fs::remove_dir_all(memory_folder(directory));
    }

    fn file(&self, subject: &str) -> PathBuf {
        let digest = Sha256::digest(subject);
        self.folder.join(hex::encode(&digest[..8]))
    }

    /// Records a problem, replacing any earlier one with the same subject, and logs it if it is new.
    pub fn report(&self, problem: &Problem) {
        let (file, text) = (self.file(&problem.subject), serde_json::to_vec(problem).unwrap_or_default());
        if fs::read(&file).is_ok_and(|old| old == text) {
            return;
        }
        tracing::warn!("{}: {}; {}", problem.subject, problem.message, problem.remedy);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.folder);
        if let Err(error) = created.and_then(|()| fs::write(&file, text)) {
            tracing::warn!("writing {}: {error}", file.display());
        }
    }

    /// Removes the subject's problem.
    pub fn clear(&self, subject: &str) {
        // There may be none.
        let _ = fs::remove_file(self.file(subject));
    }

    /// All problems, errors first.
    pub fn list(&self) -> Vec<Problem> {
        let files = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let read = |file: fs::DirEntry| serde_json::from_slice(&fs::read(file.path()).ok()?).ok();
        let mut all: Vec<Problem> = files.filter_map(read).collect();
        all.stable_sort();
        all
    }

    /// The recorded problems and the `examined` ones, which win if both have the same subject.
    pub fn list_with(&self, mut examined: Vec<Problem>) -> Vec<Problem> {
        let mut all = self.list();
        all.retain(|old| !examined.iter().any(|new| new.subject == old.subject));
        all.append(&mut examined);
        all.stable_sort();
        all
    }
}

fn link(directory: &Directory) -> PathBuf {
    directory.state().join("problems")
}

fn memory_folder(directory: &Directory) -> PathBuf {
    format!("/run/corten-problems-{}", directory.id()).into()
}

fn reset_to(link: &Path, folder: &Path) -> io::Result<()> {
    // Neither may exist.
    let _ = fs::remove_dir_all(folder);
    if fs::read_link(link).is_ok_and(|old| old == folder) {
        return Ok(());
    }
    let _ = fs::remove_dir_all(link);
    symlink(folder, link)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_has_one_problem_until_it_is_cleared() {
        let temporary = tempfile::tempdir().unwrap();
        let problems = Problems::of(&Directory::new(temporary.path()).unwrap());
        let (clock, rules) =
            (Problem::warning("clock", "late", "set it"), Problem::error("a/../b", "new", "x"));
        for problem in [&clock, &Problem::error("a/../b", "old", "x"), &rules] {
            problems.report(problem);
        }
        assert_eq!(problems.list(), [rules, clock.clone()]);
        problems.clear("a/../b");
        assert_eq!(problems.list(), [clock]);
    }

    #[test]
    fn a_start_clears_the_problems_and_later_ones_need_no_disk() {
        let [data, run] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (directory, folder) = (Directory::new(data.path()).unwrap(), run.path().join("problems"));
        let problem = Problem::error("store", "the disk is full", "free space");
        for _ in 0..2 {
            Problems::of(&directory).report(&problem);
            assert_eq!(Problems::of(&directory).list().len(), 1);
            reset_to(&link(&directory), &folder).unwrap();
            assert_eq!(Problems::of(&directory).list(), []);
        }
        let problems = Problems::of(&directory);
        // Nothing can be created below a file.
        fs::remove_dir_all(directory.state()).and_then(|()| fs::write(directory.state(), "")).unwrap();
        problems.report(&problem);
        assert_eq!(problems.list(), [problem]);
    }
}
