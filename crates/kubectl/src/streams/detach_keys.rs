//! The key sequence that detaches a terminal from a container.

use crate::{Result, fail};

pub const DEFAULT: &str = "ctrl-p,ctrl-q";

/// Finds the sequence in typed input, across reads.
#[derive(Debug)]
pub struct DetachKeys {
    sequence: Vec<u8>,
    /// How many keys of the sequence were typed last. They are held back.
    matched: usize,
}

impl DetachKeys {
    /// Parses a comma-separated list of single characters, `ctrl-x` and `DEL`.
    pub fn parse(text: &str) -> Result<DetachKeys> {
        let text = if text.is_empty() { DEFAULT } else { text };
        let mut sequence = Vec::new();
        for key in text.split(',') {
            sequence.push(match key.as_bytes() {
                [byte] => *byte,
                b"DEL" => 0x7f,
                [b'c', b't', b'r', b'l', b'-', byte @ (b'a'..=b'z' | b'@' | b'['..=b'_')] => byte & 0x1f,
                _ => fail!("could not bind detach keys: Unknown character: '{key}'"),
            });
        }
        Ok(DetachKeys { sequence, matched: 0 })
    }

    /// Returns the input for the container, and whether the sequence is complete.
    pub fn filter(&mut self, typed: &[u8]) -> (Vec<u8>, bool) {
        let mut forwarded = Vec::with_capacity(typed.len());
        for byte in typed {
            if self.sequence.get(self.matched) == Some(byte) {
                self.matched += 1;
                if self.matched == self.sequence.len() {
                    return (forwarded, true);
                }
            } else {
                forwarded.extend(self.sequence.iter().take(std::mem::take(&mut self.matched)));
                forwarded.push(*byte);
            }
        }
        (forwarded, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_names() {
        for (text, expect) in [
            ("", Some(&b"\x10\x11"[..])),
            ("ctrl-@,ctrl-z,ctrl-[,ctrl-_,DEL,q", Some(b"\0\x1a\x1b\x1f\x7fq")),
            ("ctrl-A", None),
            ("a,", None),
            ("é", None),
        ] {
            assert_eq!(DetachKeys::parse(text).ok().map(|keys| keys.sequence).as_deref(), expect, "{text}");
        }
    }

    #[test]
    fn only_the_whole_sequence_detaches() {
        for (reads, expect, detaches) in [
            (&["12ab3"][..], "12", true),
            (&["1a", "b"], "1", true),
            (&["1a", "2b"], "1a2b", false),
            (&["aab"], "aab", false),
            (&["1a"], "1", false),
        ] {
            let mut keys = DetachKeys::parse("a,b").unwrap();
            let (parts, ends): (Vec<_>, Vec<_>) =
                reads.iter().map(|read| keys.filter(read.as_bytes())).unzip();
            assert_eq!(
                (&parts.concat()[..], ends.contains(&true)),
                (expect.as_bytes(), detaches),
                "{reads:?}"
            );
        }
    }
}
