//! Saves a snapshot of a server's store, whether that runs or not, alone or as a member.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use components::datastore;
use components::world::World;
use machine::data_dir::pid_file;
use machine::{Directory, Settings, cluster_store, snapshots};

use crate::replication::member;

pub fn save(directory: &Directory, file: Option<PathBuf>) -> Result<PathBuf> {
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
            None => cluster_store::local_client(directory)?,
        };
        etcd_cli::ctl::save_snapshot(&client, file).await.map_err(anyhow::Error::msg)
    });
    saved.context("requesting a snapshot from the cluster")
}

#[cfg(test)]
mod tests {
    use machine::settings::example as settings;

    use super::*;

    #[tokio::test]
    async fn a_restore_that_was_cut_off_makes_no_empty_cluster() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        directory.save(&settings()).unwrap();
        std::fs::create_dir(directory.restored_store()).unwrap();
        assert!(cluster_store::of_cluster(&directory, &settings(), &World::real()).await.is_err());
        save(&directory, None).unwrap_err();
        assert!(!directory.store().exists());
    }
}
