//! Watch requests: streams the initial events if requested, then the store's events.

use std::{
    future::Future,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
    vec,
};

use ::streaming::websocket;
use apimachinery::status::Status;
use bytes::Bytes;
use etcd::KeyValue;
use http::Response;
use http_body::Frame;
use http_body_util::BodyExt;
use prometheus_client::metrics::histogram::Histogram;
use tokio::{
    task::coop::unconstrained,
    time::{Instant, Sleep, sleep_until},
};
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};

use super::{
    Call,
    frames::{View, too_old},
    source::{Source, SourceError},
    watch_compression,
};
use crate::body::{Body, BoxError};
use crate::metrics::WatchEvents;
use crate::negotiation::{self, Format};
use crate::options::ListOptions;
use crate::state::shutdown::ShutdownSlot;
use crate::storage::{
    self, Selection,
    encoding::{LARGE_FRAME_BYTES, holding},
};
use crate::{crd, flowcontrol, response, strategy};

/// The approximate interval between bookmarks on an idle watch.
const BOOKMARK: Duration = Duration::from_secs(60);
/// Frames that are ready together are sent in one chunk of up to this size.
const CHUNK: usize = 16 << 10;
/// A watch with at most this many initial events releases its seat at once.
const MAX_EVENTS_WITHOUT_SEAT: usize = 64;
/// After this many consecutive chunks, a watch checks its deadline.
const CHUNKS_PER_DEADLINE_CHECK: u32 = 64;
/// Upper bound for `timeoutSeconds`, since a timer cannot be set arbitrarily far ahead.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// Ends a watch when it completes: with an ERROR event, or else normally.
pub(super) type Interruption = futures::future::BoxFuture<'static, Option<Status>>;

pub(super) async fn watch(
    call: &Call<'_>,
    interruption: Option<Interruption>,
) -> Result<Response<Body>, Status> {
    let began = Instant::now();
    let output = match crd::of(call.resource) {
        Some(_) => negotiation::custom_stream(&call.headers)?,
        None => negotiation::stream(&call.headers)?,
    };
    let mut options = ListOptions::parse(call.query, true)?;
    options.fields = strategy::resolve_fields(call.resource, options.fields)?;
    options.select_name(&call.info.name)?;
    let selection = Selection::new(call.resource, options.labels, options.fields);
    let keys = selection.scope(call.resource, call.namespace())?;
    let view = View::new(call, output, selection)?;
    let storage = &call.server.storage;
    let store = storage.store();
    let from = options.resource_version.unwrap_or(0);
    let with_state = options.send_initial_events == Some(true);
    let mut out = FrameBuffer::default();
    let mut initial = Vec::new();
    let mut initial_end = None;
    // `start + 1` must not overflow.
    let mut start = i64::try_from(from).unwrap_or(i64::MAX).min(i64::MAX - 1);
    let mut ended = false;
    if with_state {
        // The semantics of `NotOlderThan`.
        if let Err(status) = storage.wait_for(from).await {
            out.push(view.error(&status));
            ended = true;
        } else {
            let found = storage.select(call.resource, &view.selection, &keys, (&keys, 0, 0)).await;
            let found = found.map_err(|error| storage::store_error(&error))?;
            start = found.revision;
            initial = call.server.all_in_version(call.resource, found.kvs).await?;
            let durations = || call.server.metrics.watch_lists(call.resource, call.info);
            initial_end = options.allow_bookmarks.then(|| (durations(), began));
        }
    } else if from == 0 {
        start = store.revision();
    }
    let stream =
        if ended { None } else { Some(storage.watch(call.resource, &view.selection, keys, start).await) };
    let seconds = options.timeout_seconds.and_then(|s| u64::try_from(s).ok()).filter(|s| *s > 0);
    let lifetime = seconds.map_or_else(|| random_lifetime(call), Duration::from_secs).min(MAX_TIMEOUT);
    let media_type = match output.format {
        Format::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        _ => "application/json",
    };
    let mut response = response::bytes(200, media_type, Bytes::new());
    let body = WatchBody {
        view,
        out,
        busy: (initial.len() > MAX_EVENTS_WITHOUT_SEAT).then(|| flowcontrol::busy(&mut response)),
        initial: initial.into_iter(),
        initial_end,
        stream: stream.map(|stream| Source::new(call.server, call.resource, stream)),
        start,
        sent: start,
        idle: WatchTimers::new(lifetime, options.allow_bookmarks, end_of(call)),
        interruption,
        place: call.server.ending.place(),
        unbroken: 0,
        events: call.server.metrics.watch_events.of(call.resource),
    };
    *response.body_mut() = body.boxed_unsync();
    if with_state && options.allow_bookmarks && may_compress(call) {
        watch_compression::compress(&mut response);
    }
    Ok(response)
}

