//! Decompresses layers and archives. The first bytes tell the format: media types are often wrong.

use std::io::{self, BufRead, Read};

use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// The position of the magic `ustar` in a tar header.
const TAR_MAGIC: std::ops::Range<usize> = 257..262;

pub fn decompress<'a>(
    mut input: impl BufRead + Send + 'a,
    zstd_window: u64,
) -> io::Result<Box<dyn Read + Send + 'a>> {
    let mut head = Vec::new();
    input.by_ref().take(TAR_MAGIC.end as u64).read_to_end(&mut head)?;
    let input: Box<dyn BufRead + Send + 'a> = Box::new(io::Cursor::new(head.clone()).chain(input));
    let unsupported = match head.as_slice() {
        // A tar file begins with a file name, which can look like any magic number.
        _ if head.get(TAR_MAGIC) == Some(b"ustar") => return Ok(input),
        [0x1f, 0x8b, ..] => {
            return Ok(Box::new(Decoder { format: "gzip", inner: MultiGzDecoder::new(input) }));
        }
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            let mut frame = FrameDecoder::new();
            frame.set_max_window_size(zstd_window);
            return Ok(Box::new(Decoder {
                format: "zstd",
                inner: ZstdFrames { input, frame, is_open: false },
            }));
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => "xz",
        [b'B', b'Z', b'h', ..] => "bzip2",
        [0x04, 0x22, 0x4d, 0x18, ..] => "lz4",
        [b'P', b'K', 3, 4, ..] => "zip",
        _ => return Ok(input),
    };
    Err(io::Error::other(format!(
        "it is compressed with {unsupported}, which is not supported; use gzip or zstd"
    )))
}

/// Names the format in errors.
struct Decoder<R> {
    format: &'static str,
    inner: R,
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let explain =
            |error| io::Error::other(format!("its {} data is damaged or incomplete: {error}", self.format));
        self.inner.read(buffer).map_err(explain)
    }
}

/// The library decodes one frame. `zstd:chunked` layers have one for each file, and skippable ones too.
struct ZstdFrames<'a> {
    input: Box<dyn BufRead + Send + 'a>,
    frame: FrameDecoder,
    is_open: bool,
}

impl Read for ZstdFrames<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if self.is_open {
                while self.frame.can_collect() == 0 && !self.frame.is_finished() {
                    let one = BlockDecodingStrategy::UptoBlocks(1);
                    self.frame.decode_blocks(&mut self.input, one).map_err(io::Error::other)?;
                }
                if self.frame.can_collect() > 0 {
                    return self.frame.read(buffer);
                }
                self.is_open = false;
                let stated = self.frame.get_checksum_from_data();
                if stated.is_some() && stated != self.frame.get_calculated_checksum() {
                    return Err(io::Error::other("wrong checksum"));
                }
            }
            if self.input.fill_buf()?.is_empty() {
                return Ok(0);
            }
            match self.frame.reset(&mut self.input) {
                Ok(()) => self.is_open = true,
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    io::copy(&mut self.input.by_ref().take(length.into()), &mut io::sink())?;
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }
}
