//! The running server on this machine, for the commands that only its administrator may use.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use client::{Client, HttpTransport};
use machine::preflight::require_root;
use machine::resolve::data_dir_flag::DataDirFlag;
use settings::data_dir::pid_file;
use settings::{Directory, Role, Settings};

const TIMEOUT: Duration = Duration::from_secs(30);

pub struct Server {
    pub directory: Directory,
    pub settings: Settings,
    /// An administrator's.
    pub client: Client,
}

impl Server {
    /// `command` is the word after `corten`.
    pub fn connect(which: &DataDirFlag, command: &str) -> Result<Server> {
        let directory = which.directory()?;
        let settings = directory
            .settings()?
            .with_context(|| format!("no cluster in {}: corten up creates one", directory.root.display()))?;
        match settings.role() {
            Role::Worker => {
                bail!("this machine is a node of {}: run corten {command} there", settings.api_server_url())
            }
            Role::Witness => bail!("this machine is a witness: run corten {command} on a server"),
            Role::Server => {}
        }
        require_root(&format!("corten {command}"))?;
        if pid_file::running(&directory.pid_file())?.is_none() {
            bail!("the cluster is not running: corten up{} starts it", directory.as_flag());
        }
        let access = machine::admin_kubeconfig::access(&directory)?;
        let client = Client::new(
            Arc::new(HttpTransport::new(access)?),
            &format!("corten-{}", command.replace(' ', "-")),
        );
        Ok(Server { directory, settings, client })
    }
}

/// Runs a command's requests, with a timeout.
pub fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(async { tokio::time::timeout(TIMEOUT, work).await.ok() });
    done.with_context(|| format!("the cluster did not respond within {} s", TIMEOUT.as_secs()))?
}
