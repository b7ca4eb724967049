//! Encodings of stored objects, made once per revision for all readers.
//!
//! One buffer of JSON per revision is a whole watch frame, `{"type":"ADDED","object":{…}}⏎`; an answer to GET is
//! a slice of it, a list's item the same slice without `kind` and `apiVersion`, its metadata a slice in that.
//! Frames in other forms and rows of tables are kept beside it once somebody wants them; protobuf answers and
//! lists are not: the stored bytes are spliced (`splice`). The buffers hang on the store's key-values, so they
//! die with the revision; [`Encodings`] keeps their sum below a limit, and lets go of those that nobody reads.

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

use super::{
    Known,
    compact::{metadata_in, version_in},
};

/// So much room may stay unused behind a frame.
const SLACK: usize = 96;
/// A frame of so many bytes is shared for as long as somebody holds it, whether there is room to keep it or not.
pub const LONG: usize = 64 << 10;

/// The same bytes, which keep `held` alive.
pub fn holding<T: Send + 'static>(bytes: Bytes, held: T) -> Bytes {
    struct Holding<T> {
        bytes: Bytes,
        _held: T,
    }
    impl<T> AsRef<[u8]> for Holding<T> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Holding { bytes, _held: held })
}

/// A watch frame and where its parts lie.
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

/// A frame, and what its object's next state may copy of it.
#[derive(Clone, Debug)]
pub struct Made {
    pub frame: Frame,
    pub parts: Parts,
}

impl From<Frame> for Made {
    fn from(frame: Frame) -> Made {
        Made { frame, parts: Parts::default() }
    }
}

/// Why stored bytes have no JSON form.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Decode(String),
    #[error("the object's JSON does not begin with its kind")]
    Head,
}

impl Frame {
    /// Builds the frame around what `write` appends: the object's JSON with its resourceVersion, beginning with
    /// `{` and `head` (`"kind":"…","apiVersion":"…",`). If it knows where the metadata lie, they need not be looked for.
    pub fn build(
        event: &str,
        head: &str,
        write: impl FnOnce(&mut Vec<u8>) -> Result<Layout, Error>,
    ) -> Result<Made, Error> {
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
        Ok(Made { frame: Self { bytes: out.into(), object: start..end, rest, metadata }, parts })
    }

    /// The same object under another event type, and for deletions another version.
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

    /// The object as GET answers it.
    pub fn object(&self) -> Bytes {
        self.bytes.slice(self.object.clone())
    }