/// A WebSocket's messages are cut from the body, so that must stay plain.
fn may_compress(call: &Call<'_>) -> bool {
    response::wants_gzip(&call.headers)
        && !websocket::is_request(&call.headers)
        && call.server.gates.enabled("WatchListCompression")
}

/// The token that ends a watch early: on server shutdown, or when a custom resource's CRD changes.
fn end_of(call: &Call<'_>) -> CancellationToken {
    let custom = crd::of(call.resource);
    custom.map_or_else(|| call.server.shutdown.clone(), |custom| custom.definition.current.clone())
}

/// Between once and twice the configured timeout, so that watchers do not all reconnect together.
fn random_lifetime(call: &Call<'_>) -> Duration {
    let mut bytes = [0; 4];
    call.server.entropy.fill(&mut bytes);
    let part = f64::from(u32::from_le_bytes(bytes)) / f64::from(u32::MAX);
    least_lifetime(call.server.settings.min_watch).mul_f64(1.0 + part)
}

/// Zero means no limit.
fn least_lifetime(configured: Duration) -> Duration {
    if configured.is_zero() { MAX_TIMEOUT } else { configured.min(MAX_TIMEOUT) }
}

/// Frames waiting to be sent. A single frame is sent without a copy, shared with other watchers. Several are
/// concatenated, except for large ones.
#[derive(Default)]
struct FrameBuffer {
    one: Bytes,
    /// All frames, including the first, if there is more than one.
    several: Vec<Bytes>,
    length: usize,
}

impl FrameBuffer {
    fn push(&mut self, frame: Bytes) {
        let first = self.is_empty();
        self.length += frame.len();
        if first {
            self.one = frame;
            return;
        }
        if self.several.is_empty() {
            self.several.push(std::mem::take(&mut self.one));
        }
        self.several.push(frame);
    }

    fn is_empty(&self) -> bool {
        self.length == 0
    }

    fn length(&self) -> usize {
        self.length
    }

    /// Takes the next chunk; frames may remain.
    fn take(&mut self) -> Bytes {
        let FrameBuffer { one, mut several, .. } = std::mem::take(self);
        if several.is_empty() {
            return one;
        }
        if let Some(long) = several.iter().position(|frame| frame.len() >= LARGE_FRAME_BYTES) {
            several.drain(long.max(1)..).for_each(|frame| self.push(frame));
        }
        match several.as_slice() {
            [alone] => alone.clone(),
            short => short.concat().into(),
        }
    }
}

/// A reason to wake a watch, other than an event.
enum Wakeup {
    /// The deadline has passed, the server is stopping, or the CRD has changed.
    End,
    Bookmark,
}

/// One timer for the deadline and the bookmarks, plus the shutdown token. Events are far more frequent than
/// these, so the waker is registered once, and later polls only check flags.
struct WatchTimers {
    timer: Pin<Box<Sleep>>,
    deadline: Instant,
    bookmarks: bool,
    shutdown: CancellationToken,
    shut_down: Pin<Box<WaitForCancellationFutureOwned>>,
    registered: Option<Waker>,
}

