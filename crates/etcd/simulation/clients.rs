//! The simulated workload: clients that send one request at a time, and watchers. Everything is recorded for
//! the checker.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use etcd::client::Client;
use etcd::proto::etcdserverpb::RangeRequest;
use etcd::*;

use crate::model::{Reply, Request};
use crate::random::Random;
use crate::renewals;

/// The clients' view of the cluster at one moment, and a record of what they do to it.
pub struct ClusterView {
    pub now: Duration,
    /// The reachable members: ID, start count and store handle.
    pub stores: Vec<(u64, u64, Store)>,
    /// Members that must be read over the network, because their local handle is only a mirror.
    pub remotes: BTreeMap<u64, Client>,
    pub log: Vec<String>,
    /// The members that have received a request.
    pub asked: Vec<u64>,
}

/// A client's request.
#[derive(Debug, Clone)]
pub enum ClientRequest {
    Write(Request),
    Read { range: Range, serializable: bool },
}

#[derive(Debug)]
pub enum ClientResponse {
    Reply(Reply),
    Range(RangeResponse),
    /// A renewal has found its key at this revision.
    Conflict(i64),
}

/// One entry of the history. Calls and returns are numbered, to record their order.
#[derive(Debug)]
pub struct Operation {
    pub asked: ClientRequest,
    pub called: u64,
    pub called_at: Duration,
    /// `None` while the outcome is unknown.
    pub outcome: Option<(u64, Result<ClientResponse, Error>)>,
}

impl Operation {
    /// Whether the outcome is unknown: the operation may have taken effect, or may do so later, or never.
    pub fn is_open(&self) -> bool {
        let unknown = |error: &Error| {
            matches!(
                error,
                Error::Timeout
                    | Error::LeaderChanged
                    | Error::Stopped
                    | Error::Removed
                    | Error::Broken { .. }
                    | Error::History(_)
                    | Error::Remote(_)
            )
        };
        self.outcome.as_ref().is_none_or(|(_, result)| result.as_ref().is_err_and(unknown))
    }
}

type PendingResponse = Pin<Box<dyn Future<Output = Result<ClientResponse, Error>>>>;

struct User {
    name: usize,
    /// The member that the client talks to.
    at: u64,
    next: Duration,
    asking: Option<(usize, PendingResponse)>,
    /// The last revision that the client has seen of some key.
    known: i64,
    lease: i64,
    /// The key that the client renews. It then does nothing else.
    holds: Option<&'static str>,
}

pub struct Watcher {
    at: u64,
    start_number: u64,
    pub keys: KeyRange,
    stream: Option<WatchStream>,
    /// The first revision that the watcher must see.
    pub from: i64,
    /// The revision through which the watcher has been told that it has seen everything.
    pub through: i64,
    pub seen: Vec<std::sync::Arc<Batch>>,
    /// The watcher does not read until this time.
    busy: Duration,
    /// If set, the watcher follows all keys on this one member, so that members can be compared.
    pub follows: Option<u64>,
}

pub struct Clients {
    pub random: Random,
    clients: Vec<User>,
    pub watchers: Vec<Watcher>,
    pub history: Vec<Operation>,
    pub moment: u64,
    made: u64,
    /// Clients send no new requests.
    pub resting: bool,
    /// Clients compact, and read older revisions inside transactions.
    pub compacts: bool,
    /// Some values are large, so that logs grow.
    pub large: bool,
    /// The longest pause between two requests of a client that holds no key, in milliseconds.
    max_pause: u64,
}

/// Size of a large value. A format width cannot exceed 65,535.
const LARGE_VALUE_BYTES: usize = 60 << 10;

const KEYS: [&str; 8] = ["/k/a/1", "/k/a/2", "/k/a/3", "/k/b/1", "/k/b/2", "/k/c", "/k/d", "/k/e"];

fn poll<T>(future: &mut Pin<Box<dyn Future<Output = T>>>) -> Option<T> {
    match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}

/// Reads over the network.
async fn read(remote: Client, range: Range, serializable: bool) -> Result<RangeResponse, Error> {
    let request = RangeRequest {
        key: range.keys.start.clone(),
        range_end: match &range.keys.end {
            Some(_) if range.keys.is_key() => Bytes::new(),
            Some(end) => end.clone(),
            None => Bytes::from_static(b"\0"),
        },
        limit: range.limit as i64,
        revision: range.revision,
        serializable,
        ..RangeRequest::default()
    };
    let response =
        remote.kv().range(request).await.map_err(|status| Error::Remote(status.message().into()))?;
    let response = response.into_inner();
    let kvs = response.kvs.into_iter().map(|kv| KeyValue {
        key: kv.key,
        value: kv.value,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
        ..KeyValue::default()
    });
    Ok(RangeResponse {
        revision: response.header.unwrap_or_default().revision,
        kvs: kvs.map(std::sync::Arc::new).collect(),
        count: response.count as usize,
        more: response.more,
    })
}

