//! What a connection is doing, as its server reports it.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};

use http::{Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use tokio_util::sync::CancellationToken;

use crate::table::Table;
use crate::{Activity, lock};

/// In the count of requests: the table lists the connection as busy, and must learn when it is idle again.
const LISTED_AS_BUSY: usize = 1 << (usize::BITS - 1);

/// A connection is idle unless it has a request in progress, or is a tunnel.
pub struct Usage {
    /// The end of a request counts. Headers that trickle in do not.
    pub activity: Activity,
    /// It carries a stream for the rest of its life, such as a WebSocket.
    pub is_tunnel: AtomicBool,
    /// Whatever serves the connection must close it at once when this is cancelled.
    pub shed: CancellationToken,
    requests: AtomicUsize,
    pub(crate) id: u64,
    table: Weak<Mutex<Table>>,
}

impl Usage {
    pub(crate) fn new(id: u64, table: Weak<Mutex<Table>>) -> Usage {
        let (activity, is_tunnel, shed, requests) = Default::default();
        Usage { activity, is_tunnel, shed, requests, id, table }
    }

    /// Runs `serve`, and drops it if the connection is shed.
    pub fn until_shed<F: Future>(&self, serve: F) -> impl Future<Output = ()> + use<F> {
        // Boxed, or the future would have its size twice.
        let (shed, serve) = (self.shed.clone(), Box::pin(serve));
        async move { drop(shed.run_until_cancelled(serve).await) }
    }

    /// Counts a request as in progress until the result is dropped.
    pub fn request(self: &Arc<Self>) -> Request {
        self.begin_request();
        Request(self.clone())
    }

    /// For a server that cannot hold a [`Request`].
    pub fn begin_request(&self) {
        self.requests.fetch_add(1, Relaxed);
    }

    /// Returns whether it was the connection's last.
    pub fn end_request(&self) -> bool {
        self.activity.touch();
        let before = self.requests.fetch_sub(1, Relaxed);
        if before == LISTED_AS_BUSY + 1
            && let Some(table) = self.table.upgrade()
        {
            let mut table = lock(&table);
            self.requests.fetch_and(!LISTED_AS_BUSY, Relaxed);
            table.list_as_idle(self.id);
        }
        before & !LISTED_AS_BUSY == 1
    }

    /// Whether it is busy. If so, the table is told when that ends. The caller has locked the table.
    pub(crate) fn watch_if_busy(&self) -> bool {
        let mark = |count: usize| (count & !LISTED_AS_BUSY > 0).then_some(count | LISTED_AS_BUSY);
        self.is_tunnel.load(Relaxed) || self.requests.try_update(Relaxed, Relaxed, mark).is_ok()
    }
}

/// A request in progress.
pub struct Request(Arc<Usage>);

impl Request {
    /// Extends the request to the end of the response's body. An upgrade makes the connection a tunnel.
    pub fn until_sent<B>(self, response: Response<B>) -> Response<ResponseBody<B>> {
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            self.0.is_tunnel.store(true, Relaxed);
        }
        ResponseBody::holding(response, Some(self))
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.0.end_request();
    }
}

/// See [`Request::until_sent`].
pub struct ResponseBody<B> {
    body: B,
    _request: Option<Request>,
}

impl<B> ResponseBody<B> {
    /// For a server that also has connections outside of any pool.
    pub fn holding(response: Response<B>, request: Option<Request>) -> Response<ResponseBody<B>> {
        response.map(|body| ResponseBody { body, _request: request })
    }
}

impl<B: Body + Unpin> Body for ResponseBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
