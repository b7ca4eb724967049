//! Renewals stay off an idle store's disk, and a crash loses nothing else. The simulation has the faults of a cluster.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd::disk::{Faults, SimDisk};
use etcd::*;

use super::members::{HEARTBEAT, Members};
use super::random::Random;
use super::world::{poll, small};

const LEASE: &str = "/leases/a";

type Pending<T> = Pin<Box<dyn Future<Output = Result<T, Error>>>>;

/// Writes to a key at its current revision. The result is the new revision.
fn write(store: &Store, key: &str, value: String, is_renewal: bool) -> Pending<i64> {
    let (store, key) = (store.clone(), Bytes::from(key.to_owned()));
    Box::pin(async move {
        let known = store.get(&key).map_or(0, |kv| kv.mod_revision);
        let written = match is_renewal {
            true => store.renew(key, value.into(), known).await?,
            false => store.put_if(Put::new(key, value), known).await?,
        };
        Ok(written.expect("no conflict").revision)
    })
}

/// All events after a revision.
fn events(store: &Store, keys: KeyRange, after: i64) -> Result<Vec<Arc<KeyValue>>, Error> {
    let (mut stream, mut all) = (store.watch(Watch::new(keys).start_revision(after + 1)), Vec::new());
    while let Some(batch) = stream.next_published() {
        all.extend(batch?.events.iter().map(|event| Arc::clone(&event.kv)));
    }
    Ok(all)
}

/// A standalone store, on a clock that each write moves by a second.
struct Lone {
    disk: SimDisk,
    store: Store,
    writer: Writer,
    now: Duration,
}

impl Lone {
    fn open(disk: &SimDisk, config: Config) -> Lone {
        let (store, writer) = Store::open(config, Arc::new(disk.clone())).expect("opens");
        Lone { disk: disk.clone(), store, writer, now: Duration::ZERO }
    }

    fn finish<T>(&mut self, mut pending: Pending<T>) -> Result<T, Error> {
        self.now += Duration::from_secs(1);
        loop {
            if let Some(result) = poll(&mut pending) {
                return result;
            }
            while self.writer.step(self.now).busy {}
        }
    }

    fn write(&mut self, key: &str, is_renewal: bool) -> Result<i64, Error> {
        self.finish(write(&self.store, key, format!("{:0100}", self.store.revision()), is_renewal))
    }

    /// With a Lease whose next renewals stay in memory.
    fn idle() -> Lone {
        let mut lone = Lone::open(&SimDisk::new(), small().deferring_renewals(true));
        for (key, is_renewal) in [("/other", false), (LEASE, false), (LEASE, true)] {
            lone.write(key, is_renewal).unwrap();
        }
        lone
    }

    fn crash(self) -> SimDisk {
        drop(self.writer);
        self.disk.crash();
        self.disk
    }
}

#[test]
fn an_idle_store_leaves_its_disk_alone_and_a_clean_stop_loses_nothing() {
    let mut lone = Lone::idle();
    let (logged, operations) = (lone.store.logged_revision(), lone.disk.operations());
    for _ in 0..1024 {
        lone.write(LEASE, true).unwrap();
    }
    assert_eq!((lone.store.logged_revision(), lone.disk.operations()), (logged, operations));
    // That has used up the reservation.
    assert_eq!(lone.write(LEASE, true).unwrap(), lone.store.logged_revision());
    for _ in 0..100 {
        lone.write(LEASE, true).unwrap();
    }
    let before = (lone.store.hash_kv(0).unwrap(), events(&lone.store, KeyRange::all(), 1).unwrap());
    lone.writer.finish(lone.now);
    lone.disk.crash();
    let Lone { store, writer: _writer, .. } = Lone::open(&lone.disk, small());
    assert_eq!((store.hash_kv(0).unwrap(), events(&store, KeyRange::all(), 1).unwrap()), before);
    assert_eq!((before.1.len(), store.rewrites()), (1128, vec![]));
}

