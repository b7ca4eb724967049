//! Answers whose work goes on after their head: long lists, and the state with which a watch begins. They keep their seats.
//! So does a long answer in one piece until it is read: nothing else limits how many of them a client leaves in memory.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use http::Response;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Admitted;
use crate::server::{Body, BoxError};

/// A watcher that is slower than this sets the pace, not the server.
const LONGEST: Duration = Duration::from_secs(10);
/// Bytes from which an answer, or a piece of it, is long. The usual pieces of a list are not.
const LONG: usize = 256 << 10;
/// What is long goes out in copies of this size. hyper keeps what it was given for as long as the client likes, and a slice would keep all.
const COPY: usize = 64 << 10;

/// Marks such an answer.
#[derive(Clone)]
struct Busy(CancellationToken);

/// The answer is busy until what is returned is dropped.
pub fn busy(response: &mut Response<Body>) -> DropGuard {
    let done = CancellationToken::new();
    response.extensions_mut().insert(Busy(done.clone()));
    done.drop_guard()
}

impl Admitted {
    /// Gives the seats back when the answer is not busy, or no longer. Nobody looks at the body of a client that does not
    /// read, so a timer breaks it off at its `deadline`; one without a deadline goes on without seats after [`LONGEST`].
    pub fn leave_after(self, response: &mut Response<Body>, deadline: Option<Instant>) {
        let busy = response.extensions_mut().remove::<Busy>();
        let Some(deadline) = deadline else {
            if let Some(Busy(done)) = busy {
                tokio::spawn(async move {
                    let _ = timeout(LONGEST, done.cancelled()).await;
                    drop(self);
                });
            }
            return;
        };
        if busy.is_none() && response.body().size_hint().lower() < LONG as u64 {
            return;
        }
        let (body, done) = (std::mem::take(response.body_mut()), CancellationToken::new());
        let unsent = Unsent { long: Bytes::new(), body, _done: done.clone().drop_guard() };
        let unsent = Arc::new(Mutex::new(Some(unsent)));
        let left = Arc::downgrade(&unsent);
        *response.body_mut() = Breakable(unsent).boxed_unsync();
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

/// A body that can be taken away.
struct Breakable(Arc<Mutex<Option<Unsent>>>);

struct Unsent {
    /// The rest of a long piece, which comes before the rest of the body.
    long: Bytes,
    body: Body,
    _done: DropGuard,
}

impl http_body::Body for Breakable {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let mut unsent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(Unsent { long, body, .. }) = &mut *unsent else {
            return Poll::Ready(Some(Err("the request's time is over".into())));
        };
        if long.is_empty() {
            match ready!(Pin::new(body).poll_frame(cx)) {
                Some(Ok(frame)) if frame.data_ref().is_some_and(|data| data.len() >= LONG) => {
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
        let exact = |unsent: &Unsent| Some(unsent.body.size_hint().exact()? + unsent.long.len() as u64);
        unsent.as_ref().and_then(exact).map(SizeHint::with_exact).unwrap_or_default()
    }
}
