//! Saves a snapshot of a server's store, whether that runs or not, alone or as a member.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use components::datastore;
use etcd::bbolt::Contents;
use etcd::disk::read_only;
use machine::{cluster_store, snapshots};
use process::world::World;
use settings::data_dir::pid_file;
use settings::{Directory, Role, Settings};

use crate::member;

pub fn save(directory: &Directory, file: Option<PathBuf>) -> Result<PathBuf> {
    let settings = directory
        .settings()?
        .with_context(|| format!("no cluster in {}: corten up creates one", directory.root.display()))?;
    if settings.role() == Role::Worker {
        let server = settings.api_server_url();
        bail!("this machine is a node of the cluster at {server}, which holds the state");
    }
    let world = World::real();
    let compresses = file.is_none() && settings.control_plane.k3s.snapshot_compress == Some(true);
    let file = file.unwrap_or_else(|| {
        let name = snapshots::plan::name(world.clock.now(), &snapshots::mark(&settings));
        directory.snapshots(Some(&settings)).join(name)
    });
    check_replaceable(&file)?;
    if let Some(parent) = file.parent() {
        std::fs::create_dir_all(parent).with_context(|| format!("creating {}", parent.display()))?;
    }
    match pid_file::claim(&directory.pid_file())? {
        Ok(_claim) if settings.etcd.is_none() => {
            // Opening it would create an empty store.
            if !directory.has_store() {
                bail!("there is no store in {}", directory.store().display());
            }
            if settings.is_replicated() {
                member::save_stopped(directory, &file)?;
            } else {
                let opened = datastore::open(&directory.store(), &world)?;
                let saved = snapshots::save(&opened.store, &file);
                opened.close();
                saved?;
            }
        }
        _ => ask(directory, &settings, &file)?,
    }
    Ok(if compresses { snapshots::compression::compress_or_keep(file) } else { file })
}

/// The snapshot is renamed into place, which would replace any other file, and a link or a device such as
/// `/dev/stdout` too.
fn check_replaceable(file: &Path) -> Result<()> {
    let Ok(about) = file.symlink_metadata() else { return Ok(()) };
    if !about.is_file() {
        bail!("{} is not a regular file: give the name of a new file", file.display());
    }
    let old = read_only(file).with_context(|| format!("opening {}", file.display()))?;
    if about.len() > 0 && Contents::open(old).is_err() {
        bail!("{} exists, and is not a snapshot: give another name, or remove it", file.display());
    }
    Ok(())
}

/// Requests the snapshot from the running cluster or its external etcd, as `etcdctl snapshot save` would.
fn ask(directory: &Directory, settings: &Settings, file: &Path) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let saved = runtime.block_on(async {
        let client = match snapshots::external_etcd(settings)? {
            Some(etcd) => etcd,
            None => cluster_store::local_client(directory)?,
        };
        etcd::client::save_snapshot(&client, file).await.map_err(anyhow::Error::msg)
    });
    saved.context("requesting a snapshot from the cluster")
}

#[cfg(test)]
mod tests {
    use settings::example as settings;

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

    #[test]
    fn a_snapshot_replaces_only_a_snapshot_or_an_empty_file() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        directory.save(&settings()).unwrap();
        datastore::open(&directory.store(), &World::real()).unwrap().close();
        let [backup, notes, link] = ["backup.db", "notes", "link"].map(|name| temporary.path().join(name));
        std::fs::write(&backup, "").unwrap();
        std::fs::write(&notes, "only copy").unwrap();
        std::os::unix::fs::symlink(&backup, &link).unwrap();
        for (file, is_saved) in [(&link, false), (&backup, true), (&backup, true), (&notes, false)] {
            assert_eq!(save(&directory, Some(file.clone())).is_ok(), is_saved, "{}", file.display());
        }
        assert!(link.is_symlink());
        assert_eq!(std::fs::read_to_string(notes).unwrap(), "only copy");
    }
}