#[test]
fn renewals_are_durable_by_default_and_in_a_busy_store() {
    let mut lone = Lone::open(&SimDisk::new(), small());
    for _ in 0..3 {
        assert_eq!(lone.write(LEASE, true).unwrap(), lone.store.logged_revision());
    }
    let mut lone = Lone::idle();
    for _ in 0..20 {
        lone.now -= Duration::from_secs(1);
        lone.write("/other", false).unwrap();
    }
    lone.now -= Duration::from_secs(1);
    assert_eq!(lone.write(LEASE, true).unwrap(), lone.store.logged_revision());
}

#[test]
fn a_watch_can_resume_between_the_keys_of_a_write_off() {
    let mut lone = Lone::idle();
    for (key, is_renewal) in
        [("/leases/other", false), ("/leases/other", true), (LEASE, true), ("/leases/other", true)]
    {
        lone.write(key, is_renewal).unwrap();
    }
    let logged = lone.store.logged_revision();
    let lone = Lone::open(&lone.crash(), small());
    let [first, second] = &events(&lone.store, KeyRange::prefix("/leases/"), logged).unwrap()[..] else {
        panic!("not two")
    };
    assert_eq!(lone.store.rewrites(), [first.mod_revision, second.mod_revision]);
    assert_eq!(
        events(&lone.store, KeyRange::prefix("/leases/"), first.mod_revision).unwrap(),
        std::slice::from_ref(second)
    );
}

#[test]
fn a_crash_concerns_only_the_clients_of_lost_renewals() {
    let mut lone = Lone::idle();
    let (logged, lost) = (lone.store.get(LEASE.as_bytes()).unwrap(), lone.write(LEASE, true).unwrap());
    // Also a store that defers nothing writes the reservation off.
    let disk = lone.crash();
    let mut lone = Lone::open(&disk, small());
    let (store, leases) = (lone.store.clone(), KeyRange::prefix("/leases/"));
    let rewritten = store.get(LEASE.as_bytes()).unwrap();
    assert!(rewritten.value == logged.value && rewritten.mod_revision > lost);
    assert_eq!(store.rewrites(), [rewritten.mod_revision]);
    for is_logged in [false, true] {
        let Err(Error::Compacted { compact_revision }) = events(&store, leases.clone(), lost) else {
            panic!()
        };
        assert_eq!(
            events(&store, leases.clone(), compact_revision - 1).unwrap(),
            std::slice::from_ref(&rewritten)
        );
        assert_eq!(
            events(&store, leases.clone(), logged.mod_revision).unwrap(),
            std::slice::from_ref(&rewritten)
        );
        assert!(matches!(
            store.range(&Range::new(leases.clone()).revision(lost)),
            Err(Error::Compacted { .. })
        ));
        assert_eq!(events(&store, KeyRange::key("/other"), lost).unwrap(), []);
        assert_eq!(store.range(&Range::key("/other").revision(lost)).unwrap().count, 1);
        assert_eq!(bbolt::Snapshot::new(&store).unwrap().revision(), rewritten.mod_revision, "{is_logged}");
        for stale in [logged.mod_revision, lost] {
            let store = store.clone();
            let put = Box::pin(async move { store.put_if(Put::new(LEASE, "taken"), stale).await });
            assert!(lone.finish(put).unwrap().is_err());
        }
    }
    lone.finish(Box::pin(async move { store.compact(lost).await })).unwrap();
    assert_eq!(bbolt::Snapshot::new(&lone.store).unwrap().revision(), rewritten.mod_revision);
}

#[test]
fn copies_of_a_store_issue_no_revision_of_its_renewals() {
    let mut lone = Lone::idle();
    let last = lone.write(LEASE, true).unwrap();
    for backup in [lone.store.backup(), Backup::of_directory(&lone.disk).unwrap()] {
        let disk = SimDisk::new();
        restore(&disk, backup).unwrap();
        assert!(Lone::open(&disk, small()).write("/other", false).unwrap() > last);
    }
}

