//! Connections: accept, TLS, HTTP/1.1 or HTTP/2, and an orderly end.

use std::{future::poll_fn, net::SocketAddr, pin::pin, sync::Arc, task::Poll, time::Duration};

use futures::future::BoxFuture;
use http_plumbing::server::Head;
use http_plumbing::server::{Begun, ReadAhead, Turns, Wire};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::conn::auto,
};
use rustls::ServerConfig;
use tokio::{
    io::{self, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::{Instant, sleep, timeout},
};
use tokio_rustls::server::TlsStream;
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};

use super::{
    ApiServer, Peer,
    conduct::{Conduct, Stranger},
    pipeline::MAX_HEADERS,
    streams::Streams,
    tls::Acceptor,
};
use crate::response;

/// A client that has not finished its TLS handshake by then is dropped (Go's server: 10 s).
const HANDSHAKE: Duration = Duration::from_secs(10);
/// A connection over which nothing was asked by then is dropped; one of HTTP/2 that has had no stream for so long is told to go.
const SILENCE: Duration = Duration::from_secs(90);
/// Between pings, and for their answers. Long, since a ping waits behind all that a slow client has yet to read; TCP finds
/// one that is gone. Upstream sends none, but hyper would wait for ever for a mute client that it has told to go.
const PING: Duration = Duration::from_secs(10 * 60);
/// Requests and watches on one connection. Upstream allows 100, which makes clients with many watches open
/// several connections; here a watch costs little.
const MAX_STREAMS: u32 = 1024;
/// Requests that are taken back before they were looked at; more end the connection, with its watches. A client that cancels
/// its work while the server is busy soon has hyper's twenty. Upstream lets 400 requests wait.
const MAX_TAKEN_BACK: usize = 400;
const MAX_HEADER_BYTES: u32 = 1 << 20;
/// What is taken of a body before it is read; upstream's.
const STREAM_WINDOW: u32 = 256 << 10;
/// Room for all streams. Else the bodies of requests that wait for a seat keep out the bodies of those that have one.
const CONNECTION_WINDOW: u32 = STREAM_WINDOW * MAX_STREAMS;
/// After the end was asked for, what stays open has this long; other requests have their time.
const DRAIN: Duration = Duration::from_secs(10);
/// In place of that, where requests in flight were waited for before the connections were told to go.
const LAST_WORDS: Duration = Duration::from_secs(2);

/// Serves connections, and looks after the store, until `shutdown`, then lets requests in flight and watches end (`ending`) and returns.
#[inline(never)]
pub fn serve(
    server: Arc<ApiServer>,
    listener: TcpListener,
    tls: Acceptor,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(accept(server, listener, tls, shutdown))
}

