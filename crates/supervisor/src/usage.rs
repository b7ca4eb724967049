//! Gives the API server's recording of usage its directory and its thread.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use apiserver::server::ApiServer;
use apiserver::usage::{Config, Error, INTERVAL};
use etcd::disk::RealDisk;
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings, history_options};
use tasks::{Finished, Tasks};

const SUBJECT: &str = "usage";
/// In seconds, for tests that cannot wait for minutes.
const INTERVAL_VARIABLE: &str = "CORTEN_TEST_USAGE_INTERVAL";

/// `None` if nothing is recorded. The files are deleted then, since nothing would expire them.
pub fn config(directory: &Directory, settings: &Settings) -> Result<Option<Config>> {
    let retention =
        settings.control_plane.usage_retention.as_deref().unwrap_or(history_options::DEFAULT_RETENTION);
    let retention = history_options::usage_retention(retention).context("--usage-retention")?;
    let interval = std::env::var(INTERVAL_VARIABLE).ok().and_then(|seconds| seconds.parse().ok());
    let (interval, folder) = (interval.map_or(INTERVAL, Duration::from_secs), directory.usage());
    let is_recorded = crate::history::prepare_folder(directory, &folder, !retention.is_zero(), SUBJECT);
    Ok(is_recorded.then(|| Config { disk: Arc::new(RealDisk::new(folder)), retention, interval }))
}

/// Records until shutdown.
pub fn start(directory: &Directory, server: &Arc<ApiServer>, tasks: &Tasks) -> Result<()> {
    if server.usage.is_none() {
        return Ok(());
    }
    let (problems, folder) = (Problems::of(directory), directory.usage());
    let report = move |error: Option<&Error>| {
        let Some(error) = error else { return problems.clear(SUBJECT) };
        let remedy = match error {
            Error::Disk(_) => format!("check the disk of {} and its free space", folder.display()),
            Error::UnknownFormat { .. } => {
                format!("upgrade again, or delete the files in {} and restart", folder.display())
            }
        };
        let text = format!("the recorded usage is not saved, so a restart would lose it: {error}");
        problems.report(&Problem::warning(SUBJECT, text, remedy));
    };
    let (server, shutdown, runtime) =
        (server.clone(), tasks.shutdown().clone(), tokio::runtime::Handle::current());
    let started = tasks.thread("usage", move || {
        runtime.block_on(server.record_usage(&shutdown, &report));
        Finished
    });
    started.map(drop).context("starting the thread that records usage")
}
