//! The encoding cache: each revision of an object is encoded once for all readers.
//!
//! A revision's JSON buffer is a whole watch frame, `{"type":"ADDED","object":{…}}⏎`. A GET response is a
//! slice of it, a list item is that slice without `kind` and `apiVersion`, and the metadata is a smaller
//! slice. Frames in other formats and table rows are cached on first use. Protobuf responses and lists are
//! not cached: the stored bytes are spliced (`splice`).
//!
//! The buffers are attached to the store's key-values, so they are freed with the revision. [`Encodings`]
//! limits their total size, and evicts unread ones.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use apimachinery::codec::protobuf::{Layout, Parts};
use bytes::Bytes;
use etcd::KeyValue;
use tokio::time::Instant;
use tree::Value;

use super::WriteCache;
use crate::store_format::compact_json::{metadata_in, version_in};

/// The unused capacity that a frame's buffer may keep.
const SLACK: usize = 96;
/// A frame of at least this size is shared for as long as any reader holds it, even if it does not fit into
/// the cache.
pub const LARGE_FRAME_BYTES: usize = 64 << 10;

/// Returns the same bytes, which keep `held` alive.
pub fn holding<T: Send + 'static>(bytes: Bytes, held: T) -> Bytes {
    struct OwnedBytes<T> {
        bytes: Bytes,
        _held: T,
    }
    impl<T> AsRef<[u8]> for OwnedBytes<T> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(OwnedBytes { bytes, _held: held })
}

/// A JSON watch frame, with the offsets of its parts.
#[derive(Clone, Debug)]
pub struct Frame {
    bytes: Bytes,
    /// The object, from `{` to `}`.
    object: Range<usize>,
    /// The first byte after `"apiVersion":"…",`.
    rest: usize,
    /// The value of `metadata`, braces and all; empty if there is none.
    metadata: Range<usize>,
}

/// A frame, with the parts that the object's next revision can copy from it.
#[derive(Clone, Debug)]
pub struct BuiltFrame {
    pub frame: Frame,
    pub parts: Parts,
}

impl From<Frame> for BuiltFrame {
    fn from(frame: Frame) -> BuiltFrame {
        BuiltFrame { frame, parts: Parts::default() }
    }
}

/// Why stored bytes cannot be encoded as JSON.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Decode(String),
    #[error("the object's JSON does not begin with its kind")]
    Head,
}

impl Frame {
    /// Builds a frame around the output of `write`: the object's JSON with its resourceVersion, starting with
    /// `{` and `head` (`"kind":"…","apiVersion":"…",`). `write` may return the position of the metadata,
    /// which saves a search.
    pub fn build(
        event: &str,
        head: &str,
        write: impl FnOnce(&mut Vec<u8>) -> Result<Layout, Error>,
    ) -> Result<BuiltFrame, Error> {
        let mut out = Vec::with_capacity(32);
        let start = prefix(&mut out, event);
        let Layout { metadata, parts } = write(&mut out)?;
        let rest = start + 1 + head.len();
        if out.get(start + 1..rest) != Some(head.as_bytes()) {
            return Err(Error::Head);
        }
        let end = out.len();
        out.extend_from_slice(b"}\n");
        if out.capacity() - out.len() > SLACK {
            out.shrink_to_fit();
        }
        let metadata = metadata.unwrap_or_else(|| metadata_in(&out, rest));
        Ok(BuiltFrame { frame: Self { bytes: out.into(), object: start..end, rest, metadata }, parts })
    }

    /// Copies the frame with another event type, and for deletions another resourceVersion.
    pub fn derive(&self, event: &str, revision: Option<i64>) -> Self {
        let mut out = Vec::with_capacity(self.bytes.len() + 16);
        let start = prefix(&mut out, event);
        let object = &self.bytes[self.object.clone()];
        let version = revision.and_then(|r| Some((r, version_in(object, self.rest - self.object.start)?)));
        match version {
            Some((revision, digits)) => {
                out.extend_from_slice(&object[..digits.start]);
                out.extend_from_slice(revision.to_string().as_bytes());
                out.extend_from_slice(&object[digits.end..]);
            }
            None => out.extend_from_slice(object),
        }
        let end = out.len();
        out.extend_from_slice(b"}\n");
        let rest = self.rest - self.object.start + start;
        let metadata = metadata_in(&out, rest);
        Self { bytes: out.into(), object: start..end, rest, metadata }
    }

    /// The whole frame.
    pub fn bytes(&self) -> Bytes {
        self.bytes.clone()
    }

