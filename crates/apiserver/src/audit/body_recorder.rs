//! A body wrapper that captures the bytes, and reports them when the body ends.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt as _;

use crate::body::{Body, BoxError};

/// A longer body is not recorded at all.
const MAX_BODY_BYTES: usize = 64 << 20;

type Callback = Box<dyn FnOnce(Vec<u8>) + Send>;

struct RecordingBody {
    body: Body,
    copy: Option<Vec<u8>>,
    done: Option<Callback>,
}

/// The same body. `done` is called once, when it has ended or is dropped, with its bytes if `copies`.
pub(super) fn record_body(body: Body, copies: bool, done: impl FnOnce(Vec<u8>) + Send + 'static) -> Body {
    RecordingBody { body, copy: copies.then(Vec::new), done: Some(Box::new(done)) }.boxed_unsync()
}

impl RecordingBody {
    fn finish(&mut self) {
        if let Some(done) = self.done.take() {
            done(self.copy.take().unwrap_or_default());
        }
    }
}

impl http_body::Body for RecordingBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                if let (Some(data), Some(copy)) = (frame.data_ref(), &mut self.copy) {
                    if copy.len() + data.len() > MAX_BODY_BYTES {
                        self.copy = None;
                    } else {
                        copy.extend_from_slice(data);
                    }
                }
                // A body that reports its end is not polled again.
                if self.body.is_end_stream() {
                    self.finish();
                }
            }
            Poll::Ready(_) => self.finish(),
            Poll::Pending => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for RecordingBody {
    fn drop(&mut self) {
        self.finish();
    }
}
