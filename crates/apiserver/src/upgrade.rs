//! A client's connection after an HTTP upgrade.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use http::Extensions;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::DropGuard;

use crate::audit::Trail;

/// A pending upgrade, which completes after the 101 response. The request's audit event completes when the
/// connection closes.
pub(crate) struct Upgrade {
    connection: Option<OnUpgrade>,
    trail: Option<Trail>,
}

impl Upgrade {
    /// Takes it out of a request's extensions.
    pub fn of(extensions: &mut Extensions) -> Self {
        Self { connection: extensions.remove::<OnUpgrade>(), trail: extensions.get::<Trail>().cloned() }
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
        Ok(Connection { io: TokioIo::new(io), _recorded: self.trail.map(Trail::switched) })
    }
}

/// An upgraded connection.
pub(crate) struct Connection {
    io: TokioIo<Upgraded>,
    /// Dropping this completes the request's audit event.
    _recorded: Option<DropGuard>,
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}
