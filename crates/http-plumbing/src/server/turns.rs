//! A connection and all its HTTP/2 streams in one task.
//!
//! With a task for each stream an event that a hundred watches of a connection wait for wakes a hundred tasks,
//! on any thread, and each wakes the connection again. Here it wakes one task, once; that takes a turn: every
//! stream with something to do, then the connection, and then the bytes go out together. What a stream computes
//! keeps its neighbours waiting, so long work is to be spawned. And a turn has a [`SLICE`] of time: else a client
//! with a thousand requests under way would get a thousand times the share of one with a single request.

use std::{
    future::Future,
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use futures::{FutureExt, Stream, stream::FuturesUnordered, task::AtomicWaker};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::Instant,
};

use super::{BoxError, Wire};

/// After so many rounds in one turn the bytes go out and others get the thread.
const ROUNDS: usize = 8;
/// Likewise after so long. The streams that are left are the first in the next turn.
const SLICE: Duration = Duration::from_millis(2);

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// hyper's executor: keeps the streams that hyper begins until the connection's task takes them.
#[derive(Clone, Default)]
pub struct Begun(Arc<Mutex<Vec<Work>>>);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Begun {
    fn execute(&self, future: F) {
        // As in a task of its own, a panic ends the request and not its neighbours.
        let caught = AssertUnwindSafe(future).catch_unwind().map(|ended| {
            if ended.is_err() {
                tracing::error!("a request panicked");
            }
        });
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(Box::pin(caught));
    }
}

impl Begun {
    fn take(&self) -> Vec<Work> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Says that a part has something to do. While the task is taking its turn it looks by itself, so nobody wakes
/// it.
struct Bell {
    rung: AtomicBool,
    task: Arc<Task>,
}

#[derive(Default)]
struct Task {
    in_turn: AtomicBool,
    waker: AtomicWaker,
    /// Of the present turn.
    end: Mutex<Option<Instant>>,
}

impl Task {
    fn begin_turn(&self) {
        self.in_turn.store(true, SeqCst);
        *self.end.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now() + SLICE);
    }

    fn is_late(&self) -> bool {
        self.end.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|end| Instant::now() >= end)
    }
}

/// A stream among the others. Their set stops only for one that is ready, so the one that has used up the turn says that it
/// is, and gives back what it has left to do.
struct Sliced {
    work: Option<Work>,
    task: Arc<Task>,
}

impl Future for Sliced {
    type Output = Option<Work>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Work>> {
        match self.work.as_mut().map(|work| work.as_mut().poll(cx)) {
            None | Some(Poll::Ready(())) => Poll::Ready(None),
            Some(Poll::Pending) if self.task.is_late() => Poll::Ready(self.work.take()),
            Some(Poll::Pending) => Poll::Pending,
        }
    }
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.rung.store(true, SeqCst);
        if !self.task.in_turn.load(SeqCst) {
            self.task.waker.wake();
        }
    }
}

impl Bell {
    fn new(task: &Arc<Task>) -> Arc<Self> {
        Arc::new(Self { rung: AtomicBool::new(true), task: task.clone() })
    }

    fn answer(&self) -> bool {
        self.rings() && self.rung.swap(false, SeqCst)
    }

    fn rings(&self) -> bool {
        self.rung.load(SeqCst)
    }
}

/// The task of a connection. `C` is hyper's connection over the [`Wire`], with the [`Begun`] as its executor.
pub struct Turns<C, S> {
    connection: Pin<Box<C>>,
    wire: Wire<S>,
    begun: Begun,
    streams: FuturesUnordered<Sliced>,
    task: Arc<Task>,
    connection_bell: Arc<Bell>,
    streams_bell: Arc<Bell>,
    /// The connection has ended so; its last bytes are on their way.
    ended: Option<Result<(), BoxError>>,
}

