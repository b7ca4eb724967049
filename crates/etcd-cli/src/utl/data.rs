//! The `etcdutl` commands that operate on a whole data directory.

use std::fs::{self, File};
use std::io::BufWriter;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use etcd::bbolt::{Snapshot, defragment};
use etcd::disk::{Disk, RealDisk};
use etcd::{Backup, Config, Store, Writer};

use super::{ERROR, Failure, open, reason, upstream};

/// Requires an empty directory, and creates it if it is missing.
pub(super) fn make_empty(directory: &Path) -> Result<(), Failure> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    match fs::read_dir(directory)?.next() {
        None => Ok(()),
        Some(_) => {
            let text = format!("data-dir {directory:?} not empty or could not be read");
            Err(Failure::new(ERROR, text))
        }
    }
}

fn require_store(directory: &Path) -> Result<(), Failure> {
    if !directory.join("meta").exists() {
        return Err(Failure::new(
            ERROR,
            format!("{} is not a data directory of this etcd", directory.display()),
        ));
    }
    Ok(())
}

pub(super) fn open_store(directory: &Path, config: Config) -> Result<(Store, Writer), Failure> {
    // An empty directory would become a new store.
    require_store(directory)?;
    Ok(Store::open(config, Arc::new(RealDisk::new(directory)))?)
}

/// Writes a snapshot and removes the log before it. A running store does this automatically; the command is
/// for one that was stopped with much space to reclaim.
pub(super) fn defrag(directory: &Path) -> Result<(), Failure> {
    let database = upstream::database(directory);
    let defragmented = if database.exists() { defrag_upstream(&database) } else { defrag_own(directory) };
    defragmented.map_err(|failure| {
        let text = format!("Failed to defragment etcd data[{}] ({})", directory.display(), failure.text);
        Failure::new(ERROR, text)
    })
}

fn defrag_own(directory: &Path) -> Result<(), Failure> {
    let (_, mut writer) = open_store(directory, Config { snapshot_bytes: 0, ..Config::default() })?;
    while writer.step(Duration::ZERO).busy {}
    writer.finish(Duration::ZERO);
    Ok(())
}

fn defrag_upstream(database: &Path) -> Result<(), Failure> {
    let _lock = lock(database)?;
    write_file(database, |out| Ok(defragment(open(database)?, out)?))
}

/// Upstream's etcd holds this lock while it runs.
pub(super) fn lock(database: &Path) -> Result<File, Failure> {
    let lock = File::open(database)?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(_) => Err(Failure::new(ERROR, "it is locked by a running etcd")),
    }
}

/// Saves a snapshot file of a stopped store.
pub(super) fn save(directory: &Path, to: &Path) -> Result<(), Failure> {
    let (store, _writer) = open_store(directory, Config::default())?;
    let snapshot = Snapshot::new(&store)?;
    write_file(to, |out| Ok(snapshot.write(out)?))?;
    println!("Snapshot saved at {}", to.display());
    Ok(())
}

/// Writes `to` atomically, through a temporary file next to it.
pub(super) fn write_file(
    to: &Path,
    write: impl FnOnce(&mut BufWriter<File>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let draft = linux::file::Draft::create(&to.with_added_extension("part"), 0o600)?;
    let mut out = BufWriter::with_capacity(1 << 20, draft.file().try_clone()?);
    write(&mut out)?;
    out.into_inner().map_err(|error| error.into_error())?;
    Ok(draft.commit(to)?)
}

/// Copies the newest state, without older revisions. The store may be running.
pub(super) fn backup(directory: &Path, to: &Path) -> Result<(), Failure> {
    if upstream::database(directory).exists() {
        let text = "this is a data directory of upstream's etcd: convert it with `snapshot restore DIRECTORY \
         --data-dir …`";
        return Err(Failure::new(ERROR, text));
    }
    require_store(directory)?;
    let backup = Backup::of_directory(&RealDisk::new(directory))?;
    make_empty(to)?;
    let disk = RealDisk::new(to);
    etcd::restore(&disk, backup)?;
    disk.sync_dir().map_err(|error| Failure::new(ERROR, reason(&error)))?;
    Ok(())
}
