//! `--detach`: runs the cluster in a background process.

use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use process::environment::DETACHED;
use process::executor::cancel_on_signal;
use settings::Directory;
use supervisor::progress;
use tokio_util::sync::CancellationToken;

/// A start in the background fails when its node is not Ready after this long.
pub const READY_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs this program with the arguments `words` in the background, and prints its output until the node is
/// Ready. Fails if no pod can start, although that process then keeps running.
pub fn run(directory: &Directory, words: impl Iterator<Item = OsString>) -> Result<()> {
    let program = std::env::current_exe().context("finding this program")?;
    directory.create()?;
    let errors = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(directory.log_file())
        .with_context(|| format!("opening {}", directory.log_file().display()))?;
    let before = errors.metadata().map_or(0, |log| log.len());
    let mut child = std::process::Command::new(program)
        .args(words.filter(|word| word != "--detach"))
        .env(DETACHED, "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(errors)
        .process_group(0)
        .spawn()
        .context("starting the cluster's process")?;
    pass_on_signals(child.id())?;
    let stdout = child.stdout.take().context("reading the output of the cluster's process")?;
    for line in BufReader::new(stdout).lines() {
        let line = line.context("reading the output of the cluster's process")?;
        println!("{line}");
        if progress::is_last_line(&line) {
            return progress::check_last_line(&line, directory);
        }
    }
    let status = child.wait().context("waiting for the cluster's process")?;
    let why = std::fs::read(directory.log_file()).unwrap_or_default();
    // If it is shorter than it was, it has been rotated.
    let why = reason(why.get(usize::try_from(before)?..).unwrap_or(why.as_slice()));
    let log = directory.log_file();
    match why {
        Some(why) => bail!("{why}\n(the cluster did not start; its log is {})", log.display()),
        None => bail!("the cluster did not start ({status}); see {}", log.display()),
    }
}

/// Forwards Ctrl-C to the background process while it is starting.
fn pass_on_signals(child: u32) -> Result<()> {
    use nix::sys::signal::{Signal, kill};
    let child = nix::unistd::Pid::from_raw(i32::try_from(child)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::spawn(move || {
        let reported = CancellationToken::new();
        runtime.block_on(cancel_on_signal(reported.clone()));
        if reported.is_cancelled() {
            // It may have exited already.
            let _ = kill(child, Signal::SIGTERM);
        }
    });
    Ok(())
}

/// Extracts the final error message of a failed process from its log.
fn reason(log: &[u8]) -> Option<String> {
    let log = String::from_utf8_lossy(log);
    let from =
        log.rfind("\ncorten: ").map(|at| at + 1).or_else(|| log.starts_with("corten: ").then_some(0))?;
    Some(log.get(from..)?.trim_start_matches("corten: ").trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_words_of_a_process() {
        for (log, expect) in [
            ("", None),
            ("2026 INFO corten::x: corten: no\n", None),
            ("corten: old\n2026 INFO x\ncorten: new\n- two\n", Some("new\n- two")),
            ("corten: only\n", Some("only")),
        ] {
            assert_eq!(reason(log.as_bytes()).as_deref(), expect);
        }
    }
}
