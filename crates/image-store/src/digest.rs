//! SHA-256 digests, and a reader that computes one.

use std::fmt;
use std::io::{self, Read};
use std::str::FromStr;

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::{Error, Result};

/// Written as `sha256:` and 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digest([u8; 32]);

impl Digest {
    pub fn of(bytes: &[u8]) -> Digest {
        Digest::from_ring(ring::digest::digest(&SHA256, bytes))
    }

    fn from_ring(digest: ring::digest::Digest) -> Digest {
        Digest(std::array::from_fn(|index| digest.as_ref()[index]))
    }

    pub fn hex(&self) -> String {
        hex::encode(self.0)
    }

    pub(crate) fn from_hex(text: &str) -> Option<Digest> {
        let is_lower_case = !text.bytes().any(|byte| byte.is_ascii_uppercase());
        hex::FromHex::from_hex(text).ok().filter(|_| is_lower_case).map(Digest)
    }

    /// Fails unless `found` is this digest.
    pub(crate) fn verify(self, found: Digest, what: &str) -> Result<()> {
        if self == found {
            return Ok(());
        }
        Err(Error::Content(format!("wrong {what}: expected {self}, got {found}")))
    }
}

impl FromStr for Digest {
    type Err = Error;

    fn from_str(text: &str) -> Result<Digest> {
        text.strip_prefix("sha256:").and_then(Digest::from_hex).ok_or_else(|| {
            let shown: String = text.chars().take(140).collect();
            Error::Content(format!("{shown:?} is not a SHA-256 digest, and no other is supported"))
        })
    }
}

impl TryFrom<String> for Digest {
    type Error = Error;

    fn try_from(text: String) -> Result<Digest> {
        text.parse()
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> String {
        digest.to_string()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", self.hex())
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

pub(crate) struct HashingReader<R> {
    input: R,
    context: Context,
    /// The input's first error. Decoders further on wrap it beyond recognition.
    pub failure: Option<io::Error>,
}

impl<R> HashingReader<R> {
    pub fn new(input: R) -> Self {
        HashingReader { input, context: Context::new(&SHA256), failure: None }
    }

    /// The digest of all that was read.
    pub fn digest(&self) -> Digest {
        Digest::from_ring(self.context.clone().finish())
    }
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.input.read(buffer) {
            Ok(count) => {
                self.context.update(&buffer[..count]);
                Ok(count)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(error),
            Err(error) => {
                let copy = io::Error::new(error.kind(), error.to_string());
                self.failure.get_or_insert(error);
                Err(copy)
            }
        }
    }
}
