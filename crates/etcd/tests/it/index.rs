//! Tests of secondary indexes. A value's terms are its letters, and `?` stands for unknown ones.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use etcd::disk::SimDisk;
use etcd::*;
use futures::StreamExt as _;

use super::random::Random;
use super::watch::{count_wakes, drain};
use super::world::{put, small};

const PREFIX: &str = "/a/";

fn term(letter: char) -> Term {
    Term::of(letter)
}

fn text(kv: &KeyValue) -> &str {
    std::str::from_utf8(&kv.value).unwrap()
}

fn may_have(kv: &KeyValue, letter: char) -> bool {
    text(kv).contains([letter, '?'])
}

struct Indexed {
    disk: SimDisk,
    store: Store,
    writer: Writer,
}

struct Followed {
    index: Index,
    follower: Option<Pin<Box<dyn Future<Output = ()>>>>,
    /// How many versions the index has read.
    versions_read: Arc<AtomicUsize>,
}

impl Indexed {
    fn open(config: Config) -> Self {
        let disk = SimDisk::new();
        let (store, writer) = Store::open(config, Arc::new(disk.clone())).unwrap();
        Indexed { disk, store, writer }
    }

    fn index(&self) -> Followed {
        let versions_read = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&versions_read);
        let (index, follower) = Index::new(self.store.clone(), KeyRange::prefix(PREFIX), move |kv, terms| {
            count.fetch_add(1, Ordering::Relaxed);
            let letters = text(kv).chars().filter(|letter| !letter.is_ascii_digit());
            terms.extend(letters.map(|letter| if letter == '?' { Term::ANY } else { term(letter) }));
        });
        Followed { index, follower: Some(Box::pin(follower)), versions_read }
    }

    fn put(&mut self, key: &str, value: impl Into<String>) -> i64 {
        put(&self.store, &mut self.writer, key, value.into()).unwrap()
    }

    fn write<T>(&mut self, write: impl AsyncFnOnce(&Store) -> T) -> T {
        let mut write = pin!(write(&self.store));
        loop {
            if let Poll::Ready(result) = write.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return result;
            }
            while self.writer.step(Duration::ZERO).busy {}
        }
    }
}

impl Followed {
    /// Gives the follower one turn.
    fn follow(&mut self) {
        let cx = &mut Context::from_waker(Waker::noop());
        self.follower.take_if(|follower| follower.as_mut().poll(cx).is_ready());
    }

    fn catch_up(&mut self) {
        (0..50).for_each(|_| self.follow());
    }

    /// Runs a request. The follower gets a turn only when the request waits.
    fn ask<T>(&mut self, request: impl AsyncFnOnce(Index) -> T) -> T {
        let mut request = pin!(request(self.index.clone()));
        loop {
            if let Poll::Ready(result) = request.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return result;
            }
            self.follow();
        }
    }

    fn watch(&mut self, letter: char, after: i64) -> WatchStream {
        self.ask(async |index| index.watch(&[term(letter)], after).await)
    }
}

/// The revisions that concern a letter, and the error at the end, if any.
fn concerning(stream: &mut WatchStream, letter: char) -> (Vec<i64>, Option<Error>) {
    let (mut revisions, mut failure) = (Vec::new(), None);
    for item in drain(stream) {
        assert!(failure.is_none(), "an error is the last item");
        let concerns = |event: &Event| {
            may_have(&event.kv, letter) || event.prev.as_ref().is_some_and(|prev| may_have(prev, letter))
        };
        match item {
            Ok(batch) => revisions.extend(batch.events.iter().any(concerns).then_some(batch.revision)),
            Err(error) => failure = Some(error),
        }
    }
    (revisions, failure)
}

struct Watcher {
    letter: char,
    stream: WatchStream,
    /// Every revision through this one has been seen.
    through: i64,
}

impl Watcher {
    /// Compares what the stream has with `changes`. Returns false if it has ended.
    fn check(&mut self, changes: &[(i64, String)], store: &Store, is_current: bool) -> bool {
        let expected = |through: i64| -> Vec<i64> {
            let own = changes.iter().filter(|(_, letters)| letters.contains([self.letter, '?']));
            own.map(|(revision, _)| *revision)
                .filter(|at| (self.through + 1..=through).contains(at))
                .collect()
        };
        let (mut seen, failure) = concerning(&mut self.stream, self.letter);
        let progress = self.stream.progress();
        let mut missing = expected(progress);
        // An event at the compacted revision may come without its previous version.
        [&mut seen, &mut missing].into_iter().for_each(|all| all.retain(|at| *at > store.compact_revision()));
        assert_eq!(seen, missing);
        match &failure {
            None => assert!(!is_current || progress == store.revision()),
            Some(Error::Compacted { .. }) => assert!(progress + 1 < store.compact_revision()),
            Some(error) => panic!("{error}"),
        }
        self.through = self.through.max(progress);
        failure.is_none()
    }
}

