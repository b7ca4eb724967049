//! Runs a connection and all its HTTP/2 streams in one task.
//!
//! With a task per stream, an event for a hundred watches of one connection wakes a hundred tasks, on any
//! thread, and each wakes the connection again. Here it wakes one task, once. That task takes a turn: it
//! polls every ready stream, then the connection, and then flushes all output together. A stream's
//! computation delays the other streams, so long work must be spawned. A turn is limited to a slice
//! of time; otherwise a client with a thousand requests in flight would get a thousand times the share of a
//! client with one.

use std::{
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures::task::AtomicWaker;
use tokio::{
    io::{self, AsyncRead, AsyncWrite},
    runtime::Handle,
};

use super::sliced_streams::{SlicedStreams, wake_after_io};
use super::urgent_lane::{LaneOpener, SharedConnection, UrgentLane};
use super::{BoxError, CoalescingStream, StreamExecutor};

/// After this many rounds in one turn, the task flushes and yields the thread.
pub(super) const MAX_ROUNDS: usize = 8;

/// A waker that flags one part (the connection, the streams or shutdown) as ready. During a turn the task
/// checks the flags itself, so it is not woken.
pub(super) struct ReadyFlag {
    rung: AtomicBool,
    /// The urgent lane is taking a turn, and checks this flag itself.
    pub is_watched: AtomicBool,
    task: Arc<Task>,
}

#[derive(Default)]
struct Task {
    in_turn: AtomicBool,
    waker: AtomicWaker,
}

impl Wake for ReadyFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.rung.store(true, SeqCst);
        if !self.task.in_turn.load(SeqCst) && !self.is_watched.load(SeqCst) {
            self.task.waker.wake();
        }
    }
}

impl ReadyFlag {
    fn new(task: &Arc<Task>) -> Arc<Self> {
        Arc::new(Self { rung: AtomicBool::new(true), is_watched: AtomicBool::new(false), task: task.clone() })
    }

    pub(super) fn take_ring(&self) -> bool {
        self.rings() && self.rung.swap(false, SeqCst)
    }

    pub(super) fn rings(&self) -> bool {
        self.rung.load(SeqCst)
    }
}

/// The task of a connection. `C` is hyper's connection over the [`CoalescingStream`], with the
/// [`StreamExecutor`] as its executor.
pub struct ConnectionTask<C, S> {
    shared: Arc<SharedConnection<C, S>>,
    streams: SlicedStreams,
    task: Arc<Task>,
    connection_bell: Arc<ReadyFlag>,
    streams_bell: Arc<ReadyFlag>,
    opener: Option<LaneOpener<C, S>>,
    urgent_lane: Option<UrgentLane>,
    /// The connection's result, held while its last bytes are flushed.
    ended: Option<Result<(), BoxError>>,
}

