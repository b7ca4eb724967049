//! A pool of HTTP/2 connections to one server.
//!
//! hyper queues a request when its connection has no free stream, and behind watches it would wait for ever.
//! So the pool counts requests against the server's stream limit, and the caller opens another connection
//! when all are full.

use std::error::Error;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http2::Builder;
use hyper::rt::{Executor, Read, Write};
use hyper::{Request, Response};
use tokio::sync::Notify;

use super::{Failure, Http2, Sender, lock};

/// The maximum number of requests per connection, even if the server allows more.
pub(crate) const MAX_STREAMS: usize = 100;
/// The number of connections up to which the pool compensates for a server's low stream limit. Beyond it
/// requests queue, up to [`MAX_STREAMS`] per connection.
pub(crate) const MAX_CONNECTIONS: usize = 128;
/// The idle check interval. An additional connection is closed if it has no request, and got none since the
/// last check.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(45);

/// The open connections, oldest first. Requests go to the first with a free stream, so that the newest become
/// idle.
pub struct Pool<B>(Vec<StreamSlot<B>>);

/// A request's slot on a connection. Hold it until the response is dropped.
pub struct StreamSlot<B>(Arc<Connection<B>>);

/// A connection that is waiting for the server's stream limit. This future has no deadline.
pub type PendingConnection<B> = Pin<Box<dyn Future<Output = hyper::Result<StreamSlot<B>>> + Send>>;

struct Connection<B> {
    sender: Http2<B>,
    /// The stream limit, from the server's first SETTINGS.
    streams: usize,
    /// Since the last idle check.
    was_used: AtomicBool,
}

impl<B> Default for Pool<B> {
    fn default() -> Self {
        Pool(Vec::new())
    }
}

impl<B: Body + Send + 'static> Pool<B> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reserves a slot. `None` means that the caller must open another connection.
    pub fn reserve(&mut self) -> Option<StreamSlot<B>> {
        self.0.retain(|kept| !kept.0.sender.is_closed());
        let free = self.0.iter().find(|kept| kept.requests() < kept.0.streams);
        let kept = free.or_else(|| self.shortest_queue())?;
        kept.0.was_used.store(true, Ordering::Relaxed);
        Some(StreamSlot(Arc::clone(&kept.0)))
    }

    fn shortest_queue(&self) -> Option<&StreamSlot<B>> {
        if self.0.len() < MAX_CONNECTIONS {
            return None;
        }
        self.0.iter().min_by_key(|kept| kept.requests()).filter(|kept| kept.requests() < MAX_STREAMS)
    }

    /// Adds a new connection, unless the pool is full by now. Returns a slot for the request that opened it.
    pub fn insert(&mut self, new: StreamSlot<B>) -> StreamSlot<B> {
        self.0.retain(|kept| !kept.0.sender.is_closed());
        if self.0.len() >= MAX_CONNECTIONS
            && let Some(seat) = self.reserve()
        {
            return seat;
        }
        if !self.0.is_empty() {
            tokio::spawn(close_when_idle(Arc::downgrade(&new.0)));
        }
        self.0.push(StreamSlot(Arc::clone(&new.0)));
        new
    }

    /// Removes this slot's connection from the pool.
    pub fn forget(&mut self, seat: &StreamSlot<B>) {
        self.0.retain(|kept| !Arc::ptr_eq(&kept.0, &seat.0));
    }
}

async fn close_when_idle<B>(weak: Weak<Connection<B>>) {
    loop {
        tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        let is_busy = weak.strong_count() > 1;
        let Some(shared) = weak.upgrade() else { return };
        let was_used = shared.was_used.swap(false, Ordering::Relaxed);
        if !was_used && !is_busy {
            // A caller that reserves a slot at this moment gets its request back.
            let sender = lock(&shared.sender.0).take();
            drop(sender);
            return;
        }
    }
}

impl<B> StreamSlot<B> {
    fn first(sender: Http2<B>, allowed: usize) -> Self {
        StreamSlot(Arc::new(Connection {
            sender,
            streams: allowed.min(MAX_STREAMS),
            was_used: AtomicBool::new(true),
        }))
    }

    /// The number of slots in use, not counting the pool's own reference.
    fn requests(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

impl<B: Body + 'static> StreamSlot<B> {
    /// Returns the response once its headers arrive.
    pub async fn send(&self, request: Request<B>) -> Result<Response<Incoming>, Failure<B>> {
        self.0.sender.send(request).await
    }

    /// Holds the slot for as long as the body of its response lives.
    pub fn hold_for(self, body: Incoming) -> impl Body<Data = Bytes, Error = Box<dyn Error + Send + Sync>> {
        body.map_err(move |error| {
            let _slot = &self;
            error.into()
        })
    }
}

impl<B> StreamSlot<B>
where
    B: Body + Send + Unpin + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    /// Opens a connection and returns its first slot, for [`Pool::insert`].
    pub fn open<T>(wire: T, configure: impl FnOnce(&mut Builder<Spawner>)) -> PendingConnection<B>
    where
        T: Read + Write + Send + Unpin + 'static,
    {
        let stirred = Arc::new(Notify::new());
        let mut builder = Builder::new(Spawner(Arc::downgrade(&stirred)));
        configure(&mut builder);
        // Any nonzero limit then comes from the server.
        builder.initial_max_send_streams(Some(0));
        Box::pin(async move {
            let (sender, mut connection) = builder.handshake::<T, B>(wire).await?;
            while connection.current_max_send_streams() == 0 {
                tokio::select! {
                    biased;
                    ended = &mut connection => {
                        // After a clean close it acts like any closed connection, and returns requests
                        // unsent.
                        return ended.map(|()| Self::first(Sender(Arc::default()), 0));
                    }
                    () = stirred.notified() => {}
                }
            }
            let allowed = connection.current_max_send_streams();
            Ok::<_, hyper::Error>(Self::first(Sender::spawn(sender, connection), allowed))
        })
    }
}

/// Runs hyper's tasks. hyper does not signal the arrival of the server's SETTINGS, so while a connection is
/// opening, each poll of its reading task wakes the opener to check again.
#[derive(Clone)]
pub struct Spawner(Weak<Notify>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Spawner {
    fn execute(&self, task: F) {
        if self.0.strong_count() == 0 {
            tokio::spawn(task);
            return;
        }
        let (mut task, opener) = (Box::pin(task), Weak::clone(&self.0));
        tokio::spawn(poll_fn(move |context| {
            let polled = task.as_mut().poll(context);
            if let Some(stirred) = opener.upgrade() {
                stirred.notify_one();
            }
            polled
        }));
    }
}
