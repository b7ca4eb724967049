//! A socket that holds its place in the pool, also after an upgrade has taken it from its HTTP server.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::{Admission, Request, Usage};

/// An admitted connection. Its server runs within [`Usage::until_shed`]. A tunnel outlives that server, so its
/// reads and writes fail once it is shed.
pub struct Stream {
    socket: TcpStream,
    peer: SocketAddr,
    admission: Admission,
    is_data_activity: bool,
    /// While a write waits for the client. hyper drops a response's body once it has buffered the last piece, which
    /// may be all of a long list.
    blocked_write: Option<Request>,
    /// For each [`Direction`], since two tasks may wait.
    shed: [Option<Pin<Box<WaitForCancellationFutureOwned>>>; 2],
}

enum Direction {
    Read,
    Write,
}

impl Stream {
    pub(crate) fn new(socket: TcpStream, peer: SocketAddr, admission: Admission) -> Stream {
        Stream { socket, peer, admission, is_data_activity: false, blocked_write: None, shed: [None, None] }
    }

    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// From now on `runtime` reports the socket's readiness. A pending read or write must be polled again. After an
    /// error, nothing has changed.
    pub fn move_to(&mut self, runtime: &Handle) -> io::Result<()> {
        let duplicate = self.socket.as_fd().try_clone_to_owned()?;
        let _entered = runtime.enter();
        self.socket = TcpStream::from_std(duplicate.into())?;
        Ok(())
    }

    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    pub fn usage(&self) -> Arc<Usage> {
        self.admission.usage.clone()
    }

    /// For a server that knows no requests: the connection is idle while no data passes.
    pub fn count_data_as_activity(&mut self) {
        self.is_data_activity = true;
    }

    fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        direction: Direction,
        operation: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let (result, usage) = (operation(Pin::new(&mut self.socket), context), &self.admission.usage);
        if matches!(direction, Direction::Write) && result.is_pending() != self.blocked_write.is_some() {
            self.blocked_write = result.is_pending().then(|| usage.request());
        }
        if result.is_pending() && usage.is_tunnel.load(Relaxed) {
            let shed = &mut self.shed[direction as usize];
            let waiting = shed.get_or_insert_with(|| Box::pin(usage.shed.clone().cancelled_owned()));
            return waiting.as_mut().poll(context).map(|()| Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if result.is_ready() && self.is_data_activity {
            usage.activity.touch();
        }
        result
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll(context, Direction::Read, |socket, context| socket.poll_read(context, buffer))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll(context, Direction::Write, |socket, context| socket.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(context, Direction::Write, |socket, context| socket.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
