//! Tests that corrupt files never cause a panic or a wrong result.

use std::sync::Arc;
use std::time::Duration;

use etcd::disk::{Disk, SimDisk};
use etcd::*;
use futures::FutureExt as _;

use super::random::Random;
use super::world::{put, small};

/// A store that was stopped cleanly, with several segments and perhaps a snapshot.
fn store(config: Config, puts: i64) -> (SimDisk, Hash) {
    let disk = SimDisk::new();
    let (store, mut writer) = Store::open(config, Arc::new(disk.clone())).expect("opens");
    for n in 0..puts {
        put(&store, &mut writer, &format!("/{}", n % 7), vec![b'v'; (n % 60) as usize]).expect("put");
    }
    while writer.step(Duration::ZERO).busy {}
    let hash = store.hash();
    writer.finish(Duration::ZERO);
    (disk, hash)
}

fn check(disk: SimDisk, hash: Hash, what: &str) -> bool {
    let Ok((store, _writer)) = Store::open(small(), Arc::new(disk)) else { return false };
    assert_eq!(store.hash(), hash, "{what}: opened with another state");
    for revision in (2..=store.revision()).step_by(5) {
        if let Ok(read) = store.range(&Range::new(KeyRange::all()).revision(revision)) {
            let newest = read.kvs.iter().map(|kv| kv.mod_revision).max();
            assert_eq!(newest, Some(revision), "{what}: revision {revision} was read wrongly");
        }
    }
    true
}

#[test]
fn a_changed_byte_is_noticed() {
    for (snapshot_bytes, puts) in [(1 << 30, 60), (4 << 10, 150)] {
        let (disk, hash) = store(Config { snapshot_bytes, ..small() }, puts);
        assert!(check(disk.fork(0), hash, "undamaged"));
        let mut dice = Random(puts as u64);
        let (mut noticed, mut tried) = (0, 0);
        for name in disk.list().expect("names") {
            let size = disk.open(&name).and_then(|file| file.size()).expect("its size");
            for offset in 0..size {
                if !dice.one_in(30) {
                    continue;
                }
                let copy = disk.fork(0);
                assert!(copy.corrupt(&name, offset, 1 << dice.below(8)));
                tried += 1;
                noticed += usize::from(!check(copy, hash, &format!("{name} at {offset}")));
            }
        }
        // Corruption that startup does not detect is in padding, unused space after the log, the
        // clean-shutdown record, or history, where it is detected on read.
        assert!(tried > 200 && noticed > tried / 3, "{noticed} of {tried} noticed");
    }
}

#[test]
fn a_missing_end_is_noticed_after_a_clean_stop() {
    let (disk, hash) = store(Config { snapshot_bytes: 1 << 30, ..small() }, 60);
    for name in disk.list().expect("names") {
        let size = disk.open(&name).and_then(|file| file.size()).expect("its size");
        for cut in (0..size).step_by(37) {
            let copy = disk.fork(0);
            copy.open(&name).and_then(|file| file.truncate(cut)).expect("cuts");
            check(copy, hash, &format!("{name} cut to {cut}"));
        }
        let copy = disk.fork(0);
        copy.remove(&name).expect("removes");
        assert_eq!(check(copy, hash, &name), name == END_MARK, "{name} is missing");
    }
}

fn names(disk: &SimDisk, prefix: &str) -> Vec<String> {
    disk.list().expect("names").into_iter().filter(|name| name.starts_with(prefix)).collect()
}

fn content(disk: &SimDisk, name: &str) -> Vec<u8> {
    let file = disk.open(name).expect("opens");
    let mut bytes = vec![0; file.size().expect("its size") as usize];
    file.read_at(0, &mut bytes).expect("reads");
    bytes
}

/// Overwrites the last segment from `text` to its end.
fn overwrite_end(disk: &SimDisk, text: &str, with: u8) {
    let last = names(disk, "log-").pop().expect("a segment");
    let bytes = content(disk, &last);
    let at = bytes.windows(text.len()).position(|there| there == text.as_bytes()).expect("the text");
    disk.open(&last)
        .and_then(|file| file.write_at(at as u64, &vec![with; bytes.len() - at]))
        .expect("writes");
}

