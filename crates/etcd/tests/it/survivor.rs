//! The log of a stopped member, from which a cluster that has lost its majority is recovered.

use std::future::Future;
use std::pin::Pin;

use etcd::Put;

use super::members::{HEARTBEAT, Members};
use super::world::poll;

#[test]
fn each_member_shows_the_last_acknowledged_write_after_a_power_cut() {
    let (mut members, leader) = Members::elected();
    let store = members.stores[leader].clone();
    let mut write: Pin<Box<dyn Future<Output = _>>> =
        Box::pin(async move { store.put(Put::new("/a", "b")).await });
    assert!(poll(&mut write).is_none());
    members.run_for(HEARTBEAT * 3);
    poll(&mut write).unwrap().unwrap();

    for index in 0..3 {
        members.crash(index);
    }
    for index in 0..3 {
        // The second round shows that reading has not marked the entry as committed.
        for _ in 0..2 {
            members.start(index);
            let (store, replica) = (&members.stores[index], members.replicas[index].take().unwrap());
            assert!(store.get(b"/a").is_none());
            assert_eq!(replica.read_whole_log(|| store.get(b"/a")).unwrap().unwrap().value, "b");
        }
    }
}
