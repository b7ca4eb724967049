//! Connections of HTTP/2 to one server, and which of them takes a request.
//!
//! hyper lets a request wait when its connection has no stream left: behind watches, for ever. So requests are counted
//! here against what the server allows, and the caller opens another connection when all are full.

use std::error::Error;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::client::conn::http2::Builder;
use hyper::rt::{Executor, Read, Write};
use hyper::{Request, Response};
use tokio::sync::Notify;

use super::{Failure, Http2, Sender, lock};

/// Requests on one connection, however many the server allows.
pub(crate) const STREAMS: usize = 100;
/// So many connections make up for a server that allows few streams. Then requests wait, up to [`STREAMS`] on each.
pub(crate) const CONNECTIONS: usize = 128;
/// A further connection is closed when it has got no request from one look to the next, and carries none.
const LOOK: Duration = Duration::from_secs(45);

/// The open connections, oldest first. Requests go to the first with room, so that the last fall idle.
pub struct Pool<B>(Vec<Seat<B>>);

/// A request's place on a connection. It is to be held until the answer has gone.
pub struct Seat<B>(Arc<Shared<B>>);

/// A connection whose server has yet to say how many streams it allows. It has no deadline.
pub type Opening<B> = Pin<Box<dyn Future<Output = hyper::Result<Seat<B>>> + Send>>;

struct Shared<B> {
    sender: Http2<B>,
    /// By the server's first settings.
    streams: usize,
    /// Since the last look.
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

    /// None: another connection is to be opened.
    pub fn seat(&mut self) -> Option<Seat<B>> {
        self.0.retain(|kept| !kept.0.sender.is_closed());
        let free = self.0.iter().find(|kept| kept.requests() < kept.0.streams);
        let kept = free.or_else(|| self.shortest_queue())?;
        kept.0.was_used.store(true, Ordering::Relaxed);
        Some(Seat(Arc::clone(&kept.0)))
    }

    fn shortest_queue(&self) -> Option<&Seat<B>> {
        if self.0.len() < CONNECTIONS {
            return None;
        }
        self.0.iter().min_by_key(|kept| kept.requests()).filter(|kept| kept.requests() < STREAMS)
    }

    /// Takes in a new connection, unless there are enough by now. Gives the seat of the request that it was opened for.
    pub fn keep(&mut self, new: Seat<B>) -> Seat<B> {
        self.0.retain(|kept| !kept.0.sender.is_closed());
        if self.0.len() >= CONNECTIONS
            && let Some(seat) = self.seat()
        {
            return seat;
        }
        if !self.0.is_empty() {
            tokio::spawn(close_when_idle(Arc::downgrade(&new.0)));
        }
        self.0.push(Seat(Arc::clone(&new.0)));
        new
    }

    /// The connection of this seat gets no more requests.
    pub fn forget(&mut self, seat: &Seat<B>) {
        self.0.retain(|kept| !Arc::ptr_eq(&kept.0, &seat.0));
    }
}

async fn close_when_idle<B>(weak: Weak<Shared<B>>) {
    loop {
        tokio::time::sleep(LOOK).await;
        let is_busy = weak.strong_count() > 1;
        let Some(shared) = weak.upgrade() else { return };
        let was_used = shared.was_used.swap(false, Ordering::Relaxed);
        if !was_used && !is_busy {
            // Who takes a seat in this moment gets their request back.
            let sender = lock(&shared.sender.0).take();
            drop(sender);
            return;
        }
    }
}

impl<B> Seat<B> {
    fn first(sender: Http2<B>, allowed: usize) -> Self {
        Seat(Arc::new(Shared { sender, streams: allowed.min(STREAMS), was_used: AtomicBool::new(true) }))
    }

    /// How many seats there are beside the pool's own.
    fn requests(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

impl<B: Body + 'static> Seat<B> {
    /// Gives the answer when its head is there.
    pub async fn send(&self, request: Request<B>) -> Result<Response<Incoming>, Failure<B>> {
        self.0.sender.send(request).await
    }
}

impl<B> Seat<B>
where
    B: Body + Send + Unpin + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    /// The first seat on a new connection, for [`Pool::keep`].
    pub fn open<T>(wire: T, configure: impl FnOnce(&mut Builder<Spawner>)) -> Opening<B>
    where
        T: Read + Write + Send + Unpin + 'static,
    {
        let stirred = Arc::new(Notify::new());
        let mut builder = Builder::new(Spawner(Arc::downgrade(&stirred)));
        configure(&mut builder);
        // Any other number is then the server's.
        builder.initial_max_send_streams(Some(0));
        Box::pin(async move {
            let (sender, mut connection) = builder.handshake::<T, B>(wire).await?;
            while connection.current_max_send_streams() == 0 {
                tokio::select! {
                    biased;
                    ended = &mut connection => {
                        // Without a fault it is a connection like any that has ended: it gives requests back.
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

/// Runs hyper's tasks. hyper tells nobody when the server's settings have come, so while a connection is being opened,
/// each turn of the task that reads it has the opener look again.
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
