//! A connection's bytes on their way in, below TLS.
//!
//! rustls asks for 4 KiB at a time, which is three system calls for a body of 10. A [`ReadAhead`] takes what has come with
//! one. Unlike a `BufReader` it has a buffer only while there is something in it, so that idle connections cost nothing.

use std::{
    cell::Cell,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Two TLS records.
const SIZE: usize = 32 << 10;

thread_local! {
    /// The buffer that was emptied last, for the next read of any connection.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A stream that reads more than it is asked for. Writes go through.
pub struct ReadAhead<S> {
    stream: S,
    buffer: Vec<u8>,
    /// What of it nobody has taken yet.
    unread: std::ops::Range<usize>,
}

impl<S> ReadAhead<S> {
    pub fn new(stream: S) -> Self {
        Self { stream, buffer: Vec::new(), unread: 0..0 }
    }
}

impl<S: AsyncRead + Unpin> ReadAhead<S> {
    fn poll_take(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            self.buffer = SPARE.take();
            self.buffer.resize(SIZE, 0);
            let mut read = ReadBuf::new(&mut self.buffer);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut read))?;
            self.unread = 0..read.filled().len();
        }
        let length = self.unread.len().min(into.remaining());
        into.put_slice(&self.buffer[self.unread.start..][..length]);
        self.unread.start += length;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let taken = self.poll_take(cx, into);
        if self.unread.is_empty() {
            SPARE.set(std::mem::take(&mut self.buffer));
        }
        taken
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
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn connections_of_one_thread_keep_their_own_bytes() {
        let texts =
            [0, 7].map(|first| (0..2 * SIZE + 5).map(|at| (first + at % 241) as u8).collect::<Vec<u8>>());
        let mut streams = texts.each_ref().map(|text| (ReadAhead::new(text.as_slice()), Vec::new()));
        let mut piece = [0; 1000];
        for round in 0..100 {
            for (stream, got) in &mut streams {
                let length = stream.read(&mut piece).await.unwrap();
                got.extend_from_slice(&piece[..length]);
                assert!(round > 0 || stream.stream.len() == SIZE + 5, "one read fills the buffer");
            }
        }
        for ((stream, got), text) in streams.iter().zip(&texts) {
            assert!(got == text && stream.buffer.capacity() == 0);
        }
    }
}
