//! Reports the progress of a start: on standard output, in the run record and to systemd.

use std::io::Write as _;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use settings::Directory;
use settings::data_dir::run_record::{Log, Outcome, RunRecord};
use settings::problems::{Problem, Severity};
use systemd::notify;

/// The prefixes of a start's last line, without and with errors.
const READY: &str = "ready after";
const WITH_ERRORS: &str = "running after";
/// That of the last line for the command, if the machine has yet to join.
const NOT_JOINED: &str = "not joined after";
/// Follows the time in the last line, if a problem blocks all pods.
const NO_PODS: &str = ", but no pod can start on this node";

/// A step that takes this long is reported, and then again at each interval.
const FIRST_NOTICE: Duration = Duration::from_secs(5);
const NOTICE_INTERVAL: Duration = Duration::from_secs(15);

/// A node may wait for its API server for days.
const MAX_RECORDED_LINES: usize = 200;

pub fn is_last_line(line: &str) -> bool {
    [READY, WITH_ERRORS, NOT_JOINED].iter().any(|start| line.starts_with(start))
}

/// The result of the command that has waited for a start with this last line.
pub fn check_last_line(line: &str, directory: &Directory) -> Result<()> {
    if line.split(';').next().is_some_and(|start| start.ends_with(NO_PODS)) {
        let which = directory.as_flag();
        bail!(
            "no pod can start on this node; Corten keeps running, and corten check{which} shows what to fix"
        );
    }
    Ok(())
}

pub struct Progress {
    begin: Instant,
    pub started: jiff::Timestamp,
    /// How long to wait for the node to be Ready; `None` in the foreground, where the user sees the reason
    /// and can interrupt.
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

    /// Awaits a step that may be slow or never finish. Meanwhile it periodically prints `what`, and the
    /// current reason from `why`.
    ///
    /// # Errors
    /// If the step takes longer than `within`.
    pub(crate) async fn wait_with_notices<T>(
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
            self.report(&format!("still waiting for {what}: {}", why()));
            pause = NOTICE_INTERVAL;
        }
    }

    /// Prints a step with the seconds since the start.
    pub fn report(&self, what: &str) {
        notify::status(what);
        self.print(&[format!("{:>6.2} s  {what}", self.begin.elapsed().as_secs_f64())], Outcome::Starting);
    }

    /// Prints the problems, and then the last line, which says "ready" only if none is an error.
    pub fn finish(&self, problems: &[Problem], usage: &str) {
        let last = last_line(problems, self.begin.elapsed(), usage);
        notify::status(&last);
        self.list(problems);
        self.print(&[last], Outcome::Started);
        notify::ready();
    }

    /// Lets the command and the boot that wait for this start go on, while it keeps waiting for a server.
    pub fn go_on_in_background(&self) {
        let (seconds, which) = (self.begin.elapsed().as_secs(), self.directory.as_flag());
        let line = format!(
            "{NOT_JOINED} {seconds} s; this machine keeps trying in the background, and corten status{which} shows how it goes"
        );
        self.print(&[line], Outcome::Started);
        notify::ready();
    }

    pub fn list(&self, problems: &[Problem]) {
        self.print(&problems.iter().map(Problem::to_string).collect::<Vec<_>>(), Outcome::Starting);
    }

    pub fn fail(&self, error: &anyhow::Error) {
        let message = format!("{error:#}");
        self.record.lock().unwrap_or_else(PoisonError::into_inner).error = Some(message.clone());
        self.print(&[], Outcome::Failed(message));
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
            // The reader may have closed the pipe.
            let _ = writeln!(std::io::stdout(), "{line}");
        }
    }
}

fn last_line(problems: &[Problem], after: Duration, usage: &str) -> String {
    let after = after.as_secs_f64();
    match problems.iter().filter(|problem| problem.severity == Severity::Error).count() {
        _ if problems.iter().any(|problem| problem.blocks_pods) => {
            format!("{WITH_ERRORS} {after:.2} s{NO_PODS}; {usage}")
        }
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

    #[test]
    fn only_a_problem_that_blocks_all_pods_fails_the_command() {
        let directory = Directory::new("/d".as_ref()).unwrap();
        for (problem, succeeds) in
            [(Problem::error("a", "b", "c"), true), (Problem::blocking("a", "b", "c"), false)]
        {
            let line = last_line(&[problem], Duration::ZERO, "use it");
            assert!(is_last_line(&line));
            assert_eq!(check_last_line(&line, &directory).is_ok(), succeeds, "{line}");
        }
    }
}