#[test]
fn an_index_agrees_with_a_scan() {
    let (mut lists, mut events) = (0, 0);
    for seed in 0..60 {
        let mut random = Random(seed);
        let mut world = Indexed::open(Config { window_bytes: *random.pick(&[0, 2000, 1 << 20]), ..small() });
        let mut followed = world.index();
        let mut watchers: Vec<Watcher> = Vec::new();
        // Each revision in the range, with the letters before and after it.
        let mut changes = Vec::new();
        for step in 0..300 {
            let store = world.store.clone();
            let key = format!("{PREFIX}{}", random.below(12));
            let before = store.get(key.as_bytes()).map_or_default(|kv| text(&kv).to_owned());
            let letter = *random.pick(&['p', 'q', 'r', 's']);
            let past = (store.revision() - random.below(40) as i64).max(1);
            match random.below(20) {
                0..=5 => {
                    let letters = random.pick(&["", "p", "p", "q", "pq", "qr", "r", "s", "?"]);
                    changes.push((world.put(&key, format!("{letters}{step}")), before + letters));
                }
                6 | 7 if !before.is_empty() => {
                    let deleted = world.write(async |store| store.delete(KeyRange::key(key)).await).unwrap();
                    changes.push((deleted.revision, before));
                }
                8 | 9 => (0..random.below(12)).for_each(|_| _ = world.put("/other", "p")),
                10 if random.below(3) == 0 => _ = world.write(async |store| store.compact(past).await),
                11 => followed.ask(async |index| index.trim().await),
                12 => followed.follow(),
                13 => watchers.push(Watcher { letter, stream: followed.watch(letter, past), through: past }),
                14 | 15 => {
                    watchers.retain_mut(|it| random.below(3) > 0 || it.check(&changes, &store, false));
                }
                16 if random.below(8) == 0 => {
                    watchers.clear();
                    followed = world.index();
                }
                _ => {
                    let keys = KeyRange { start: key.into(), ..KeyRange::prefix(PREFIX) };
                    let (revision, limit) = (*random.pick(&[0, past]), random.below(4) as usize);
                    let has = |kv: &KeyValue| may_have(kv, letter);
                    let page = (&keys, revision, limit);
                    let found = followed.ask(async |index| index.select(&[term(letter)], page, has).await);
                    assert_eq!(
                        format!("{found:?}"),
                        format!("{:?}", store.select(&keys, revision, limit, has))
                    );
                    lists += found.map_or(0, |found| found.kvs.len());
                }
            }
        }
        followed.catch_up();
        watchers.retain_mut(|watcher| watcher.check(&changes, &world.store, true));
        events += watchers.len();
    }
    assert!(lists > 1000 && events > 100, "{lists} {events}");
}

#[test]
fn a_change_is_found_that_happened_while_no_version_could_be_decrypted() {
    let mut world = Indexed::open(Config::default());
    world.put("/a/0", "p");
    let (keys, has_key) = (KeyRange::prefix(PREFIX), Arc::new(AtomicBool::new(true)));
    let is_readable = Arc::clone(&has_key);
    let (index, follower) = Index::new(world.store.clone(), keys.clone(), move |kv, terms| {
        let is_readable = is_readable.load(Ordering::Relaxed);
        terms.extend(text(kv).chars().map(|letter| if is_readable { term(letter) } else { Term::ANY }));
    });
    let mut followed = Followed { index, follower: Some(Box::pin(follower)), versions_read: Arc::default() };
    followed.catch_up();
    has_key.store(false, Ordering::Relaxed);
    world.put("/a/0", "q");
    followed.catch_up();
    has_key.store(true, Ordering::Relaxed);
    let has = |kv: &KeyValue| may_have(kv, 'q');
    let found = followed.ask(async |index| index.select(&[term('q')], (&keys, 0, 0), has).await);
    assert_eq!(found.unwrap().kvs.len(), 1);
}

/// A distinct letter for each number.
fn letter(n: usize) -> char {
    char::from_u32(0x4e00 + n as u32).unwrap()
}

/// A store with two keys for each of `letters` letters, and no events in memory.
fn populated(letters: usize) -> Indexed {
    let mut world = Indexed::open(Config { window_bytes: 0, ..Config::default() });
    for n in 0..2 * letters {
        world.put(&format!("{PREFIX}{n}"), letter(n / 2));
    }
    world
}

