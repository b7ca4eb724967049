//! Responses by [canonical query](super::wire_query::WireQuery::write_canonical). Equal
//! queries that miss the cache together share one upstream query.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, OnceCell};
use tokio::time::{Instant, sleep};

use super::cached_response::{CachedResponse, MAX_TTL};
use super::forward::ForwardError;

/// Enough for about 10,000 usual responses, which is the capacity of CoreDNS's cache.
const MAX_BYTES: usize = 4 << 20;
/// What an entry takes in the tables, and in the headers of its allocations.
const ENTRY_OVERHEAD: usize = 128;

type Key = Arc<[u8]>;
type Outcome = Result<Arc<CachedResponse>, ForwardError>;

/// Counts how often the cache has been cleared.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Generation(u64);

/// A query for upstream servers.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Lookup {
    pub key: Key,
    /// A client that has come over TCP has no use for a truncated response.
    pub is_tcp: bool,
    /// From before the servers were chosen.
    pub generation: Generation,
}

#[derive(Default)]
pub struct Cache {
    state: Mutex<State>,
    inserted: Notify,
}

#[derive(Default)]
struct State {
    entries: Entries,
    in_flight: HashMap<Lookup, Flight>,
    generation: Generation,
}

#[derive(Default)]
struct Entries {
    by_key: HashMap<Key, Arc<CachedResponse>>,
    /// The oldest first. It includes responses that newer ones have replaced.
    by_age: VecDeque<(Key, Arc<CachedResponse>)>,
    bytes: usize,
}

#[derive(Default)]
struct Flight {
    outcome: Arc<OnceCell<Outcome>>,
    clients: usize,
}

/// Ends a flight when its last client is served or dropped.
struct FlightGuard<'a>(&'a Cache, &'a Lookup);

impl Cache {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn get(&self, key: &[u8], now: Instant) -> Option<Arc<CachedResponse>> {
        self.state().entries.get(key, now)
    }

    /// The number of responses that have not expired, and either are denials or are not.
    pub fn count(&self, is_denial: bool) -> usize {
        let (state, now) = (self.state(), Instant::now());
        state.entries.by_key.values().filter(|it| it.is_fresh(now) && it.is_denial() == is_denial).count()
    }

    pub fn generation(&self) -> Generation {
        self.state().generation
    }

    /// Forgets all responses, and those that are still to come for lookups of earlier generations.
    pub fn clear(&self) {
        let mut state = self.state();
        state.entries = Entries::default();
        state.generation.0 += 1;
    }

    /// Does nothing if the cache has been cleared since `generation`.
    pub fn insert(&self, key: Key, response: Arc<CachedResponse>, generation: Generation) {
        let (mut state, now) = (self.state(), Instant::now());
        if state.generation == generation && response.is_fresh(now) {
            state.entries.insert(key, response, now);
            self.inserted.notify_one();
        }
    }

    /// The cached response, or that of an equal lookup in flight, or else that of `fetch`. If the caller that is
    /// fetching is dropped, another takes over.
    pub async fn get_or_fetch(
        &self,
        lookup: &Lookup,
        fetch: impl Future<Output = Result<CachedResponse, ForwardError>>,
    ) -> Outcome {
        let outcome = {
            let mut state = self.state();
            if let Some(response) = state.entries.get(&lookup.key, Instant::now()) {
                return Ok(response);
            }
            let flight = state.in_flight.entry(lookup.clone()).or_default();
            flight.clients += 1;
            // The outcome is only for the clients that have waited for it.
            if flight.outcome.initialized() {
                flight.outcome = Arc::default();
            }
            flight.outcome.clone()
        };
        let _guard = FlightGuard(self, lookup);
        let fetch_and_insert = async {
            let response = Arc::new(fetch.await?);
            self.insert(lookup.key.clone(), response.clone(), lookup.generation);
            Ok(response)
        };
        outcome.get_or_init(|| fetch_and_insert).await.clone()
    }

    /// Frees the memory once nothing has been inserted for the longest TTL. It never returns, and does not wake
    /// while the cache is empty.
    pub async fn free_when_idle(&self) {
        loop {
            self.inserted.notified().await;
            sleep(Duration::from_secs(MAX_TTL.into())).await;
            let entries = &mut self.state().entries;
            entries.evict(Instant::now());
            if entries.by_age.is_empty() {
                *entries = Entries::default();
            }
        }
    }
}

