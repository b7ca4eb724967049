//! Tests of delta encoding, with long values that change little. `crash` covers crashes among them.

use std::sync::Arc;
use std::time::Duration;

use etcd::disk::{Disk, Faults, SimDisk};
use etcd::raft::{Replica, Start};
use etcd::*;

use super::random::Random;
use super::world::put;

/// Without a window, so that every older version is read from the log.
fn config() -> Config {
    Config { segment_bytes: 16 << 10, snapshot_bytes: 1 << 30, window_bytes: 0, ..Config::default() }
}

/// The value of `/a` at a revision.
fn value(revision: i64) -> Vec<u8> {
    let mut dice = Random(1);
    let mut value: Vec<u8> = (0..4000).map(|_| dice.next() as u8).collect();
    value.splice(1000..1000, revision.to_string().into_bytes());
    value
}

fn write(store: &Store, writer: &mut Writer) -> Result<i64, Error> {
    put(store, writer, "/a", value(store.revision() + 1))
}

fn read(store: &Store, revision: i64) -> Result<Vec<u8>, Error> {
    Ok(store.range(&Range::prefix("/a").revision(revision))?.kvs[0].value.to_vec())
}

fn has_all(store: &Store) -> bool {
    (store.compact_revision().max(2)..=store.revision())
        .all(|revision| read(store, revision).expect("a version") == value(revision))
}

fn open(config: Config, disk: &SimDisk) -> (Store, Writer) {
    Store::open(config, Arc::new(disk.clone())).expect("opens")
}

fn files(disk: &SimDisk, prefix: &str) -> Vec<String> {
    disk.list().expect("names").into_iter().filter(|name| name.starts_with(prefix)).collect()
}

#[test]
fn they_take_little_of_the_log() {
    let segments = |config: Config| {
        let disk = SimDisk::new();
        let (store, mut writer) = open(config.clone(), &disk);
        for _ in 0..500 {
            write(&store, &mut writer).expect("put");
        }
        assert!(has_all(&store));
        drop(writer);
        disk.crash();
        let count = files(&disk, "log-").len();
        let (store, _writer) = open(config, &disk);
        assert!(store.revision() == 501 && has_all(&store));
        count
    };
    assert!(segments(config()) < 6);
    assert!(segments(Config { delta_bytes: usize::MAX, ..config() }) > 100);
}

/// Deltas count at their full size. Otherwise startup would take a hundred times as long.
#[test]
fn a_snapshot_is_due_by_what_they_stand_for() {
    let (disk, config) = (SimDisk::new(), Config { snapshot_bytes: 100 << 10, ..config() });
    // The count continues after a restart.
    for snapshots in [0, 1] {
        let (store, mut writer) = open(config.clone(), &disk);
        for _ in 0..20 {
            write(&store, &mut writer).expect("put");
            while writer.step(Duration::ZERO).busy {}
        }
        assert_eq!(files(&disk, "snap-").len(), snapshots);
    }
}

#[test]
fn a_damaged_base_is_noticed() {
    let disk = SimDisk::new();
    let (store, mut writer) = open(Config { snapshot_bytes: 20 << 10, ..config() }, &disk);
    // The base precedes the snapshot, and its last delta follows it.
    while files(&disk, "snap-").is_empty() {
        write(&store, &mut writer).expect("put");
    }
    write(&store, &mut writer).expect("put");
    assert!(disk.corrupt(files(&disk, "log-").last().expect("a segment"), 2000, 1));
    let error = read(&store, 4).expect_err("a version of a damaged base").to_string();
    assert!(error.contains("is damaged at byte 64"), "{error}");
    writer.finish(Duration::ZERO);
    let opened = Store::open(config(), Arc::new(disk)).map(|_| ());
    assert!(matches!(opened, Err(OpenError::Damaged { .. })), "{opened:?}");
}

/// A write that was rolled back ends its segment, and the next write reuses its revision.
#[test]
fn what_was_refused_is_no_base() {
    for (seed, sparse) in (0..40).zip([true, false].into_iter().cycle()) {
        let disk = SimDisk::seeded(seed);
        let (store, mut writer) = open(config(), &disk);
        disk.set_faults(Faults { capacity: Some(17_000 + seed * 800), sparse, ..Faults::default() });
        let failed = (0..10_000).find_map(|_| write(&store, &mut writer).err());
        assert!(matches!(failed, Some(Error::NoSpace)), "seed {seed}: {failed:?}");
        disk.set_faults(Faults::default());
        for _ in 0..3 {
            write(&store, &mut writer).expect("there is room");
        }
        assert!(has_all(&store), "seed {seed}");
        drop(writer);
        disk.crash();
        assert!(has_all(&open(config(), &disk).0), "seed {seed}");
    }
}

/// A member writes no deltas, but may have been a standalone store.
#[test]
fn the_first_member_of_a_cluster_reads_them() {
    let disk = SimDisk::new();
    let (store, mut writer) = open(config(), &disk);
    for _ in 0..200 {
        write(&store, &mut writer).expect("put");
    }
    drop(writer);
    let member = Member { id: 1, ..Member::default() };
    for _ in 0..2 {
        disk.crash();
        let cluster = raft::Config { start: Start::Bootstrap(vec![member.clone()]), ..Default::default() };
        let config = Config { member: member.clone(), ..config() };
        let (store, _replica) = Replica::open(config, cluster, Arc::new(disk.clone()), drop).expect("opens");
        assert!(store.revision() == 201 && has_all(&store));
    }
}
