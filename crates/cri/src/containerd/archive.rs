//! Decompression of image archives. An archive is a tar file, optionally compressed with gzip or zstd. The
//! format is detected from its first bytes.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{FrameDecoder, StreamingDecoder};

const BUFFER: usize = 256 << 10;
/// The largest window that `zstd --long` uses.
const MAX_ZSTD_WINDOW: u64 = 1 << 31;
/// The position of the magic `ustar` in a tar header.
const TAR_MAGIC: std::ops::Range<usize> = 257..262;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Compression {
    None,
    Gzip,
    Zstd,
    Unsupported(&'static str),
    Unknown,
}

fn compression(head: &[u8]) -> Compression {
    match head {
        // Checked first, because a tar file begins with a file name, which can look like any magic number.
        _ if head.get(TAR_MAGIC) == Some(b"ustar") => Compression::None,
        [0x1f, 0x8b, ..] => Compression::Gzip,
        // pzstd begins with a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Compression::Zstd,
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Compression::Unsupported("xz"),
        [b'B', b'Z', b'h', ..] => Compression::Unsupported("bzip2"),
        [0x04, 0x22, 0x4d, 0x18, ..] | [0x02, 0x21, 0x4c, 0x18, ..] => Compression::Unsupported("lz4"),
        [b'L', b'Z', b'I', b'P', ..] => Compression::Unsupported("lzip"),
        [0x5d, 0, 0, ..] => Compression::Unsupported("lzma"),
        [b'P', b'K', 3, 4, ..] => Compression::Unsupported("zip"),
        [b'7', b'z', 0xbc, 0xaf, ..] => Compression::Unsupported("7z"),
        _ => Compression::Unknown,
    }
}

/// Writes the plain tar file to `output`, and counts in `read` how much of `input` has been consumed.
pub(super) fn decompress(input: impl Read, mut output: impl Write, read: Arc<AtomicU64>) -> io::Result<()> {
    let mut input = CountingReader { input, read };
    let mut head = Vec::new();
    input.by_ref().take(TAR_MAGIC.end as u64).read_to_end(&mut head)?;
    if head.is_empty() {
        return Err(io::Error::other("the file is empty"));
    }
    let mut whole = BufReader::with_capacity(BUFFER, head.as_slice().chain(input));
    let explain = |format: &str, error: io::Error| match error.kind() {
        io::ErrorKind::BrokenPipe => error,
        _ => io::Error::other(format!("its {format} data is damaged or incomplete: {error}")),
    };
    match compression(&head) {
        Compression::None => io::copy(&mut whole, &mut output).map(drop),
        Compression::Gzip => {
            let mut decoder = BufReader::with_capacity(BUFFER, flate2::bufread::MultiGzDecoder::new(whole));
            io::copy(&mut decoder, &mut output).map(drop).map_err(|error| explain("gzip", error))
        }
        Compression::Zstd => copy_zstd(whole, output).map_err(|error| explain("zstd", error)),
        Compression::Unknown => Err(io::Error::other("it is not a tar archive, as `docker save` writes one")),
        Compression::Unsupported(name) => Err(io::Error::other(format!(
            "it is compressed with {name}, which is not supported; decompress it, or use gzip or zstd"
        ))),
    }
}

/// The library decodes one frame at a time, and leaves the checksum to its caller.
fn copy_zstd(mut input: impl BufRead, mut output: impl Write) -> io::Result<()> {
    let mut decoder = FrameDecoder::new();
    decoder.set_max_window_size(MAX_ZSTD_WINDOW);
    while !input.fill_buf()?.is_empty() {
        let skipped = match StreamingDecoder::new_with_decoder(&mut input, &mut decoder) {
            Ok(frame) => io::copy(&mut BufReader::with_capacity(BUFFER, frame), &mut output).map(|_| None)?,
            Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                length, ..
            })) => Some(u64::from(length)),
            Err(error) => return Err(io::Error::other(error)),
        };
        if let Some(length) = skipped {
            io::copy(&mut input.by_ref().take(length), &mut io::sink())?;
        } else if decoder
            .get_checksum_from_data()
            .is_some_and(|sum| Some(sum) != decoder.get_calculated_checksum())
        {
            return Err(io::Error::other("wrong checksum"));
        }
    }
    Ok(())
}

struct CountingReader<R> {
    input: R,
    read: Arc<AtomicU64>,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.read.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(bytes: &[u8]) -> Result<Vec<u8>, String> {
        let (mut output, read) = (Vec::new(), Arc::new(AtomicU64::new(0)));
        decompress(bytes, &mut output, read.clone()).map_err(|error| error.to_string())?;
        assert_eq!(read.load(Ordering::Relaxed), bytes.len() as u64);
        Ok(output)
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn zstd(bytes: &[u8]) -> Vec<u8> {
        ruzstd::encoding::compress_to_vec(bytes, ruzstd::encoding::CompressionLevel::Fastest)
    }

    #[test]
    fn every_form_gives_the_same_tar_file() {
        let tar = [b"BZh".as_slice(), &[0; 254], b"ustar", &[7; 3000]].concat();
        let (first, second) = tar.split_at(1000);
        let skippable = vec![0x50, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, 9, 9];
        for form in [
            tar.clone(),
            gzip(&tar),
            [gzip(first), gzip(second)].concat(),
            zstd(&tar),
            [skippable.clone(), zstd(first), skippable, zstd(second)].concat(),
        ] {
            assert_eq!(plain(&form), Ok(tar.clone()));
        }
    }

    #[test]
    fn what_cannot_be_read_is_named() {
        let (gzip, zstd) = (gzip(&[7; 3000]), zstd(&[7; 3000]));
        let mut wrong_sum = zstd.clone();
        *wrong_sum.last_mut().unwrap() ^= 1;
        let cases: [(&[u8], &str); 7] = [
            (b"docker.io/library/busybox:1\n", "not a tar archive"),
            (b"", "is empty"),
            (b"\xfd7zXZ\0\0", "compressed with xz"),
            (b"BZh91AY", "compressed with bzip2"),
            (&gzip[..gzip.len() - 9], "gzip data is damaged"),
            (&zstd[..zstd.len() - 5], "zstd data is damaged"),
            (&wrong_sum, "wrong checksum"),
        ];
        for (bytes, expect) in cases {
            let error = plain(bytes).unwrap_err();
            assert!(error.contains(expect), "{error}");
        }
    }
}
