//! Accepts a socket's path as the HTTP/2 `:authority`.
//!
//! A gRPC client that dials a bare path, as most device plugins do, sends that path as the authority, raw or
//! percent-encoded. Go's servers do not check the field, and h2 resets the stream. No service reads it, so
//! each `/` and `%` is overwritten with `-` before h2 sees it. All three have Huffman codes of six bits, so
//! frame sizes and the header table stay right.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};

const PREFACE_LEN: usize = 24;
const FRAME_HEADER_LEN: usize = 9;
/// The largest frame that the server accepts.
const MAX_FRAME_LEN: usize = 16_384;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY: usize = 1;

/// How many Huffman codes have 1, 2, … 30 bits (RFC 7541, appendix B). The code is canonical, so this tells
/// where each symbol ends.
const CODES_BY_LENGTH: [u32; 30] =
    [0, 0, 0, 0, 10, 26, 32, 6, 0, 5, 3, 2, 6, 2, 3, 0, 0, 0, 3, 8, 13, 26, 29, 12, 4, 15, 19, 29, 0, 4];
const PERCENT: u32 = 0b01_0101;
const HYPHEN: u32 = 0b01_0110;
const SLASH: u32 = 0b01_1000;

/// Wraps the reading half of a server's connection.
pub struct AuthorityRewriter<R> {
    reader: R,
    buffer: BytesMut,
    /// How many bytes may be passed on before the next frame starts. They may not have arrived yet.
    cleared: usize,
}

impl<R> AuthorityRewriter<R> {
    pub fn new(reader: R) -> Self {
        AuthorityRewriter { reader, buffer: BytesMut::new(), cleared: PREFACE_LEN }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for AuthorityRewriter<R> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            if this.cleared == 0 {
                this.cleared = rewrite_frame(&mut this.buffer).unwrap_or_default();
            }
            let available = this.cleared.min(this.buffer.len());
            if available > 0 {
                let count = available.min(into.remaining());
                into.put_slice(&this.buffer[..count]);
                this.buffer.advance(count);
                this.cleared -= count;
                return Poll::Ready(Ok(()));
            }
            let mut space = [std::mem::MaybeUninit::uninit(); 8192];
            let mut chunk = ReadBuf::uninit(&mut space);
            ready!(Pin::new(&mut this.reader).poll_read(cx, &mut chunk))?;
            if chunk.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            this.buffer.extend_from_slice(chunk.filled());
        }
    }
}

/// Rewrites the frame that `bytes` starts with, and returns its size. `None` if more of it is needed.
fn rewrite_frame(bytes: &mut [u8]) -> Option<usize> {
    let (header, rest) = bytes.split_first_chunk_mut::<FRAME_HEADER_LEN>()?;
    let [high, middle, low, kind, flags, ..] = *header;
    let length = u32::from_be_bytes([0, high, middle, low]) as usize;
    if kind == HEADERS && length <= MAX_FRAME_LEN {
        let start = usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);
        rest.get_mut(..length)?.get_mut(start..).and_then(rewrite_block);
    }
    Some(FRAME_HEADER_LEN + length)
}

/// Rewrites the first literal `:authority` of a header block. A malformed block is left for h2 to refuse.
fn rewrite_block(block: &mut [u8]) -> Option<()> {
    let mut at = 0;
    loop {
        let (prefix_bits, is_literal) = match block.get(at)? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = integer(block, &mut at, prefix_bits)?;
        if !is_literal {
            continue;
        }
        let is_authority = index == AUTHORITY || (index == 0 && string(block, &mut at)?.1 == b":authority");
        match string(block, &mut at)? {
            _ if !is_authority => continue,
            (true, value) => rewrite_huffman(value),
            (false, value) => value.iter_mut().filter(|b| matches!(b, b'/' | b'%')).for_each(|b| *b = b'-'),
        }
        return Some(());
    }
}

/// Reads an HPACK integer.
fn integer(block: &[u8], at: &mut usize, prefix_bits: u32) -> Option<usize> {
    let mut next = || {
        *at += 1;
        block.get(*at - 1).copied().map(usize::from)
    };
    let mask = (1 << prefix_bits) - 1;
    let mut value = next()? & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Reads an HPACK string: whether it is Huffman-coded, and its bytes.
fn string<'a>(block: &'a mut [u8], at: &mut usize) -> Option<(bool, &'a mut [u8])> {
    let is_huffman = *block.get(*at)? >= 0x80;
    let length = integer(block, at, 7)?;
    *at += length;
    Some((is_huffman, block.get_mut(*at - length..*at)?))
}

fn rewrite_huffman(value: &mut [u8]) {
    // The bits of the current symbol, how many they are, and the first code of that length.
    let (mut code, mut length, mut first) = (0, 0, 0);
    for at in 0..value.len() * 8 {
        code = code << 1 | u32::from(value[at / 8] >> (7 - at % 8) & 1);
        // The code is complete, so a symbol ends at 30 bits at the latest.
        let end = first + CODES_BY_LENGTH[length];
        length += 1;
        if code >= end {
            first = end << 1;
            continue;
        }
        if length == 6 && matches!(code, PERCENT | SLASH) {
            for back in (0..6).filter(|back| (code ^ HYPHEN) >> back & 1 == 1) {
                value[(at - back) / 8] ^= 0x80 >> ((at - back) % 8);
            }
        }
        (code, length, first) = (0, 0, 0);
    }
}

#[cfg(test)]
mod tests;
