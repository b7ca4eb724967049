//! The first start of a machine that has `server`: joins that cluster, and waits for it as long as it takes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use machine::resolve::join_options::must_join;
use machine::resolve::up_flags::Flags;
use machine::service::Manager;
use membership::join;
use process::environment::is_detached;
use settings::problems::{Problem, Problems};
use settings::{Directory, Role, Settings};
use supervisor::progress::Progress;
use systemd::notify;

const SUBJECT: &str = "joining";
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The same reason is logged again after this long.
const NOTICE_INTERVAL: Duration = Duration::from_secs(300);
/// Then `install` and `--detach` return, since their caller may set up the server next.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);
/// A service starts again at once. With a wrong token, each start would give a false server a guess, and use up
/// those that a true one allows.
const SERVICE_DELAY: Duration = Duration::from_secs(60);

/// Whether this start must join a cluster first. Contacts no server.
pub fn check(directory: &Directory, flags: &Flags) -> Result<bool> {
    let must_join = must_join(directory, flags)?;
    if let Some(url) = flags.join.server.as_ref().filter(|_| must_join) {
        join::server_url(url).context("--server")?;
    }
    Ok(must_join)
}

/// Returns once the machine's settings are saved. A signal ends the process; every step can be repeated.
pub fn run(directory: &Directory, flags: &Flags, progress: &Progress) -> Result<()> {
    let (problems, is_service) = (Problems::of(directory), Manager::of_this_process().is_some());
    let mut leave_at = (is_service || is_detached()).then(|| Instant::now() + COMMAND_TIMEOUT);
    let mut last_notice: Option<(String, Instant)> = None;
    let membership = loop {
        let error = match join::attempt(flags) {
            Ok(membership) => break membership,
            Err(error) => error,
        };
        let reason = format!("{error:#}");
        if !join::is_temporary(&error) {
            if is_service {
                let remedy =
                    "correct that; the service tries again each minute, or at once with corten restart";
                problems.report(&Problem::error(SUBJECT, reason, remedy));
                progress.fail(&error);
                notify::ready();
                std::thread::sleep(SERVICE_DELAY);
            }
            return Err(error);
        }
        if last_notice.as_ref().is_none_or(|(last, at)| *last != reason || at.elapsed() > NOTICE_INTERVAL) {
            progress.report(&format!("waiting for the server: {reason}"));
            let remedy = "start the server, or correct the setting server; this machine then joins by itself";
            problems.report(&Problem::error(SUBJECT, reason.clone(), remedy));
            last_notice = Some((reason, Instant::now()));
        }
        if leave_at.take_if(|at| *at < Instant::now()).is_some() {
            progress.go_on_in_background();
        }
        std::thread::sleep(RETRY_INTERVAL);
    };
    membership.context("the data directory has changed during the join")?.save(directory)?;
    problems.clear(SUBJECT);
    progress.report("joined the cluster");
    Ok(())
}

/// Says what the settings for joining mean to a machine that has its cluster.
pub fn review_settings(directory: &Directory, settings: &Settings, flags: &Flags, progress: &Progress) {
    let warn = |subject: &str, message: String, remedy: &str| {
        Problems::of(directory).report(&Problem::warning(subject, message, remedy));
    };
    let is_set = |key: &str| flags.sources.settings.contains_key(key);
    for (key, error) in flags.join.unread_files.iter().filter(|(key, _)| is_set(key)) {
        if settings.role() == Role::Server {
            let message = format!("{error}; the token from the last start stays valid, if there was one");
            warn(key, message, "restore the file, or remove this setting");
        }
    }
    let Some(server) = flags.join.server.as_ref().filter(|_| is_set("server")) else { return };
    let to_move = "to join another cluster, run corten down --purge first";
    match settings.server.as_ref().map(|joined| join::add_server(directory, joined, server)) {
        Some(Ok(true)) => progress
            .report(&format!("the setting server has changed, and is one more server to try; {to_move}")),
        Some(Err(error)) => warn("server", format!("{error:#}"), "correct this setting"),
        None if !settings.is_replicated() => {
            let message = "this machine is the only server of its cluster, and joins no other".to_owned();
            warn("server", message, &format!("remove this setting; {to_move}"));
        }
        Some(Ok(false)) | None => {}
    }
}