    /// The object, as a GET returns it.
    pub fn object(&self) -> Bytes {
        self.bytes.slice(self.object.clone())
    }

    /// The object as a list item, without the opening `{`.
    pub fn item(&self) -> &[u8] {
        &self.bytes[self.rest..self.object.end]
    }

    /// The object's metadata.
    pub fn metadata(&self) -> &[u8] {
        if self.metadata.is_empty() { b"{}" } else { &self.bytes[self.metadata.clone()] }
    }

    pub fn size(&self) -> usize {
        self.bytes.len()
    }
}

/// A frame around an object's JSON, which `write` appends.
pub fn frame(event: &str, write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::with_capacity(512);
    prefix(&mut out, event);
    write(&mut out);
    out.extend_from_slice(b"}\n");
    out
}

fn prefix(out: &mut Vec<u8>, event: &str) -> usize {
    out.extend_from_slice(b"{\"type\":\"");
    out.extend_from_slice(event.as_bytes());
    out.extend_from_slice(b"\",\"object\":");
    out.len()
}

/// A frame format other than plain JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Protobuf,
    /// `PartialObjectMetadata` in JSON, with the version of `meta.k8s.io`.
    Metadata(&'static str),
    /// The same in protobuf.
    ProtobufMetadata(&'static str),
    /// What a node may see of a Pod or a Namespace, in JSON.
    NetworkPeer,
}

/// A table row, without the included object.
#[derive(Debug)]
pub struct Row {
    /// `"cells":[…]`, and conditions.
    pub text: Vec<u8>,
    /// The offset at which the age is inserted, and the creation time in Unix seconds.
    pub age: Option<(usize, i64)>,
}

#[derive(Clone)]
enum CacheEntry {
    /// The tag is 0 for built-in kinds, and the CRD version's tag for custom ones.
    Json(u64, BuiltFrame),
    Other(Form, Bytes),
    Row(Arc<Row>),
    /// The result of a webhook conversion to the CRD version with this tag.
    Converted(u64, Arc<KeyValue>),
}

impl CacheEntry {
    fn size(&self) -> usize {
        match self {
            Self::Json(_, made) => made.frame.size() + made.parts.size(),
            Self::Other(_, bytes) => bytes.len(),
            Self::Row(row) => row.text.len() + size_of::<Row>(),
            Self::Converted(_, kv) => kv.value.len() + size_of::<KeyValue>(),
        }
    }

    /// Clones the entry, with a frame that keeps `self` alive.
    fn lend(self: &Arc<Self>) -> Self {
        let mut lent = Self::clone(self);
        if let Self::Json(_, BuiltFrame { frame: Frame { bytes, .. }, .. }) | Self::Other(_, bytes) =
            &mut lent
        {
            *bytes = holding(std::mem::take(bytes), Arc::clone(self));
        }
        lent
    }
}

/// The cache entry of a key-value: its encodings, unless evicted, and its selectable fields.
pub struct Cell {
    kept: Mutex<Vec<CacheEntry>>,
    /// Locks held while a frame is built, so that concurrent readers wait for it: one for JSON, and one for
    /// other formats, which may need the JSON. Each has a weak reference to the last large frame.
    making: [Mutex<Weak<CacheEntry>>; 2],
    read_lately: AtomicBool,
    fields: OnceLock<BTreeMap<String, String>>,
    object: OnceLock<Option<Arc<Value>>>,
    written: Mutex<Option<RecentWrite>>,
    /// The hashes of no-op applies, with their warnings.
    unchanged: Mutex<Vec<([u8; 32], Vec<String>)>>,
    owner: Arc<Encodings>,
}

/// The data that is kept for a short time after a revision is written.
struct RecentWrite {
    /// The decoded object, for the next write.
    object: Value,
    known: WriteCache,
    /// The previous revision, whose JSON speeds up encoding this one. It lives while the store has it among
    /// its recent events.
    replaced: Option<Weak<KeyValue>>,
}

impl Cell {
    fn note_read(&self) {
        // Written only when it changes: thousands of readers share this.
        if !self.read_lately.load(Relaxed) {
            self.read_lately.store(true, Relaxed);
        }
    }

    fn forget(&self) {
        let kept = std::mem::take(&mut *lock(&self.kept));
        if !kept.is_empty() {
            self.owner.used.fetch_sub(kept.iter().map(CacheEntry::size).sum(), Relaxed);
            self.owner.kept.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for Cell {
    fn drop(&mut self) {
        self.forget();
    }
}

/// Calls `look` with the cached frame for this tag, and the cached row if any. This is the fast path for
/// lists: one lock, and no reference counting. Returns whether `look` found what it needs. Large frames are
/// skipped, since other readers would wait for their copy.
pub(super) fn peek(kv: &KeyValue, tag: u64, look: impl FnOnce(&Frame, Option<&Row>) -> bool) -> bool {
    let Some(cell) = kv.derived.get::<Cell>() else { return false };
    let all = lock(&cell.kept);
    let (mut frame, mut row) = (None, None);
    for kept in all.iter() {
        match kept {
            CacheEntry::Json(of, made) if *of == tag && made.frame.size() < LARGE_FRAME_BYTES => {
                frame = Some(&made.frame)
            }
            CacheEntry::Row(kept) => row = Some(&**kept),
            _ => {}
        }
    }
    frame.inspect(|_| cell.note_read()).is_some_and(|frame| look(frame, row))
}

/// The warnings of a recorded no-op apply; `None` if the apply may change something.
pub fn unchanged_by(kv: &KeyValue, apply: impl FnOnce() -> Option<[u8; 32]>) -> Option<Vec<String>> {
    let cell = kv.derived.get::<Cell>().filter(|cell| !lock(&cell.unchanged).is_empty())?;
    let apply = apply()?;
    let unchanged = lock(&cell.unchanged);
    unchanged.iter().find(|(known, _)| *known == apply).map(|(_, warnings)| warnings.clone())
}

/// The revision that a recent write replaced, with its JSON, if that is cached for a built-in kind.
pub fn replaced(kv: &KeyValue) -> Option<(Arc<KeyValue>, BuiltFrame)> {
    let replaced = lock(&kv.derived.get::<Cell>()?.written).as_ref()?.replaced.as_ref()?.upgrade()?;
    let made = lock(&replaced.derived.get::<Cell>()?.kept).iter().find_map(|kept| match kept {
        CacheEntry::Json(0, made) => Some(made.clone()),
        _ => None,
    })?;
    Some((replaced, made))
}

/// Drops the data that was kept for the next write, which has now happened. Returns the write cache, which
/// passes to the new revision.
pub fn overwritten(kv: &KeyValue) -> Option<WriteCache> {
    let written = lock(&kv.derived.get::<Cell>()?.written).take();
    written.map(|written| written.known)
}

/// Reads or modifies the write cache of a recently written revision, under its lock.
pub fn known<T>(kv: &KeyValue, look: impl FnOnce(&mut WriteCache) -> T) -> Option<T> {
    lock(&kv.derived.get::<Cell>()?.written).as_mut().map(|written| look(&mut written.known))
}

/// All cached encodings, oldest first. Eviction gives a second chance to those that were read since the last
/// pass.
pub struct Encodings {
    limit: usize,
    used: AtomicUsize,
    kept: AtomicUsize,
    made: AtomicU64,
    queue: Mutex<VecDeque<Weak<Cell>>>,
    /// Recent writes, with their times.
    written: Mutex<VecDeque<(Instant, Weak<Cell>)>>,
}

/// How long a written object stays decoded. Objects are often written several times in quick succession: a
/// pod is created, bound and started.
const RECENT_WRITE_TTL: Duration = Duration::from_secs(5);
/// Limit on the number of such objects.
const MAX_RECENT_WRITES: usize = 1024;

impl Encodings {
    /// `limit` is the cache's capacity in bytes.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            used: AtomicUsize::new(0),
            kept: AtomicUsize::new(0),
            made: AtomicU64::new(0),
            queue: Mutex::new(VecDeque::new()),
            written: Mutex::new(VecDeque::new()),
        })
    }

    /// The cache's capacity in bytes.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// The bytes in the cache.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// How many encodings have been built, cached or not.
    pub fn made(&self) -> u64 {
        self.made.load(Relaxed)
    }

    /// The JSON frame of a key-value, built by `make` on a cache miss.
    pub fn frame(
        self: &Arc<Self>,
        kv: &KeyValue,
        tag: u64,
        make: impl FnOnce() -> Result<BuiltFrame, Error>,
    ) -> Result<Frame, Error> {
        let find = |kept: &CacheEntry| match kept {
            CacheEntry::Json(of, made) if *of == tag => Some(made.frame.clone()),
            _ => None,
        };
        let make = || make().map(|made| (made.frame.clone(), made));
        self.find_or(kv, 0, find, || make().map(|(frame, made)| (CacheEntry::Json(tag, made), frame)))
    }

    /// The same for a frame in another format.
    pub fn other<E>(
        self: &Arc<Self>,
        kv: &KeyValue,
        form: Form,
        make: impl FnOnce() -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        let find = |kept: &CacheEntry| match kept {
            CacheEntry::Other(of, bytes) if *of == form => Some(bytes.clone()),
            _ => None,
        };
        self.find_or(kv, 1, find, || make().map(|bytes| (CacheEntry::Other(form, bytes.clone()), bytes)))
    }

    /// The cached webhook conversion of a key-value.
    pub fn converted(&self, kv: &KeyValue, tag: u64) -> Option<Arc<KeyValue>> {
        let cell = kv.derived.get::<Cell>()?;
        let kept = lock(&cell.kept);
        kept.iter().find_map(|kept| match kept {
            CacheEntry::Converted(of, kv) if *of == tag => Some(kv.clone()),
            _ => None,
        })
    }

    /// Caches a webhook conversion.
    pub fn keep_converted(self: &Arc<Self>, kv: &KeyValue, tag: u64, converted: Arc<KeyValue>) {
        self.add(&self.cell(kv), CacheEntry::Converted(tag, converted));
    }

    /// The cached table row.
    pub fn row(&self, kv: &KeyValue) -> Option<Arc<Row>> {
        let cell = kv.derived.get::<Cell>()?;
        let kept = lock(&cell.kept);
        kept.iter().find_map(|kept| match kept {
            CacheEntry::Row(row) => Some(row.clone()),
            _ => None,
        })
    }

    /// Caches a table row.
    pub fn keep_row(self: &Arc<Self>, kv: &KeyValue, row: Arc<Row>) {
        self.add(&self.cell(kv), CacheEntry::Row(row));
    }

    fn find_or<T, E>(
        self: &Arc<Self>,
        kv: &KeyValue,
        making: usize,
        find: impl Fn(&CacheEntry) -> Option<T>,
        make: impl FnOnce() -> Result<(CacheEntry, T), E>,
    ) -> Result<T, E> {
        let cell = self.cell(kv);
        let kept = || {
            let found = lock(&cell.kept).iter().find_map(&find)?;
            cell.note_read();
            Some(found)
        };
        if let Some(found) = kept() {
            return Ok(found);
        }
        let mut lent = lock(&cell.making[making]);
        if let Some(found) = kept() {
            return Ok(found);
        }
        if let Some(found) = lent.upgrade().and_then(|held| find(&held.lend())) {
            return Ok(found);
        }
        self.made.fetch_add(1, Relaxed);
        let (mut new, mut value) = make()?;
        if new.size() >= LARGE_FRAME_BYTES {
            let held = Arc::new(new);
            *lent = Arc::downgrade(&held);
            new = held.lend();
            value = find(&new).unwrap_or(value);
        }
        self.add(&cell, new);
        Ok(value)
    }

    fn add(&self, cell: &Arc<Cell>, new: CacheEntry) {
        let size = new.size();
        if size > self.limit / 4 {
            return;
        }
        let first = {
            let mut kept = lock(&cell.kept);
            kept.reserve_exact(1);
            kept.push(new);
            // Add under the lock, since eviction subtracts what it removes.
            self.used.fetch_add(size, Relaxed);
            if kept.len() == 1 {
                self.kept.fetch_add(1, Relaxed);
            }
            kept.len() == 1
        };
        self.make_room(first.then_some(cell));
    }

    /// The selectable fields of a key-value, computed once.
    pub fn fields<T>(
        self: &Arc<Self>,
        kv: &KeyValue,
        make: impl FnOnce() -> BTreeMap<String, String>,
        read: impl FnOnce(&BTreeMap<String, String>) -> T,
    ) -> T {
        read(self.cell(kv).fields.get_or_init(make))
    }

    /// The decoded object of a key-value, decoded once; `None` if decoding fails. Only for kinds with few
    /// objects, since this cache has no limit.
    pub fn object(
        self: &Arc<Self>,
        kv: &KeyValue,
        make: impl FnOnce() -> Option<Value>,
    ) -> Option<Arc<Value>> {
        self.cell(kv).object.get_or_init(|| make().map(Arc::new)).clone()
    }

    /// Caches a written object for its next write, together with the revision that it replaced.
    pub fn note_written(
        self: &Arc<Self>,
        kv: &KeyValue,
        object: Value,
        known: WriteCache,
        replaced: Option<&Arc<KeyValue>>,
    ) {
        let (cell, now) = (self.cell(kv), Instant::now());
        *lock(&cell.written) = Some(RecentWrite { object, known, replaced: replaced.map(Arc::downgrade) });
        // Cells are dropped after the lock is released, because their destructor takes other locks.
        let mut old = Vec::new();
        let mut written = lock(&self.written);
        written.push_back((now, Arc::downgrade(&cell)));
        while written.len() > MAX_RECENT_WRITES
            || written.front().is_some_and(|(at, _)| now - *at > RECENT_WRITE_TTL)
        {
            old.extend(written.pop_front().and_then(|(_, cell)| cell.upgrade()));
        }
        drop(written);
        old.iter().for_each(|cell| drop(lock(&cell.written).take()));
    }

    /// The object that [`Encodings::note_written`] cached.
    pub fn written(&self, kv: &KeyValue) -> Option<Value> {
        Some(lock(&kv.derived.get::<Cell>()?.written).as_ref()?.object.clone())
    }

    /// Records a no-op apply. Only the last few are kept.
    pub fn note_unchanged(self: &Arc<Self>, kv: &KeyValue, apply: [u8; 32], warnings: Vec<String>) {
        const MAX_APPLIES: usize = 4;
        let cell = self.cell(kv);
        let mut unchanged = lock(&cell.unchanged);
        if unchanged.len() == MAX_APPLIES {
            unchanged.remove(0);
        }
        unchanged.push((apply, warnings));
    }

    fn cell(self: &Arc<Self>, kv: &KeyValue) -> Arc<Cell> {
        kv.derived.get_or_init(|| Cell {
            kept: Mutex::default(),
            making: Default::default(),
            read_lately: AtomicBool::new(false),
            fields: OnceLock::new(),
            object: OnceLock::new(),
            written: Mutex::default(),
            unchanged: Mutex::default(),
            owner: self.clone(),
        })
    }

    /// Evicts the encodings that were not read again since the last call. Most objects are sent to their
    /// watchers once, and then stay idle. Webhook conversions are kept, since the webhook may be down when
    /// they are needed.
    pub fn forget_unread(&self) {
        // Scan outside the lock, which every new encoding takes.
        let mut old = std::mem::take(&mut *lock(&self.queue));
        old.retain(|cell| {
            let Some(cell) = cell.upgrade() else { return false };
            let stays = cell.read_lately.swap(false, Relaxed)
                || lock(&cell.kept).iter().any(|kept| matches!(kept, CacheEntry::Converted(..)));
            if !stays {
                cell.forget();
            }
            stays
        });
        let mut queue = lock(&self.queue);
        old.into_iter().rev().for_each(|cell| queue.push_front(cell));
    }

    fn make_room(&self, new: Option<&Arc<Cell>>) {
        if new.is_none() && self.used.load(Relaxed) <= self.limit {
            return;
        }
        // Cells are dropped after the lock is released, because their destructor takes other locks.
        let mut dropped = Vec::new();
        let mut queue = lock(&self.queue);
        queue.extend(new.map(Arc::downgrade));
        while self.used.load(Relaxed) > self.limit {
            let Some(oldest) = queue.pop_front() else { break };
            let Some(cell) = oldest.upgrade() else { continue };
            if cell.read_lately.swap(false, Relaxed) && queue.len() > 1 {
                queue.push_back(oldest);
            } else {
                cell.forget();
            }
            dropped.push(cell);
        }
        // Freed revisions leave dead entries in the queue.
        if queue.len() > 1024 && queue.len() / 2 > self.kept.load(Relaxed) {
            queue.retain(|cell| cell.strong_count() > 0);
        }
        drop(queue);
        drop(dropped);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = r#""kind":"A","apiVersion":"v1","#;

    fn frame(rest: &str) -> Result<BuiltFrame, Error> {
        Frame::build("ADDED", HEAD, |out| {
            out.extend_from_slice(format!("{{{HEAD}{rest}").as_bytes());
            Ok(Layout::default())
        })
    }

    #[test]
    fn parts_of_a_frame() {
        for rest in [
            r#""metadata":{"name":"a\"}","resourceVersion":"7","x":null},"data":{"metadata":{}}}"#,
            r#""metadata":{"resourceVersion":"7"}}"#,
            r#""a":[1,{"b":2}],"metadata":{"labels":{"resourceVersion":"x"},"resourceVersion":"7"}}"#,
        ] {
            let frame = frame(rest).unwrap().frame;
            let object = format!("{{{HEAD}{rest}");
            assert_eq!(frame.object(), object.as_bytes());
            assert_eq!(frame.item(), rest.as_bytes());
            let whole = format!("{{\"type\":\"ADDED\",\"object\":{object}}}\n");
            assert_eq!(frame.bytes(), whole.as_bytes());
            let deleted = frame.derive("DELETED", Some(12));
            let expect = whole.replace("ADDED", "DELETED").replace("\"7\"", "\"12\"");
            assert_eq!(deleted.bytes(), expect.as_bytes());
            assert_eq!(deleted.derive("ADDED", Some(7)).bytes(), whole.as_bytes());
            assert_eq!(deleted.derive("ADDED", Some(7)).item(), frame.item());
        }
        let broken = Frame::build("ADDED", HEAD, |out| {
            out.extend_from_slice(b"{}");
            Ok(Layout::default())
        });
        assert!(broken.is_err());
    }

    #[test]
    fn readers_at_the_same_moment_share_one_encoding() {
        let (encodings, kv) = (Encodings::new(4000), KeyValue::default());
        let both = std::sync::Barrier::new(4);
        let read = || {
            both.wait();
            encodings.frame(&kv, 0, || frame(r#""metadata":{}}"#)).unwrap();
            // A frame in another format is built from the JSON frame.
            let other = || encodings.frame(&kv, 0, || Err(Error::Head)).map(|frame| frame.bytes());
            encodings.other(&kv, Form::Metadata("v1"), other).unwrap();
        };
        std::thread::scope(|scope| {
            let readers: Vec<_> = (0..4).map(|_| scope.spawn(read)).collect();
            readers.into_iter().for_each(|reader| reader.join().unwrap());
        });
        assert_eq!(encodings.made(), 2);
    }

    #[test]
    fn a_version_finds_the_json_of_the_one_before_without_keeping_it() {
        let (encodings, before, now) =
            (Encodings::new(4000), Arc::new(KeyValue::default()), KeyValue::default());
        encodings.note_written(&now, Value::Null, WriteCache::default(), Some(&before));
        assert!(replaced(&now).is_none());
        let json = encodings.frame(&before, 0, || frame(r#""metadata":{}}"#)).unwrap();
        assert_eq!(replaced(&now).map(|(_, made)| made.frame.bytes()), Some(json.bytes()));
        drop(before);
        assert!(replaced(&now).is_none());
    }

    #[test]
    fn a_frame_too_long_to_keep_is_shared_while_it_is_held() {
        let (encodings, kv) = (Encodings::new(4000), KeyValue::default());
        let rest = format!(r#""metadata":{{}},"a":"{}"}}"#, "a".repeat(LARGE_FRAME_BYTES));
        let read = || encodings.frame(&kv, 0, || frame(&rest)).unwrap().bytes();
        let (first, second) = (read(), read());
        assert_eq!(first.as_ptr(), second.as_ptr());
        assert_eq!((encodings.made(), encodings.used()), (1, 0));
        drop((first, second));
        read();
        assert_eq!(encodings.made(), 2);
    }

    #[test]
    fn unread_encodings_are_evicted() {
        let encodings = Encodings::new(4000);
        let [busy, resting, converted] = [(); 3].map(|()| KeyValue::default());
        let read = |kv| encodings.frame(kv, 0, || frame(r#""metadata":{}}"#)).unwrap().size();
        let size = read(&busy);
        for _ in 0..3 {
            read(&busy);
            read(&resting);
            encodings.forget_unread();
            assert_eq!(encodings.used(), size);
        }
        assert_eq!(encodings.made(), 1 + 3);
        encodings.forget_unread();
        assert_eq!(encodings.used(), 0);
        encodings.keep_converted(&converted, 1, Arc::default());
        encodings.forget_unread();
        assert!(encodings.converted(&converted, 1).is_some());
    }

    #[test]
    fn kept_bytes_stay_below_the_limit() {
        let encodings = Encodings::new(4000);
        let kvs: Vec<KeyValue> = (0..100).map(|_| KeyValue::default()).collect();
        for kv in &kvs {
            let made = encodings.frame(kv, 0, || frame(r#""metadata":{}}"#)).unwrap();
            assert!(made.size() < 200);
            assert!(encodings.used() <= 4000);
        }
        let used = encodings.used();
        assert!(used > 3000);
        // It is cached, so `make` is not called.
        encodings.frame(&kvs[99], 0, || Err(Error::Head)).unwrap();
        drop(kvs);
        assert_eq!(encodings.used(), 0);
    }
}