#[test]
fn an_event_wakes_only_the_watchers_of_its_terms() {
    for letters in [10, 100] {
        let mut world = populated(letters);
        let (mut followed, (waker, wakes)) = (world.index(), count_wakes());
        let mut watchers: Vec<_> =
            (0..letters).map(|n| followed.watch(letter(n), world.store.revision())).collect();
        for watcher in &mut watchers {
            assert!(watcher.poll_next_unpin(&mut Context::from_waker(&waker)).is_pending());
        }
        let before = followed.versions_read.load(Ordering::Relaxed);
        let moved = world.put("/a/0", letter(3));
        followed.catch_up();
        assert_eq!((wakes(), followed.versions_read.load(Ordering::Relaxed) - before), (2, 2));
        for (n, watcher) in watchers.iter_mut().enumerate() {
            assert_eq!(drain(watcher).len(), usize::from(n == 0 || n == 3), "{n}");
            assert_eq!(watcher.progress(), moved);
        }
    }
}

#[test]
fn a_list_visits_only_the_keys_of_its_rarest_term() {
    let mut world = Indexed::open(Config::default());
    for n in 0..5000 {
        world.put(&format!("{PREFIX}{n}"), if n % 1000 == 0 { "pq" } else { "p" });
    }
    let (mut followed, keys) = (world.index(), KeyRange::prefix(PREFIX));
    for (terms, expected) in [("pq", 5), ("qp", 5), ("p", 5000), ("pr", 0)] {
        let (terms, visited) = (Vec::from_iter(terms.chars().map(term)), AtomicUsize::new(0));
        let count = |_: &KeyValue| visited.fetch_add(1, Ordering::Relaxed) < usize::MAX;
        let found = followed.ask(async |index| index.select(&terms, (&keys, 0, 0), count).await).unwrap();
        assert_eq!((found.kvs.len(), visited.into_inner()), (expected, expected));
    }
}

#[test]
fn watchers_that_return_share_one_reading_of_the_log() {
    let reads_per_watcher = |letters: usize| {
        let world = populated(letters);
        let (mut followed, before) = (world.index(), world.disk.reads());
        for n in 0..letters {
            let own = 2 * n as i64 + 2;
            assert_eq!(concerning(&mut followed.watch(letter(n), 1), letter(n)).0, [own, own + 1]);
        }
        assert_eq!(followed.versions_read.load(Ordering::Relaxed), 4 * letters);
        (world.disk.reads() - before) / letters as u64
    };
    assert_eq!(reads_per_watcher(30), reads_per_watcher(300));
}

#[test]
fn a_waiting_watcher_survives_a_trim_which_frees_the_past() {
    let mut world = populated(3);
    let mut followed = world.index();
    let [mut waiting, mut late] = [0, 1].map(|n| followed.watch(letter(n), world.store.revision()));
    assert!(drain(&mut waiting).is_empty());
    for n in 0..3000 {
        world.put("/a/2", letter(1 + n));
        followed.follow();
    }
    let last = world.put("/other", "");
    world.write(async |store| store.compact(last).await).unwrap();
    followed.ask(async |index| index.trim().await);
    assert_eq!(followed.index.size(), 6);
    let revision = world.put("/a/0", letter(0));
    followed.catch_up();
    assert_eq!(concerning(&mut waiting, letter(0)).0, [revision]);
    assert!(matches!(drain(&mut late)[..], [Err(Error::Compacted { .. })]));
}

#[test]
fn watches_end_with_the_follower_and_new_requests_read_the_store() {
    let mut world = populated(2);
    let (mut followed, (waker, wakes)) = (world.index(), count_wakes());
    assert!(!followed.index.is_used());
    let mut watcher = followed.watch(letter(0), world.store.revision());
    assert!(followed.index.is_used());
    assert!(watcher.poll_next_unpin(&mut Context::from_waker(&waker)).is_pending());
    followed.follower = None;
    assert_eq!(wakes(), 1);
    assert!(followed.index.has_failed() && matches!(drain(&mut watcher)[..], [Err(Error::Stopped)]));

    let revision = world.put("/a/9", letter(0));
    assert_eq!(concerning(&mut followed.watch(letter(0), revision - 1), letter(0)).0, [revision]);
    let (keys, has) = (KeyRange::prefix(PREFIX), |kv: &KeyValue| may_have(kv, letter(0)));
    let found = followed.ask(async |index| index.select(&[term(letter(0))], (&keys, 0, 0), has).await);
    assert_eq!(found.unwrap().kvs.len(), 3);
}