impl Drop for FlightGuard<'_> {
    fn drop(&mut self) {
        let in_flight = &mut self.0.state().in_flight;
        if let Some(flight) = in_flight.get_mut(self.1) {
            flight.clients -= 1;
            if flight.clients == 0 {
                in_flight.remove(self.1);
            }
        }
    }
}

impl Entries {
    fn get(&self, key: &[u8], now: Instant) -> Option<Arc<CachedResponse>> {
        self.by_key.get(key).filter(|response| response.is_fresh(now)).cloned()
    }

    fn insert(&mut self, key: Key, response: Arc<CachedResponse>, now: Instant) {
        self.bytes += entry_size(&key, &response);
        self.by_key.insert(key.clone(), response.clone());
        self.by_age.push_back((key, response));
        self.evict(now);
    }

    /// Removes the oldest entry for as long as it has expired, or the cache is too large.
    fn evict(&mut self, now: Instant) {
        while let Some((key, response)) =
            self.by_age.pop_front_if(|(_, oldest)| self.bytes > MAX_BYTES || !oldest.is_fresh(now))
        {
            self.bytes -= entry_size(&key, &response);
            if self.by_key.get(&key).is_some_and(|current| Arc::ptr_eq(current, &response)) {
                self.by_key.remove(&key);
            }
        }
    }
}

fn entry_size(key: &[u8], response: &CachedResponse) -> usize {
    ENTRY_OVERHEAD + key.len() + response.size()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;
    use hickory_proto::op::{Message, OpCode, Query};
    use hickory_proto::rr::rdata::NULL;
    use hickory_proto::rr::{Name, RData, Record, RecordType};
    use tokio::time::timeout;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A cache before a server that takes a second to send 10 kB.
    #[derive(Default)]
    struct Fixture {
        cache: Cache,
        fetches: Cell<usize>,
    }

    impl Fixture {
        async fn look_up(&self, key: u16, is_tcp: bool, ttl: u32) {
            let lookup =
                Lookup { key: key.to_be_bytes().into(), is_tcp, generation: self.cache.generation() };
            let fetch = async {
                self.fetches.set(self.fetches.get() + 1);
                sleep(SECOND).await;
                let mut response = Message::response(0, OpCode::Query);
                response.add_query(Query::query(Name::root(), RecordType::NULL));
                response.add_answer(Record::from_rdata(
                    Name::root(),
                    ttl,
                    RData::NULL(NULL::with(vec![0; 10_000])),
                ));
                Ok(CachedResponse::new(&response, Instant::now()).unwrap())
            };
            assert!(self.cache.get_or_fetch(&lookup, fetch).await.is_ok());
        }

        fn has(&self, key: u16) -> bool {
            self.cache.get(&key.to_be_bytes(), Instant::now()).is_some()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn equal_lookups_share_one_fetch_until_the_response_expires() {
        let it = Fixture::default();
        join_all((0..50).map(|turn| it.look_up(1, turn == 7, 0))).await;
        assert_eq!(it.fetches.take(), 2, "one for each transport");
        for (pause, expect) in [(0, 1), (9, 0), (1, 1)] {
            sleep(SECOND * pause).await;
            it.look_up(1, false, 10).await;
            assert_eq!(it.fetches.take(), expect);
        }
        assert!(it.cache.state().in_flight.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_client_fails_no_other_and_leaves_nothing() {
        let it = Fixture::default();
        let impatient = |key| timeout(SECOND / 2, it.look_up(key, false, 10));
        let (first, (), third) = tokio::join!(impatient(1), it.look_up(1, false, 10), impatient(2));
        assert!(first.is_err() && third.is_err() && it.has(1));
        assert!(it.cache.state().in_flight.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn clearing_covers_lookups_in_flight() {
        let it = Fixture::default();
        it.look_up(1, false, 10).await;
        tokio::join!(it.look_up(2, false, 10), async {
            sleep(SECOND / 2).await;
            it.cache.clear();
        });
        assert!(!it.has(1) && !it.has(2));
    }

    #[tokio::test(start_paused = true)]
    async fn the_memory_is_bounded_and_freed() {
        let it = Fixture::default();
        for keys in [0..300, 300..600] {
            join_all(keys.map(|key| it.look_up(key, false, 300))).await;
        }
        assert!((300..600).all(|key| it.has(key)));
        assert!((0..600).filter(|key| it.has(*key)).count() <= MAX_BYTES / 10_000);
        assert!(timeout(SECOND * 61, it.cache.free_when_idle()).await.is_err());
        let entries = &it.cache.state().entries;
        assert_eq!((entries.bytes, entries.by_key.capacity()), (0, 0));
    }
}