impl<C, S> ConnectionTask<C, S>
where
    C: Future<Output = Result<(), BoxError>>,
    S: AsyncRead + AsyncWrite + Unpin,
{
    pub fn new(connection: C, wire: CoalescingStream<S>, begun: StreamExecutor) -> Self {
        let task = Arc::<Task>::default();
        let (connection_bell, streams_bell) = (ReadyFlag::new(&task), ReadyFlag::new(&task));
        Self {
            shared: SharedConnection::new(connection, wire, begun, &connection_bell, &streams_bell),
            streams: SlicedStreams::default(),
            connection_bell,
            streams_bell,
            task,
            opener: None,
            urgent_lane: None,
            ended: None,
        }
    }

    /// Lets [`StreamExecutor::open_urgent_lane`] start a second task on `runtime`. `move_socket` must make that
    /// runtime report the socket's readiness.
    pub fn with_urgent_runtime(
        self,
        runtime: Option<Handle>,
        move_socket: fn(&mut S, &Handle) -> io::Result<()>,
    ) -> Self
    where
        C: Send + 'static,
        S: Send + 'static,
    {
        Self { opener: runtime.map(|runtime| LaneOpener::new(runtime, move_socket)), ..self }
    }

    /// Exchanges frames until `is_done`, or until the connection has ended. It runs no HTTP/2 stream.
    pub async fn read_until(&mut self, is_done: impl Fn() -> bool) {
        let (shared, task, waker) = (&self.shared, &self.task, Waker::from(self.connection_bell.clone()));
        std::future::poll_fn(|cx| {
            task.waker.register(cx.waker());
            let has_ended = shared.with_connection(|connection| {
                shared.poll_connection(connection, &waker);
                let sent = shared.wire.poll_send(&mut Context::from_waker(&waker));
                connection.result.is_some() || matches!(sent, Poll::Ready(Err(_)))
            });
            if has_ended || is_done() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await
    }

    /// Prepares a connection that began on another runtime to run on `ordinary`. A requested urgent lane starts now,
    /// so its streams do not wait for the first turn there.
    pub fn hand_over(&mut self, ordinary: &Handle) {
        let Some(opener) = &self.opener else { return };
        self.urgent_lane = opener.open_if_requested(&self.shared);
        if self.urgent_lane.is_none() {
            opener.move_socket(&self.shared, ordinary);
        }
    }

    /// Runs until the connection ends. Once `ending` is ready, `end` is called to start a graceful shutdown.
    pub async fn until(
        mut self,
        ending: impl Future<Output = ()>,
        end: impl FnOnce(Pin<&mut C>),
    ) -> Result<(), BoxError> {
        // `ending` has its own waker, because polling it at every turn takes locks that all connections
        // share.
        let bell = ReadyFlag::new(&self.task);
        let (waker, mut ending, mut end) = (Waker::from(bell.clone()), std::pin::pin!(ending), Some(end));
        std::future::poll_fn(|cx| {
            let ended = Pin::new(&mut self).poll(cx);
            let is_time = |_: &mut _| {
                bell.take_ring() && ending.as_mut().poll(&mut Context::from_waker(&waker)).is_ready()
            };
            if ended.is_pending()
                && let Some(end) = end.take_if(is_time)
            {
                self.shared.with_connection(|connection| end(connection.future.as_mut()));
                self.connection_bell.wake_by_ref();
            }
            ended
        })
        .await
    }

    /// Runs one turn. Returns whether the time slice ran out before the work did.
    fn turn(&mut self, connection_waker: &Waker) -> bool {
        let streams_waker = Waker::from(self.streams_bell.clone());
        for _ in 0..MAX_ROUNDS {
            let is_late = self.streams_bell.take_ring() && {
                let begun = std::mem::take(&mut self.shared.begun.lock().ordinary);
                begun.into_iter().for_each(|stream| self.streams.add(stream));
                self.streams.run(&mut Context::from_waker(&streams_waker))
            };
            if is_late {
                self.streams_bell.rung.store(true, SeqCst);
            }
            if self.connection_bell.take_ring() {
                self.ended = self.shared.with_connection(|connection| {
                    self.shared.poll_connection(connection, connection_waker);
                    connection.result.take()
                });
                if self.ended.is_some() {
                    return false;
                }
            }
            if is_late || (!self.streams_bell.rings() && !self.connection_bell.rings()) {
                return is_late;
            }
        }
        false
    }
}

impl<C, S> Future for ConnectionTask<C, S>
where
    C: Future<Output = Result<(), BoxError>>,
    S: AsyncRead + AsyncWrite + Unpin,
{
    type Output = Result<(), BoxError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        this.task.waker.register(cx.waker());
        this.task.in_turn.store(true, SeqCst);
        this.streams.begin_turn();
        let waker = Waker::from(this.connection_bell.clone());
        let mut is_late = false;
        if this.ended.is_none() {
            is_late = this.turn(&waker);
            if this.ended.is_some() {
                this.streams.clear();
                this.urgent_lane = None;
            }
        }
        let sent =
            this.shared.with_connection(|_| this.shared.wire.poll_send(&mut Context::from_waker(&waker)));
        if this.ended.is_none()
            && this.urgent_lane.is_none()
            && let Some(opener) = &this.opener
        {
            this.urgent_lane = opener.open_if_requested(&this.shared);
        }
        this.task.in_turn.store(false, SeqCst);
        if let Poll::Ready(Err(error)) = sent {
            return Poll::Ready(Err(error.into()));
        }
        // After an error, do not wait to flush to a peer that may be gone.
        if let Some(ended) = this.ended.take_if(|ended| ended.is_err() || sent.is_ready()) {
            return Poll::Ready(ended);
        }
        if is_late {
            wake_after_io(cx);
        } else if this.streams_bell.rings() || this.connection_bell.rings() {
            // A part became ready too late for this turn, or the turn ran out of rounds.
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use futures::FutureExt as _;
    use hyper::rt::Executor as _;

    use super::super::sliced_streams::TIME_SLICE;
    use super::*;

    /// Half of the streams finish after their work, as reads do; the others then wait, as writes do.
    #[tokio::test(start_paused = true)]
    async fn a_turn_ends_with_its_time_and_the_next_goes_on_in_order() {
        let (begun, done) = (StreamExecutor::default(), Arc::new(Mutex::new(Vec::new())));
        let mut waiting = Vec::new();
        for number in 0..8 {
            let (done, (release, completed)) = (done.clone(), tokio::sync::oneshot::channel::<()>());
            waiting.push(release);
            begun.execute(async move {
                let _ = tokio::time::advance(TIME_SLICE / 2).now_or_never();
                done.lock().unwrap().push(number);
                if number >= 4 {
                    let _ = completed.await;
                }
            });
        }
        let (ours, _theirs) = tokio::io::duplex(1);
        let mut turns = ConnectionTask::new(std::future::pending(), CoalescingStream::new(ours), begun);
        for until in [2, 4, 6, 8, 8] {
            assert!(futures::poll!(&mut turns).is_pending());
            assert_eq!(*done.lock().unwrap(), Vec::from_iter(0..until));
        }
        assert_eq!(turns.streams.len(), 4);
        drop(waiting);
        assert!(futures::poll!(&mut turns).is_pending());
        assert_eq!(turns.streams.len(), 0, "those that were interrupted are still woken");
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_urgent_lane_lets_other_tasks_run() {
        let (begun, (ours, _theirs)) = (StreamExecutor::default(), tokio::io::duplex(1));
        let mut turns =
            ConnectionTask::new(std::future::pending(), CoalescingStream::new(ours), begun.clone())
                .with_urgent_runtime(Some(Handle::current()), |_, _| Ok(()));
        begun.open_urgent_lane();
        assert!(futures::poll!(&mut turns).is_pending());
        let (done, mut order) = tokio::sync::mpsc::unbounded_channel();
        for number in 0..8 {
            let done = done.clone();
            begun.mark_urgent();
            begun.execute(async move {
                let _ = tokio::time::advance(TIME_SLICE / 2).now_or_never();
                done.send(number).unwrap();
            });
        }
        tokio::spawn(async move { done.send(100).unwrap() });
        for expected in [0, 1, 100, 2, 3, 4, 5, 6, 7] {
            assert_eq!(order.recv().await, Some(expected));
        }
    }
}