async fn accept(
    server: Arc<ApiServer>,
    listener: TcpListener,
    mut tls: Acceptor,
    shutdown: CancellationToken,
) {
    let connections = TaskTracker::new();
    connections.spawn(super::upkeep::compact(server.clone(), shutdown.clone()));
    connections.spawn(super::upkeep::sweep(server.clone(), shutdown.clone()));
    connections.spawn(super::upkeep::encryption(server.clone(), shutdown.clone()));
    let sends_retry_after = server.ending.sends_retry_after;
    // Tells the connections to go.
    let closing = if sends_retry_after { CancellationToken::new() } else { shutdown.clone() };
    let mut has_listened_enough = pin!(async {
        shutdown.cancelled().await;
        // Watches would hold their connections until the drain is over.
        server.stop();
        if sends_retry_after {
            tokio::join!(server.ending.watches_are_over(), at_rest(&server, server.settings.request_timeout));
        }
    });
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut has_listened_enough => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, address)) => {
                connections.spawn(connection(
                    server.clone(),
                    tls.naming(server.authenticator.authorities()),
                    stream,
                    address,
                    closing.clone(),
                ));
            }
            Err(error) => {
                // Out of file descriptors or the like: give the others time to close theirs.
                tracing::warn!(%error, "accepting a connection");
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
    drop(listener);
    closing.cancel();
    connections.close();
    server.ending.watches_are_over().await;
    let is_over = async {
        if sends_retry_after {
            sleep(LAST_WORDS).await;
        } else {
            sleep(DRAIN).await;
            at_rest(&server, server.settings.request_timeout.saturating_sub(DRAIN)).await;
            // The last answer is still on its way.
            sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        biased;
        () = connections.wait() => {}
        () = is_over => tracing::warn!(connections = connections.len(), "connections still open at the end of the drain"),
    }
}

/// Until no request is at work, or `patience` is over.
async fn at_rest(server: &ApiServer, patience: Duration) {
    let last = Instant::now() + patience;
    while server.flow.is_busy() && Instant::now() < last {
        sleep(Duration::from_millis(100)).await;
    }
}

/// Who speaks plain HTTP is told so, in the words of Go's server, which people search for.
async fn handshake(tls: &ServerConfig, mut stream: TcpStream) -> io::Result<TlsStream<ReadAhead<TcpStream>>> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    // A method begins with a letter, a record of TLS never.
    if !first[0].is_ascii_uppercase() {
        return tls::accept(tls, ReadAhead::new(stream)).await;
    }
    stream
        .write_all(b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n")
        .await?;
    stream.shutdown().await?;
    // To close with something unread is to reset, and the answer could be lost.
    io::copy(&mut stream, &mut io::sink()).await?;
    Err(io::Error::other("the client speaks plain HTTP"))
}

async fn connection(
    server: Arc<ApiServer>,
    tls: Arc<ServerConfig>,
    stream: TcpStream,
    address: SocketAddr,
    shutdown: CancellationToken,
) {
    let _ = stream.set_nodelay(true);
    let shaken = timeout(HANDSHAKE, handshake(&tls, stream));
    let stream = match shaken.await.unwrap_or_else(|late| Err(io::Error::from(late))) {
        Ok(stream) => stream,
        Err(error) => {
            server.metrics.failed_handshakes.inc();
            tracing::debug!(%address, %error, "TLS handshake");
            return;
        }
    };
    let certificates: Arc<[Vec<u8>]> = stream
        .get_ref()
        .1
        .peer_certificates()
        .unwrap_or_default()
        .iter()
        .map(|certificate| certificate.as_ref().to_vec())
        .collect();
    let peer = Peer::Tls { address, certificates };
    let conduct = Conduct::new(shutdown.child_token());
    let (wire, begun) = (Wire::new(stream), Begun::default());
    let noted = conduct.clone();
    let service = service_fn(move |request: http::Request<Incoming>| {
        let is_http2 = request.version() == http::Version::HTTP_2;
        if is_http2 && server.wants_goaway() {
            noted.goaway.cancel();
        }
        let unanswered = noted.asks(is_http2);
        let (long, head) = (takes_long(&request), Head::of(&request));
        let answer = server.handle(peer.clone(), request.map(response::incoming));
        async move {
            let answered = if long {
                // Not on the turn of the connection's other streams.
                AbortOnDropHandle::new(tokio::spawn(answer)).await
            } else {
                Ok(answer.await)
            };
            unanswered
                .answered(answered.as_ref().is_ok_and(|it| it.extensions().get::<Stranger>().is_some()));
            answered
                .map(|answer| head.fit(answer))
                .inspect_err(|error| tracing::error!(%error, "a request panicked"))
        }
    });
    let streams = Streams::new(begun.clone());
    let mut builder = auto::Builder::new(streams.clone());
    builder
        .http1()
        .timer(TokioTimer::new())
        // It runs between requests too, and balancers count on a connection for a minute.
        .header_read_timeout(SILENCE)
        .max_headers(MAX_HEADERS)
        .max_buf_size(MAX_HEADER_BYTES as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .max_pending_accept_reset_streams(MAX_TAKEN_BACK)
        .max_header_list_size(MAX_HEADER_BYTES)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(PING)
        .keep_alive_timeout(PING);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(wire.clone()), service);
    // What is in flight is still answered.
    let turns = Turns::new(connection, wire, begun);
    let ending = async {
        tokio::select! {
            biased;
            () = conduct.goaway.cancelled() => {}
            () = streams.idle_for(SILENCE) => {}
        }
    };
    let mut served = pin!(turns.until(ending, |connection| connection.graceful_shutdown()));
    // More than can have been under way when the first of them was told to go.
    let mut served = poll_fn(|cx| match conduct.strangers() > MAX_STREAMS {
        true => Poll::Ready(Ok(())),
        false => served.as_mut().poll(cx),
    });
    let ended = match timeout(SILENCE, &mut served).await {
        Ok(ended) => ended,
        Err(_) if conduct.has_spoken() => served.await,
        Err(_) => return,
    };
    if let Err(error) = ended {
        tracing::debug!(%address, error = %error, "connection ended");
    }
}

/// Lists, deletions of whole collections and documents take milliseconds of processor time; single objects and
/// the beginning of a watch take far less than going to another thread and back would be worth.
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
        // Or a subresource of a namespace, which does no harm.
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
