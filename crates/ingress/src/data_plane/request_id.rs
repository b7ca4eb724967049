//! The `X-Request-ID` by which an application's log lines are matched with those of the proxy.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use http::{HeaderMap, HeaderName, HeaderValue};

pub const HEADER: HeaderName = HeaderName::from_static("x-request-id");

/// Hashes a counter with a random key, which costs no system call and does not reveal the count.
#[derive(Default)]
pub struct RequestIds {
    key: RandomState,
    count: AtomicU64,
}

impl RequestIds {
    /// The client's own ID, or else 32 hexadecimal digits as in nginx.
    pub fn for_request(&self, headers: &HeaderMap) -> HeaderValue {
        if let Some(own) = headers.get(HEADER).filter(|own| !own.is_empty()) {
            return own.clone();
        }
        let count = self.count.fetch_add(1, Relaxed);
        let [high, low] = [true, false].map(|half| self.key.hash_one((count, half)));
        let mut digits = [0; 32];
        let _ = hex::encode_to_slice([high.to_be_bytes(), low.to_be_bytes()].as_flattened(), &mut digits);
        HeaderValue::from_bytes(&digits).unwrap_or(HeaderValue::from_static(""))
    }
}