#[test]
fn a_wait_for_the_log_ends_with_another_write_or_with_the_store() {
    let mut lone = Lone::idle();
    let wait = |store: &Store| -> Pending<()> {
        let (store, logged) = (store.clone(), store.logged_revision());
        Box::pin(async move { store.wait_for_logged(logged).await })
    };
    let mut waiting = wait(&lone.store);
    lone.write(LEASE, true).unwrap();
    assert!(poll(&mut waiting).is_none());
    lone.write("/other", false).unwrap();
    assert!(matches!(poll(&mut waiting), Some(Ok(()))));
    let mut waiting = wait(&lone.store);
    assert!(poll(&mut waiting).is_none());
    lone.crash();
    assert!(matches!(poll(&mut waiting), Some(Err(Error::Stopped))));
}

#[test]
fn the_first_reservation_needs_no_space_for_a_second_segment() {
    let config = Config { segment_bytes: 64 << 10, ..small() }.deferring_renewals(true);
    let mut lone = Lone::open(&SimDisk::new(), config);
    lone.disk.set_faults(Faults { capacity: Some(96 << 10), ..Faults::default() });
    for (key, is_renewal) in [(LEASE, false), (LEASE, true), ("/other", false), (LEASE, true)] {
        lone.write(key, is_renewal).unwrap();
    }
    assert!(lone.store.logged_revision() < lone.store.revision());
}

#[test]
fn a_defragmentation_does_not_wait_for_a_write() {
    let mut lone = Lone::idle();
    let (last, store) = (lone.write(LEASE, true).unwrap(), lone.store.clone());
    lone.finish(Box::pin(async move { store.defragment().await })).unwrap();
    assert_eq!(lone.store.logged_revision(), last);
}

/// Cuts the power at random operations, and compares what survives with what was acknowledged.
fn power_cuts(seed: u64) -> usize {
    let (mut random, disk) = (Random(seed), SimDisk::seeded(seed));
    let config = Config { reserved_revisions: 3 + random.below(30) as i64, ..small() };
    // Each acknowledged version, and whether it was a renewal.
    let mut acknowledged: BTreeMap<i64, (Arc<KeyValue>, bool)> = BTreeMap::new();
    let (mut newest, mut losses) = (0, 0);
    for _ in 0..5 {
        disk.set_faults(Faults::default());
        let mut lone = Lone::open(&disk, config.clone());
        let store = lone.store.clone();
        assert!(store.revision() >= newest, "seed {seed}: the revision went back");
        let last_durable =
            acknowledged.values().rfind(|(_, is_renewal)| !is_renewal).map(|(kv, _)| kv.mod_revision);
        acknowledged.retain(|revision, (kv, _)| {
            let read = store.range(&Range::key(kv.key.clone()).revision(*revision));
            let is_compacted = *revision < store.compact_revision();
            if let Ok(read) = &read {
                assert_eq!(read.kvs, std::slice::from_ref(kv), "seed {seed}");
            } else if !is_compacted {
                assert!(Some(*revision) > last_durable, "seed {seed}: {kv:?} is lost");
                assert!(events(&store, KeyRange::key(kv.key.clone()), *revision).is_err(), "seed {seed}");
                assert!(store.get(&kv.key).unwrap().mod_revision > newest, "seed {seed}");
                losses += 1;
            }
            read.is_ok()
        });
        newest = store.revision();
        disk.set_faults(Faults { crash_at: Some(disk.operations() + random.below(80)), ..Faults::default() });
        for _ in 0..random.below(150) {
            let (key, is_renewal) = (format!("/{}", random.below(4)), !random.one_in(8));
            if random.one_in(40) {
                let (store, revision) = (store.clone(), newest - random.below(10) as i64);
                let _ = lone.finish(Box::pin(async move { store.compact(revision).await }));
            }
            let Ok(revision) = lone.write(&key, is_renewal) else { break };
            assert!(
                revision > std::mem::replace(&mut newest, revision),
                "seed {seed}: a revision is used twice"
            );
            acknowledged.insert(revision, (store.get(key.as_bytes()).unwrap(), is_renewal));
        }
        lone.crash();
    }
    losses
}

