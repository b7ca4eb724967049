//! Write coalescing for a connection.
//!
//! `h2` writes and flushes each frame of more than 256 bytes separately, which costs a TLS record and a
//! system call for every event of every watch. A [`CoalescingStream`] collects frames in one buffer, and
//! [`CoalescingStream::poll_send`] sends them once the connection has no more output for now.
//!
//! In HTTP/1 a flush is never deferred. hyper does its own buffering there, and considers the connection idle
//! after a flush: it would close it while the end of a slow client's response is still buffered here. Code
//! that takes over an upgraded connection does not know of this buffer either.

use std::{
    cell::Cell,
    io,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The buffer is sent as soon as it exceeds this: four TLS records, and as much as rustls accepts in one
/// write.
const LIMIT: usize = 64 << 10;
/// An idle connection keeps a buffer of up to this size.
const IDLE_CAPACITY: usize = 4 << 10;

thread_local! {
    /// The buffer of the last long response, for reuse by any connection. The allocator does not cache blocks
    /// of this size.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A stream that coalesces writes. Clones share the stream: hyper has one, and the task that drives hyper has
/// the other.
pub struct CoalescingStream<S>(Arc<Mutex<State<S>>>);

struct State<S> {
    stream: S,
    /// The bytes from `sent` on are unsent.
    buffer: Vec<u8>,
    sent: usize,
    /// Whether the inner stream may hold unflushed data.
    unflushed: bool,
    /// Detected from the first byte written: an HTTP/1 response begins with `HTTP/1`, and HTTP/2 with `PRI`
    /// or a zero.
    is_http1: Option<bool>,
    /// If set, arriving data wakes this, and not the task that polled last.
    reader: Option<Waker>,
}

impl<S> Clone for CoalescingStream<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> CoalescingStream<S> {
    pub fn new(stream: S) -> Self {
        let state =
            State { stream, buffer: Vec::new(), sent: 0, unflushed: false, is_http1: None, reader: None };
        Self(Arc::new(Mutex::new(state)))
    }

    fn lock(&self) -> MutexGuard<'_, State<S>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the buffered bytes.
    pub fn poll_send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.lock().poll_flush(cx)
    }

    pub(super) fn with_inner<T>(&self, access: impl FnOnce(&mut S) -> T) -> T {
        access(&mut self.lock().stream)
    }

    pub(super) fn set_reader(&self, reader: Waker) {
        self.lock().reader = Some(reader);
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> State<S> {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest) = self.buffer.get(self.sent..).filter(|rest| !rest.is_empty()) {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, rest))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.sent += written;
            self.unflushed = true;
        }
        self.sent = 0;
        self.buffer.clear();
        match self.buffer.capacity() {
            ..=IDLE_CAPACITY => {}
            capacity if (LIMIT..=2 * LIMIT).contains(&capacity) => {
                SPARE.set(std::mem::take(&mut self.buffer))
            }
            _ => self.buffer = Vec::new(),
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        if self.unflushed {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for CoalescingStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let State { stream, reader, .. } = &mut *self.lock();
        Pin::new(stream).poll_read(&mut Context::from_waker(reader.as_ref().unwrap_or(cx.waker())), buf)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for CoalescingStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(data)])
    }

    /// Accepts up to [`LIMIT`] bytes, or none while the buffer is full. HTTP/1.1 offers an event of any
    /// length in one write, and without the limit every slow client would hold a copy.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.lock();
        if state.buffer.len() >= LIMIT {
            ready!(state.poll_drain(cx))?;
        }
        let length = LIMIT.min(parts.iter().map(|part| part.len()).sum());
        if state.buffer.len() + length > state.buffer.capacity().max(IDLE_CAPACITY) {
            // One allocation for a long response, or for many short ones.
            if state.buffer.capacity() <= IDLE_CAPACITY {
                let short = std::mem::replace(&mut state.buffer, SPARE.take());
                state.buffer.extend_from_slice(&short);
            }
            let room = LIMIT.saturating_sub(state.buffer.len()) + length;
            state.buffer.reserve(room);
        }
        let mut left = length;
        for part in parts {
            let taken = part.get(..left).unwrap_or(part);
            state.buffer.extend_from_slice(taken);
            left -= taken.len();
        }
        state.is_http1 = state.is_http1.or_else(|| Some(*state.buffer.first()? == b'H'));
        // A tunnel's last write may not be followed by a flush.
        if state.is_http1 == Some(true)
            && let Poll::Ready(sent) = state.poll_flush(cx)
        {
            sent?;
        }
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.lock();
        if state.is_http1 == Some(true) { state.poll_flush(cx) } else { Poll::Ready(Ok(())) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.lock();
        ready!(state.poll_flush(cx))?;
        Pin::new(&mut state.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn writes_wait_for_the_end_of_the_turn() {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let wire = CoalescingStream::new(near);
        let mut writer = wire.clone();
        let mut got = [0; 8];
        for part in ["ab", "cd"] {
            writer.write_all(part.as_bytes()).await.unwrap();
            writer.flush().await.unwrap();
        }
        assert!(futures::poll!(std::pin::pin!(far.read(&mut got))).is_pending());
        poll_fn(|cx| wire.poll_send(cx)).await.unwrap();
        assert_eq!(far.read(&mut got).await.unwrap(), 4);
        assert_eq!(&got[..4], b"abcd");
        // Data beyond the limit is sent at once.
        writer.write_all(&vec![7; LIMIT]).await.unwrap();
        writer.write_all(b"x").await.unwrap();
        let mut all = vec![0; LIMIT];
        far.read_exact(&mut all).await.unwrap();
        assert!(futures::poll!(std::pin::pin!(far.read(&mut got))).is_pending());
        poll_fn(|cx| wire.poll_send(cx)).await.unwrap();
        assert_eq!((far.read(&mut got).await.unwrap(), got[0]), (1, b'x'));
    }

    #[tokio::test]
    async fn in_http_1_nothing_waits_and_a_flush_ends_when_all_is_out() {
        let (near, mut far) = tokio::io::duplex(8);
        let (mut wire, mut got) = (CoalescingStream::new(near), [0; 8]);
        for part in ["HTTP/1.1", " 200 OK\r\n"] {
            wire.write_all(part.as_bytes()).await.unwrap();
        }
        assert!(futures::poll!(std::pin::pin!(far.read_exact(&mut got))).is_ready());
        assert!(futures::poll!(std::pin::pin!(wire.flush())).is_pending());
        far.read_exact(&mut got).await.unwrap();
        wire.flush().await.unwrap();
        assert_eq!(far.read_u8().await.unwrap(), b'\n');
    }

    #[tokio::test]
    async fn what_is_long_is_taken_in_parts() {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let mut wire = CoalescingStream::new(near);
        let long = vec![7; 3 * LIMIT];
        let parts = [b"head".as_slice(), &long, b"tail"];
        assert_eq!(wire.write_vectored(&parts.map(io::IoSlice::new)).await.unwrap(), LIMIT);
        wire.shutdown().await.unwrap();
        let mut got = Vec::new();
        far.read_to_end(&mut got).await.unwrap();
        assert!(got == parts.concat()[..LIMIT]);
    }

    #[tokio::test]
    async fn a_full_stream_holds_the_writer_back() {
        let (near, mut far) = tokio::io::duplex(1024);
        let mut wire = CoalescingStream::new(near);
        wire.write_all(&vec![1; LIMIT]).await.unwrap();
        assert!(futures::poll!(std::pin::pin!(wire.clone().write_all(b"x"))).is_pending());
        let reading = async {
            let mut all = vec![0; LIMIT + 1];
            far.read_exact(&mut all).await.unwrap();
            all
        };
        let writing = async {
            wire.write_all(b"x").await.unwrap();
            wire.shutdown().await.unwrap();
        };
        let (all, ()) = tokio::join!(reading, writing);
        assert_eq!(all.last(), Some(&b'x'));
    }
}
