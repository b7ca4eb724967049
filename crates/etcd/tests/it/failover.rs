//! A leader whose machine is down is replaced before the election timeout, and a slow one is not.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use etcd::raft::Wire;
use etcd::{Error, Put};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::members::{HEARTBEAT, Members};
use super::world::poll;

fn report_down(members: &Members, reporter: usize, leader: usize) {
    members.replicas[reporter % 3].as_ref().unwrap().mailbox().report_down(leader as u64 + 1);
}

/// The election timeout is ten heartbeats.
#[test]
fn writes_resume_within_two_heartbeats_of_the_reports() {
    for lagging in [None, Some(1), Some(2)] {
        let (mut members, leader) = Members::elected();
        let write = |members: &Members, index: usize| {
            let store = members.stores[index % 3].clone();
            let mut write: Pin<Box<dyn Future<Output = Result<(), Error>>>> = Box::pin(async move {
                store.linearizable().await?;
                store.put(Put::new("/a", "b")).await.map(drop)
            });
            assert!(poll(&mut write).is_none());
            write
        };
        let finish = |members: &mut Members, mut write| {
            (0..20).find_map(|_| {
                members.step();
                poll(&mut write)
            })
        };
        // A follower that has missed the last entry cannot win.
        if let Some(index) = lagging.map(|offset| (leader + offset) % 3) {
            let (replica, missed) = (members.replicas[index].take(), write(&members, leader));
            assert!(matches!(finish(&mut members, missed), Some(Ok(()))));
            members.replicas[index] = replica;
        }
        members.replicas[leader] = None;
        let waiting = write(&members, leader + 1);
        members.step();
        (1..=2).for_each(|offset| report_down(&members, leader + offset, leader));
        members.run_for(HEARTBEAT * 2);
        assert!(matches!(finish(&mut members, waiting), Some(Ok(()))), "{lagging:?}");
    }
}

#[test]
fn one_wrong_report_changes_no_leader() {
    for offset in [1, 2] {
        let (mut members, leader) = Members::elected();
        let term = members.stores[leader].status().raft_term;
        for _ in 0..20 {
            report_down(&members, leader + offset, leader);
            members.run_for(HEARTBEAT * 3 / 4);
        }
        assert_eq!((members.leader(), members.stores[leader].status().raft_term), (Some(leader), term));
    }
}

/// The members' clock stands still unless the test moves it, so no election timeout passes.
#[tokio::test]
async fn only_a_leader_that_accepts_no_connections_is_reported() {
    let mut listeners = Vec::new();
    for _ in 0..3 {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let mut members =
        Members::open([0, 1, 2].map(|index| format!("http://{}", listeners[index].local_addr().unwrap())));
    let (stops, outboxes) =
        ([(); 3].map(|()| CancellationToken::new()), std::mem::take(&mut members.outboxes));
    for (index, (listener, outbox)) in listeners.into_iter().zip(outboxes).enumerate() {
        let mailbox = members.replicas[index].as_ref().unwrap().mailbox();
        let wire = Wire::new(members.stores[index].clone(), mailbox, None);
        tokio::spawn(wire.clone().send(outbox, stops[index].clone()));
        tokio::spawn(wire.serve(listener, None, stops[index].clone()));
    }
    let step = async |members: &mut Members, time: Duration| {
        members.now += time;
        members.step();
        tokio::time::sleep(Duration::from_millis(2)).await;
    };
    let followers_of = |members: &Members, leader: usize| {
        members.stores.iter().filter(|store| store.status().leader == leader as u64 + 1).count() - 1
    };
    let mut calm_steps = 0;
    // Until both followers have had heartbeats.
    while calm_steps < 30 {
        step(&mut members, HEARTBEAT / 10).await;
        let is_calm = members.leader().is_some_and(|leader| followers_of(&members, leader) == 2);
        calm_steps = if is_calm { calm_steps + 1 } else { 0 };
    }
    let leader = members.leader().unwrap();

    // It is silent for longer than two probes take.
    for _ in 0..400 {
        step(&mut members, Duration::ZERO).await;
        assert_eq!(followers_of(&members, leader), 2);
    }

    // A failure shows as a hang.
    stops[leader].cancel();
    while followers_of(&members, leader) > 0 {
        step(&mut members, Duration::ZERO).await;
    }
}
