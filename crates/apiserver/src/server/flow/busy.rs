//! Answers whose work goes on after their head: long lists, and the state with which a watch begins. They keep their seats.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http_body::Frame;
use http_body_util::BodyExt as _;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Admitted;
use crate::server::{Body, BoxError};

/// A watcher that is slower than this sets the pace, not the server.
const LONGEST: Duration = Duration::from_secs(10);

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
        let Some(Busy(done)) = response.extensions_mut().remove() else { return };
        let Some(deadline) = deadline else {
            tokio::spawn(async move {
                let _ = timeout(LONGEST, done.cancelled()).await;
                drop(self);
            });
            return;
        };
        let body = Arc::new(Mutex::new(Some(std::mem::take(response.body_mut()))));
        let left = Arc::downgrade(&body);
        *response.body_mut() = Breakable(body).boxed_unsync();
        tokio::spawn(async move {
            if timeout_at(deadline, done.cancelled()).await.is_err()
                && let Some(body) = left.upgrade()
            {
                body.lock().unwrap_or_else(PoisonError::into_inner).take();
            }
            drop(self);
        });
    }
}

/// A body that can be taken away.
struct Breakable(Arc<Mutex<Option<Body>>>);

impl http_body::Body for Breakable {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(body) => Pin::new(body).poll_frame(cx),
            None => Poll::Ready(Some(Err("the request's time is over".into()))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).as_ref().is_some_and(Body::is_end_stream)
    }
}
