//! Accepts a URL as the HTTP/2 `:authority` of a connection's first request.
//!
//! etcd 3.4's client opens a connection for each `Status`, `Defragment`, `HashKV` and similar call, and sends
//! the endpoint as it was typed: `:authority: http://host:2379`. Go's servers do not check the field, and h2
//! resets the stream. The server ignores it, so `://` is overwritten with `x--` before h2 reads it. Both have
//! the same length, decoded and in HPACK's Huffman code, so frame sizes and the header table stay right.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_LEN: usize = 9;
const HEADERS: u8 = 1;
/// The flags `PADDED` and `PRIORITY`, which that client never sets.
const OTHER_LAYOUT: u8 = 0x28;
/// The HPACK prefix of an `:authority` that is added to the header table.
const AUTHORITY: u8 = 0x41;

/// Huffman codes from RFC 7541, appendix B.
const HTTP: u64 = 0b10_0111_0100_1010_0110_1011;
const HTTP_BITS: u32 = 22;
const LETTER_S: u64 = 0b0_1000;
const LETTER_S_BITS: u32 = 5;
/// `://` and `x--`.
const SEPARATOR: u64 = 0b101_1100_0110_0001_1000;
const REPLACEMENT: u64 = 0b111_1001_0101_1001_0110;
const SEPARATOR_BITS: u32 = 19;

pub struct UrlAuthorityRewriter<S> {
    stream: S,
    position: Position,
}

/// The position in the client's bytes.
#[derive(Clone, Copy)]
enum Position {
    /// This many bytes of the preface have been read.
    Preface(usize),
    /// The next frame starts after this many bytes.
    BeforeFrame(usize),
    Done,
}

impl Position {
    /// Rewrites the first request if it is in `bytes`, and returns the position after them. The client sends
    /// a frame in one write, so one whose start is split between reads is left alone.
    fn advance(mut self, mut bytes: &mut [u8]) -> Position {
        while !bytes.is_empty() {
            let consumed;
            (self, consumed) = match self {
                Position::Done => break,
                Position::Preface(read) => {
                    let count = bytes.len().min(PREFACE.len() - read);
                    if bytes[..count] != PREFACE[read..read + count] {
                        return Position::Done;
                    }
                    let is_complete = read + count == PREFACE.len();
                    (
                        if is_complete { Position::BeforeFrame(0) } else { Position::Preface(read + count) },
                        count,
                    )
                }
                Position::BeforeFrame(0) => {
                    let Some((header, rest)) = bytes.split_first_chunk_mut::<FRAME_HEADER_LEN>() else {
                        return Position::Done;
                    };
                    let [high, middle, low, kind, flags, ..] = *header;
                    let length = u32::from_be_bytes([0, high, middle, low]) as usize;
                    if kind == HEADERS {
                        let available = length.min(rest.len());
                        if flags & OTHER_LAYOUT == 0 {
                            rewrite(&mut rest[..available]);
                        }
                        return Position::Done;
                    }
                    (Position::BeforeFrame(length), FRAME_HEADER_LEN)
                }
                Position::BeforeFrame(left) => {
                    let count = left.min(bytes.len());
                    (Position::BeforeFrame(left - count), count)
                }
            };
            bytes = &mut bytes[consumed..];
        }
        self
    }
}

/// Rewrites a header block that starts like grpc-go's: indexed `:method` and `:scheme`, a literal `:path`,
/// and `:authority`.
fn rewrite(block: &mut [u8]) -> Option<()> {
    let [0x83, 0x86 | 0x87, 0x44 | 0x45, path_len, rest @ ..] = block else { return None };
    // A length has seven bits after the Huffman flag. With all of them set, more bytes follow.
    let path_len = Some(*path_len & 0x7f).filter(|length| *length < 0x7f)?;
    let [AUTHORITY, length @ 0x86..=0xfe, value @ ..] = rest.get_mut(usize::from(path_len)..)? else {
        return None;
    };
    let available_bits = u32::from(*length & 0x7f) * 8;
    let start = value.first_chunk_mut::<8>()?;
    let word = u64::from_be_bytes(*start);
    for (scheme, bits) in [(HTTP, HTTP_BITS), (HTTP << LETTER_S_BITS | LETTER_S, HTTP_BITS + LETTER_S_BITS)] {
        let shift = u64::BITS - bits - SEPARATOR_BITS;
        if bits + SEPARATOR_BITS <= available_bits && word >> shift == scheme << SEPARATOR_BITS | SEPARATOR {
            *start = (word ^ ((SEPARATOR ^ REPLACEMENT) << shift)).to_be_bytes();
        }
    }
    Some(())
}

impl<S> UrlAuthorityRewriter<S> {
    pub fn new(stream: S) -> Self {
        UrlAuthorityRewriter { stream, position: Position::Preface(0) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for UrlAuthorityRewriter<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, into))?;
        self.position = self.position.advance(&mut into.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for UrlAuthorityRewriter<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bytes)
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
