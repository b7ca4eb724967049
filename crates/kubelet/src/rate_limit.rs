//! Limits the rate of the kubelet's API requests, events and image pulls.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use client::{Body, Client, Transport, TransportError};
use futures::future::BoxFuture;
use http::{Request, Response, Uri};
use tokio::time::Instant;

use crate::config::Config;

/// A sustained rate per second, and the size of a burst. A `qps` of 0 means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RateLimit {
    pub qps: u32,
    pub burst: u32,
}

/// A token bucket, stored as the time at which it is full again.
pub struct TokenBucket {
    limit: RateLimit,
    full_at: Mutex<Instant>,
}

impl TokenBucket {
    pub fn new(limit: RateLimit) -> TokenBucket {
        TokenBucket { limit, full_at: Mutex::new(Instant::now()) }
    }

    /// Waits for a token. Callers are served in order.
    pub async fn acquire(&self) {
        let delay = self.reserve(Instant::now());
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }

    /// Takes a token if there is one now.
    pub fn try_acquire(&self) -> bool {
        let (Some(interval), now) = (Duration::from_secs(1).checked_div(self.limit.qps), Instant::now())
        else {
            return true;
        };
        let mut full_at = self.full_at.lock().unwrap_or_else(PoisonError::into_inner);
        let after = now.max(*full_at) + interval;
        let is_available = after - now <= interval * self.limit.burst.max(1);
        if is_available {
            *full_at = after;
        }
        is_available
    }

    /// Takes a token, and returns the time until it may be used.
    fn reserve(&self, now: Instant) -> Duration {
        let Some(interval) = Duration::from_secs(1).checked_div(self.limit.qps) else {
            return Duration::ZERO;
        };
        let mut full_at = self.full_at.lock().unwrap_or_else(PoisonError::into_inner);
        *full_at = now.max(*full_at) + interval;
        (*full_at - now).saturating_sub(interval * self.limit.burst.max(1))
    }
}

/// A client that keeps to `kubeAPIQPS` and `eventRecordQPS`.
pub fn throttle(client: Client, config: &Config) -> Client {
    if config.api_rate.qps == 0 && config.event_rate.qps == 0 {
        return client;
    }
    let [api, events] = [config.api_rate, config.event_rate].map(|limit| Arc::new(TokenBucket::new(limit)));
    Client::new(Arc::new(ThrottledTransport { client, api, events }), "kubelet")
}

struct ThrottledTransport {
    client: Client,
    api: Arc<TokenBucket>,
    events: Arc<TokenBucket>,
}

impl Transport for ThrottledTransport {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Result<Response<Body>, TransportError>> {
        let bucket = match request_class(request.uri()) {
            RequestClass::Api => Some(self.api.clone()),
            RequestClass::Event => Some(self.events.clone()),
            RequestClass::Exempt => None,
        };
        let client = self.client.clone();
        Box::pin(async move {
            if let Some(bucket) = bucket {
                bucket.acquire().await;
            }
            client.raw(request).await.map_err(|error| match error {
                client::Error::Transport(error) => error,
                other => TransportError::Exchange { source: other.into() },
            })
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
enum RequestClass {
    Api,
    Event,
    /// As upstream, watches and the node's heartbeats never wait.
    Exempt,
}

fn request_class(uri: &Uri) -> RequestClass {
    let is_watch = uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "watch=true"));
    match uri.path().split('/').skip(1).collect::<Vec<_>>()[..] {
        _ if is_watch => RequestClass::Exempt,
        ["api", "v1", "nodes", ..] | ["apis", "coordination.k8s.io", ..] => RequestClass::Exempt,
        ["api", "v1", "namespaces", _, "events", ..] => RequestClass::Event,
        _ => RequestClass::Api,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_rejected_caller_takes_no_token() {
        let bucket = TokenBucket::new(RateLimit { qps: 1, burst: 2 });
        assert_eq!([(); 4].map(|()| bucket.try_acquire()), [true, true, false, false]);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!([(); 2].map(|()| bucket.try_acquire()), [true, false]);
    }

    #[test]
    fn a_burst_passes_and_the_rest_is_spaced() {
        for (qps, expect) in [(10, [0, 0, 100, 200, 0, 0, 100]), (0, [0; 7])] {
            let (bucket, begin) = (TokenBucket::new(RateLimit { qps, burst: 2 }), Instant::now());
            let delay = |second| bucket.reserve(begin + Duration::from_secs(second)).as_millis();
            assert_eq!([0, 0, 0, 0, 9, 9, 9].map(delay), expect);
        }
    }

    struct Server;

    impl Transport for Server {
        fn send(&self, _: Request<Bytes>) -> BoxFuture<'static, Result<Response<Body>, TransportError>> {
            Box::pin(std::future::ready(Ok(Response::new(client::full_body("{}")))))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_event_beyond_the_limit_waits_and_delays_no_other_request() {
        use futures::FutureExt as _;
        let config = Config { event_rate: RateLimit { qps: 1, burst: 1 }, ..Config::new("n") };
        let client = throttle(Client::new(Arc::new(Server), "test"), &config);
        let send = |uri| client.raw(Request::post(uri).body(Bytes::new()).expect("a request"));
        let events = "/api/v1/namespaces/a/events";
        assert!(send(events).now_or_never().is_some());
        let mut second = std::pin::pin!(send(events));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(send("/api/v1/pods").now_or_never().is_some());
        assert!(second.await.is_ok());
    }

    #[test]
    fn events_have_their_own_limit_and_heartbeats_none() {
        for (uri, expect) in [
            ("/api/v1/namespaces/a/events", RequestClass::Event),
            ("/api/v1/namespaces/a/events/b.1", RequestClass::Event),
            ("/api/v1/namespaces/events/pods/events/status", RequestClass::Api),
            ("/api/v1/pods?limit=5&watch=true", RequestClass::Exempt),
            ("/api/v1/nodes/n/status", RequestClass::Exempt),
            ("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n", RequestClass::Exempt),
        ] {
            assert_eq!(request_class(&Uri::from_static(uri)), expect, "{uri}");
        }
    }
}
