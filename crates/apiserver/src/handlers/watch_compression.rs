//! gzip for streaming lists (`WatchListCompression`).
//!
//! The response is one gzip stream that is flushed after every chunk. A compressor takes far more memory than a
//! watch, so it exists only until the watch first waits. Later events go into deflate's uncompressed blocks
//! (RFC 1951, 3.2.4), which cost a copy and a checksum.

use std::{
    io::Write as _,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use flate2::{Compression, write::DeflateEncoder};
use http::Response;
use http_body::Frame;
use http_body_util::BodyExt as _;

use crate::body::{Body, BoxError};
use crate::response;

/// RFC 1952: deflate, without a name or a time, from an unknown system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// Shorter initial events are not worth a compressor. Most watches of one object have such.
const COMPRESS_FROM: usize = 8 << 10;

pub(super) fn compress(response: &mut Response<Body>) {
    response::set_gzip(response.headers_mut());
    let events = std::mem::take(response.body_mut());
    *response.body_mut() = GzipBody { events, stream: Some(GzipStream::default()) }.boxed_unsync();
}

#[derive(Default)]
struct GzipStream {
    has_header: bool,
    has_waited: bool,
    compressor: Option<Box<DeflateEncoder<Vec<u8>>>>,
    checksum: flate2::Crc,
}

impl GzipStream {
    fn buffer(&mut self, capacity: usize) -> Vec<u8> {
        let mut out = Vec::with_capacity(capacity + 32);
        if !std::mem::replace(&mut self.has_header, true) {
            out.extend(HEADER);
        }
        out
    }

    /// The client can decode all of `chunk` from the result.
    fn push(&mut self, chunk: &[u8]) -> std::io::Result<Bytes> {
        self.checksum.update(chunk);
        let mut out = self.buffer(chunk.len());
        if !self.has_waited && chunk.len() >= COMPRESS_FROM {
            self.compressor
                .get_or_insert_with(|| Box::new(DeflateEncoder::new(Vec::new(), Compression::fast())));
        }
        if let Some(compressor) = &mut self.compressor {
            *compressor.get_mut() = out;
            compressor.write_all(chunk)?;
            compressor.flush()?;
            return Ok(std::mem::take(compressor.get_mut()).into());
        }
        for block in chunk.chunks(u16::MAX.into()) {
            push_uncompressed(block, false, &mut out);
        }
        // Go's reader holds its output back until it sees an empty block.
        push_uncompressed(&[], false, &mut out);
        Ok(out.into())
    }

    fn stop_compressing(&mut self) {
        (self.has_waited, self.compressor) = (true, None);
    }

    fn finish(mut self) -> Bytes {
        let mut out = self.buffer(0);
        push_uncompressed(&[], true, &mut out);
        out.extend(self.checksum.sum().to_le_bytes());
        out.extend(self.checksum.amount().to_le_bytes());
        out.into()
    }
}

/// `block` has at most 65,535 bytes.
fn push_uncompressed(block: &[u8], is_last: bool, out: &mut Vec<u8>) {
    let length = block.len() as u16;
    out.push(is_last.into());
    out.extend(length.to_le_bytes());
    out.extend((!length).to_le_bytes());
    out.extend_from_slice(block);
}

struct GzipBody {
    events: Body,
    /// `None` after the end.
    stream: Option<GzipStream>,
}

impl http_body::Body for GzipBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        let Some(stream) = &mut this.stream else { return Poll::Ready(None) };
        let Poll::Ready(next) = Pin::new(&mut this.events).poll_frame(cx) else {
            stream.stop_compressing();
            return Poll::Pending;
        };
        Poll::Ready(match next {
            Some(frame) => Some(frame.and_then(|frame| match frame.data_ref() {
                Some(chunk) => Ok(Frame::data(stream.push(chunk)?)),
                None => Ok(frame),
            })),
            None => this.stream.take().map(|stream| Ok(Frame::data(stream.finish()))),
        })
    }
}

#[cfg(test)]
mod tests {
    use flate2::write::GzDecoder;

    use super::*;

    #[test]
    fn every_chunk_can_be_decoded_when_it_arrives() {
        let lengths = [1, COMPRESS_FROM, 7, 200_000, 65_535, 65_536, 3];
        for waits_after in 0..=lengths.len() {
            let (mut stream, mut decoder) = (GzipStream::default(), GzDecoder::new(Vec::new()));
            for (index, length) in lengths.into_iter().enumerate() {
                if index == waits_after {
                    stream.stop_compressing();
                }
                let chunk = Vec::from_iter((0..length).map(|at| (at % 13 + index) as u8));
                let packed = stream.push(&chunk).unwrap();
                assert_eq!(packed.len() < length / 2, index < waits_after && length >= COMPRESS_FROM);
                decoder.write_all(&packed).and_then(|()| decoder.flush()).unwrap();
                assert!(
                    std::mem::take(decoder.get_mut()) == chunk,
                    "chunk {index}, waiting after {waits_after}"
                );
            }
            decoder.write_all(&stream.finish()).unwrap();
            assert_eq!(decoder.finish().unwrap(), b"");
        }
    }
}
