//! Protection against HTTP/2 rapid reset (CVE-2023-44487). Streams that are opened and reset at once cost the
//! server far more than the client, so an unauthenticated client gets one request per TLS handshake.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
};

use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;

/// Marks the response to an unauthenticated client.
#[derive(Clone, Copy)]
pub struct UnauthenticatedClient;

/// The rapid-reset state of one connection.
pub struct RapidResetGuard {
    /// Sends GOAWAY. Requests in flight still get their responses.
    pub goaway: CancellationToken,
    first_request: SetOnce<()>,
    /// At least one request on the connection was authenticated.
    is_known: AtomicBool,
    unauthenticated_requests: AtomicU32,
}

/// An HTTP/2 request that has no response yet.
pub struct PendingRequest(Option<Arc<RapidResetGuard>>);

impl RapidResetGuard {
    pub fn new(goaway: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            goaway,
            first_request: SetOnce::new(),
            is_known: false.into(),
            unauthenticated_requests: 0.into(),
        })
    }

    /// Records the arrival of a request.
    pub fn begin_request(self: &Arc<Self>, is_http2: bool) -> PendingRequest {
        // It fails for all later requests.
        let _ = self.first_request.set(());
        PendingRequest(is_http2.then(|| self.clone()))
    }

    pub fn has_spoken(&self) -> bool {
        self.first_request.initialized()
    }

    /// Waits until the connection is to end. That is never before its first request, since hyper would just close it.
    pub async fn until_goaway(&self) {
        self.goaway.cancelled().await;
        self.first_request.wait().await;
    }

    /// The number of unauthenticated requests. Each triggered a GOAWAY, which a client can ignore.
    pub fn unauthenticated_requests(&self) -> u32 {
        self.unauthenticated_requests.load(Relaxed)
    }

    fn count_unauthenticated(&self) {
        self.unauthenticated_requests.fetch_add(1, Relaxed);
        self.goaway.cancel();
    }
}

impl PendingRequest {
    pub fn complete(mut self, is_unauthenticated: bool) {
        match self.0.take() {
            Some(guard) if is_unauthenticated => guard.count_unauthenticated(),
            Some(guard) => guard.is_known.store(true, Relaxed),
            None => {}
        }
    }
}

impl Drop for PendingRequest {
    /// A reset request counts as unauthenticated, unless the connection has authenticated before.
    fn drop(&mut self) {
        self.0
            .take()
            .filter(|guard| !guard.is_known.load(Relaxed))
            .inspect(|guard| guard.count_unauthenticated());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_is_known_may_take_requests_back() {
        let (unknown, known) =
            (RapidResetGuard::new(CancellationToken::new()), RapidResetGuard::new(CancellationToken::new()));
        known.begin_request(true).complete(false);
        for guard in [&unknown, &known] {
            drop((guard.begin_request(true), guard.begin_request(false)));
        }
        let state = |guard: &RapidResetGuard| (guard.unauthenticated_requests(), guard.goaway.is_cancelled());
        assert_eq!((state(&unknown), state(&known)), ((1, true), (0, false)));
        known.begin_request(true).complete(true);
        assert_eq!(state(&known), (1, true));
    }
}
