//! Detects HTTP/1 requests with both `Content-Length` and `Transfer-Encoding`, which a proxy in front of this
//! one may have framed differently. hyper drops the first header before a service can see it.
//!
//! The scan does not know where bodies are. A body that quotes such headers also sets the flag, which affects
//! only chunked requests on that connection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const NAMES: [&[u8]; 2] = [b"content-length:", b"transfer-encoding:"];
const LONGEST_NAME: usize = 18;

#[derive(Default)]
struct Scanner {
    /// The beginning of the current line.
    line: Vec<u8>,
    /// Which names the lines since the last empty one had.
    seen: [bool; 2],
}

impl Scanner {
    /// Whether a block of lines has both names.
    fn scan(&mut self, bytes: &[u8]) -> bool {
        let mut has_both = false;
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(&piece[..piece.len().min(LONGEST_NAME - self.line.len())]);
            if piece.ends_with(b"\n") {
                let is_empty = matches!(self.line[..], [b'\n'] | [b'\r', b'\n']);
                for (seen, name) in self.seen.iter_mut().zip(NAMES) {
                    let is_this = self.line.get(..name.len()).is_some_and(|it| it.eq_ignore_ascii_case(name));
                    *seen = !is_empty && (*seen || is_this);
                }
                has_both |= self.seen == [true; 2];
                self.line.clear();
            }
        }
        has_both
    }
}

pub struct FramingScan<S> {
    stream: S,
    scanner: Scanner,
    is_ambiguous: Arc<AtomicBool>,
}

impl<S> FramingScan<S> {
    pub fn new(stream: S, is_ambiguous: Arc<AtomicBool>) -> FramingScan<S> {
        FramingScan { stream, scanner: Scanner::default(), is_ambiguous }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FramingScan<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        if self.scanner.scan(&buffer.filled()[before..]) {
            self.is_ambiguous.store(true, Ordering::Relaxed);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for FramingScan<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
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
    #[test]
    fn both_headers_count_only_in_one_request_however_it_arrives() {
        for (text, expect) in [
            ("POST / HTTP/1.1\r\nContent-Length: 1\r\nA: b\r\nTRANSFER-ENCODING: chunked\r\n\r\n", true),
            ("POST / HTTP/1.1\ntransfer-encoding:chunked\ncontent-length:1\n\n", true),
            (
                "POST / HTTP/1.1\r\nContent-Length: 0\r\n\r\nPOST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n",
                false,
            ),
            ("POST / HTTP/1.1\r\nX-Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n", false),
        ] {
            for size in 1..=text.len() {
                let mut scanner = super::Scanner::default();
                assert_eq!(text.as_bytes().chunks(size).any(|piece| scanner.scan(piece)), expect, "{text}");
            }
        }
    }
}