impl WatchTimers {
    fn new(lifetime: Duration, bookmarks: bool, shutdown: CancellationToken) -> Self {
        let deadline = Instant::now() + lifetime;
        Self {
            timer: Box::pin(sleep_until(next(deadline, bookmarks))),
            deadline,
            bookmarks,
            shut_down: Box::pin(shutdown.clone().cancelled_owned()),
            shutdown,
            registered: None,
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Wakeup> {
        let registered = self.registered.as_ref().is_some_and(|waker| waker.will_wake(cx.waker()));
        let (over, due) = if registered {
            (self.shutdown.is_cancelled(), self.timer.is_elapsed())
        } else {
            self.registered = Some(cx.waker().clone());
            // In a task that has used up its Tokio budget the timer would not be registered, and it is not
            // polled again.
            let timer = pin!(unconstrained(self.timer.as_mut()));
            (self.shut_down.as_mut().poll(cx).is_ready(), timer.poll(cx).is_ready())
        };
        if over {
            return Poll::Ready(Wakeup::End);
        }
        if !due {
            return Poll::Pending;
        }
        self.registered = None;
        if Instant::now() >= self.deadline {
            return Poll::Ready(Wakeup::End);
        }
        let next = next(self.deadline, self.bookmarks);
        self.timer.as_mut().reset(next);
        Poll::Ready(Wakeup::Bookmark)
    }
}

fn next(deadline: Instant, bookmarks: bool) -> Instant {
    if bookmarks { deadline.min(Instant::now() + BOOKMARK) } else { deadline }
}

struct WatchBody {
    view: View,
    out: FrameBuffer,
    /// The initial objects that are not sent yet.
    initial: vec::IntoIter<Arc<KeyValue>>,
    /// Holds the seat until the initial objects are sent.
    busy: Option<DropGuard>,
    /// Set if the initial events end with a bookmark: the histogram for their duration, and the start time.
    initial_end: Option<(Histogram, Instant)>,
    /// `None` once the watch has ended; pending frames are still sent.
    stream: Option<Source>,
    start: i64,
    /// The newest resourceVersion that the client has seen.
    sent: i64,
    idle: WatchTimers,
    interruption: Option<Interruption>,
    /// Polled only after everything is sent.
    place: Option<ShutdownSlot>,
    /// Chunks sent since the timer and the shutdown token were last checked.
    unbroken: u32,
    events: WatchEvents,
}

impl WatchBody {
    /// Ends the watch with an ERROR event.
    fn fail(&mut self, status: &Status) {
        self.out.push(self.view.error(status));
        self.stream = None;
    }

    fn bookmark(&mut self) {
        let Some(stream) = &mut self.stream else { return };
        self.sent = stream.progress().max(self.sent);
        self.out.push(self.view.bookmark(self.sent, false));
    }

    /// Queues the next initial object, or the bookmark that ends them.
    ///
    /// # Returns
    /// False once the initial events are complete.
    fn start(&mut self) -> bool {
        if let Some(kv) = self.initial.next() {
            if self.view.selects(&kv) {
                match self.view.initial(&kv) {
                    Ok(frame) => {
                        self.events.observe(&frame);
                        self.out.push(frame);
                    }
                    Err(status) => {
                        self.initial = Vec::new().into_iter();
                        self.initial_end = None;
                        self.fail(&status);
                    }
                }
            }
            return true;
        }
        if self.busy.take().is_some() {
            // The exhausted iterator still holds an allocation sized for every object.
            self.initial = Vec::new().into_iter();
        }
        if let Some((durations, began)) = self.initial_end.take() {
            durations.observe(began.elapsed().as_secs_f64());
            self.out.push(self.view.bookmark(self.start, true));
            return true;
        }
        false
    }

    fn take(&mut self, batch: &etcd::Batch) {
        for event in &batch.events {
            // A client may start from a future version.
            if event.kv.mod_revision <= self.start {
                continue;
            }
            match self.view.event(event) {
                Ok(Some(frame)) => {
                    self.sent = event.kv.mod_revision;
                    self.events.observe(&frame);
                    // Keep the revision alive, so that watchers that read the event from the log later can
                    // share the frame.
                    self.out.push(if frame.len() >= LARGE_FRAME_BYTES {
                        holding(frame, event.kv.clone())
                    } else {
                        frame
                    });
                }
                Ok(None) => {}
                Err(status) => return self.fail(&status),
            }
        }
    }

    /// Polls the timer and the shutdown token.
    fn look_up(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.unbroken = 0;
        let interruption = self.interruption.as_mut().filter(|_| self.stream.is_some());
        let wakeup = match interruption.map(|interruption| interruption.as_mut().poll(cx)) {
            Some(Poll::Ready(Some(status))) => {
                self.fail(&status);
                return Poll::Ready(());
            }
            Some(Poll::Ready(None)) => Wakeup::End,
            Some(Poll::Pending) | None => ready!(self.idle.poll(cx)),
        };
        match wakeup {
            Wakeup::Bookmark => self.bookmark(),
            Wakeup::End => {
                // A final bookmark tells the client where to resume. Without one, client-go treats a watch
                // that ends within a second as failed, and relists.
                if self.idle.bookmarks {
                    self.bookmark();
                }
                self.stream = None;
            }
        }
        Poll::Ready(())
    }

    /// Takes the events that the stream has ready.
    ///
    /// # Returns
    /// Pending if there are none and `out` is empty.
    fn follow(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let Some(stream) = &mut self.stream {
            match stream.poll_next(cx) {
                Poll::Ready(Some(Ok(batch))) => self.take(&batch),
                Poll::Ready(Some(Err(SourceError::Conversion(status)))) => self.fail(&status),
                Poll::Ready(Some(Err(SourceError::Store(etcd::Error::Compacted { compact_revision })))) => {
                    self.fail(&too_old(self.sent, compact_revision));
                }
                Poll::Ready(Some(Err(SourceError::Store(etcd::Error::Stopped))) | None) => self.stream = None,
                Poll::Ready(Some(Err(SourceError::Store(error)))) => self.fail(&storage::store_error(&error)),
                Poll::Pending => return Poll::Pending,
            }
            let more = self.stream.as_ref().is_some_and(Source::has_more);
            if !self.out.is_empty() && (!more || self.out.length() >= CHUNK) {
                break;
            }
        }
        Poll::Ready(())
    }
}

impl http_body::Body for WatchBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        while this.out.length() < CHUNK && this.start() {}
        // A watcher with a backlog must also end at its deadline.
        if this.out.is_empty() && this.unbroken >= CHUNKS_PER_DEADLINE_CHECK {
            let _ = this.look_up(cx);
        }
        while this.out.is_empty() {
            if this.follow(cx).is_ready() {
                if this.out.is_empty() && this.stream.is_none() {
                    if let Some(place) = &mut this.place {
                        ready!(place.poll_turn(cx));
                    }
                    return Poll::Ready(None);
                }
            } else if this.look_up(cx).is_pending() {
                return Poll::Pending;
            }
        }
        this.unbroken += 1;
        Poll::Ready(Some(Ok(Frame::data(this.out.take()))))
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::coop::{consume_budget, has_budget_remaining};

    use super::*;

    #[test]
    fn a_long_frame_is_not_copied_for_its_neighbours() {
        let (mut out, long) = (FrameBuffer::default(), Bytes::from(vec![b'x'; LARGE_FRAME_BYTES]));
        for frame in [Bytes::from("a"), Bytes::from("b"), long.clone(), long.clone(), Bytes::from("c")] {
            out.push(frame);
        }
        assert_eq!(out.take(), "ab");
        assert_eq!([out.take().as_ptr(), out.take().as_ptr()], [long.as_ptr(); 2]);
        assert_eq!(out.take(), "c");
        assert!(out.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_that_begins_on_a_busy_connection_ends_in_time() {
        let mut idle = WatchTimers::new(Duration::from_secs(1), false, CancellationToken::new());
        while has_budget_remaining() {
            consume_budget().await;
        }
        let occasion = tokio::time::timeout(BOOKMARK, std::future::poll_fn(|cx| idle.poll(cx))).await;
        assert!(matches!(occasion, Ok(Wakeup::End)));
    }

    #[test]
    fn least_lifetimes() {
        assert_eq!([Duration::ZERO, Duration::MAX].map(least_lifetime), [MAX_TIMEOUT; 2]);
        assert_eq!(least_lifetime(BOOKMARK), BOOKMARK);
    }
}
