//! `corten snapshot`: saves, lists and restores snapshots of the cluster's state.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Subcommand;
use machine::resolve::data_dir_flag::DataDirFlag;
use machine::snapshots;
use replication::restore::{KeyFlags, restore, restore_kept};
use replication::snapshot::save;
use settings::Directory;

use super::snapshot_s3::S3Flags;

#[derive(Subcommand)]
pub enum Command {
    /// Save the cluster's state to a file; `corten up` also does so on a schedule
    Save {
        #[command(flatten)]
        which: DataDirFlag,
        /// The file to write [default: a timestamped name in the snapshot directory]
        file: Option<PathBuf>,
        #[command(flatten)]
        s3: S3Flags,
    },
    /// List the cluster's snapshots
    Ls {
        #[command(flatten)]
        which: DataDirFlag,
        #[command(flatten)]
        s3: S3Flags,
    },
    /// Restore a stopped cluster from a snapshot of Corten or of etcd
    Restore {
        #[command(flatten)]
        which: DataDirFlag,
        /// The snapshot: a file, s3://BUCKET/FOLDER/NAME, or the folder in which a restore has kept the state before it
        file: PathBuf,
        #[command(flatten)]
        keys: KeyFlags,
        #[command(flatten)]
        s3: S3Flags,
    },
}

pub fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Save { which, file, s3 } => {
            let directory = which.directory()?;
            let file = save(&directory, file)?;
            println!("saved {}", file.display());
            s3.upload(&directory, &file)?;
        }
        Command::Ls { which, s3 } => {
            let directory = which.directory()?;
            ls(&directory)?;
            s3.ls(&directory)?;
        }
        Command::Restore { which, file, keys, s3 } => {
            let directory = which.directory()?;
            if file.is_dir() {
                restore_kept(&directory, &file, keys)?;
            } else {
                s3.restore(&directory, &file, |file| restore(&directory, file, &keys))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn ls(directory: &Directory) -> Result<()> {
    let settings = directory.settings()?;
    let place = directory.snapshots(settings.as_ref());
    let mark = settings.as_ref().map(snapshots::mark).unwrap_or_default();
    let mut names = snapshots::list(&place)?;
    // Also those of other clusters, since this one may have replaced them.
    names.retain(|name| snapshots::plan::is_snapshot(name));
    names.sort();
    for name in &names {
        let path = place.join(name);
        let size = path.metadata().with_context(|| format!("reading {}", path.display()))?.len();
        let note = snapshots::plan::taken(name, &mark).map_or("  (without this server's ID)", |_| "");
        println!("{}  {:>9.1} MB{note}", path.display(), size as f64 / 1e6);
    }
    if names.is_empty() {
        println!("no snapshots in {}", place.display());
    }
    Ok(())
}
