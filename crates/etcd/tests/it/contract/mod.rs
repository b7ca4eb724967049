//! The contract that an API server and etcd's clients can rely on. The same tests run against the embedded
//! store, a three-member cluster, and Debian's etcd.

#![allow(clippy::disallowed_methods, reason = "these stores have real time, and threads of their own")]

mod stores;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd::client::{Client, within};
use etcd::proto::etcdserverpb as pb;
use etcd::proto::mvccpb;
use etcd::*;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;
use stores::World;
use tonic::Status;

/// Only ends tests that hang. It is not a performance limit.
const TIMEOUT: Duration = Duration::from_secs(30);

macro_rules! cases {
    ($($case:ident)*) => {
        async fn keep(world: World) {
            $(
                eprintln!("--- {}", stringify!($case));
                $case(&world).await;
            )*
            world.store.stop();
        }
    };
}

cases! { versions pages comparisons counting transactions events logged_revisions newest_everywhere leases compaction limits }

#[tokio::test(flavor = "multi_thread")]
async fn embedded() {
    keep(stores::embedded().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members() {
    keep(stores::members().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn debians_etcd() {
    keep(stores::debian().await).await;
}

async fn logged_revisions(world: &World) {
    let store = &world.store;
    store.linearizable().await.expect("a current store");
    let before = store.revision();
    // The wait is polled first, so that it finds nothing new.
    let (waited, written) =
        tokio::join!(biased; store.wait_for_logged(before), put(&world.clients[0], "logged", "1"));
    waited.expect("the store runs");
    assert_eq!(store.logged_revision(), written.expect("a put"));
}

fn key(text: &str) -> Bytes {
    format!("/registry/{text}").into()
}

async fn put(client: &Client, name: &str, value: impl Into<Bytes>) -> Result<i64, Status> {
    let request = pb::PutRequest { key: key(name), value: value.into(), ..Default::default() };
    let response = within(TIMEOUT, client.kv().put(request)).await?;
    Ok(response.header.expect("a header").revision)
}

async fn read(client: &Client, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
    within(TIMEOUT, client.kv().range(request)).await
}

async fn txn(client: &Client, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
    within(TIMEOUT, client.kv().txn(request)).await
}

fn one(name: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key(name), ..Default::default() }
}

fn below(name: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key(name), range_end: key(&format!("{name}\u{7f}")), ..Default::default() }
}

fn refused<T: std::fmt::Debug>(result: Result<T, Status>, text: &str) {
    assert_eq!(result.expect_err("is refused").message(), text);
}

async fn versions(world: &World) {
    let client = &world.clients[0];
    let mut revisions = Vec::new();
    for value in ["1", "2"] {
        revisions.push(put(client, "v", value).await.expect("puts"));
    }
    let range = pb::DeleteRangeRequest { key: key("v"), ..Default::default() };
    let gone = within(TIMEOUT, client.kv().delete_range(range)).await.expect("deletes");
    assert_eq!(gone.deleted, 1);
    revisions.push(gone.header.expect("a header").revision);
    revisions.push(put(client, "v", "3").await.expect("puts"));
    let [first, second, gone, last] = revisions[..] else { panic!("{revisions:?}") };
    assert!(revisions.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{revisions:?}");
    for (revision, expect) in [
        (first, Some(("1", first, first, 1))),
        (second, Some(("2", first, second, 2))),
        (gone, None),
        (last, Some(("3", last, last, 1))),
        (0, Some(("3", last, last, 1))),
    ] {
        let response = read(client, pb::RangeRequest { revision, ..one("v") }).await.expect("reads");
        let there = response.kvs.first().map(|kv| {
            (std::str::from_utf8(&kv.value).expect("a text"), kv.create_revision, kv.mod_revision, kv.version)
        });
        assert_eq!(there, expect, "at {revision}");
    }
    let later = read(client, pb::RangeRequest { revision: last + 100, ..one("v") }).await;
    refused(later, "etcdserver: mvcc: required revision is a future revision");
}

/// A paginated list is consistent despite concurrent writes.
async fn pages(world: &World) {
    let client = &world.clients[0];
    for n in 0..100 {
        put(client, &format!("p/{n:03}"), "old").await.expect("puts");
    }
    let (mut next, mut revision, mut seen) = (below("p/"), 0, 0);
    loop {
        let request = pb::RangeRequest { limit: 30, revision, ..next.clone() };
        let response = read(client, request).await.expect("reads");
        assert_eq!(response.count, 100 - seen as i64);
        assert!(response.kvs.iter().all(|kv| kv.value == "old"));
        revision = revision.max(response.header.expect("a header").revision);
        seen += response.kvs.len();
        let Some(last) = response.kvs.last().filter(|_| response.more) else { break };
        next.key = [&last.key[..], b"\0"].concat().into();
        put(client, &format!("p/{:03}", seen + 5), "new").await.expect("puts");
        put(client, &format!("p/{:03}x", seen + 5), "new").await.expect("puts");
    }
    assert_eq!(seen, 100);
    world.store.linearizable().await.expect("catches up");
    assert_eq!(world.store.range(&Range::prefix(key("p/"))).expect("reads").count, 103);
}

async fn comparisons(world: &World) {
    use CompareResult::{Equal, Greater, Less, NotEqual};
    let client = &world.clients[0];
    let made = put(client, "c/a", "m").await.expect("puts");
    let changed = put(client, "c/a", "m").await.expect("puts");
    let version = |with| (CompareTarget::Version, TargetUnion::Version(with));
    let create = |with| (CompareTarget::Create, TargetUnion::CreateRevision(with));
    let modified = |with| (CompareTarget::Mod, TargetUnion::ModRevision(with));
    let value = |with: &str| (CompareTarget::Value, TargetUnion::Value(with.to_owned().into()));
    for (name, result, (target, union), expect) in [
        ("c/a", Equal, version(2), true),
        ("c/a", Greater, version(2), false),
        ("c/a", Less, version(3), true),
        ("c/a", Equal, create(made), true),
        ("c/a", NotEqual, create(made), false),
        ("c/a", Equal, modified(changed), true),
        ("c/a", Greater, modified(made), true),
        ("c/a", Equal, value("m"), true),
        ("c/a", Less, value("n"), true),
        ("c/a", NotEqual, value("m"), false),
        ("c/b", Equal, version(0), true),
        ("c/b", Equal, create(0), true),
        ("c/b", Greater, modified(0), false),
        ("c/b", Equal, value(""), false),
        ("c/b", NotEqual, value("x"), false),
    ] {
        let compare = pb::Compare {
            key: key(name),
            result: result.into(),
            target: target.into(),
            target_union: Some(union),
            ..Default::default()
        };
        let request = pb::TxnRequest { compare: vec![compare.clone()], ..Default::default() };
        assert_eq!(txn(client, request).await.expect("compares").succeeded, expect, "{compare:?}");
    }
}

/// Many clients compare-and-swap one key. No update is lost or applied twice.
async fn counting(world: &World) {
    const TURNS: usize = 20;
    let one = |turns: usize| async move {
        for _ in 0..turns {
            loop {
                let there = world.store.get(&key("n"));
                let known = there.as_ref().map_or(0, |kv| kv.mod_revision);
                let count = there.map_or(0, |kv| kv.value.len());
                let put = Put::new(key("n"), vec![b'|'; count + 1]);
                if world.store.put_if(put, known).await.expect("puts or not").is_ok() {
                    break;
                }
                world.store.linearizable().await.expect("the newest");
            }
        }
    };
    futures::future::join_all((0..8).map(|_| one(TURNS))).await;
    let there = world.store.get(&key("n")).expect("the key");
    assert_eq!((there.value.len(), there.version), (8 * TURNS, 8 * TURNS as i64));
}

async fn transactions(world: &World) {
    let client = &world.clients[0];
    let op = |request| pb::RequestOp { request: Some(request) };
    let put_op = |name: &str, value: &str| {
        let put = pb::PutRequest { key: key(name), value: value.to_owned().into(), ..Default::default() };
        op(Request::RequestPut(put))
    };
    let inner = pb::TxnRequest { success: vec![put_op("t/c", "3")], ..Default::default() };
    let request = pb::TxnRequest {
        success: vec![put_op("t/a", "1"), put_op("t/b", "2"), op(Request::RequestTxn(inner))],
        ..Default::default()
    };
    let revision = txn(client, request).await.expect("writes").header.expect("a header").revision;
    let response = read(client, below("t/")).await.expect("reads");
    let at: Vec<i64> = response.kvs.iter().map(|kv| kv.mod_revision).collect();
    assert_eq!(at, [revision; 3]);
    // A transaction is atomic.
    let twice = pb::TxnRequest {
        success: vec![put_op("t/d", "1"), put_op("t/a", "4"), put_op("t/a", "5")],
        ..Default::default()
    };
    refused(txn(client, twice).await, "etcdserver: duplicate key given in txn request");
    let ops = (0..129).map(|n| put_op(&format!("t/e{n}"), "1")).collect();
    let many = txn(client, pb::TxnRequest { success: ops, ..Default::default() }).await;
    refused(many, "etcdserver: too many operations in txn request");
    assert_eq!(read(client, below("t/")).await.expect("reads").kvs, response.kvs);
}

/// Watchers see every event once, in order and in whole revisions, from history through to live events.
async fn events(world: &World) {
    let first = put(&world.clients[0], "e/0", "0").await.expect("puts");
    let mut watch = world.store.watch(Watch::new(KeyRange::prefix(key("e/"))).start_revision(first));
    let request = pb::WatchCreateRequest { prev_kv: true, start_revision: first, ..Default::default() };
    let range = below("e/");
    let request = pb::WatchCreateRequest { key: range.key, range_end: range.range_end, ..request };
    let mut watchers: Vec<_> =
        world.clients.iter().map(|client| client.watch_keys(request.clone())).collect();
    let mut expect = vec![first];
    for n in 1..60 {
        let client = &world.clients[n % world.clients.len()];
        expect.push(put(client, &format!("e/{}", n % 7), n.to_string()).await.expect("puts"));
        put(client, "other", "1").await.expect("puts");
    }
    for revision in &expect {
        let next = tokio::time::timeout(TIMEOUT, watch.next()).await.expect("in time").expect("an event");
        assert_eq!(next.expect("a watch that goes on").revision, *revision);
    }
    for watcher in &mut watchers {
        let mut seen: Vec<mvccpb::Event> = Vec::new();
        while seen.len() < expect.len() {
            let next = tokio::time::timeout(TIMEOUT, watcher.next()).await.expect("in time");
            seen.extend(next.expect("a watch that goes on").events);
        }
        for (n, (event, revision)) in seen.iter().zip(&expect).enumerate() {
            let kv = event.kv.as_ref().expect("a key-value");
            assert_eq!((kv.mod_revision, &kv.value[..]), (*revision, n.to_string().as_bytes()));
            let before = event.prev_kv.as_ref().map(|kv| kv.value.to_vec());
            assert_eq!(before, n.checked_sub(7).map(|before| before.to_string().into_bytes()));
        }
    }
}

/// A write that one member has acknowledged is visible to later reads on every member.
async fn newest_everywhere(world: &World) {
    for n in 0..60 {
        let at = n % world.clients.len();
        let revision = put(&world.clients[at], "w", n.to_string()).await.expect("puts");
        for client in &world.clients {
            let there = read(client, one("w")).await.expect("reads").kvs.remove(0);
            assert_eq!((there.mod_revision, &there.value[..]), (revision, n.to_string().as_bytes()));
        }
        world.store.linearizable().await.expect("the newest");
        assert_eq!(world.store.get(&key("w")).expect("the key").mod_revision, revision);
    }
}

/// Renews a lease, and attaches the keys `l/b` and `l/c` to it. Returns the revision of the last put.
async fn renew_and_attach(store: &Store, lease: i64, ttl: i64) -> Result<i64, Error> {
    assert_eq!(store.lease_keep_alive(lease).await?, ttl);
    store.put(Put::new(key("l/b"), "1").lease(lease)).await?;
    Ok(store.put(Put::new(key("l/c"), "1").lease(lease)).await?.revision)
}

async fn leases(world: &World) {
    const SECONDS: i64 = 3;
    const TTL: Duration = Duration::from_secs(SECONDS as u64);
    let store = &world.store;
    let long = store.lease_grant(0, 600).await.expect("a lease").id;
    store.put(Put::new(key("l/a"), "1").lease(long)).await.expect("puts");
    let (short, begun, revision) = loop {
        let requested = Instant::now();
        let short = store.lease_grant(0, SECONDS).await.expect("a lease").id;
        let begun = Instant::now();
        match renew_and_attach(store, short, SECONDS).await {
            Err(Error::LeaseNotFound) if requested.elapsed() >= TTL => {
                eprintln!("the machine stalled for longer than the lease's TTL");
            }
            attached => break (short, begun, attached.expect("a lease that is alive")),
        }
    };
    // The lease may have expired already.
    let mut watch = store.watch(Watch::new(KeyRange::prefix(key("l/"))).start_revision(revision + 1));
    let left = store.lease_time_to_live(long).await.expect("alive");
    assert_eq!((left.granted_ttl, left.keys), (600, vec![key("l/a")]));
    // Both keys expire together, and not early.
    let gone = tokio::time::timeout(TIMEOUT, watch.next()).await.expect("in time").expect("an event");
    let gone = gone.expect("a watch that goes on");
    assert!(begun.elapsed() >= TTL);
    let names: BTreeSet<Bytes> = gone.events.iter().map(|event| event.kv.key.clone()).collect();
    assert_eq!(names, BTreeSet::from([key("l/b"), key("l/c")]));
    assert!(matches!(store.lease_keep_alive(short).await, Err(Error::LeaseNotFound)));
    store.lease_revoke(long).await.expect("revokes");
    store.linearizable().await.expect("the newest");
    assert_eq!(store.range(&Range::prefix(key("l/"))).expect("reads").count, 0);
    assert!(matches!(store.put(Put::new(key("l/d"), "1").lease(long)).await, Err(Error::LeaseNotFound)));
}

async fn compaction(world: &World) {
    let client = &world.clients[0];
    let old = put(client, "o", "1").await.expect("puts");
    let new = put(client, "o", "2").await.expect("puts");
    let request = pb::CompactionRequest { revision: new, physical: true };
    within(TIMEOUT, client.kv().compact(request)).await.expect("compacts");
    let text = "etcdserver: mvcc: required revision has been compacted";
    for client in &world.clients {
        refused(read(client, pb::RangeRequest { revision: old, ..one("o") }).await, text);
        let there = read(client, pb::RangeRequest { revision: new, ..one("o") }).await.expect("reads");
        assert_eq!(there.kvs[0].value, "2");
        let request = pb::WatchCreateRequest { key: key("o"), start_revision: old, ..Default::default() };
        let mut watcher = client.watch_keys(request);
        let response = loop {
            let next = tokio::time::timeout(TIMEOUT, watcher.next()).await.expect("in time");
            let next = next.expect("an answer");
            if next.canceled {
                break next.compact_revision;
            }
        };
        assert_eq!(response, new);
    }
    refused(within(TIMEOUT, client.kv().compact(request)).await, text);
}

async fn limits(world: &World) {
    let client = &world.clients[0];
    let large = vec![b'x'; 1 << 20];
    put(client, "s", large.clone()).await.expect("puts");
    let more = put(client, "s", vec![b'y'; 1_600_000]).await;
    refused(more, "etcdserver: request is too large");
    for client in &world.clients {
        assert!(read(client, one("s")).await.expect("reads").kvs[0].value == large);
    }
    world.store.linearizable().await.expect("the newest");
    assert!(world.store.get(&key("s")).expect("the key").value == large);
    let without = pb::PutRequest::default();
    refused(within(TIMEOUT, client.kv().put(without)).await, "etcdserver: key is not provided");
}
