//! `corten snapshot`: saves, lists and restores snapshots of the cluster's state.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use etcd::bbolt::{Checksum, Contents, Restore, checksum};
use etcd::disk::{Disk as _, RealDisk, read_only, rename_durably};

use super::DataDirFlag;
use super::snapshot_s3::S3Flags;
use crate::cluster::directory::Settings;
use crate::cluster::{Directory, pid_file};
use crate::replication::{member, peer_tls};
use crate::world::World;
use crate::{datastore, snapshots};

/// A restored store continues far above any revision that can have been issued since the snapshot, so that
/// clients with an old resource version do not mistake new data for what they have cached. Upstream advises
/// the same with `--bump-revision`.
const SKIP_REVISIONS: i64 = 1_000_000_000;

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
        /// The snapshot: a file, or s3://BUCKET/FOLDER/NAME
        file: PathBuf,
        #[command(flatten)]
        s3: S3Flags,
    },
}

pub fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Save { which, file, s3 } => {
            let directory = which.directory()?;
            s3.upload(&directory, &save(&directory, file)?)?;
        }
        Command::Ls { which, s3 } => {
            let directory = which.directory()?;
            ls(&directory)?;
            s3.ls(&directory)?;
        }
        Command::Restore { which, file, s3 } => {
            let directory = which.directory()?;
            s3.restore(&directory, &file, |file| restore(&directory, file))?;
        }
    }
    Ok(ExitCode::SUCCESS)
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
            if !directory.store().join("meta").exists() {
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
    println!("saved {}", file.display());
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
    // A snapshot without a mark may be this cluster's too: written by an older version, or moved here.
    names.retain(|name| snapshots::plan::taken(name, &mark).or(snapshots::plan::taken(name, "")).is_some());
    names.sort();
    for name in &names {
        let path = place.join(name);
        let size = path.metadata().with_context(|| format!("reading {}", path.display()))?.len();
        println!("{}  {:>9.1} MB", path.display(), size as f64 / 1e6);
    }
    if names.is_empty() {
        println!("no snapshots in {}", place.display());
    }
    Ok(())
}

/// Builds a new store beside the old one. Once it is complete, the old one is kept under another name.
pub fn restore(directory: &Directory, file: &Path) -> Result<()> {
    if let Some(settings) = directory.settings()? {
        if settings.server.is_some() {
            bail!("this machine is a node of another machine's cluster, which holds the state");
        }
        if settings.is_witness() {
            bail!("this machine is a witness: restore the snapshot on a server");
        }
        if settings.etcd.is_some() {
            bail!(
                "the state is in the etcd of --etcd-servers: restore its members with `corten etcdutl \
                 snapshot restore`"
            );
        }
    } else if !directory.store().join("meta").exists()
        && snapshots::list(&directory.store())?.iter().any(|name| name != "LOCK")
    {
        bail!("{} is not a cluster's store; is --data-dir right?", directory.store().display());
    }
    can_be_put_aside(&directory.store())?;
    let snapshot = read_only(file).with_context(|| format!("opening {}", file.display()))?;
    match checksum(&*snapshot).with_context(|| format!("reading {}", file.display()))? {
        Checksum::Right | Checksum::Missing => {}
        Checksum::Wrong { .. } => {
            bail!("{} is damaged: its checksum does not match its content", file.display())
        }
    }
    let contents = Contents::open(snapshot).with_context(|| format!("reading {}", file.display()))?;
    directory.create()?;
    let _claim = match pid_file::claim(&directory.pid_file())? {
        Ok(claim) => claim,
        Err(pid) => bail!("the cluster is running, as process {pid}: corten down stops it"),
    };
    // `corten etcd` may be running on it, and would keep writing to the renamed directory. An empty directory
    // is not locked: no process uses it, and locking would leave a file in it.
    let store = directory.store();
    let old = RealDisk::new(&store);
    let used = !snapshots::list(&store)?.is_empty();
    if used && !old.lock().with_context(|| format!("locking {}", store.display()))? {
        bail!("another process has {} open", store.display());
    }
    let replaced = replace(directory, contents);
    // If there is no old store, the partial one stays, and keeps `corten up` from creating an empty cluster.
    if replaced.is_err() && store.join("meta").exists() {
        let _ = remove(&directory.restored_store());
    }
    let revision = replaced.with_context(|| format!("restoring {}", file.display()))?;
    println!("restored {}, at revision {revision}; corten up starts the cluster", file.display());
    leave_other_servers(directory)
}

/// The restored store is a new cluster with one member. A new peer CA keeps the former members out of it.
fn leave_other_servers(directory: &Directory) -> Result<()> {
    let Some(settings) = directory.settings()?.filter(|settings| settings.replication.is_some()) else {
        return Ok(());
    };
    directory.save(&Settings { replication: None, ..settings })?;
    let pki = pki::store::Store::open(&directory.pki())?;
    for file in
        [pki.certificate_path(peer_tls::CA), pki.key_path(peer_tls::CA)].iter().filter(|file| file.exists())
    {
        std::fs::remove_file(file).with_context(|| format!("removing {}", file.display()))?;
    }
    println!(
        "this is now the only server. Stop the others, or they go on as a second cluster. Then join them again with \
         new control-plane tokens, or remove them with corten node remove"
    );
    Ok(())
}

