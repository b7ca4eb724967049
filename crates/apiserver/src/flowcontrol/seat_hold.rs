//! Keeps a request's seats while its response body is still being produced: large lists, and the initial
//! events of a watch.
//!
//! **Invariant:** a large response keeps its seats until it is read, even if it is already in memory. Nothing
//! else limits how many of them a client can leave there.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use http::Response;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Permit;
use crate::body::{Body, BoxError};

/// After this time the client is the bottleneck, not the server, so a watch releases its seats.
const MAX_HOLD: Duration = Duration::from_secs(10);
/// The size from which a response or chunk counts as large. The usual chunks of a list are smaller.
const LARGE_BYTES: usize = 256 << 10;
/// Large data is sent in copies of this size. hyper keeps a buffer for as long as the client stalls, and a
/// slice would keep the whole allocation alive.
const COPY: usize = 64 << 10;

/// Marks a response whose body is still being produced.
#[derive(Clone)]
struct BusyMarker(CancellationToken);

/// Marks the response as busy until the returned guard is dropped.
pub fn busy(response: &mut Response<Body>) -> DropGuard {
    let done = CancellationToken::new();
    response.extensions_mut().insert(BusyMarker(done.clone()));
    done.drop_guard()
}

impl Permit {
    /// Releases the seats once the response is not busy. The body of a client that stops reading is never
    /// polled, so a timer aborts it at `deadline`. A response without a deadline continues without seats
    /// after [`MAX_HOLD`].
    pub fn release_after(self, response: &mut Response<Body>, deadline: Option<Instant>) {
        let busy = response.extensions_mut().remove::<BusyMarker>();
        let Some(deadline) = deadline else {
            if let Some(BusyMarker(done)) = busy {
                tokio::spawn(async move {
                    let _ = timeout(MAX_HOLD, done.cancelled()).await;
                    drop(self);
                });
            }
            return;
        };
        if busy.is_none() && response.body().size_hint().lower() < LARGE_BYTES as u64 {
            return;
        }
        let (body, done) = (std::mem::take(response.body_mut()), CancellationToken::new());
        let unsent = UnsentBody { long: Bytes::new(), body, _done: done.clone().drop_guard() };
        let unsent = Arc::new(Mutex::new(Some(unsent)));
        let left = Arc::downgrade(&unsent);
        *response.body_mut() = AbortableBody(unsent).boxed_unsync();
        tokio::spawn(async move {
            if timeout_at(deadline, done.cancelled()).await.is_err()
                && let Some(unsent) = left.upgrade()
            {
                unsent.lock().unwrap_or_else(PoisonError::into_inner).take();
            }
            drop(self);
        });
    }
}

/// A body that the timer can abort.
struct AbortableBody(Arc<Mutex<Option<UnsentBody>>>);

struct UnsentBody {
    /// The rest of a large chunk, which precedes the rest of the body.
    long: Bytes,
    body: Body,
    _done: DropGuard,
}

impl http_body::Body for AbortableBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let mut unsent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(UnsentBody { long, body, .. }) = &mut *unsent else {
            return Poll::Ready(Some(Err("the request timed out".into())));
        };
        if long.is_empty() {
            match ready!(Pin::new(body).poll_frame(cx)) {
                Some(Ok(frame)) if frame.data_ref().is_some_and(|data| data.len() >= LARGE_BYTES) => {
                    *long = frame.into_data().unwrap_or_default();
                }
                other => return Poll::Ready(other),
            }
        }
        let copy = Bytes::copy_from_slice(&long[..long.len().min(COPY)]);
        long.advance(copy.len());
        Poll::Ready(Some(Ok(Frame::data(copy))))
    }

    fn is_end_stream(&self) -> bool {
        let unsent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        unsent.as_ref().is_some_and(|unsent| unsent.long.is_empty() && unsent.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let unsent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let exact = |unsent: &UnsentBody| Some(unsent.body.size_hint().exact()? + unsent.long.len() as u64);
        unsent.as_ref().and_then(exact).map(SizeHint::with_exact).unwrap_or_default()
    }
}
