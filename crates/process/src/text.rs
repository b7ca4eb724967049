//! Reads text files as editors save them (UTF-8, or UTF-16 with a byte order mark; LF or CRLF).

use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};

/// The file's text, with `\n` at the ends of lines.
pub fn read(path: &Path) -> Result<String> {
    let bytes = std::fs::read(path).map_err(anyhow::Error::from);
    bytes.and_then(|bytes| decode(&bytes)).with_context(|| format!("reading {}", path.display()))
}

/// # Errors
/// When the bytes are neither UTF-8 nor UTF-16. Another encoding is not guessed.
pub fn decode(bytes: &[u8]) -> Result<String> {
    let text = apimachinery::codec::text::decode(bytes)
        .map_err(|error| anyhow!("{error}; save the file as UTF-8"))?;
    if text.contains('\0') {
        bail!("it is not text in UTF-8, or in UTF-16 with a byte order mark; save the file as UTF-8");
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_gives_the_same_text() {
        assert_eq!(decode("a: é😀\nb: 1\n".as_bytes()).unwrap(), "a: é😀\nb: 1\n");
        for saved in ["\u{feff}a: é😀\nb: 1\n", "\u{feff}a: é😀\r\nb: 1\r\n"] {
            let little = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = saved.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [saved.as_bytes().to_vec(), little, big] {
                assert_eq!(decode(&bytes).unwrap(), "a: é😀\nb: 1\n");
            }
        }
    }

    #[test]
    fn other_encodings_are_refused() {
        let cases: [(&[u8], &str); 4] = [
            (b"a: 1\nb: \xe9\n", "line 2 is not UTF-8"),
            (b"\xff\xfea\0b", "not valid UTF-16"),
            (b"a\0:\0", "with a byte order mark"),
            (b"\xff\xfe\0\0a\0\0\0", "not text"),
        ];
        for (bytes, expect) in cases {
            assert!(decode(bytes).unwrap_err().to_string().contains(expect), "{bytes:?}");
        }
    }
}
