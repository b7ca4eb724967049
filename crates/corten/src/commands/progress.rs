//! What a start tells the user who waits for it: on standard output, in the run record and to systemd.

use std::io::Write as _;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::cluster::Directory;
use crate::cluster::problems::{Problem, Severity};
use crate::cluster::run_record::{Log, Outcome, RunRecord};
use crate::service::notify;

/// How the last line of a start begins: when all works, and when something does not.
const READY: &str = "ready after";
const WITH_ERRORS: &str = "running after";

/// A step that takes this long is named, and named again at the interval.
const FIRST_NOTICE: Duration = Duration::from_secs(5);
const NOTICE_INTERVAL: Duration = Duration::from_secs(15);

/// A node may wait for its API server for days.
const MAX_RECORDED_LINES: usize = 200;

pub fn is_last_line(line: &str) -> bool {
    line.starts_with(READY) || line.starts_with(WITH_ERRORS)
}

pub struct Progress {
    begin: Instant,
    pub started: jiff::Timestamp,
    /// How long to wait for the node to be Ready; `None` where the user sees why it is not, and can stop it.
    pub ready_within: Option<Duration>,
    directory: Directory,
    record: Mutex<RunRecord>,
}

impl Progress {
    /// The caller has claimed the data directory.
    pub fn new(directory: &Directory, log: Log, ready_within: Option<Duration>) -> Progress {
        let record = RunRecord::new(log);
        record.write(directory);
        Progress {
            begin: Instant::now(),
            started: jiff::Timestamp::now(),
            ready_within,
            directory: directory.clone(),
            record: record.into(),
        }
    }

    /// Waits for something that may take long or never happen, saying what it is and, in the words of `why`, what
    /// holds it up at this moment.
    ///
    /// # Errors
    /// When it takes longer than `within`.
    pub async fn patiently<T>(
        &self,
        what: &str,
        why: impl Fn() -> String,
        within: Option<Duration>,
        work: impl Future<Output = T>,
    ) -> Result<T> {
        tokio::pin!(work);
        let (begin, mut pause) = (Instant::now(), FIRST_NOTICE);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return Ok(done),
                () = tokio::time::sleep(pause) => {}
            }
            if within.is_some_and(|within| begin.elapsed() > within) {
                bail!("waited {} s for {what}: {}", begin.elapsed().as_secs(), why());
            }
            self.say(&format!("still waiting for {what}: {}", why()));
            pause = NOTICE_INTERVAL;
        }
    }

    /// Prints a step with the seconds since the start.
    pub fn say(&self, what: &str) {
        notify::status(what);
        self.print(&[format!("{:>6.2} s  {what}", self.begin.elapsed().as_secs_f64())], Outcome::Starting);
    }

    /// Prints what is wrong, and then the last line, which says "ready" only if there is no error.
    pub fn finish(&self, problems: &[Problem], usage: &str) {
        let last = last_line(problems, self.begin.elapsed(), usage);
        notify::status(&last);
        self.list(problems);
        self.print(&[last], Outcome::Started);
        notify::ready();
    }

    pub fn list(&self, problems: &[Problem]) {
        self.print(&problems.iter().map(Problem::to_string).collect::<Vec<_>>(), Outcome::Starting);
    }

    pub fn fail(&self, error: &anyhow::Error) {
        self.print(&[], Outcome::Failed(format!("{error:#}")));
    }

    fn print(&self, lines: &[String], outcome: Outcome) {
        let mut record = self.record.lock().unwrap_or_else(PoisonError::into_inner);
        if record.lines.len() < MAX_RECORDED_LINES || outcome != Outcome::Starting {
            record.lines.extend_from_slice(lines);
            if record.outcome == Outcome::Starting {
                record.outcome = outcome;
            }
            record.write(&self.directory);
        }
        for line in lines {
            // The journal gets standard output too; the file does not.
            if record.log == Log::File {
                tracing::info!("{}", line.trim_start());
            }
            // The reader may have left.
            let _ = writeln!(std::io::stdout(), "{line}");
        }
    }
}

fn last_line(problems: &[Problem], after: Duration, usage: &str) -> String {
    let after = after.as_secs_f64();
    match problems.iter().filter(|problem| problem.severity == Severity::Error).count() {
        0 => format!("{READY} {after:.2} s; {usage}"),
        1 => format!("{WITH_ERRORS} {after:.2} s, with 1 error; {usage}"),
        errors => format!("{WITH_ERRORS} {after:.2} s, with {errors} errors; {usage}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_with_an_error_is_not_called_ready() {
        let (warning, error) = (Problem::warning("a", "b", "c"), Problem::error("d", "e", "f"));
        let line = |problems: &[Problem]| last_line(problems, Duration::from_secs(1), "use it");
        assert_eq!(line(std::slice::from_ref(&warning)), "ready after 1.00 s; use it");
        assert_eq!(line(&[warning, error]), "running after 1.00 s, with 1 error; use it");
    }
}
