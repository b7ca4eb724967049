//! Gives the API server's history its directory and its thread.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use apiserver::history::{self, Config};
use apiserver::server::ApiServer;
use etcd::disk::RealDisk;
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings, history_options};
use tasks::{Finished, Tasks};

const SUBJECT: &str = "history";

/// `None` if the history is off. Its files are deleted then, since nothing would expire them.
pub fn config(directory: &Directory, settings: &Settings) -> Result<Option<Config>> {
    let (options, folder) = (&settings.control_plane, directory.history());
    let retention = options.history_retention.as_deref().unwrap_or(history_options::DEFAULT_RETENTION);
    let retention = history_options::retention(retention).context("--history-retention")?;
    let size = options.history_max_size.as_deref().unwrap_or(history_options::DEFAULT_MAX_SIZE);
    let max_bytes = history_options::max_bytes(size).context("--history-max-size")?;
    let is_recorded = prepare_folder(directory, &folder, !retention.is_zero(), SUBJECT);
    Ok(is_recorded.then(|| Config { disk: Arc::new(RealDisk::new(folder)), retention, max_bytes }))
}

/// Creates the folder of a recording that is on, and deletes that of one that is off. Returns whether to record.
pub fn prepare_folder(directory: &Directory, folder: &Path, is_on: bool, subject: &'static str) -> bool {
    let prepared = match is_on {
        false if !folder.exists() => Ok(()),
        false => std::fs::remove_dir_all(folder).with_context(|| format!("removing {}", folder.display())),
        true => components::datastore::make_directory(folder),
    };
    // A cluster starts without the recording, for example on a full disk.
    if let Err(error) = &prepared {
        Problems::of(directory).report(&Problem::warning(
            subject,
            format!("{error:#}"),
            "fix that, and restart",
        ));
    }
    is_on && prepared.is_ok()
}

/// Records until shutdown.
pub fn start(directory: &Directory, server: &Arc<ApiServer>, tasks: &Tasks) -> Result<()> {
    if server.history.is_none() {
        return Ok(());
    }
    let (problems, folder) = (Problems::of(directory), directory.history());
    let report = move |error: Option<&history::Error>| {
        let Some(error) = error else { return problems.clear(SUBJECT) };
        let remedy = match error {
            history::Error::Disk(_) => format!("check the disk of {} and its free space", folder.display()),
            history::Error::Store(_) => "recording resumes once the store responds".to_owned(),
            history::Error::UnknownFormat { .. } => {
                format!("upgrade again, or delete the files in {}", folder.display())
            }
        };
        problems.report(&Problem::warning(
            SUBJECT,
            format!("changes are not being recorded: {error}"),
            remedy,
        ));
    };
    let (server, shutdown, runtime) =
        (server.clone(), tasks.shutdown().clone(), tokio::runtime::Handle::current());
    let started = tasks.thread("history", move || {
        if let Some(history) = &server.history {
            runtime.block_on(history.run(&shutdown, report));
        }
        Finished
    });
    started.map(drop).context("starting the history's thread")
}
