//! A second task for a connection that carries heartbeats, on a runtime whose run queue is short.
//!
//! Arriving data wakes only this task. It reads the frames, runs the urgent streams and sends their responses. All
//! other streams stay with the [`super::ConnectionTask`], which also sends what they produce. So an event for a
//! thousand watchers adds nothing to the urgent runtime's queue.
//!
//! **Invariant:** the urgent lane never waits for the ordinary task to be scheduled. The two share the connection
//! under a lock that is held only while frames are read or written, and the urgent lane does not block on it.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::{
        Arc, Mutex, PoisonError, TryLockError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake as _, Waker},
};

use futures::task::AtomicWaker;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    runtime::Handle,
    task::JoinHandle,
};

use super::connection_task::{MAX_ROUNDS, ReadyFlag};
use super::sliced_streams::{SlicedStreams, wake_after_io};
use super::stream_executor::LaneState;
use super::{BoxError, CoalescingStream, StreamExecutor};

/// What the two tasks of a connection share.
pub(super) struct SharedConnection<C, S> {
    connection: Mutex<Connection<C>>,
    pub wire: CoalescingStream<S>,
    pub begun: StreamExecutor,
    /// These two wake the ordinary task.
    connection_bell: Arc<ReadyFlag>,
    streams_bell: Arc<ReadyFlag>,
    urgent_task: AtomicWaker,
    /// The urgent lane has found the connection locked.
    is_contended: AtomicBool,
}

/// hyper's connection.
pub(super) struct Connection<C> {
    pub future: Pin<Box<C>>,
    has_ended: bool,
    /// Until the ordinary task takes it.
    pub result: Option<Result<(), BoxError>>,
}

impl<C, S> SharedConnection<C, S>
where
    C: Future<Output = Result<(), BoxError>>,
    S: AsyncRead + AsyncWrite + Unpin,
{
    pub(super) fn new(
        connection: C,
        wire: CoalescingStream<S>,
        begun: StreamExecutor,
        connection_bell: &Arc<ReadyFlag>,
        streams_bell: &Arc<ReadyFlag>,
    ) -> Arc<Self> {
        Arc::new(Self {
            connection: Mutex::new(Connection {
                future: Box::pin(connection),
                has_ended: false,
                result: None,
            }),
            wire,
            begun,
            connection_bell: connection_bell.clone(),
            streams_bell: streams_bell.clone(),
            urgent_task: AtomicWaker::new(),
            is_contended: AtomicBool::new(false),
        })
    }

    /// For the ordinary task.
    pub(super) fn with_connection<T>(&self, access: impl FnOnce(&mut Connection<C>) -> T) -> T {
        let output = access(&mut self.connection.lock().unwrap_or_else(PoisonError::into_inner));
        if self.is_contended.swap(false, SeqCst) || !self.begun.lock().urgent.is_empty() {
            self.urgent_task.wake();
        }
        output
    }

    /// Reads frames, and writes frames into the wire's buffer.
    pub(super) fn poll_connection(&self, connection: &mut Connection<C>, waker: &Waker) {
        if !connection.has_ended
            && let Poll::Ready(result) = connection.future.as_mut().poll(&mut Context::from_waker(waker))
        {
            (connection.has_ended, connection.result) = (true, Some(result));
        }
        if !self.begun.lock().ordinary.is_empty() {
            self.streams_bell.wake_by_ref();
        }
    }

    /// Reads and sends for the urgent lane. Returns false if the ordinary task has the connection, or must close it.
    fn exchange_frames(&self, waker: &Waker) -> bool {
        // Set first, so that an unlock just after the attempt cannot miss it.
        self.is_contended.swap(true, SeqCst);
        let mut connection = match self.connection.try_lock() {
            Ok(connection) => connection,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => return false,
        };
        self.is_contended.store(false, SeqCst);
        self.connection_bell.take_ring();
        self.poll_connection(&mut connection, waker);
        if let Poll::Ready(Err(error)) = self.wire.poll_send(&mut Context::from_waker(waker)) {
            (connection.has_ended, connection.result) = (true, Some(Err(error.into())));
        }
        if connection.has_ended {
            self.connection_bell.wake_by_ref();
        }
        !connection.has_ended
    }

    fn urgent_turn(&self, streams: &mut SlicedStreams, cx: &mut Context<'_>) {
        self.urgent_task.register(cx.waker());
        let (bell, waker) = (&self.connection_bell, Waker::from(self.connection_bell.clone()));
        bell.is_watched.store(true, SeqCst);
        streams.begin_turn();
        let mut is_late = false;
        let is_done = (0..MAX_ROUNDS).any(|_| {
            let begun = std::mem::take(&mut self.begun.lock().urgent);
            begun.into_iter().for_each(|stream| streams.add(stream));
            is_late = streams.run(cx);
            !self.exchange_frames(&waker) || is_late || (!bell.rings() && self.begun.lock().urgent.is_empty())
        });
        bell.is_watched.store(false, SeqCst);
        if is_late {
            wake_after_io(cx);
        } else if !is_done {
            cx.waker().wake_by_ref();
        } else if bell.rings() {
            bell.wake_by_ref();
        }
    }
}