/// A mount point cannot be renamed. Finding that out later would lose the backup from the previous restore.
fn can_be_put_aside(store: &Path) -> Result<()> {
    if !store.is_symlink() && linux::mount::is_mount_point(store)? {
        bail!(
            "{} is a mount: unmount it, restore, and put the new files on that disk in place of the old ones; \
             nothing was changed",
            store.display()
        );
    }
    Ok(())
}

/// Returns the new store's revision.
fn replace(directory: &Directory, contents: Contents) -> Result<i64> {
    let (store, fresh, before) =
        (directory.store(), directory.restored_store(), directory.root.join("store.before-restore"));
    remove(&fresh)?;
    datastore::make_directory(&fresh)?;
    let wanted = Restore {
        cluster_id: datastore::new_id(&World::real()),
        settings: Vec::new(),
        skip_revisions: Some(SKIP_REVISIONS),
    };
    let revision = contents.restore(&(Arc::new(RealDisk::new(&fresh)) as _), wanted)?;
    if store.exists() {
        remove(&before)?;
        std::fs::rename(&store, &before).with_context(|| format!("moving {}", store.display()))?;
        println!("the previous state is kept in {}", before.display());
        if before.is_symlink() {
            println!(
                "{} was a link and becomes a directory: move it if it belongs elsewhere",
                store.display()
            );
        }
    }
    rename_durably(&fresh, &store).with_context(|| format!("moving {}", fresh.display()))?;
    Ok(revision)
}

fn remove(path: &Path) -> Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("removing {}", path.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(root: &Path) -> (Directory, Settings) {
        let ranges = crate::cluster::ranges::plan(None, None, &[]).unwrap();
        let settings: Settings = tree::from_value(tree::json!({
            "format": 1, "nodeName": "a", "securePort": 6443, "kubeletPort": 10250, "id": "0",
            "advertiseAddress": "192.0.2.1", "ranges": ranges,
        }))
        .unwrap();
        let directory = Directory::new(root).unwrap();
        directory.save(&settings).unwrap();
        (directory, settings)
    }

    #[test]
    fn a_store_that_is_open_and_an_unrelated_directory_stay() {
        let temporary = tempfile::tempdir().unwrap();
        let (directory, _) = cluster(temporary.path());
        let file = temporary.path().join("a.db");
        let opened = datastore::open(&directory.store(), &World::real()).unwrap();
        snapshots::save(&opened.store, &file).unwrap();
        assert!(restore(&directory, &file).unwrap_err().to_string().starts_with("another process"));
        opened.close();

        let other = Directory::new(&temporary.path().join("o")).unwrap();
        std::fs::create_dir_all(other.store().join("mine")).unwrap();
        restore(&other, &file).unwrap_err();
        std::fs::remove_dir(other.store().join("mine")).unwrap();
        restore(&other, &file).unwrap();
    }

    #[tokio::test]
    async fn a_restore_that_was_cut_off_makes_no_empty_cluster() {
        let temporary = tempfile::tempdir().unwrap();
        let (directory, settings) = cluster(temporary.path());
        std::fs::create_dir(directory.restored_store()).unwrap();
        assert!(datastore::of_cluster(&directory, &settings, &World::real()).await.is_err());
        save(&directory, None).unwrap_err();
        assert!(!directory.store().exists());
    }

    #[test]
    fn a_restore_that_fails_leaves_nothing_in_the_way() {
        let temporary = tempfile::tempdir().unwrap();
        let (directory, _) = cluster(temporary.path());
        let file = temporary.path().join("a.db");
        let opened = datastore::open(&directory.store(), &World::real()).unwrap();
        snapshots::save(&opened.store, &file).unwrap();
        opened.close();

        let other = Directory::new(&temporary.path().join("o")).unwrap();
        restore(&other, &temporary.path().join("none.db")).unwrap_err();
        assert!(!other.root.exists());

        // The old store cannot be renamed while a file has that name.
        let aside = other.root.join("store.before-restore");
        std::fs::create_dir_all(other.store()).unwrap();
        std::fs::write(&aside, "").unwrap();
        restore(&other, &file).unwrap_err();
        assert!(snapshots::list(&other.store()).unwrap().is_empty());
        std::fs::remove_file(&aside).unwrap();
        restore(&other, &file).unwrap();

        std::fs::remove_dir(&aside).unwrap();
        std::fs::write(&aside, "").unwrap();
        restore(&other, &file).unwrap_err();
        assert!(other.store().join("meta").exists() && !other.restored_store().exists());
    }

    #[test]
    fn a_store_that_is_a_mount_is_refused() {
        assert!(can_be_put_aside(Path::new("/proc")).unwrap_err().to_string().contains("is a mount"));
        let temporary = tempfile::tempdir().unwrap();
        can_be_put_aside(temporary.path()).unwrap();
    }
}
