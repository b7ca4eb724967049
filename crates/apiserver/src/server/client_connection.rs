//! One connection of the HTTPS listener: its handshake, and then HTTP/1.1 or HTTP/2.
//!
//! It begins on the listener's runtime, until its first request shows whether heartbeats will come. Then the connection
//! and all its streams are one ordinary task (`ConnectionTask`), so an event for 100 watches wakes it once. The task
//! yields after 2 ms. Heartbeats have a second task, on the urgent runtime (`heartbeat_router`).

use std::{future::poll_fn, pin::pin, sync::Arc, task::Poll, time::Duration};

use futures::future::BoxFuture;
use http_plumbing::server::{CoalescingStream, ConnectionTask, Head, ReadAhead, StreamExecutor};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::conn::auto,
};
use rustls::ServerConfig;
use shedding::Stream;
use tokio::{
    io::{self, AsyncWriteExt},
    runtime::Handle,
    time::{Instant, sleep_until, timeout, timeout_at},
};
use tokio_rustls::server::TlsStream;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    heartbeat_router::HeartbeatRouter,
    pipeline::MAX_HEADERS,
    rapid_reset::{RapidResetGuard, UnauthenticatedClient},
    streams::Streams,
};
use crate::request::Peer;
use crate::response;
use crate::state::ApiServer;

/// A client that has not finished its TLS handshake by then is dropped (Go's server: 10 s).
const HANDSHAKE: Duration = Duration::from_secs(10);
/// A shutdown waits for the first request of a connection until it is this old, as Go's server does. A client does not
/// repeat a write on a connection that was closed without a GOAWAY.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(5);
/// A connection that has sent no request by then is closed. An HTTP/2 connection that has had no stream for
/// this long gets a GOAWAY.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The ping interval and timeout. It is long, because a ping queues behind everything that a slow client has
/// yet to read, and TCP detects dead peers. Upstream sends no pings, but without them hyper would wait
/// forever for a silent client after a GOAWAY.
const PING: Duration = Duration::from_secs(10 * 60);
/// Requests and watches on one connection. Upstream allows 100, which makes clients with many watches open
/// several connections; here a watch costs little.
const MAX_STREAMS: u32 = 1024;
/// Limit on streams that are reset before they are accepted. Exceeding it closes the connection, with its
/// watches. A client that cancels its work while the server is busy quickly reaches hyper's default of 20.
/// Upstream lets 400 requests wait.
const MAX_PENDING_RESETS: usize = 400;
const MAX_HEADER_BYTES: u32 = 1 << 20;
/// How much of a request body is buffered before it is read, as upstream.
const STREAM_WINDOW: u32 = 256 << 10;
/// Covers all streams. Otherwise the bodies of queued requests would block the bodies of executing ones.
const CONNECTION_WINDOW: u32 = STREAM_WINDOW * MAX_STREAMS;

