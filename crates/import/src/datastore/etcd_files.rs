//! etcd's data directories and snapshots. Each is first restored into a store in memory.

use std::fs::File;
use std::io::Read as _;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use etcd::bbolt::{self, Checksum, Restore};
use etcd::disk::{Disk, RealDisk, SimDisk, read_only};
use etcd::{KeyValue, Range, Store};

use super::Contents;

/// Eight times the largest database that etcd advises.
const MAX_SNAPSHOT_BYTES: u64 = 64 << 30;
/// How often a dry run tries to copy a running etcd's database between two of its writes.
const COPY_ATTEMPTS: usize = 30;
/// The start of a database, with its two meta pages. Each commit changes one of them.
const META_BYTES: u64 = 128 << 10;

fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// etcd reuses the pages that a commit has freed, so only a copy without a commit in its course is whole.
fn copy_between_writes(database: &Path) -> Result<File> {
    let start = || {
        let mut bytes = Vec::new();
        File::open(database)?.take(META_BYTES).read_to_end(&mut bytes).map(|_| bytes)
    };
    for _ in 0..COPY_ATTEMPTS {
        let (before, mut copy) = (start()?, tempfile::tempfile()?);
        let copied = std::io::copy(&mut File::open(database)?, &mut copy);
        copied.with_context(|| format!("copying it to {}", std::env::temp_dir().display()))?;
        if start()? == before {
            return Ok(copy);
        }
    }
    bail!("etcd changes it faster than it can be copied: give --snapshot with a snapshot of it")
}

pub fn read_directory(path: &Path, is_in_use: bool) -> Result<Contents> {
    // `corten kubeadm` runs Corten's own etcd.
    if path.join("meta").exists() {
        let memory = Arc::new(SimDisk::new());
        etcd::restore(&*memory, etcd::Backup::of_directory(&RealDisk::new(path))?)?;
        return newest_keys(memory);
    }
    if is_in_use {
        let copy = copy_between_writes(&path.join("member/snap/db"))?;
        return newest_keys(restore(&bbolt::Contents::open(read_only(&path_of(&copy))?)?)?);
    }
    let database =
        bbolt::Contents::open(read_only(&path.join("member/snap/db")).context("opening member/snap/db")?)?;
    let later = etcd_cli::utl::unapplied_requests(path, database.meta().consistent_index)
        .map_err(anyhow::Error::msg)?;
    let memory = restore(&database)?;
    if !later.is_empty() {
        let replayed = etcd::replay_upstream_requests(&later, memory.clone());
        replayed.context(
            "replaying the last writes in its WAL; start and stop it once more, or give --snapshot",
        )?;
    }
    newest_keys(memory)
}

pub fn read_snapshot(path: &Path) -> Result<Contents> {
    let file = read_only(path)?;
    if let Checksum::Wrong { .. } = bbolt::checksum(&*file)? {
        bail!("its checksum does not match its content");
    }
    newest_keys(restore(&bbolt::Contents::open(file)?)?)
}

/// As k3s writes it with `etcd-snapshot-compress`.
pub fn read_zipped_snapshot(path: &Path) -> Result<Contents> {
    let mut archive = zip::ZipArchive::new(File::open(path)?)?;
    ensure!(archive.len() == 1, "it has {} files, and a snapshot is one", archive.len());
    let (zipped, mut plain) = (archive.by_index(0)?, tempfile::tempfile()?);
    ensure!(zipped.size() <= MAX_SNAPSHOT_BYTES, "it unpacks to more than {} GiB", MAX_SNAPSHOT_BYTES >> 30);
    let unpacked = std::io::copy(&mut zipped.take(MAX_SNAPSHOT_BYTES), &mut plain);
    unpacked.with_context(|| format!("unpacking it in {}", std::env::temp_dir().display()))?;
    read_snapshot(&path_of(&plain))
}

fn restore(database: &bbolt::Contents) -> Result<Arc<dyn Disk>> {
    let memory: Arc<dyn Disk> = Arc::new(SimDisk::new());
    database.restore(&memory, Restore { cluster_id: 1, settings: Vec::new(), skip_revisions: Some(0) })?;
    Ok(memory)
}

fn newest_keys(disk: Arc<dyn Disk>) -> Result<Contents> {
    let (store, _writer) = Store::open(etcd::Config::default(), disk)?;
    let copy = |kv: &Arc<KeyValue>| KeyValue {
        key: kv.key.clone(),
        value: kv.value.clone(),
        derived: Default::default(),
        ..**kv
    };
    let keys = store.range(&Range::new(etcd::KeyRange::all()))?.kvs.iter().map(copy).collect();
    Ok(Contents { keys, revision: store.revision() })
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_snapshot_is_read_plain_or_zipped_and_a_damaged_one_is_refused() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let (key, value) = ("/registry/a".into(), "some value".into());
        let kv = KeyValue {
            key,
            value,
            create_revision: 3,
            mod_revision: 5,
            version: 2,
            lease: 9,
            ..Default::default()
        };
        etcd::populate(&disk, 1, 8, [kv], 60).unwrap();
        let (store, _writer) = Store::open(etcd::Config::default(), disk).unwrap();
        assert_eq!(store.leases(), [9]);
        let mut plain = Vec::new();
        bbolt::Snapshot::new(&store).unwrap().write(&mut plain).unwrap();
        let mut zipped = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
        zipped.start_file("on-demand-a-1", zip::write::SimpleFileOptions::default()).unwrap();
        zipped.write_all(&plain).unwrap();

        let file = tempfile::NamedTempFile::new().unwrap();
        for mut bytes in [plain, zipped.finish().unwrap().into_inner()] {
            std::fs::write(file.path(), &bytes).unwrap();
            let contents = crate::datastore::read(file.path(), false).unwrap();
            assert_eq!((contents.revision, &contents.keys[0]), (8, &*store.get(b"/registry/a").unwrap()));
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            std::fs::write(file.path(), &bytes).unwrap();
            assert!(crate::datastore::read(file.path(), false).is_err());
        }
    }
}
