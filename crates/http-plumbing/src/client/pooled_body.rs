//! The body of an HTTP/1.1 response, whose connection can be used again once it has been read.

use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};

/// Calls `release` at the end of the body. After an error, or if the body is dropped before its end, `release`
/// is dropped instead, and with it the connection.
pub struct PooledBody<F> {
    body: Incoming,
    release: Option<F>,
}

impl<F: FnOnce()> PooledBody<F> {
    pub fn new(body: Incoming, release: F) -> Self {
        let mut pooled = PooledBody { body, release: Some(release) };
        if pooled.body.is_end_stream() {
            pooled.release();
        }
        pooled
    }

    fn release(&mut self) {
        if let Some(release) = self.release.take() {
            release();
        }
    }
}

impl<F: FnOnce() + Unpin> Body for PooledBody<F> {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        match &polled {
            Poll::Ready(Some(Err(_))) => self.release = None,
            // The end of a chunked body is not known earlier.
            Poll::Ready(None) => self.release(),
            Poll::Ready(_) if self.body.is_end_stream() => self.release(),
            _ => {}
        }
        polled.map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
