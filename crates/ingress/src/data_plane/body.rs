//! Streams bodies in both directions, with their trailers. Nothing is buffered.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use shedding::Activity;
use tokio::time::{Instant, Sleep};

use super::BoxError;
use super::connection::Connection;
use super::pool::Lease;
use super::request::Exchange;

type FramePoll = Poll<Option<Result<Frame<Bytes>, BoxError>>>;

/// How the upload of a request's body is going.
pub struct Upload {
    pub activity: Activity,
    pub is_complete: AtomicBool,
    pub is_too_large: AtomicBool,
    /// The client has sent an invalid body, or has left.
    pub has_failed: AtomicBool,
}

impl Upload {
    pub fn new(is_complete: bool) -> Upload {
        let [is_complete, is_too_large, has_failed] = [is_complete, false, false].map(AtomicBool::new);
        Upload { activity: Activity::new(), is_complete, is_too_large, has_failed }
    }
}

pub enum RequestBody {
    Empty,
    /// `allowance` is the number of bytes that may still come.
    Stream {
        body: Incoming,
        allowance: u64,
        upload: Arc<Upload>,
        connection: Arc<Connection>,
    },
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let RequestBody::Stream { body, allowance, upload, connection } = self.get_mut() else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(&mut *body).poll_frame(cx));
        upload.activity.touch();
        connection.usage().activity.touch();
        upload.is_complete.store(frame.is_none() || body.is_end_stream(), Relaxed);
        upload.has_failed.store(matches!(frame, Some(Err(_))), Relaxed);
        let length = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()).map_or(0, Bytes::len);
        let Some(rest) = allowance.checked_sub(length as u64) else {
            upload.is_too_large.store(true, Relaxed);
            return Poll::Ready(Some(Err("the request's body is too large".into())));
        };
        *allowance = rest;
        Poll::Ready(frame.map(|frame| frame.map_err(BoxError::from)))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            RequestBody::Empty => true,
            RequestBody::Stream { body, .. } => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            RequestBody::Empty => SizeHint::with_exact(0),
            RequestBody::Stream { body, .. } => body.size_hint(),
        }
    }
}

pub enum Content {
    Own(Option<Bytes>),
    /// Dropping the lease returns the connection to the pool.
    Backend {
        body: Incoming,
        _lease: Lease,
    },
}

pub struct ResponseBody {
    content: Content,
    exchange: Exchange,
    /// The read timeout. It runs only while the backend is awaited, not while the client is slow.
    timer: Option<Pin<Box<Sleep>>>,
    is_waiting: bool,
}

impl ResponseBody {
    pub fn new(content: Content, exchange: Exchange) -> ResponseBody {
        ResponseBody { content, exchange, timer: None, is_waiting: false }
    }

    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> FramePoll {
        let timeout = self.exchange.route.as_ref().map(|route| route.timeouts).unwrap_or_default().read;
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        if !std::mem::replace(&mut self.is_waiting, true) {
            timer.as_mut().reset(Instant::now() + timeout);
        }
        timer.as_mut().poll(cx).map(|()| Some(Err("the backend's response has stalled".into())))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let this = self.get_mut();
        let frame = match &mut this.content {
            Content::Own(text) => text.take().map(|text| Ok(Frame::data(text))),
            Content::Backend { body, .. } => match Pin::new(body).poll_frame(cx) {
                Poll::Ready(frame) => frame.map(|frame| frame.map_err(BoxError::from)),
                Poll::Pending => return this.poll_timeout(cx),
            },
        };
        this.is_waiting = false;
        this.exchange.connection.usage().activity.touch();
        let length = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()).map_or(0, Bytes::len);
        this.exchange.bytes_sent += length as u64;
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Own(text) => text.is_none(),
            Content::Backend { body, .. } => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Own(text) => SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64),
            Content::Backend { body, .. } => body.size_hint(),
        }
    }
}
