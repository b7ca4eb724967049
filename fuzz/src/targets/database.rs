//! Fuzzes the reader of upstream etcd's database files, as found in backups.

use std::sync::Arc;

use etcd::bbolt::{self, Contents, Restore, Snapshot};
use etcd::disk::{Disk, File, SimDisk};
use etcd::{Config, KeyRange, Range, Store};

use crate::{bounded, is_large};

fn file(bytes: &[u8]) -> Arc<dyn File> {
    let file = SimDisk::new().create("db").expect("a file");
    file.write_at(0, bytes).expect("written");
    file
}

pub fn run(bytes: &[u8]) {
    let status = bounded(|| bbolt::status(file(bytes)));
    let Ok(contents) = bounded(|| Contents::open(file(bytes))) else { return };
    status.expect("a valid file has a status");
    let hash = bounded(|| bbolt::hash_kv(file(bytes), 0));
    if is_large(bytes) {
        return;
    }
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    if contents.restore(&disk, Restore::default()).is_err() {
        return;
    }
    hash.expect("what was restored has a hash");
    // An accepted file can be opened as a store, and survives a round trip.
    let (store, _writer) =
        Store::open(Config { segment_bytes: 4096, ..Config::default() }, disk).expect("opens");
    let keys = |store: &Store| store.range(&Range::new(KeyRange::all())).expect("reads").kvs;
    let mut written = Vec::new();
    Snapshot::new(&store).and_then(|snapshot| snapshot.write(&mut written)).expect("written");
    let again = Contents::open(file(&written)).expect("sound");
    assert_eq!(again.meta().revision, store.revision());
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    again.restore(&disk, Restore::default()).expect("restores");
    let (second, _writer) =
        Store::open(Config { segment_bytes: 4096, ..Config::default() }, disk).expect("opens");
    assert_eq!(keys(&second), keys(&store));
}
