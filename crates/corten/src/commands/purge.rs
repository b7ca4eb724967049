//! `--purge` and `--purge-all` of `corten down` and `corten uninstall`.

use std::io::IsTerminal as _;

use anyhow::Result;
use clap::Args;
use machine::purge::{Purge, Scope};
use machine::resolve::data_dir_flag::DataDirFlag;
use settings::{Directory, Settings};

#[derive(Args)]
pub struct PurgeFlags {
    /// Also delete the cluster and its service. Retained volumes, volumes on other disks, snapshots and keys
    /// are kept
    #[arg(long)]
    purge: bool,
    /// Like --purge, and also delete all that it keeps or has kept, except snapshots in S3
    #[arg(long, conflicts_with = "purge")]
    purge_all: bool,
    /// Do not ask before a purge
    #[arg(short, long)]
    yes: bool,
}

impl PurgeFlags {
    pub fn scope(&self) -> Option<Scope> {
        self.purge_all.then_some(Scope::Everything).or(self.purge.then_some(Scope::Cluster))
    }

    /// On a terminal, lists what will go and asks. `None` without a purge flag.
    pub fn confirm(&self, which: &DataDirFlag, settings: Option<&Settings>) -> Result<Option<Purge>> {
        let Some(scope) = self.scope() else { return Ok(None) };
        // The path as given, since the saved one may be a symlink.
        let directory = Directory::new(&which.path()?)?;
        let asks = !self.yes && std::io::stdin().is_terminal();
        Purge::confirm(directory, settings, scope, asks.then_some(super::ask)).map(Some)
    }
}
