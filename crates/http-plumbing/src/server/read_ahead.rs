//! Read buffering beneath TLS.
//!
//! rustls reads 4 KiB at a time, so a 10 KiB request takes three system calls, and the kernel sends ACKs in
//! between.

use std::{
    cell::Cell,
    io,
    ops::Range,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Two TLS records.
const BUFFER_SIZE: usize = 32 << 10;

thread_local! {
    /// The buffer that was emptied last, for the next read of any connection.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A stream that reads all available bytes, up to 32 KiB. Unlike a `BufReader`, it holds a buffer only while
/// data is unread.
pub struct ReadAhead<S> {
    stream: S,
    buffer: Vec<u8>,
    unread: Range<usize>,
}

impl<S> ReadAhead<S> {
    pub fn new(stream: S) -> Self {
        Self { stream, buffer: Vec::new(), unread: 0..0 }
    }

    pub fn get_mut(&mut self) -> &mut S {
        &mut self.stream
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, buffer, unread } = self.get_mut();
        let mut polled = Poll::Ready(Ok(()));
        if buffer.is_empty() {
            *buffer = SPARE.take();
            buffer.resize(BUFFER_SIZE, 0);
            let mut room = ReadBuf::new(buffer);
            polled = Pin::new(stream).poll_read(cx, &mut room);
            *unread = 0..room.filled().len();
        }
        let length = unread.len().min(into.remaining());
        into.put_slice(&buffer[unread.start..][..length]);
        unread.start += length;
        if unread.start == unread.end {
            SPARE.set(std::mem::take(buffer));
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn connections_that_share_a_buffer_keep_their_own_bytes() {
        let sent =
            [3, 5].map(|step| Vec::from_iter((0..2 * BUFFER_SIZE + 1).map(|at| (at * step % 251) as u8)));
        let mut readers = Vec::new();
        for bytes in &sent {
            let (near, mut far) = duplex(bytes.len());
            far.write_all(bytes).await.unwrap();
            readers.push((ReadAhead::new(near), Vec::new()));
        }
        for _ in 0..sent[0].len() / 1000 + 4 {
            for (reader, got) in &mut readers {
                let mut piece = [0; 1000];
                let length = reader.read(&mut piece).await.unwrap();
                got.extend_from_slice(&piece[..length]);
            }
        }
        assert!(readers.iter().map(|(_, got)| got).eq(&sent));
    }

    #[tokio::test]
    async fn one_that_waits_holds_nothing() {
        let (near, mut far) = duplex(BUFFER_SIZE);
        let mut reader = ReadAhead::new(near);
        far.write_all(b"ab").await.unwrap();
        assert_eq!((reader.read_u8().await.unwrap(), reader.unread.len()), (b'a', 1));
        assert_eq!(reader.read_u8().await.unwrap(), b'b');
        assert!(reader.read_u8().now_or_never().is_none());
        assert_eq!(reader.buffer.capacity(), 0);
    }
}
