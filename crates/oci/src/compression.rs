//! Decompresses layers and archives. The first bytes tell the format: media types are often wrong.

use std::io::{self, BufRead, Read};

use flate2::bufread::MultiGzDecoder;
use zstd::stream::raw::{DParameter, Decoder, InBuffer, Operation as _, OutBuffer};

/// The position of the magic `ustar` in a tar header.
const TAR_MAGIC: std::ops::Range<usize> = 257..262;
const MAX_ZSTD_HEADER_BYTES: usize = 18;
/// The window sizes that the library supports, as powers of two.
const MIN_ZSTD_WINDOW_LOG: u32 = 10;
const MAX_ZSTD_WINDOW_LOG: u32 = if usize::BITS == 64 { 31 } else { 30 };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Tar,
    Gzip,
    Zstd,
    Empty,
    /// It is read as it is: the oldest tar files have no magic number.
    Unknown,
}

/// The plain content of a file.
pub struct Decompressed<'a> {
    pub format: Format,
    content: Box<dyn Read + Send + 'a>,
}

/// `zstd_window` limits the memory that zstd data may ask for, in bytes. It is rounded down to a power of two.
pub fn decompress<'a>(mut input: impl BufRead + Send + 'a, zstd_window: u64) -> io::Result<Decompressed<'a>> {
    let mut head = Vec::new();
    input.by_ref().take(TAR_MAGIC.end as u64).read_to_end(&mut head)?;
    let format = format_of(&head)?;
    let input: Box<dyn BufRead + Send + 'a> = Box::new(io::Cursor::new(head).chain(input));
    let content: Box<dyn Read + Send + 'a> = match format {
        Format::Gzip => Box::new(MultiGzDecoder::new(input)),
        Format::Zstd => {
            let window_log = zstd_window.max(1).ilog2().clamp(MIN_ZSTD_WINDOW_LOG, MAX_ZSTD_WINDOW_LOG);
            let mut decoder = Decoder::new()?;
            decoder.set_parameter(DParameter::WindowLogMax(window_log))?;
            Box::new(ZstdFrames { input, decoder, frame_position: 0 })
        }
        Format::Tar | Format::Empty | Format::Unknown => input,
    };
    Ok(Decompressed { format, content })
}

fn format_of(head: &[u8]) -> io::Result<Format> {
    let unsupported = match head {
        // A tar file begins with a file name, which can look like any magic number.
        _ if head.get(TAR_MAGIC) == Some(b"ustar") => return Ok(Format::Tar),
        [0x1f, 0x8b, ..] => return Ok(Format::Gzip),
        // pzstd begins with a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => return Ok(Format::Zstd),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => "xz",
        [b'B', b'Z', b'h', ..] => "bzip2",
        [0x04, 0x22, 0x4d, 0x18, ..] | [0x02, 0x21, 0x4c, 0x18, ..] => "lz4",
        [b'L', b'Z', b'I', b'P', ..] => "lzip",
        [0x5d, 0, 0, ..] => "lzma",
        [b'P', b'K', 3, 4, ..] => "zip",
        [b'7', b'z', 0xbc, 0xaf, ..] => "7z",
        [] => return Ok(Format::Empty),
        _ => return Ok(Format::Unknown),
    };
    Err(io::Error::other(format!(
        "it is compressed with {unsupported}, which is not supported; decompress it, or use gzip or zstd"
    )))
}

impl Read for Decompressed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.content.read(buffer).map_err(|error| {
            let name = match self.format {
                Format::Gzip => "gzip",
                Format::Zstd => "zstd",
                _ => return error,
            };
            io::Error::other(format!("its {name} data is damaged or incomplete: {error}"))
        })
    }
}

/// A sequence of frames. `zstd:chunked` layers have one for each file, and skippable ones too.
struct ZstdFrames<'a> {
    input: Box<dyn BufRead + Send + 'a>,
    decoder: Decoder<'static>,
    /// How many bytes of the current frame were consumed. It is 0 between frames.
    frame_position: usize,
}

impl Read for ZstdFrames<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut output = OutBuffer::around(buffer);
        while output.pos() == 0 && output.capacity() > 0 {
            let mut available = self.input.fill_buf()?;
            let is_at_end = available.is_empty();
            if is_at_end && self.frame_position == 0 {
                break;
            }
            // rustic_core enables the decoders of the formats before zstd 0.8, which ignore the window's limit.
            // The library chooses them only if it gets their magic number in one piece.
            if !is_at_end && self.frame_position < MAX_ZSTD_HEADER_BYTES {
                available = &available[..1];
            }
            let mut input = InBuffer::around(available);
            let is_frame_complete = self.decoder.run(&mut input, &mut output)? == 0;
            let consumed = input.pos();
            self.input.consume(consumed);
            if is_frame_complete {
                self.frame_position = 0;
            } else if is_at_end && output.pos() == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            } else {
                self.frame_position = self.frame_position.saturating_add(consumed);
            }
        }
        Ok(output.pos())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: u64 = 1 << 20;

    /// Reads in small pieces, so that the decoder has to keep output.
    fn plain(compressed: &[u8], window: u64) -> io::Result<Vec<u8>> {
        let content = decompress(io::BufReader::with_capacity(7, compressed), window)?;
        io::BufReader::with_capacity(5, content).bytes().collect()
    }

    #[test]
    fn zstd_frames_of_any_size_follow_each_other() {
        let parts: [&[u8]; 4] = [b"", b"a", &[7; 3000], b"the last part of the content"];
        let frames = parts.map(|part| zstd::encode_all(part, 1).unwrap()).concat();
        assert_eq!(plain(&frames, WINDOW).unwrap(), parts.concat());
    }

    #[test]
    fn a_zstd_frame_that_ends_early_is_an_error() {
        let frame = zstd::encode_all(&[7; 3000][..], 1).unwrap();
        for length in 4..frame.len() {
            assert!(plain(&frame[..length], WINDOW).is_err(), "{length}");
        }
    }

    #[test]
    fn the_zstd_window_is_limited() {
        // A window of 2 MiB, and one empty block.
        let frame = [0x28, 0xb5, 0x2f, 0xfd, 0, 11 << 3, 1, 0, 0];
        assert_eq!(plain(&frame, 2 * WINDOW).unwrap(), b"");
        assert!(plain(&frame, WINDOW).unwrap_err().to_string().contains("too much memory"));
    }

    #[test]
    fn a_frame_of_zstd_0_7_is_refused() {
        let old = [0x27, 0xb5, 0x2f, 0xfd, 0, 0, 0xc0, 0, 0];
        let frames = [&zstd::encode_all(&b"a"[..], 1).unwrap()[..], &old].concat();
        assert!(plain(&frames, WINDOW).is_err());
    }
}