impl<C, S> Drop for SharedConnection<C, S> {
    /// A stream holds the executor, so one that was never taken would keep itself alive.
    fn drop(&mut self) {
        let never_taken = std::mem::take(&mut *self.begun.lock());
        drop(never_taken);
    }
}

/// Wakes the ordinary task to close the connection, if the urgent lane ends by a panic.
struct CloseOnPanic<'a, C, S>(&'a SharedConnection<C, S>);

impl<C, S> Drop for CloseOnPanic<'_, C, S> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let mut connection = self.0.connection.lock().unwrap_or_else(PoisonError::into_inner);
            (connection.has_ended, connection.result) = (true, Some(Err("the connection panicked".into())));
            self.0.connection_bell.is_watched.store(false, SeqCst);
            self.0.connection_bell.wake_by_ref();
        }
    }
}

/// The running lane. Dropping it stops the task.
pub(super) struct UrgentLane(JoinHandle<()>);

impl Drop for UrgentLane {
    fn drop(&mut self) {
        self.0.abort();
    }
}

pub(super) struct LaneOpener<C, S> {
    runtime: Handle,
    move_socket: fn(&mut S, &Handle) -> io::Result<()>,
    /// A pointer, so that only connections with an urgent lane need to be `Send`.
    spawn: fn(Arc<SharedConnection<C, S>>, &Handle) -> UrgentLane,
}

impl<C, S> LaneOpener<C, S>
where
    C: Future<Output = Result<(), BoxError>>,
    S: AsyncRead + AsyncWrite + Unpin,
{
    pub(super) fn new(runtime: Handle, move_socket: fn(&mut S, &Handle) -> io::Result<()>) -> Self
    where
        C: Send + 'static,
        S: Send + 'static,
    {
        let spawn = |shared: Arc<SharedConnection<C, S>>, runtime: &Handle| {
            UrgentLane(runtime.spawn(async move {
                let (mut streams, _guard) = (SlicedStreams::default(), CloseOnPanic(&shared));
                shared.wire.set_reader(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await);
                poll_fn(|cx| {
                    shared.urgent_turn(&mut streams, cx);
                    Poll::Pending
                })
                .await
            }))
        };
        Self { runtime, move_socket, spawn }
    }

    pub(super) fn open_if_requested(&self, shared: &Arc<SharedConnection<C, S>>) -> Option<UrgentLane> {
        if shared.begun.lock().lane != LaneState::Requested {
            return None;
        }
        let has_moved = self.move_socket(shared, &self.runtime);
        let mut begun = shared.begun.lock();
        if !has_moved {
            // The next heartbeat asks again.
            let urgent = std::mem::take(&mut begun.urgent);
            begun.ordinary.extend(urgent);
            begun.lane = LaneState::Closed;
            shared.streams_bell.wake_by_ref();
            return None;
        }
        begun.lane = LaneState::Open;
        drop(begun);
        Some((self.spawn)(shared.clone(), &self.runtime))
    }

    /// If it fails, the socket keeps working with its present runtime.
    pub(super) fn move_socket(&self, shared: &SharedConnection<C, S>, runtime: &Handle) -> bool {
        let moved = shared.wire.with_inner(|stream| (self.move_socket)(stream, runtime));
        moved.inspect_err(|error| tracing::debug!(%error, "moving a socket to another runtime")).is_ok()
    }
}
