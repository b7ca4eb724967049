//! Audit IDs, which identify requests in logs: the client's `Audit-Id` header, or a generated ID (upstream's
//! `WithAuditInit`).

use std::sync::atomic::{AtomicU64, Ordering};

use apimachinery::clock::Entropy;
use http::{HeaderMap, HeaderName, HeaderValue};

pub const HEADER: HeaderName = HeaderName::from_static("audit-id");

/// A client's ID is truncated to this length.
const MAX_ID_LENGTH: usize = 64;

/// Generates unique IDs. They need not be secret, so they are mixed from a counter and a random start.
pub struct AuditIds {
    start: (u64, u64),
    count: AtomicU64,
}

/// The splitmix64 finalizer: every input bit flips about half of the output bits.
fn spread(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

impl AuditIds {
    pub fn new(entropy: &dyn Entropy) -> Self {
        let mut bytes = [[0; 8]; 2];
        bytes.iter_mut().for_each(|half| entropy.fill(half));
        let [a, b] = bytes.map(u64::from_le_bytes);
        Self { start: (a, b), count: AtomicU64::new(0) }
    }

    /// The ID of a request, as a response header value.
    pub fn of(&self, headers: &HeaderMap) -> HeaderValue {
        let given = headers.get(HEADER).filter(|id| !id.is_empty());
        if let Some(id) = given {
            let short = id.as_bytes().get(..MAX_ID_LENGTH).map(HeaderValue::from_bytes);
            return short.and_then(Result::ok).unwrap_or_else(|| id.clone());
        }
        let count = self.count.fetch_add(1, Ordering::Relaxed);
        let (a, b) = (spread(self.start.0.wrapping_add(count)), spread(self.start.1 ^ count));
        // The version and the variant of a random UUID.
        let (a, b) = (a & !0xf000 | 0x4000, b & !(3 << 62) | 2 << 62);
        let (mut text, mut digits) =
            (*b"00000000-0000-0000-0000-000000000000", u128::from(a) << 64 | u128::from(b));
        for digit in text.iter_mut().rev().filter(|digit| **digit == b'0') {
            *digit = b"0123456789abcdef"[digits as usize & 0xf];
            digits >>= 4;
        }
        let mut id = HeaderValue::from_bytes(&text).unwrap_or_else(|_| HeaderValue::from_static("unknown"));
        // The value never repeats, so it must not evict useful entries from the HPACK table (RFC 7541,
        // 6.2.3).
        id.set_sensitive(true);
        id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct ZeroEntropy;

    impl Entropy for ZeroEntropy {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(0);
        }
    }

    #[test]
    fn ids() {
        let ids = AuditIds::new(&ZeroEntropy);
        let mut headers = HeaderMap::new();
        let [first, second] = [(), ()].map(|()| ids.of(&headers).to_str().unwrap().to_owned());
        assert_eq!(first, "00000000-0000-4000-8000-000000000000");
        assert!(first != second && second.len() == 36, "{second}");
        for (given, expect) in [("mine".to_owned(), "mine".to_owned()), ("a".repeat(70), "a".repeat(64))] {
            headers.insert(HEADER, HeaderValue::from_str(&given).unwrap());
            assert_eq!(ids.of(&headers), expect);
        }
    }
}