    /// The object as an item of a list is written: `{` and these bytes.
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

/// A form of frames besides that of JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Protobuf,
    /// `PartialObjectMetadata` in JSON, with the version of `meta.k8s.io`.
    Metadata(&'static str),
    /// The same in protobuf.
    ProtobufMetadata(&'static str),
}

/// A row of a table, all but what is included of the object.
#[derive(Debug)]
pub struct Row {
    /// `"cells":[…]`, and conditions.
    pub text: Vec<u8>,
    /// Where in it the time since the object's creation goes, and that creation in seconds.
    pub age: Option<(usize, i64)>,
}

#[derive(Clone)]
enum Kept {
    /// For built-in kinds 0, for the others what they are told apart by.
    Json(u64, Made),
    Other(Form, Bytes),
    Row(Arc<Row>),
    /// In the version of the record with this tag, as its webhook has made it.
    Converted(u64, Arc<KeyValue>),
}

impl Kept {
    fn size(&self) -> usize {
        match self {
            Self::Json(_, made) => made.frame.size() + made.parts.size(),
            Self::Other(_, bytes) => bytes.len(),
            Self::Row(row) => row.text.len() + size_of::<Row>(),
            Self::Converted(_, kv) => kv.value.len() + size_of::<KeyValue>(),
        }
    }

    /// The same, with a frame that keeps this alive.
    fn lend(self: &Arc<Self>) -> Self {
        let mut lent = Self::clone(self);
        if let Self::Json(_, Made { frame: Frame { bytes, .. }, .. }) | Self::Other(_, bytes) = &mut lent {
            *bytes = holding(std::mem::take(bytes), Arc::clone(self));
        }
        lent
    }
}

/// What is kept with a key-value: its encodings, while there is room, and its selectable fields.
pub struct Cell {
    kept: Mutex<Vec<Kept>>,
    /// Held while a frame is made, in JSON or in another form (which may need the one in JSON): who wants the same
    /// one at the same moment waits for it. In it is the last long one, for as long as somebody holds that.
    making: [Mutex<Weak<Kept>>; 2],
    read_lately: AtomicBool,
    fields: OnceLock<BTreeMap<String, String>>,
    object: OnceLock<Option<Arc<Value>>>,
    written: Mutex<Option<Written>>,
    /// Applies that changed nothing, by their hashes, and what they were warned of.
    unchanged: Mutex<Vec<([u8; 32], Vec<String>)>>,
    owner: Arc<Encodings>,
}

/// What is at hand of a version for a short time after it was written.
struct Written {
    /// For the next write.
    object: Value,
    known: Known,
    /// For its own JSON, as long as the store has it among its recent events.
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
            self.owner.used.fetch_sub(kept.iter().map(Kept::size).sum(), Relaxed);
            self.owner.kept.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for Cell {
    fn drop(&mut self) {
        self.forget();
    }
}

/// Looks at the kept frame with this tag, and at the row if that is kept too. It is for lists: under one lock, and without counting
/// a reference. Whether `look` has had what it needs; it is not shown a long frame, for whose copy others would have to wait.
pub(super) fn peek(kv: &KeyValue, tag: u64, look: impl FnOnce(&Frame, Option<&Row>) -> bool) -> bool {
    let Some(cell) = kv.derived.get::<Cell>() else { return false };
    let all = lock(&cell.kept);
    let (mut frame, mut row) = (None, None);
    for kept in all.iter() {
        match kept {
            Kept::Json(of, made) if *of == tag && made.frame.size() < LONG => frame = Some(&made.frame),
            Kept::Row(kept) => row = Some(&**kept),
            _ => {}
        }
    }
    frame.inspect(|_| cell.note_read()).is_some_and(|frame| look(frame, row))
}

/// What an apply was warned of that changed nothing; `None`: it may change something.
pub fn unchanged_by(kv: &KeyValue, apply: impl FnOnce() -> Option<[u8; 32]>) -> Option<Vec<String>> {
    let cell = kv.derived.get::<Cell>().filter(|cell| !lock(&cell.unchanged).is_empty())?;
    let apply = apply()?;
    let unchanged = lock(&cell.unchanged);
    unchanged.iter().find(|(known, _)| *known == apply).map(|(_, warnings)| warnings.clone())
}

/// The version that a lately written one has replaced, if its JSON as a built-in kind is kept.
pub fn replaced(kv: &KeyValue) -> Option<(Arc<KeyValue>, Made)> {
    let replaced = lock(&kv.derived.get::<Cell>()?.written).as_ref()?.replaced.as_ref()?.upgrade()?;
    let made = lock(&replaced.derived.get::<Cell>()?.kept).iter().find_map(|kept| match kept {
        Kept::Json(0, made) => Some(made.clone()),
        _ => None,
    })?;
    Some((replaced, made))
}

/// Lets go of what was kept for the next write, which has happened; that goes on with what is known.
pub fn overwritten(kv: &KeyValue) -> Option<Known> {
    let written = lock(&kv.derived.get::<Cell>()?.written).take();
    written.map(|written| written.known)
}

/// Looks at what is known of a lately written version, or changes it, under its lock.
pub fn known<T>(kv: &KeyValue, look: impl FnOnce(&mut Known) -> T) -> Option<T> {
    lock(&kv.derived.get::<Cell>()?.written).as_mut().map(|written| look(&mut written.known))
}

/// All encodings that are kept, oldest first; those not read since the last look go first.
pub struct Encodings {
    limit: usize,
    used: AtomicUsize,
    kept: AtomicUsize,
    made: AtomicU64,
    queue: Mutex<VecDeque<Weak<Cell>>>,
    /// What was written lately, and when.
    written: Mutex<VecDeque<(Instant, Weak<Cell>)>>,
}

/// An object is mostly written several times in short order: made, bound, started. So long its value is kept.
const WRITTEN: Duration = Duration::from_secs(5);
/// Of so many objects at most.
const MOST_WRITTEN: usize = 1024;

impl Encodings {
    /// `limit`: bytes kept at most.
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

    /// Bytes kept at most.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Bytes kept now.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// How many encodings were made so far, kept or not.
    pub fn made(&self) -> u64 {
        self.made.load(Relaxed)
    }

    /// The frame of a key-value, made by `make` if it is not kept.
    pub fn frame(
        self: &Arc<Self>,
        kv: &KeyValue,
        tag: u64,
        make: impl FnOnce() -> Result<Made, Error>,
    ) -> Result<Frame, Error> {
        let find = |kept: &Kept| match kept {
            Kept::Json(of, made) if *of == tag => Some(made.frame.clone()),
            _ => None,
        };
        let make = || make().map(|made| (made.frame.clone(), made));
        self.find_or(kv, 0, find, || make().map(|(frame, made)| (Kept::Json(tag, made), frame)))
    }

    /// A frame in another form.
    pub fn other<E>(
        self: &Arc<Self>,
        kv: &KeyValue,
        form: Form,
        make: impl FnOnce() -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        let find = |kept: &Kept| match kept {
            Kept::Other(of, bytes) if *of == form => Some(bytes.clone()),
            _ => None,
        };
        self.find_or(kv, 1, find, || make().map(|bytes| (Kept::Other(form, bytes.clone()), bytes)))
    }

    /// What a webhook has made of a key-value.
    pub fn converted(&self, kv: &KeyValue, tag: u64) -> Option<Arc<KeyValue>> {
        let cell = kv.derived.get::<Cell>()?;
        let kept = lock(&cell.kept);
        kept.iter().find_map(|kept| match kept {
            Kept::Converted(of, kv) if *of == tag => Some(kv.clone()),
            _ => None,
        })
    }

    /// Keeps it for the next reader.
    pub fn keep_converted(self: &Arc<Self>, kv: &KeyValue, tag: u64, converted: Arc<KeyValue>) {
        self.add(&self.cell(kv), Kept::Converted(tag, converted));
    }

    /// The kept row.
    pub fn row(&self, kv: &KeyValue) -> Option<Arc<Row>> {
        let cell = kv.derived.get::<Cell>()?;
        let kept = lock(&cell.kept);
        kept.iter().find_map(|kept| match kept {
            Kept::Row(row) => Some(row.clone()),
            _ => None,
        })
    }

    /// Keeps a row.
    pub fn keep_row(self: &Arc<Self>, kv: &KeyValue, row: Arc<Row>) {
        self.add(&self.cell(kv), Kept::Row(row));
    }

    fn find_or<T, E>(
        self: &Arc<Self>,
        kv: &KeyValue,
        making: usize,
        find: impl Fn(&Kept) -> Option<T>,
        make: impl FnOnce() -> Result<(Kept, T), E>,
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
        if new.size() >= LONG {
            let held = Arc::new(new);
            *lent = Arc::downgrade(&held);
            new = held.lend();
            value = find(&new).unwrap_or(value);
        }
        self.add(&cell, new);
        Ok(value)
    }

    fn add(&self, cell: &Arc<Cell>, new: Kept) {
        let size = new.size();
        if size > self.limit / 4 {
            return;
        }
        let first = {
            let mut kept = lock(&cell.kept);
            kept.reserve_exact(1);
            kept.push(new);
            // While it is locked: who takes it out subtracts.
            self.used.fetch_add(size, Relaxed);
            if kept.len() == 1 {
                self.kept.fetch_add(1, Relaxed);
            }
            kept.len() == 1
        };
        self.make_room(first.then_some(cell));
    }

    /// The selectable fields of a key-value, worked out once.
    pub fn fields<T>(
        self: &Arc<Self>,
        kv: &KeyValue,
        make: impl FnOnce() -> BTreeMap<String, String>,
        read: impl FnOnce(&BTreeMap<String, String>) -> T,
    ) -> T {
        read(self.cell(kv).fields.get_or_init(make))
    }

    /// The decoded object of a key-value, decoded once; `None` if that is impossible. For kinds of which there are
    /// few objects, since nothing limits what is kept.
    pub fn object(
        self: &Arc<Self>,
        kv: &KeyValue,
        make: impl FnOnce() -> Option<Value>,
    ) -> Option<Arc<Value>> {
        self.cell(kv).object.get_or_init(|| make().map(Arc::new)).clone()
    }

    /// Keeps what was just written, for the next write of the same object, and the version that it has replaced.
    pub fn note_written(
        self: &Arc<Self>,
        kv: &KeyValue,
        object: Value,
        known: Known,
        replaced: Option<&Arc<KeyValue>>,
    ) {
        let (cell, now) = (self.cell(kv), Instant::now());
        *lock(&cell.written) = Some(Written { object, known, replaced: replaced.map(Arc::downgrade) });
        // Cells are dropped after the lock: their own drop wants other locks.
        let mut old = Vec::new();
        let mut written = lock(&self.written);
        written.push_back((now, Arc::downgrade(&cell)));
        while written.len() > MOST_WRITTEN || written.front().is_some_and(|(at, _)| now - *at > WRITTEN) {
            old.extend(written.pop_front().and_then(|(_, cell)| cell.upgrade()));
        }
        drop(written);
        old.iter().for_each(|cell| drop(lock(&cell.written).take()));
    }

    /// What [`Encodings::note_written`] has kept.
    pub fn written(&self, kv: &KeyValue) -> Option<Value> {
        Some(lock(&kv.derived.get::<Cell>()?.written).as_ref()?.object.clone())
    }

    /// Notes an apply that changed nothing. Of several appliers the last few count.
    pub fn note_unchanged(self: &Arc<Self>, kv: &KeyValue, apply: [u8; 32], warnings: Vec<String>) {
        const MOST: usize = 4;
        let cell = self.cell(kv);
        let mut unchanged = lock(&cell.unchanged);
        if unchanged.len() == MOST {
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

    /// Lets go of what nobody has asked for again since the last call: most objects are sent to their watchers once, and then
    /// rest. What a webhook has made stays, since the webhook may be away when it is wanted.
    pub fn forget_unread(&self) {
        // Not under the lock, which every new encoding takes.
        let mut old = std::mem::take(&mut *lock(&self.queue));
        old.retain(|cell| {
            let Some(cell) = cell.upgrade() else { return false };
            let stays = cell.read_lately.swap(false, Relaxed)
                || lock(&cell.kept).iter().any(|kept| matches!(kept, Kept::Converted(..)));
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
        // Cells are dropped after the lock: their own drop wants other locks.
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
        // Cells of dead revisions leave their places behind.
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

    fn frame(rest: &str) -> Result<Made, Error> {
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
            // a frame in another form is made of the one in JSON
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
        encodings.note_written(&now, Value::Null, Known::default(), Some(&before));
        assert!(replaced(&now).is_none());
        let json = encodings.frame(&before, 0, || frame(r#""metadata":{}}"#)).unwrap();
        assert_eq!(replaced(&now).map(|(_, made)| made.frame.bytes()), Some(json.bytes()));
        drop(before);
        assert!(replaced(&now).is_none());
    }

    #[test]
    fn a_frame_too_long_to_keep_is_shared_while_it_is_held() {
        let (encodings, kv) = (Encodings::new(4000), KeyValue::default());
        let rest = format!(r#""metadata":{{}},"a":"{}"}}"#, "a".repeat(LONG));
        let read = || encodings.frame(&kv, 0, || frame(&rest)).unwrap().bytes();
        let (first, second) = (read(), read());
        assert_eq!(first.as_ptr(), second.as_ptr());
        assert_eq!((encodings.made(), encodings.used()), (1, 0));
        drop((first, second));
        read();
        assert_eq!(encodings.made(), 2);
    }

    #[test]
    fn what_nobody_reads_is_let_go() {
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
        // Kept: not made again.
        encodings.frame(&kvs[99], 0, || Err(Error::Head)).unwrap();
        drop(kvs);
        assert_eq!(encodings.used(), 0);
    }
}