#[test]
fn power_cuts_lose_only_the_last_renewals() {
    let seeds = if prerequisites::is_full_run() { 2000 } else { 100 };
    assert!((0..seeds).map(power_cuts).sum::<usize>() > 100);
}

impl Members {
    fn finish<T>(&mut self, mut pending: Pending<T>) -> T {
        loop {
            if let Some(result) = poll(&mut pending) {
                self.run_for(HEARTBEAT);
                return result.unwrap();
            }
            self.run_for(HEARTBEAT / 50);
        }
    }

    fn renew(&mut self, at: usize) -> i64 {
        self.finish(write(&self.stores[at % 3], LEASE, self.now.as_millis().to_string(), true))
    }

    /// With a renewal that is in memory only, unless a member defers none. Returns the leader too.
    fn idle(defers: [bool; 3]) -> (Members, usize) {
        let mut members = Members::deferring(defers);
        members.run_for(HEARTBEAT * 30);
        let leader = members.leader().unwrap();
        for at in 0..4 {
            members.renew(at);
        }
        (members, leader)
    }

    /// The state of a member, once it serves linearizable reads.
    fn hash(&mut self, at: usize) -> Hash {
        self.run_for(HEARTBEAT * 30);
        let store = self.stores[at % 3].clone();
        self.finish(Box::pin(async move { store.linearizable().await.map(|()| store.hash()) }))
    }
}

#[test]
fn idle_members_leave_their_disks_alone_unless_one_defers_nothing() {
    for (defers, writes) in [([true; 3], false), ([true, true, false], true), ([false, true, true], true)] {
        let (mut members, _) = Members::idle(defers);
        let operations = |members: &Members| Vec::from_iter(members.disks.iter().map(SimDisk::operations));
        let before = operations(&members);
        let last = (0..30).map(|at| members.renew(at)).max().unwrap();
        assert!(members.stores.iter().all(|store| store.revision() == last));
        assert_eq!(operations(&members) != before, writes);
        let has_format_3 = |disk: &SimDisk| {
            use etcd::disk::Disk as _;
            disk.list().unwrap().iter().any(|name| {
                let mut header = [0; 9];
                disk.open(name).unwrap().read_at(0, &mut header).unwrap();
                header == *b"corten-l\x03"
            })
        };
        assert!(members.disks.iter().all(|disk| has_format_3(disk) != writes));
    }
}

#[test]
fn the_crash_of_one_member_loses_nothing() {
    for offset in 0..3 {
        let (mut members, leader) = Members::idle([true; 3]);
        let (before, crashed) = (members.stores[leader].hash(), (leader + offset) % 3);
        assert!(members.stores[leader].logged_revision() < before.revision);
        members.crash(crashed);
        assert_eq!(members.hash(crashed + 1), before);
        members.start(crashed);
        assert_eq!(members.hash(crashed), before);
    }
}

#[test]
fn a_missing_member_holds_up_a_renewal_for_less_than_a_heartbeat() {
    let (mut members, leader) = Members::idle([true; 3]);
    members.crash((leader + 1) % 3);
    let mut renewal = write(&members.stores[leader], LEASE, "new".to_owned(), true);
    assert!(poll(&mut renewal).is_none());
    members.run_for(HEARTBEAT * 3 / 4);
    assert_eq!(poll(&mut renewal).unwrap().unwrap(), members.stores[leader].logged_revision());
}

#[test]
fn only_an_unclean_stop_of_all_members_loses_renewals() {
    for is_clean in [true, false] {
        let (mut members, leader) = Members::idle([true; 3]);
        let before = members.stores[leader].hash();
        while is_clean && !members.replicas.iter_mut().flatten().all(|replica| replica.wind_down()) {
            members.run_for(HEARTBEAT / 50);
        }
        (0..3).for_each(|at| members.crash(at));
        (0..3).for_each(|at| members.start(at));
        for at in 0..3 {
            let after = members.hash(at);
            assert!(if is_clean { after == before } else { after.revision > before.revision });
            assert_eq!(events(&members.stores[at], KeyRange::all(), before.revision).is_ok(), is_clean);
        }
    }
}
