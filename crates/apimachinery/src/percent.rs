//! Percent-encoding, as URLs have it.

/// The byte of the escape that `text` begins with.
fn escaped(text: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = *text else { return None };
    Some((char::from(high).to_digit(16)? * 16 + char::from(low).to_digit(16)?) as u8)
}

/// A broken escape stays as it is.
pub fn decode_bytes(text: &str, plus_is_space: bool) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some(&first) = rest.first() {
        let (byte, length) = match escaped(rest) {
            Some(byte) => (byte, 3),
            None if plus_is_space && first == b'+' => (b' ', 1),
            None => (first, 1),
        };
        out.push(byte);
        rest = &rest[length..];
    }
    out
}

/// [`decode_bytes`] as text: what is not UTF-8 becomes replacement characters.
pub fn decode(text: &str, plus_is_space: bool) -> String {
    let encoded = text.contains('%') || plus_is_space && text.contains('+');
    if !encoded {
        return text.to_owned();
    }
    String::from_utf8(decode_bytes(text, plus_is_space))
        .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned())
}

/// All or nothing: a text with a broken escape, or one that gives no UTF-8, stays as it is. So does `+`.
pub fn decode_or_keep(text: &str) -> String {
    if text.match_indices('%').any(|(at, _)| escaped(&text.as_bytes()[at..]).is_none()) {
        return text.to_owned();
    }
    String::from_utf8(decode_bytes(text, false)).unwrap_or_else(|_| text.to_owned())
}

/// Appends `bytes`, escaped but for letters, digits and those in `kept`.
pub fn encode_into(out: &mut String, bytes: &[u8], kept: &[u8]) {
    for byte in bytes {
        if byte.is_ascii_alphanumeric() || kept.contains(byte) {
            out.push(char::from(*byte));
        } else {
            out.push_str(&format!("%{byte:02X}"));
        }
    }
}

/// [`encode_into`] a new text.
pub fn encode(bytes: &[u8], kept: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    encode_into(&mut out, bytes, kept);
    out
}

/// A whole path, as Go escapes it.
pub fn encode_path(path: &str) -> String {
    encode(path.as_bytes(), b"-_.~$&+,/:;=@")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_broken_stays() {
        for (text, of_query, or_kept) in [
            ("a%2fb+%C3%A4", "a/b ä", "a/b+ä"),
            ("%2541", "%41", "%41"),
            ("%41%zz%4", "A%zz%4", "%41%zz%4"),
            ("%%41", "%A", "%%41"),
            ("%+5", "% 5", "%+5"),
            ("%41%ff", "A\u{fffd}", "%41%ff"),
        ] {
            assert_eq!(decode(text, true), of_query);
            assert_eq!(decode_or_keep(text), or_kept);
        }
        assert_eq!(decode_bytes("+%ff", false), b"+\xff");
        assert_eq!(encode_path("/a b/ä%~"), "/a%20b/%C3%A4%25~");
    }
}
