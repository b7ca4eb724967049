//! Turns the bytes of a file or a request into text.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidText {
    #[error("line {line} is not UTF-8")]
    Utf8 { line: usize },
    #[error("it is not valid UTF-16")]
    Utf16,
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, which Windows PowerShell writes. The mark is removed.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, InvalidText> {
    match UTF_8.decode(bytes) {
        (text, _, false) => Ok(text),
        (_, encoding, true) if encoding == UTF_8 => {
            let valid = &bytes[..Encoding::utf8_valid_up_to(bytes)];
            Err(InvalidText::Utf8 { line: memchr::memchr_iter(b'\n', valid).count() + 1 })
        }
        _ => Err(InvalidText::Utf16),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_chooses_the_encoding() {
        let (text, marked) = ("a: é😀\u{fffd}\n", "\u{feff}a: é😀\u{fffd}\n");
        let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [Vec::from(text), Vec::from(marked), little, big] {
            assert_eq!(decode(&bytes).unwrap(), text);
        }
    }

    #[test]
    fn invalid_bytes_are_not_replaced() {
        assert_eq!(decode(b"\xef\xbb\xbfa: 1\nb: \xe9\n"), Err(InvalidText::Utf8 { line: 2 }));
        assert_eq!(decode(b"\xff\xfea\0b"), Err(InvalidText::Utf16));
        assert_eq!(decode(b"\xfe\xff\xd8\0\0a"), Err(InvalidText::Utf16));
    }
}
