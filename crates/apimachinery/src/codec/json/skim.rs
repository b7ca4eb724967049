//! Finds offsets in JSON without parsing it. Skipped input is not validated; `None` means that it is not
//! JSON.

/// The number of bytes before the first quote, backslash or control character.
///
/// Scans eight bytes at a time, because most strings are too short to be worth a call to `memchr`.
#[inline]
pub(super) fn plain(text: &[u8]) -> usize {
    const EACH: u64 = u64::MAX / 0xff;
    // Sets the high bit of each byte below the limit. Bytes after the first match may be false positives.
    let below = |word: u64, limit: u8| word.wrapping_sub(EACH * u64::from(limit)) & !word & (EACH * 0x80);
    let equal = |word: u64, byte: u8| below(word ^ (EACH * u64::from(byte)), 1);
    let (words, rest) = text.as_chunks::<8>();
    for (at, word) in words.iter().map(|word| u64::from_le_bytes(*word)).enumerate() {
        let found = equal(word, b'"') | equal(word, b'\\') | below(word, 0x20);
        if found != 0 {
            return at * 8 + found.trailing_zeros() as usize / 8;
        }
    }
    words.len() * 8 + rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | 0..0x20)).count()
}

/// The offset of a member's value in the object that begins at `at`. Names are compared without unescaping.
pub fn member(json: &[u8], at: usize, name: &str) -> Option<usize> {
    let mut at = expect(json, at, b'{')?;
    loop {
        let start = blank(json, at);
        let end = string(json, start)?;
        let value = blank(json, expect(json, end, b':')?);
        if json.get(start + 1..end - 1) == Some(name.as_bytes()) {
            return Some(value);
        }
        at = expect(json, skip(json, value)?, b',')?;
    }
}

fn blank(json: &[u8], at: usize) -> usize {
    at + json.iter().skip(at).take_while(|byte| byte.is_ascii_whitespace()).count()
}

/// The offset after `byte`, skipping whitespace before it.
fn expect(json: &[u8], at: usize, byte: u8) -> Option<usize> {
    let at = blank(json, at);
    (json.get(at) == Some(&byte)).then_some(at + 1)
}

/// The offset after the string that begins at `at`.
#[inline]
pub fn string(json: &[u8], at: usize) -> Option<usize> {
    let mut at = (json.get(at) == Some(&b'"')).then_some(at + 1)?;
    loop {
        at += plain(json.get(at..)?);
        match json.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => return None,
        }
    }
}

/// The offset after the value that begins at `at`.
pub fn skip(json: &[u8], mut at: usize) -> Option<usize> {
    let mut depth = 0_usize;
    loop {
        match json.get(at)? {
            b'"' => at = string(json, at)?,
            b'{' | b'[' => (depth, at) = (depth + 1, at + 1),
            b'}' | b']' => (depth, at) = (depth.checked_sub(1)?, at + 1),
            // Between the values of a list or an object.
            _ if depth > 0 => at += 1,
            _ => {
                let ends = |byte: &u8| matches!(byte, b',' | b'}' | b']') || byte.is_ascii_whitespace();
                return Some(at + json[at..].iter().position(ends)?);
            }
        }
        if depth == 0 {
            return Some(at);
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_byte_in_every_place() {
        for byte in 0..=u8::MAX {
            for at in 0..19 {
                let mut text = *b"a b!#[]\x7f\x80\xa2\xdc\xffcdefghi";
                text[at] = byte;
                let ends = matches!(byte, b'"' | b'\\' | 0..0x20);
                assert_eq!(super::plain(&text), if ends { at } else { text.len() }, "{byte} at {at}");
            }
        }
    }
}