fn ask(store: Store, remote: Option<Client>, review_request: ClientRequest) -> PendingResponse {
    Box::pin(async move {
        let client_response = match review_request {
            ClientRequest::Read { range, serializable } => {
                if let Some(remote) = remote {
                    return read(remote, range, serializable).await.map(ClientResponse::Range);
                }
                if !serializable {
                    store.linearizable().await?;
                }
                return store.range(&range).map(ClientResponse::Range);
            }
            ClientRequest::Write(request) => match request {
                Request::Txn(txn) if let Some((put, known)) = renewals::of(&txn) => {
                    return renewals::renew(&store, put, known).await;
                }
                Request::Txn(txn) => store.txn(txn).await.map(Reply::Txn),
                Request::Grant(id, ttl) => store.lease_grant(id, ttl).await.map(Reply::Grant),
                Request::Revoke(id) => store.lease_revoke(id).await.map(Reply::Done),
                Request::KeepAlive(id) => store.lease_keep_alive(id).await.map(Reply::KeepAlive),
                Request::Compact(revision) => store.compact(revision).await.map(Reply::Done),
            },
        };
        client_response.map(ClientResponse::Reply)
    })
}

impl User {
    fn new(name: usize) -> Self {
        User { name, at: 0, next: Duration::ZERO, asking: None, known: 0, lease: 0, holds: None }
    }
}

impl Clients {
    /// Adds a client, which has no request pending.
    pub fn add(&mut self) {
        self.clients.push(User::new(self.clients.len()));
    }

    /// Adds clients that renew keys, two of them the same one, and makes the others nearly idle.
    pub fn add_holders(&mut self) {
        self.max_pause = 5000;
        for key in renewals::KEYS.into_iter().cycle().take(renewals::KEYS.len() + 1) {
            self.clients.push(User { holds: Some(key), ..User::new(self.clients.len()) });
        }
    }

    fn pause(&mut self, client: &User) -> Duration {
        Duration::from_millis(self.random.below(if client.holds.is_some() { 250 } else { self.max_pause }))
    }

    pub fn new(seed: u64, count: usize) -> Self {
        Clients {
            random: Random(seed),
            clients: (0..count).map(User::new).collect(),
            watchers: Vec::new(),
            history: Vec::new(),
            moment: 0,
            made: 0,
            resting: false,
            compacts: true,
            large: false,
            max_pause: 120,
        }
    }

    /// Whether every request has a response.
    pub fn are_done(&self) -> bool {
        self.clients.iter().all(|client| client.asking.is_none())
    }

    pub fn step(&mut self, scene: &mut ClusterView) -> Result<(), String> {
        let mut clients = std::mem::take(&mut self.clients);
        clients.iter_mut().for_each(|client| self.act(client, scene));
        self.clients = clients;
        self.watch(scene)
    }

    fn act(&mut self, client: &mut User, scene: &mut ClusterView) {
        self.moment += 1;
        if let Some((operation, asking)) = &mut client.asking {
            let Some(result) = poll(asking) else { return };
            let operation = *operation;
            let line = match &result {
                Ok(result) => brief(result),
                Err(error) => error.to_string(),
            };
            scene.log.push(format!("client {} <- {line}", client.name));
            self.learn(client, &result);
            if result.is_err() {
                client.at = 0;
            }
            self.history[operation].outcome = Some((self.moment, result));
            client.asking = None;
            client.next = scene.now + self.pause(client);
            return;
        }
        if self.resting || client.next > scene.now {
            return;
        }
        let stores = &scene.stores;
        let there = stores.iter().find(|(id, ..)| *id == client.at && !self.random.one_in(40));
        let any = || stores.get(self.random.below(stores.len() as u64) as usize);
        let Some((at, _, store)) = there.or_else(any).cloned() else { return };
        client.at = at;
        let request = self.think(client, &store);
        scene.log.push(format!("client {} -> {at:x}: {request:?}", client.name));
        let mut asking = ask(store, scene.remotes.get(&at).cloned(), request.clone());
        self.history.push(Operation {
            asked: request,
            called: self.moment,
            called_at: scene.now,
            outcome: None,
        });
        let operation = self.history.len() - 1;
        match poll(&mut asking) {
            Some(result) => {
                self.moment += 1;
                self.history[operation].outcome = Some((self.moment, result));
                client.next = scene.now + self.pause(client);
            }
            None => client.asking = Some((operation, asking)),
        }
        scene.asked.push(at);
    }

