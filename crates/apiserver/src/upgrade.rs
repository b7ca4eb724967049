//! A client's connection after an HTTP upgrade.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use futures::{FutureExt as _, future::BoxFuture};
use http::Extensions;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::DropGuard;

use crate::audit::Trail;
use crate::authentication::revocation::{REVOKED, RevocationSignal};

/// A pending upgrade, which completes after the 101 response. The request's audit event completes when the
/// connection closes.
pub(crate) struct Upgrade {
    connection: Option<OnUpgrade>,
    trail: Option<Trail>,
    revoked: Option<RevocationSignal>,
}

impl Upgrade {
    /// Takes it out of a request's extensions.
    pub fn of(extensions: &mut Extensions) -> Self {
        Self {
            connection: extensions.remove::<OnUpgrade>(),
            trail: extensions.get::<Trail>().cloned(),
            revoked: extensions.get::<RevocationSignal>().cloned(),
        }
    }

    /// Whether the connection supports upgrades.
    pub fn is_possible(&self) -> bool {
        self.connection.is_some()
    }

    /// Waits until the response is sent, and returns the connection.
    ///
    /// # Errors
    /// The connection is closed, or cannot be upgraded.
    pub async fn connection(self) -> io::Result<Connection> {
        let connection =
            self.connection.ok_or_else(|| io::Error::other("the connection does not support upgrades"))?;
        let io = connection.await.map_err(io::Error::other)?;
        let wait = |signal: RevocationSignal| async move { signal.0.cancelled().await }.boxed();
        let revoked = self.revoked.map(|signal| [signal.clone(), signal].map(wait));
        Ok(Connection { io: Some(TokioIo::new(io)), revoked, _recorded: self.trail.map(Trail::switched) })
    }
}

/// An upgraded connection. It closes when the client's credential is revoked.
pub(crate) struct Connection {
    /// `None` after the revocation.
    io: Option<TokioIo<Upgraded>>,
    /// By [`Direction`], since each may have a task of its own to wake.
    revoked: Option<[BoxFuture<'static, ()>; 2]>,
    /// Dropping this completes the request's audit event.
    _recorded: Option<DropGuard>,
}

enum Direction {
    Read,
    Write,
}

impl Connection {
    fn io(
        &mut self,
        direction: Direction,
        context: &mut Context<'_>,
    ) -> io::Result<Pin<&mut TokioIo<Upgraded>>> {
        if self.io.is_some()
            && self
                .revoked
                .as_mut()
                .is_some_and(|both| both[direction as usize].poll_unpin(context).is_ready())
        {
            self.io = None;
        }
        self.io
            .as_mut()
            .map(Pin::new)
            .ok_or_else(|| io::Error::new(io::ErrorKind::ConnectionAborted, REVOKED))
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.io(Direction::Read, context)?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.io(Direction::Write, context)?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(Direction::Write, context)?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(Direction::Write, context)?.poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.io(Direction::Write, context)?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.as_ref().is_some_and(AsyncWrite::is_write_vectored)
    }
}
