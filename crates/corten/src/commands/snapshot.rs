//! `corten snapshot`: saves, lists and restores snapshots of the cluster's state.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::Subcommand;

use super::DataDirFlag;
use super::restore::{KeyFlags, restore};
use super::snapshot_s3::S3Flags;
use crate::cluster::directory::Settings;
use crate::cluster::{Directory, pid_file};
use crate::replication::member;
use crate::world::World;
use crate::{datastore, snapshots};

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

/// Restores the state in a folder of `D/corten.kept`, by a temporary snapshot of it.
pub fn restore_kept(directory: &Directory, folder: &Path, keys: KeyFlags) -> Result<()> {
    let kept = Directory { root: folder.to_owned() };
    if !kept.has_store() || !kept.settings_path().exists() {
        bail!("{} is neither a snapshot nor a state that a restore has kept", folder.display());
    }
    let file = save(&kept, Some(folder.join("corten.snapshot.db")))?;
    let restored = restore(directory, &file, &keys.or_from(kept.pki()));
    let _ = std::fs::remove_file(file);
    restored
}

fn save(directory: &Directory, file: Option<PathBuf>) -> Result<PathBuf> {
    let settings = directory
        .settings()?
        .with_context(|| format!("no cluster in {}: corten up creates one", directory.root.display()))?;
    if let Some(server) = &settings.server {
        bail!("this machine is a node of the cluster at {server}, which holds the state");
    }
    let world = World::real();
    let file = file.unwrap_or_else(|| {
        let name = snapshots::plan::name(world.clock.now(), &snapshots::mark(&settings));
        directory.snapshots(Some(&settings)).join(name)
    });
    if let Some(parent) = file.parent() {
        std::fs::create_dir_all(parent).with_context(|| format!("creating {}", parent.display()))?;
    }
    match pid_file::claim(&directory.pid_file())? {
        Ok(_claim) if settings.etcd.is_none() => {
            // Opening it would create an empty store.
            if !directory.has_store() {
                bail!("there is no store in {}", directory.store().display());
            }
            if settings.replication.is_some() {
                member::read_stopped(directory, |store| snapshots::save(store, &file))?;
            } else {
                let opened = datastore::open(&directory.store(), &world)?;
                let saved = snapshots::save(&opened.store, &file);
                opened.close();
                saved?;
            }
        }
        _ => ask(directory, &settings, &file)?,
    }
    Ok(file)
}

/// Requests the snapshot from the running cluster or its external etcd, as `etcdctl snapshot save` would.
fn ask(directory: &Directory, settings: &Settings, file: &Path) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let saved = runtime.block_on(async {
        let client = match snapshots::external_etcd(settings)? {
            Some(etcd) => etcd,
            None => datastore::local_client(directory)?,
        };
        etcd_cli::ctl::save_snapshot(&client, file).await.map_err(anyhow::Error::msg)
    });
    saved.context("requesting a snapshot from the cluster")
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::directory::tests::settings;

    #[tokio::test]
    async fn a_restore_that_was_cut_off_makes_no_empty_cluster() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        directory.save(&settings()).unwrap();
        std::fs::create_dir(directory.restored_store()).unwrap();
        assert!(datastore::of_cluster(&directory, &settings(), &World::real()).await.is_err());
        save(&directory, None).unwrap_err();
        assert!(!directory.store().exists());
    }
}