/// Runs the TLS handshake. A plain HTTP client gets the error text of Go's server, which users search for.
async fn handshake(tls: &ServerConfig, mut stream: Stream) -> io::Result<TlsStream<ReadAhead<Stream>>> {
    let mut first = [0];
    stream.socket().peek(&mut first).await?;
    // An HTTP method starts with a letter; a TLS record never does.
    if !first[0].is_ascii_uppercase() {
        return tls::accept(tls, ReadAhead::new(stream)).await;
    }
    stream
        .write_all(b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n")
        .await?;
    stream.shutdown().await?;
    // Closing with unread data resets the connection, which could lose the response.
    io::copy(&mut stream, &mut io::sink()).await?;
    Err(io::Error::other("the client sent plain HTTP to the HTTPS port"))
}

/// Serves a connection, and its requests on the `ordinary` runtime.
pub(super) async fn serve(
    server: Arc<ApiServer>,
    tls: Arc<ServerConfig>,
    stream: Stream,
    ordinary: Handle,
    shutdown: CancellationToken,
) {
    let conduct = RapidResetGuard::new(shutdown.child_token());
    let end_of_grace = Instant::now() + FIRST_REQUEST_GRACE;
    let is_silent = async {
        shutdown.cancelled().await;
        sleep_until(end_of_grace).await;
        if conduct.has_spoken() {
            std::future::pending().await
        }
    };
    let served = async {
        // Boxed, so that its state is freed once the connection is established.
        if let Some(requests) =
            Box::pin(establish(server, tls, stream, conduct.clone(), &ordinary, &shutdown)).await
        {
            // The panic hook has reported a panic.
            let _ = AbortOnDropHandle::new(ordinary.spawn(requests)).await;
        }
    };
    tokio::select! {
        biased;
        () = served => {}
        () = is_silent => {}
    }
}

/// Returns the future that serves the connection's requests.
async fn establish(
    server: Arc<ApiServer>,
    tls: Arc<ServerConfig>,
    stream: Stream,
    conduct: Arc<RapidResetGuard>,
    ordinary: &Handle,
    shutdown: &CancellationToken,
) -> Option<BoxFuture<'static, ()>> {
    let (address, usage) = (stream.peer(), stream.usage());
    let shaken = timeout(HANDSHAKE, handshake(&tls, stream));
    let stream = match shaken.await.unwrap_or_else(|late| Err(io::Error::from(late))) {
        Ok(stream) => stream,
        Err(error) => {
            server.metrics.failed_handshakes.inc();
            tracing::debug!(%address, %error, "TLS handshake");
            return None;
        }
    };
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    let certificates: Arc<[Vec<u8>]> = stream
        .get_ref()
        .1
        .peer_certificates()
        .unwrap_or_default()
        .iter()
        .map(|certificate| certificate.as_ref().to_vec())
        .collect();
    let peer = Peer::Tls { address, certificates };
    let (wire, begun) = (CoalescingStream::new(stream), StreamExecutor::default());
    let (noted, urgent_runtime) = (conduct.clone(), server.tasks.urgent_runtime().cloned());
    // Without that runtime, no task would take the urgent streams.
    let router = urgent_runtime.is_some().then(|| HeartbeatRouter::new(begun.clone()));
    let may_have_urgent_lane = is_http2 && urgent_runtime.is_some();
    let service = service_fn(move |request: http::Request<Incoming>| {
        let is_http2 = request.version() == http::Version::HTTP_2;
        if is_http2 && server.wants_goaway() {
            noted.goaway.cancel();
        }
        if let Some(router) = router.as_ref().filter(|_| !noted.has_spoken()) {
            router.greet(&server, &peer, &request);
        }
        let (in_flight, in_use) = (noted.begin_request(is_http2), usage.request());
        let (long, head) = (takes_long(&request), Head::of(&request));
        let candidate = router.as_ref().and_then(|router| router.route(&request));
        let response = server.handle(peer.clone(), request.map(response::incoming));
        async move {
            let completed = if long {
                // Use a separate task, so that the connection's other streams are not delayed.
                AbortOnDropHandle::new(tokio::spawn(response)).await
            } else {
                Ok(response.await)
            };
            in_flight.complete(
                completed.as_ref().is_ok_and(|it| it.extensions().get::<UnauthenticatedClient>().is_some()),
            );
            if let (Some(candidate), Ok(response)) = (candidate, &completed) {
                candidate.complete(response);
            }
            completed
                .map(|response| in_use.until_sent(head.fit(response)))
                .inspect_err(|error| tracing::error!(%error, "a request panicked"))
        }
    });
    let streams = Streams::new(begun.clone());
    let builder = protocols(streams.clone());
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(wire.clone()), service).into_owned();
    let mut turns = ConnectionTask::new(connection, wire, begun)
        .with_urgent_runtime(urgent_runtime, |tls, runtime| tls.get_mut().0.get_mut().move_to(runtime));
    let first_request_deadline = Instant::now() + IDLE_TIMEOUT;
    if may_have_urgent_lane {
        let first_request = timeout(HANDSHAKE, turns.read_until(|| conduct.has_spoken()));
        shutdown.run_until_cancelled(first_request).await;
    }
    turns.hand_over(ordinary);
    Some(Box::pin(async move {
        let ending = async {
            tokio::select! {
                biased;
                () = conduct.until_goaway() => {}
                () = streams.idle_for(IDLE_TIMEOUT) => {}
            }
        };
        // Requests in flight still get their responses.
        let mut served = pin!(turns.until(ending, |connection| connection.graceful_shutdown()));
        // That is more than can have been in flight when the first GOAWAY was sent.
        let mut served = poll_fn(|cx| match conduct.unauthenticated_requests() > MAX_STREAMS {
            true => Poll::Ready(Ok(())),
            false => served.as_mut().poll(cx),
        });
        let ended = match timeout_at(first_request_deadline, &mut served).await {
            Ok(ended) => ended,
            Err(_) if conduct.has_spoken() => served.await,
            Err(_) => return,
        };
        if let Err(error) = ended {
            tracing::debug!(%address, error = %error, "connection ended");
        }
    }))
}

