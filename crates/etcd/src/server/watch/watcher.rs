//! One watch of a stream.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use futures::Stream as _;

use super::super::auth::range;
use crate::bbolt::schema::key_value;
use crate::error::Error;
use crate::kv::KeyValue;
use crate::proto::etcdserverpb::WatchCreateRequest;
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::mvccpb;
use crate::watch::{Event, EventKind, Watch, WatchStream};

/// So many events, or a few more, go into one answer.
const EVENTS: usize = 1000;
/// The same, for their bytes.
const BYTES: usize = 1 << 20;
/// The field of an answer that has its events; the last one.
const FIELD: u32 = 11;

/// The event that was written last. Watches of one stream often have the same range, and each wants the same then.
#[derive(Default)]
pub struct Last {
    of: Option<Arc<KeyValue>>,
    prev_kv: bool,
    bytes: Bytes,
}

impl Last {
    /// An event as a field of an answer.
    fn write(&mut self, event: &Event, prev_kv: bool) -> Bytes {
        let same = self.of.as_ref().is_some_and(|of| Arc::ptr_eq(of, &event.kv));
        if !same || self.prev_kv != prev_kv {
            let kind = match event.kind {
                EventKind::Put => mvccpb::event::EventType::Put,
                EventKind::Delete => mvccpb::event::EventType::Delete,
            };
            let prev = event.prev.as_ref().filter(|_| prev_kv);
            let written = mvccpb::Event {
                r#type: kind.into(),
                kv: Some(key_value(&event.kv)),
                prev_kv: prev.map(|prev| key_value(prev)),
            };
            let mut bytes = BytesMut::with_capacity(prost::encoding::message::encoded_len(FIELD, &written));
            prost::encoding::message::encode(FIELD, &written, &mut bytes);
            *self = Last { of: Some(Arc::clone(&event.kv)), prev_kv, bytes: bytes.freeze() };
        }
        self.bytes.clone()
    }
}

pub struct Watcher {
    stream: WatchStream,
    /// How the stream has ended, to be told after the events before that.
    ended: Option<Error>,
    waker: Waker,
    start_revision: i64,
    prev_kv: bool,
    puts: bool,
    deletes: bool,
    fragment: bool,
    progress_notify: bool,
    /// Since the last tick there were events, which say as much as a word on progress.
    told: bool,
}

/// What a request asks to watch. No key is the first, and no revision the one after `now`, whatever is committed
/// before the watch is there.
pub fn watch(request: &WatchCreateRequest, now: i64) -> Watch {
    let key = if request.key.is_empty() { &Bytes::from_static(b"\0") } else { &request.key };
    let keys = range(key, &request.range_end);
    let start_revision = if request.start_revision == 0 { now + 1 } else { request.start_revision };
    Watch { keys, start_revision, prev_kv: request.prev_kv, beyond_compaction: false }
}

impl Watcher {
    pub fn new(stream: WatchStream, request: &WatchCreateRequest, waker: Waker) -> Self {
        let without = |kind: FilterType| request.filters().any(|filter| filter == kind);
        Watcher {
            stream,
            ended: None,
            waker,
            start_revision: request.start_revision,
            prev_kv: request.prev_kv,
            puts: !without(FilterType::Noput),
            deletes: !without(FilterType::Nodelete),
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            told: false,
        }
    }

    /// The next events, written, and the revision that they reach to, or nothing; then the bell rings when there is more.
    pub fn take(&mut self, last: &mut Last) -> Result<Option<(i64, Vec<Bytes>)>, Error> {
        if let Some(error) = self.ended.take() {
            return Err(error);
        }
        let (mut events, mut bytes, mut revision) = (Vec::new(), 0, 0);
        let mut cx = Context::from_waker(&self.waker);
        while events.len() < EVENTS && bytes < BYTES {
            let batch = match Pin::new(&mut self.stream).poll_next(&mut cx) {
                Poll::Ready(Some(Ok(batch))) => batch,
                Poll::Ready(ended) => {
                    self.ended = Some(ended.and_then(Result::err).unwrap_or(Error::Stopped));
                    break;
                }
                Poll::Pending => return Ok(self.found(revision, events)),
            };
            revision = batch.revision;
            for event in &batch.events {
                let wanted = match event.kind {
                    EventKind::Put => self.puts,
                    EventKind::Delete => self.deletes,
                };
                if wanted {
                    let event = last.write(event, self.prev_kv);
                    bytes += event.len();
                    events.push(event);
                }
            }
        }
        self.waker.wake_by_ref();
        Ok(self.found(revision, events))
    }

    fn found(&mut self, revision: i64, events: Vec<Bytes>) -> Option<(i64, Vec<Bytes>)> {
        self.told |= !events.is_empty();
        (!events.is_empty()).then_some((revision, events))
    }

    /// The events in as many answers as the client wants them: one, or, if it takes fragments, some that are shorter
    /// than `limit` unless they have one event.
    pub fn parts(&self, events: Vec<Bytes>, limit: usize) -> Vec<Vec<Bytes>> {
        if !self.fragment {
            return vec![events];
        }
        let (mut parts, mut bytes) = (vec![Vec::new()], 0);
        for event in events {
            let more = event.len();
            match parts.last_mut() {
                Some(part) if part.is_empty() || bytes + more < limit => part.push(event),
                _ => {
                    parts.push(vec![event]);
                    bytes = 0;
                }
            }
            bytes += more;
        }
        parts
    }

    pub fn begins_by(&self, revision: i64) -> bool {
        self.start_revision <= revision
    }

    /// Everything through `revision` has been told, and the watch has begun by then.
    pub fn stands_at(&mut self, revision: i64) -> bool {
        self.begins_by(revision) && self.stream.progress() >= revision
    }

    /// Asked at each tick.
    pub fn wants_progress(&mut self) -> bool {
        self.progress_notify && !std::mem::take(&mut self.told)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_from_now_begins_after_the_revision_that_is_told() {
        for (start_revision, expect) in [(0, 8), (3, 3)] {
            let request = WatchCreateRequest { start_revision, ..Default::default() };
            assert_eq!(watch(&request, 7).start_revision, expect);
        }
    }
}
