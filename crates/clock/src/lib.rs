//! The `Clock` and `Entropy` traits, which make time and randomness injectable. The real implementations are
//! in `linux`, the simulated ones in tests. [`Backoff`] computes the delays between retries.

mod backoff;

pub use backoff::{Backoff, jitter};
use jiff::Timestamp;

/// The wall clock, used for `creationTimestamp`, conditions, certificates and tokens. Delays and timeouts use
/// `tokio::time`, which already follows virtual time.
pub trait Clock: Send + Sync + 'static {
    fn now(&self) -> Timestamp;
}

/// A source of random bytes: uids, generated names, keys.
pub trait Entropy: Send + Sync + 'static {
    fn fill(&self, bytes: &mut [u8]);
}
