//! An urgent write waits behind a bounded number of others, and starves none.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use etcd::disk::SimDisk;
use etcd::{Config, Error, Put, Store};

use super::members::Members;
use super::world::poll;

/// Its output is the revision.
type Write = Pin<Box<dyn Future<Output = Result<i64, Error>>>>;

fn queue(store: &Store, is_urgent: bool, count: usize) -> Vec<Write> {
    let start = |number| {
        let (store, put) = (store.clone(), Put::new(format!("/{number}"), "value"));
        let mut write: Write =
            Box::pin(etcd::urgently(is_urgent, async move { Ok(store.put(put).await?.revision) }));
        assert!(poll(&mut write).is_none());
        write
    };
    (0..count).map(start).collect()
}

#[test]
fn an_urgent_write_goes_first_in_a_short_batch_though_the_queue_is_full() {
    let batches = [300, 3000].map(|max_queue| {
        let (store, mut writer) =
            Store::open(Config { max_queue, ..Config::default() }, Arc::new(SimDisk::new())).unwrap();
        let (before, _flood) = (store.revision(), queue(&store, false, max_queue));
        let refused = futures::FutureExt::now_or_never(store.put(Put::new("/a", "b")));
        assert!(matches!(refused, Some(Err(Error::TooManyRequests))));
        let mut urgent = queue(&store, true, 1);
        let batch = writer.step(Duration::ZERO).handled;
        assert_eq!(poll(&mut urgent[0]).unwrap().unwrap(), before + 1);
        batch
    });
    assert_eq!(batches, [257, 257]);
}

#[test]
fn urgent_writes_starve_no_other() {
    let (store, mut writer) = Store::open(Config::default(), Arc::new(SimDisk::new())).unwrap();
    let (_flood, mut ordinary) = (queue(&store, true, 3000), queue(&store, false, 1));
    writer.step(Duration::ZERO);
    assert!(poll(&mut ordinary[0]).unwrap().is_ok());
}

#[test]
fn the_writer_gathers_no_batch_while_an_urgent_write_waits() {
    for is_urgent in [false, true] {
        let (store, writer) = Store::open(Config::default(), Arc::new(SimDisk::new())).unwrap();
        let (_write, may_wait) = (queue(&store, is_urgent, 1), std::cell::Cell::new(None));
        store.stop();
        writer.run_gathering(|| Duration::ZERO, |may_gather| may_wait.set(Some(may_gather())));
        assert_eq!(may_wait.get(), Some(!is_urgent));
    }
}

/// Every member is flooded, and has begun to forward or sequence.
#[test]
fn with_three_members_it_waits_for_their_windows_only() {
    for (flood, from_leader) in [(600, 0), (600, 1), (3000, 0), (3000, 1)] {
        let (mut members, leader) = Members::elected();
        let before = members.stores[leader].revision();
        let mut ordinary: Vec<Write> =
            members.stores.iter().flat_map(|store| queue(store, false, flood)).collect();
        members.step();
        let mut urgent = queue(&members.stores[(leader + from_leader) % 3], true, 1);
        members.run_for(Duration::from_millis(200));
        let ahead = poll(&mut urgent[0]).unwrap().unwrap() - before - 1;
        assert!(ahead <= 3 * 512, "{ahead} writes went first, of {flood} on each member");
        assert!(ordinary.iter_mut().all(|write| matches!(poll(write), Some(Ok(_)))));
    }
}