    fn learn(&mut self, client: &mut User, result: &Result<ClientResponse, Error>) {
        match result {
            Ok(ClientResponse::Conflict(revision)) => client.known = *revision,
            Ok(ClientResponse::Range(response)) if client.holds.is_some() => {
                let own = response.kvs.iter().find(|kv| client.holds.is_some_and(|key| kv.key == key));
                client.known = own.map_or(0, |kv| kv.mod_revision);
            }
            Ok(ClientResponse::Range(response)) => {
                client.known = response.kvs.first().map_or(0, |kv| kv.mod_revision);
            }
            Ok(ClientResponse::Reply(Reply::Txn(response))) if response.succeeded => {
                client.known = response.revision
            }
            Ok(ClientResponse::Reply(Reply::Grant(granted))) => client.lease = granted.id,
            Err(Error::LeaseNotFound) => client.lease = 0,
            _ => {}
        }
    }

    /// Chooses a client's next request.
    fn think(&mut self, client: &User, store: &Store) -> ClientRequest {
        let newest = store.revision();
        let random = &mut self.random;
        self.made += 1;
        if let Some(key) = client.holds {
            return renewals::think(key, client.known, self.made, random);
        }
        let width = 8 + random.below(60) as usize;
        let width = if self.large && random.one_in(3) { LARGE_VALUE_BYTES } else { width };
        let value = Bytes::from(format!("{:0>width$}", self.made));
        let key = *random.pick(&KEYS);
        let range = |random: &mut Random| match random.below(4) {
            0 => KeyRange::prefix("/k/"),
            1 => KeyRange::prefix("/k/a/"),
            2 => KeyRange::new("/k/a/2", "/k/c"),
            _ => KeyRange::key(*random.pick(&KEYS)),
        };
        let lease = if random.one_in(3) { client.lease } else { 0 };
        let put = Op::Put(Put::new(key, value.clone()).lease(lease));
        let txn = match random.below(24) {
            0 => return ClientRequest::Write(Request::Grant(self.made as i64, 1 + random.below(4) as i64)),
            1 if client.lease != 0 => return ClientRequest::Write(Request::Revoke(client.lease)),
            2 | 3 if client.lease != 0 => return ClientRequest::Write(Request::KeepAlive(client.lease)),
            4 if self.compacts && random.one_in(3) => {
                let revision = newest - random.below(30) as i64;
                return ClientRequest::Write(Request::Compact(revision.max(1)));
            }
            5..=8 => {
                let range = Range::new(range(random)).limit(random.below(3) as usize);
                return ClientRequest::Read { range, serializable: random.one_in(3) };
            }
            9 => {
                let revision = newest - random.below(20) as i64;
                let range = Range::new(range(random)).revision(revision.max(1));
                return ClientRequest::Read { range, serializable: random.one_in(2) };
            }
            10 => Txn { success: vec![Op::Delete(range(random))], ..Txn::default() },
            11..=14 => Txn {
                compare: vec![Compare::mod_revision(key, client.known)],
                success: vec![put],
                failure: vec![Op::get(key)],
            },
            15 => Txn {
                compare: vec![Compare::mod_revision(key, client.known)],
                success: vec![Op::delete(key)],
                failure: vec![Op::Range(Range::new(range(random)))],
            },
            16 | 17 => {
                let other = KEYS[(KEYS.iter().position(|one| *one == key).unwrap_or(0) + 1) % KEYS.len()];
                let older = Range::key(key).revision((newest - random.below(40) as i64).max(1));
                // Through a mirror, such a read reports a different store revision.
                let older = if self.compacts && random.one_in(2) { Op::Range(older) } else { Op::get(key) };
                Txn { success: vec![put, Op::put(other, value), older], ..Txn::default() }
            }
            _ => Txn { success: vec![put], ..Txn::default() },
        };
        ClientRequest::Write(Request::Txn(txn))
    }

