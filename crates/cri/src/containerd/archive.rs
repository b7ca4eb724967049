//! Decompression of image archives. An archive is a tar file, optionally compressed with gzip or zstd. The
//! format is detected from its first bytes.

use std::io::{self, BufReader, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use oci::compression::{self, Format};

const BUFFER: usize = 256 << 10;
/// The largest window that `zstd --long` uses.
const MAX_ZSTD_WINDOW: u64 = 1 << 31;

/// Writes the plain tar file to `output`, and counts in `read` how much of `input` has been consumed.
pub(super) fn decompress(
    input: impl Read + Send,
    mut output: impl Write,
    read: Arc<AtomicU64>,
) -> io::Result<()> {
    let input = BufReader::with_capacity(BUFFER, CountingReader { input, read });
    let plain = compression::decompress(input, MAX_ZSTD_WINDOW)?;
    match plain.format {
        Format::Empty => Err(io::Error::other("the file is empty")),
        Format::Unknown => Err(io::Error::other("it is not a tar archive, as `docker save` writes one")),
        _ => io::copy(&mut BufReader::with_capacity(BUFFER, plain), &mut output).map(drop),
    }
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
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
        encoder.include_checksum(true).unwrap();
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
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
            (&wrong_sum, "doesn't match checksum"),
        ];
        for (bytes, expect) in cases {
            let error = plain(bytes).unwrap_err();
            assert!(error.contains(expect), "{error}");
        }
    }
}
