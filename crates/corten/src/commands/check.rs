//! `corten check`: lists the problems of the host and its cluster, with remedies.

use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use machine::check::{self, Finding};
use machine::resolve::data_dir_flag::DataDirFlag;
use ordered::StableSort;
use serde::Serialize;
use settings::data_dir::pid_file;
use settings::problems::{Problem, Severity};

use super::Output;
use super::config::NextStart;

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    which: DataDirFlag,
    #[command(flatten)]
    output: Output,
}

#[derive(Serialize)]
struct Report<'a> {
    errors: usize,
    warnings: usize,
    findings: Vec<Entry<'a>>,
}

#[derive(Serialize)]
struct Entry<'a> {
    /// `ok`, `skipped`, `warning` or `error`.
    status: &'static str,
    subject: &'a str,
    message: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    remedy: Option<&'a str>,
}

fn entry(finding: &Finding) -> Entry<'_> {
    match finding {
        Finding::Ok { subject, message } => Entry { status: "ok", subject, message, remedy: None },
        Finding::Skipped { subject, reason } => {
            Entry { status: "skipped", subject, message: reason, remedy: None }
        }
        Finding::Problem(Problem { severity, subject, message, remedy, .. }) => {
            let status = if *severity == Severity::Error { "error" } else { "warning" };
            Entry { status, subject, message, remedy: Some(remedy) }
        }
    }
}

/// Exit code 1 if there is an error; warnings do not count.
pub fn run(flags: Flags) -> Result<ExitCode> {
    let directory = flags.which.directory()?;
    let (kept, next) = (directory.settings(), NextStart::of(&flags.which, Vec::new()));
    let is_stopped = matches!(pid_file::running(&directory.pid_file()), Ok(None));
    let next_settings = next.as_ref().ok().map(|next| &next.settings).filter(|_| is_stopped);
    let mut findings =
        check::everything(&directory, next_settings.or(kept.as_ref().ok().and_then(Option::as_ref)));
    findings.extend(match (kept, next) {
        (Err(error), _) => Some(unusable(
            "data directory",
            &error,
            "restore cluster.json from a backup, or choose another --data-dir",
        )),
        (_, Err(error)) => {
            Some(unusable("configuration", &error, "correct it; the next start fails until then"))
        }
        _ => None,
    });
    // Problems come last, where they stay visible in a terminal.
    findings.stable_sort_by_key(|finding| (finding.problem().is_some(), finding.is_error()));
    let errors = findings.iter().filter(|finding| finding.is_error()).count();
    let warnings = findings.iter().filter_map(Finding::problem).count() - errors;
    match flags.output.is_json() {
        true => {
            let report = Report { errors, warnings, findings: findings.iter().map(entry).collect() };
            println!("{}", serde_json::to_string_pretty(&report)?);
        }
        false => {
            findings.iter().for_each(|finding| println!("{finding}"));
            let count =
                |count: usize, what: &str| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
            println!("{}, {}", count(errors, "error"), count(warnings, "warning"));
        }
    }
    Ok(if errors == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn unusable(subject: &str, error: &anyhow::Error, remedy: &str) -> Finding {
    let (subject, message) = (subject.to_owned(), format!("{error:#}"));
    match error.downcast_ref::<std::io::Error>().map(std::io::Error::kind) {
        Some(std::io::ErrorKind::PermissionDenied) => Finding::Skipped { subject, reason: message },
        _ => Finding::Problem(Problem::error(subject, message, remedy)),
    }
}