    /// Starts a new watcher.
    pub fn add_watcher(&mut self, scene: &ClusterView, follows: Option<u64>) {
        let random = &mut self.random;
        let keys = match random.below(3) {
            _ if follows.is_some() => KeyRange::all(),
            0 => KeyRange::prefix("/k/a/"),
            1 => KeyRange::key(*random.pick(&KEYS)),
            _ => KeyRange::all(),
        };
        let newest = scene.stores.iter().map(|(.., store)| store.revision()).max().unwrap_or(1);
        let from = match random.below(3) {
            _ if follows.is_some() => 2,
            0 => newest + 1,
            _ => (newest - random.below(40) as i64).max(2),
        };
        let (stream, seen) = (None, Vec::new());
        let (through, busy) = (from - 1, Duration::ZERO);
        let watcher = Watcher { at: 0, start_number: 0, keys, stream, from, through, seen, busy, follows };
        self.watchers.push(watcher);
    }

    fn watch(&mut self, scene: &mut ClusterView) -> Result<(), String> {
        let stores = &scene.stores;
        for watcher in &mut self.watchers {
            let there =
                stores.iter().any(|(id, start, _)| (*id, *start) == (watcher.at, watcher.start_number));
            if !there || (watcher.follows.is_none() && self.random.one_in(2000)) {
                watcher.stream = None;
            }
            if watcher.stream.is_none() && !stores.is_empty() {
                let watch_request = match watcher.follows {
                    Some(id) => stores.iter().find(|(there, ..)| *there == id),
                    None => stores.get(self.random.below(stores.len() as u64) as usize),
                };
                let Some((id, start, store)) = watch_request else { continue };
                (watcher.at, watcher.start_number) = (*id, *start);
                // Resume where the watcher left off, even if it was on another member.
                let watch = Watch::new(watcher.keys.clone()).start_revision(watcher.through + 1);
                watcher.stream = Some(store.watch(watch));
            }
            if watcher.busy <= scene.now {
                if watcher.follows.is_none() && self.random.one_in(200) {
                    watcher.busy = scene.now + Duration::from_millis(self.random.below(4000));
                }
                let store = stores.iter().find(|(id, ..)| *id == watcher.at).map(|(.., store)| store);
                watcher.look(&mut self.random, store)?;
            }
        }
        Ok(())
    }
}

impl Watcher {
    fn look(&mut self, random: &mut Random, store: Option<&Store>) -> Result<(), String> {
        let Some(stream) = &mut self.stream else { return Ok(()) };
        loop {
            match stream.next_published() {
                Some(Ok(batch)) => {
                    if batch.revision <= self.through {
                        return Err(format!(
                            "a watcher that has seen everything through {} got revision {}",
                            self.through, batch.revision
                        ));
                    }
                    self.through = batch.revision;
                    self.seen.push(batch);
                    if random.one_in(4) {
                        // Check progress even while more events are pending.
                        self.through = self.through.max(stream.progress());
                    }
                }
                Some(Err(Error::Compacted { compact_revision })) => {
                    if self.through + 1 >= compact_revision {
                        return Err(format!(
                            "a watcher from {} on is told that {compact_revision} is compacted",
                            self.through + 1
                        ));
                    }
                    let is_for_loss = |store: &Store| {
                        compact_revision > store.compact_revision()
                            && store.rewrites().contains(&compact_revision)
                    };
                    if store.is_some_and(is_for_loss) && !renewals::has_lease(&self.keys) {
                        return Err(format!("a watcher of {:?} has ended, but has lost nothing", self.keys));
                    }
                    // The watcher starts over, and is not expected to see the events in between.
                    self.seen.clear();
                    (self.from, self.through) = (compact_revision, compact_revision - 1);
                    self.stream = None;
                    return Ok(());
                }
                Some(Err(Error::Stopped)) => {
                    self.stream = None;
                    return Ok(());
                }
                Some(Err(error)) => return Err(format!("a watcher got an error: {error}")),
                None => {
                    self.through = self.through.max(stream.progress());
                    return Ok(());
                }
            }
        }
    }
}

fn brief(response: &ClientResponse) -> String {
    match response {
        ClientResponse::Range(range) => format!("{} keys at revision {}", range.count, range.revision),
        ClientResponse::Reply(Reply::Txn(txn)) => format!("revision {}, {}", txn.revision, txn.succeeded),
        ClientResponse::Conflict(revision) => format!("a conflict with revision {revision}"),
        ClientResponse::Reply(reply) => format!("{reply:?}"),
    }
}