#[test]
fn a_damaged_end_is_refused_until_the_loss_is_accepted() {
    for (is_clean, garbage) in [(true, 0), (true, 0xa5), (false, 0), (false, 0xa5)] {
        let disk = SimDisk::new();
        let (store, mut writer) = Store::open(small(), Arc::new(disk.clone())).expect("opens");
        for key in ["/first", "/second", "/third"] {
            put(&store, &mut writer, key, "value").expect("put");
        }
        if is_clean {
            writer.finish(Duration::ZERO);
            disk.crash();
        } else {
            let due = writer.step(Duration::ZERO).next_mark.expect("the mark is behind");
            assert_eq!(writer.step(due).next_mark, None);
            drop(writer);
        }
        overwrite_end(&disk, "/second", garbage);
        let operations = disk.operations();
        let error = Store::open(small(), Arc::new(disk.clone())).map(drop).expect_err("writes are lost");
        assert!(error.is_lost_end(), "{error}");
        assert!(Backup::of_directory(&disk).is_err_and(|error| error.is_lost_end()));
        assert_eq!(disk.operations(), operations, "a file was changed");

        let damaged = content(&disk, &names(&disk, "log-").pop().expect("a segment"));
        disk.remove(END_MARK).expect("removes");
        let (store, _writer) = Store::open(small(), Arc::new(disk.clone())).expect("opens");
        assert!(store.get(b"/first").is_some() && store.get(b"/second").is_none());
        let name = names(&disk, "cut-off-").pop().expect("the bytes are kept");
        let offset: usize = name.rsplit('-').next().and_then(|at| at.parse().ok()).expect("an offset");
        let mut kept = content(&disk, &name);
        kept.resize(damaged.len() - offset, 0);
        assert_eq!(kept, damaged[offset..]);
    }
}

#[test]
fn the_end_mark_costs_no_sync_and_no_idle_write() {
    let disk = SimDisk::new();
    let (store, mut writer) = Store::open(small(), Arc::new(disk.clone())).expect("opens");
    put(&store, &mut writer, "/a", "").expect("put");
    let before = disk.operations();
    (0..10).for_each(|_| drop(put(&store, &mut writer, "/a", "")));
    assert_eq!(disk.operations() - before, 2 * 10, "one write and one sync each");
    for second in 1..10 {
        assert_eq!(writer.step(Duration::from_secs(second)).next_mark, None);
    }
    assert_eq!(disk.operations() - before, 2 * 10 + 1, "one write of the mark");
}

#[test]
fn few_torn_ends_are_kept_until_a_defragmentation() {
    let disk = SimDisk::new();
    for _ in 0..6 {
        let (store, mut writer) = Store::open(small(), Arc::new(disk.clone())).expect("opens");
        put(&store, &mut writer, "/whole", "").expect("put");
        // The mark does not cover this write yet.
        put(&store, &mut writer, "/torn", "").expect("put");
        overwrite_end(&disk, "/torn", 0);
    }
    let (store, mut writer) = Store::open(small(), Arc::new(disk.clone())).expect("opens");
    let kept = names(&disk, "cut-off-");
    assert!(kept.len() == 3 && kept[2].starts_with("cut-off-log-0000000000000007"), "{kept:?}");
    let mut defragmented = std::pin::pin!(store.defragment());
    let done = (0..100).find_map(|_| {
        writer.step(Duration::ZERO);
        defragmented.as_mut().now_or_never()
    });
    done.expect("answered").expect("done");
    assert_eq!(names(&disk, "cut-off-").len(), 0);
}

#[test]
fn bytes_at_random_are_no_store() {
    let mut dice = Random(1);
    let (disk, _) = store(small(), 100);
    for _ in 0..300 {
        let copy = disk.fork(0);
        for name in copy.list().expect("names") {
            let file = copy.open(&name).expect("opens");
            let size = file.size().expect("its size");
            let junk: Vec<u8> = (0..1 + dice.below(64)).map(|_| dice.next() as u8).collect();
            file.write_at(dice.below(size), &junk).expect("writes");
        }
        if let Ok((store, _writer)) = Store::open(small(), Arc::new(copy)) {
            let _ = store.range(&Range::new(KeyRange::all()));
        }
    }
}