impl<C, S> Turns<C, S>
where
    C: Future<Output = Result<(), BoxError>>,
    S: AsyncRead + AsyncWrite + Unpin,
{
    pub fn new(connection: C, wire: Wire<S>, begun: Begun) -> Self {
        let task = Arc::<Task>::default();
        Self {
            connection: Box::pin(connection),
            wire,
            begun,
            streams: FuturesUnordered::new(),
            connection_bell: Bell::new(&task),
            streams_bell: Bell::new(&task),
            task,
            ended: None,
        }
    }

    /// Takes turns until the connection ends. Once `ending` is ready, `end` tells the connection to end in order.
    pub async fn until(
        mut self,
        ending: impl Future<Output = ()>,
        end: impl FnOnce(Pin<&mut C>),
    ) -> Result<(), BoxError> {
        // With a bell of its own: asking it at every turn takes locks that all connections share.
        let bell = Bell::new(&self.task);
        let (waker, mut ending, mut end) = (Waker::from(bell.clone()), std::pin::pin!(ending), Some(end));
        std::future::poll_fn(|cx| {
            let ended = Pin::new(&mut self).poll(cx);
            let is_time = |_: &mut _| {
                bell.answer() && ending.as_mut().poll(&mut Context::from_waker(&waker)).is_ready()
            };
            if ended.is_pending()
                && let Some(end) = end.take_if(is_time)
            {
                end(self.connection.as_mut());
                self.connection_bell.wake_by_ref();
            }
            ended
        })
        .await
    }

    fn add(&mut self, work: Work) {
        self.streams.push(Sliced { work: Some(work), task: self.task.clone() });
    }

    /// Runs the streams that have something to do. Whether the time was over first.
    fn run_streams(&mut self, waker: &Waker) -> bool {
        let cx = &mut Context::from_waker(waker);
        while let Poll::Ready(Some(left)) = Pin::new(&mut self.streams).poll_next(cx) {
            if let Some(work) = left {
                self.add(work);
            }
            if !self.streams.is_empty() && self.task.is_late() {
                self.streams_bell.rung.store(true, SeqCst);
                return true;
            }
        }
        false
    }

    /// Whether its time was over before its work.
    fn turn(&mut self, connection_waker: &Waker) -> bool {
        let streams_waker = Waker::from(self.streams_bell.clone());
        for _ in 0..ROUNDS {
            let is_late = self.streams_bell.answer() && self.run_streams(&streams_waker);
            if self.connection_bell.answer() {
                let cx = &mut Context::from_waker(connection_waker);
                if let Poll::Ready(ended) = self.connection.as_mut().poll(cx) {
                    self.ended = Some(ended);
                    return false;
                }
                for stream in self.begun.take() {
                    self.add(stream);
                    self.streams_bell.rung.store(true, SeqCst);
                }
            }
            if is_late || (!self.streams_bell.rings() && !self.connection_bell.rings()) {
                return is_late;
            }
        }
        false
    }
}

impl<C, S> Future for Turns<C, S>
where
    C: Future<Output = Result<(), BoxError>>,
    S: AsyncRead + AsyncWrite + Unpin,
{
    type Output = Result<(), BoxError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        this.task.waker.register(cx.waker());
        this.task.begin_turn();
        let waker = Waker::from(this.connection_bell.clone());
        let mut is_late = false;
        if this.ended.is_none() {
            is_late = this.turn(&waker);
            if this.ended.is_some() {
                this.streams.clear();
            }
        }
        let sent = this.wire.poll_send(&mut Context::from_waker(&waker));
        this.task.in_turn.store(false, SeqCst);
        if let Poll::Ready(Err(error)) = sent {
            return Poll::Ready(Err(error.into()));
        }
        // After a fault nobody waits for a peer that may be gone.
        if let Some(ended) = this.ended.take_if(|ended| ended.is_err() || sent.is_ready()) {
            return Poll::Ready(ended);
        }
        if is_late {
            // It is woken when the runtime has looked for what has arrived. Woken at once, it would keep that from
            // happening for sixty turns.
            let _ = std::pin::pin!(tokio::task::yield_now()).poll(cx);
        } else if this.streams_bell.rings() || this.connection_bell.rings() {
            // Rung too late for this turn, or in more rounds than one turn has.
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use hyper::rt::Executor as _;

    use super::*;

    /// Half of the streams end with their work, as reads do; the others wait after it, as writes do.
    #[tokio::test(start_paused = true)]
    async fn a_turn_ends_with_its_time_and_the_next_goes_on_in_order() {
        let (begun, done) = (Begun::default(), Arc::new(Mutex::new(Vec::new())));
        let mut waiting = Vec::new();
        for number in 0..8 {
            let (done, (answer, answered)) = (done.clone(), tokio::sync::oneshot::channel::<()>());
            waiting.push(answer);
            begun.execute(async move {
                let _ = tokio::time::advance(SLICE / 2).now_or_never();
                done.lock().unwrap().push(number);
                if number >= 4 {
                    let _ = answered.await;
                }
            });
        }
        let (ours, _theirs) = tokio::io::duplex(1);
        let mut turns = Turns::new(std::future::pending(), Wire::new(ours), begun);
        for until in [2, 4, 6, 8, 8] {
            assert!(futures::poll!(&mut turns).is_pending());
            assert_eq!(*done.lock().unwrap(), Vec::from_iter(0..until));
        }
        assert_eq!(turns.streams.len(), 4);
        drop(waiting);
        assert!(futures::poll!(&mut turns).is_pending());
        assert!(turns.streams.is_empty(), "those that were interrupted are still woken");
    }
}
