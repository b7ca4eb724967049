//! What a connection is allowed before anybody has proved who they are. Streams of HTTP/2 that are opened and reset at once cost
//! the server far more than the client (CVE-2023-44487), so a stranger gets one request for a handshake.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use tokio_util::sync::CancellationToken;

/// Marks the answer to somebody who has not proved who they are.
#[derive(Clone, Copy)]
pub struct Stranger;

/// Of one connection.
pub struct Conduct {
    /// Tells the client to go: what is in flight is still answered.
    pub goaway: CancellationToken,
    has_spoken: AtomicBool,
    /// Some answer was not to a stranger.
    is_known: AtomicBool,
    strangers: AtomicU32,
}

/// A request over HTTP/2 that is not answered yet.
pub struct Unanswered(Option<Arc<Conduct>>);

impl Conduct {
    pub fn new(goaway: CancellationToken) -> Arc<Self> {
        Arc::new(Self { goaway, has_spoken: false.into(), is_known: false.into(), strangers: 0.into() })
    }

    /// A request has come.
    pub fn asks(self: &Arc<Self>, is_http2: bool) -> Unanswered {
        self.has_spoken.store(true, Relaxed);
        Unanswered(is_http2.then(|| self.clone()))
    }

    pub fn has_spoken(&self) -> bool {
        self.has_spoken.load(Relaxed)
    }

    /// How many requests were those of strangers. Each has got the connection a GOAWAY, which a client can ignore.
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
    /// Who takes a request back has not shown who they are.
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
