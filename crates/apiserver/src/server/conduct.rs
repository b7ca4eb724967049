//! Protection against HTTP/2 rapid reset (CVE-2023-44487). Streams that are opened and reset at once cost the
//! server far more than the client, so an unauthenticated client gets one request per TLS handshake.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use tokio_util::sync::CancellationToken;

/// Marks the response to an unauthenticated client.
#[derive(Clone, Copy)]
pub struct Stranger;

/// The rapid-reset state of one connection.
pub struct Conduct {
    /// Sends GOAWAY. Requests in flight still get their responses.
    pub goaway: CancellationToken,
    has_spoken: AtomicBool,
    /// At least one request on the connection was authenticated.
    is_known: AtomicBool,
    strangers: AtomicU32,
}

/// An HTTP/2 request that has no response yet.
pub struct Unanswered(Option<Arc<Conduct>>);

impl Conduct {
    pub fn new(goaway: CancellationToken) -> Arc<Self> {
        Arc::new(Self { goaway, has_spoken: false.into(), is_known: false.into(), strangers: 0.into() })
    }

    /// Records the arrival of a request.
    pub fn asks(self: &Arc<Self>, is_http2: bool) -> Unanswered {
        self.has_spoken.store(true, Relaxed);
        Unanswered(is_http2.then(|| self.clone()))
    }

    pub fn has_spoken(&self) -> bool {
        self.has_spoken.load(Relaxed)
    }

    /// The number of unauthenticated requests. Each triggered a GOAWAY, which a client can ignore.
    pub fn strangers(&self) -> u32 {
        self.strangers.load(Relaxed)
    }

    fn stranger(&self) {
        self.strangers.fetch_add(1, Relaxed);
        self.goaway.cancel();
    }
}

impl Unanswered {
    pub fn answered(mut self, is_stranger: bool) {
        match self.0.take() {
            Some(conduct) if is_stranger => conduct.stranger(),
            Some(conduct) => conduct.is_known.store(true, Relaxed),
            None => {}
        }
    }
}

impl Drop for Unanswered {
    /// A reset request counts as unauthenticated, unless the connection has authenticated before.
    fn drop(&mut self) {
        self.0.take().filter(|conduct| !conduct.is_known.load(Relaxed)).inspect(|conduct| conduct.stranger());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_is_known_may_take_requests_back() {
        let (unknown, known) =
            (Conduct::new(CancellationToken::new()), Conduct::new(CancellationToken::new()));
        known.asks(true).answered(false);
        for conduct in [&unknown, &known] {
            drop((conduct.asks(true), conduct.asks(false)));
        }
        let state = |conduct: &Conduct| (conduct.strangers(), conduct.goaway.is_cancelled());
        assert_eq!((state(&unknown), state(&known)), ((1, true), (0, false)));
        known.asks(true).answered(true);
        assert_eq!(state(&known), (1, true));
    }
}