fn protocols(streams: Streams) -> auto::Builder<Streams> {
    let mut builder = auto::Builder::new(streams);
    builder
        .http1()
        .timer(TokioTimer::new())
        // This timeout also runs between requests, and load balancers expect idle connections to last a
        // minute.
        .header_read_timeout(IDLE_TIMEOUT)
        .max_headers(MAX_HEADERS)
        .max_buf_size(MAX_HEADER_BYTES as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
        .max_header_list_size(MAX_HEADER_BYTES)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(PING)
        .keep_alive_timeout(PING);
    builder
}

/// Whether a request deserves its own task. Lists, collection deletions and discovery documents take
/// milliseconds of CPU time. Single objects and the start of a watch take too little to be worth a thread
/// switch.
fn takes_long<B>(request: &http::Request<B>) -> bool {
    let uri = request.uri();
    if !matches!(*request.method(), http::Method::GET | http::Method::DELETE)
        || uri.query().is_some_and(|query| query.contains("watch="))
    {
        return false;
    }
    let mut parts = uri.path().split('/').skip(1);
    let group = match parts.next() {
        Some("api") => parts.next(),
        Some("apis") => parts.nth(1),
        _ => None,
    };
    if group.is_none() {
        return true;
    }
    match (parts.next(), parts.count()) {
        // This also matches a namespace's subresources, which is harmless.
        (Some("namespaces"), more) => matches!(more, 0 | 2),
        (_, more) => more == 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_takes_long() {
        for (method, uri, expect) in [
            ("GET", "/api/v1/pods", true),
            ("GET", "/api/v1/pods?limit=500", true),
            ("GET", "/api/v1/pods?watch=true", false),
            ("GET", "/api/v1/nodes/a", false),
            ("GET", "/api/v1/namespaces", true),
            ("GET", "/api/v1/namespaces/a", false),
            ("GET", "/api/v1/namespaces/a/pods", true),
            ("GET", "/api/v1/namespaces/a/pods/b", false),
            ("GET", "/api/v1/namespaces/a/pods/b/log", false),
            ("GET", "/apis/apps/v1/namespaces/a/deployments", true),
            ("GET", "/apis/apps/v1/namespaces/a/deployments/b", false),
            ("DELETE", "/apis/apps/v1/namespaces/a/deployments", true),
            ("POST", "/apis/apps/v1/namespaces/a/deployments", false),
            ("GET", "/openapi/v3", true),
            ("GET", "/apis", true),
        ] {
            let request = http::Request::builder().method(method).uri(uri).body(()).unwrap();
            assert_eq!(takes_long(&request), expect, "{method} {uri}");
        }
    }
}
