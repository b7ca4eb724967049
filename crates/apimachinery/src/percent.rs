//! The variants of percent-encoding that Go's `net/url` and upstream's headers use, on top of `percent-encoding`.

pub use percent_encoding::AsciiSet;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// Decodes `text`. A malformed escape stays as it is.
pub fn decode_bytes(text: &str, plus_is_space: bool) -> Vec<u8> {
    if plus_is_space && text.contains('+') {
        return percent_decode_str(&text.replace('+', " ")).collect();
    }
    std::borrow::Cow::from(percent_decode_str(text)).into_owned()
}

/// [`decode_bytes`] as text. Invalid UTF-8 becomes replacement characters.
pub fn decode(text: &str, plus_is_space: bool) -> String {
    String::from_utf8(decode_bytes(text, plus_is_space))
        .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned())
}

/// Decodes `text`, or returns it unchanged if an escape is malformed or the result is not UTF-8. `+` is not decoded.
pub fn decode_or_keep(text: &str) -> String {
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    if !text.split('%').skip(1).all(is_escape) {
        return text.to_owned();
    }
    String::from_utf8(decode_bytes(text, false)).unwrap_or_else(|_| text.to_owned())
}

/// The set that escapes everything except letters, digits and `unescaped`.
pub const fn all_except(mut unescaped: &[u8]) -> AsciiSet {
    let mut set = NON_ALPHANUMERIC.union(AsciiSet::EMPTY);
    while let [byte, rest @ ..] = unescaped {
        set = set.remove(*byte);
        unescaped = rest;
    }
    set
}

/// Appends `bytes`, with those in `escaped` and all that are not ASCII percent-encoded.
pub fn encode_into(out: &mut String, bytes: &[u8], escaped: &'static AsciiSet) {
    out.extend(percent_encode(bytes, escaped));
}

/// [`encode_into`] a new string.
pub fn encode(bytes: &[u8], escaped: &'static AsciiSet) -> String {
    percent_encode(bytes, escaped).collect()
}

/// Encodes a whole path, as Go does.
pub fn encode_path(path: &str) -> String {
    encode(path.as_bytes(), const { &all_except(b"-_.~$&+,/:;=@") })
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
