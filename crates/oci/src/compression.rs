//! Decompresses layers and archives. The first bytes tell the format: media types are often wrong.

use std::io::{self, BufRead, Read};

use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// The position of the magic `ustar` in a tar header.
const TAR_MAGIC: std::ops::Range<usize> = 257..262;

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

/// `zstd_window` limits the memory that zstd data may ask for, in bytes.
pub fn decompress<'a>(mut input: impl BufRead + Send + 'a, zstd_window: u64) -> io::Result<Decompressed<'a>> {
    let mut head = Vec::new();
    input.by_ref().take(TAR_MAGIC.end as u64).read_to_end(&mut head)?;
    let format = format_of(&head)?;
    let input: Box<dyn BufRead + Send + 'a> = Box::new(io::Cursor::new(head).chain(input));
    let content: Box<dyn Read + Send + 'a> = match format {
        Format::Gzip => Box::new(MultiGzDecoder::new(input)),
        Format::Zstd => {
            let mut frame = FrameDecoder::new();
            frame.set_max_window_size(zstd_window);
            Box::new(ZstdFrames { input, frame, is_open: false })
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
