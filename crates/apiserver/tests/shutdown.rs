//! Tests of shutdown with `--shutdown-watch-termination-grace-period` and `--shutdown-send-retry-after`.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use http::header;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::access;
use crate::tls::{Authority, connect, listen, request};
use crate::world::World;

const WATCH: &str = "/api/v1/configmaps?watch=true";

fn world(sends_retry_after: bool) -> World {
    let mut config = access::config(false);
    config.watch_grace = Duration::from_secs(3600);
    config.sends_retry_after = sends_retry_after;
    World::with(config)
}

#[tokio::test]
async fn watches_end_one_after_the_other() {
    let w = world(false);
    let mut first = w.raw("GET", WATCH, &[], Vec::new()).await.into_body();
    let mut second = w.raw("GET", WATCH, &[], Vec::new()).await.into_body();
    tokio::time::pause();
    w.server.stop();
    assert!(first.frame().await.is_none());
    assert!(second.frame().now_or_never().is_none());
    assert!(second.frame().await.is_none());
    tokio::time::resume();

    let late = w.get(WATCH).await;
    assert_eq!(late.fault(), (503, "ServiceUnavailable".into(), "apiserver is shutting down".into()));
    assert_eq!(late.headers[header::RETRY_AFTER], "1");
    w.get("/api/v1/configmaps").await.ok();
}

#[tokio::test]
async fn who_comes_late_is_sent_away_while_a_watch_is_left() {
    let (authority, shutdown) = (Authority::new(), CancellationToken::new());
    let w = world(true);
    let (address, serving) = listen(&w, &authority, &shutdown).await;
    // The watch is never read, so it does not end.
    let watch = w.raw("GET", WATCH, &[], Vec::new()).await;
    shutdown.cancel();
    w.server.shutdown.cancelled().await;
    for (path, code, retry) in [(WATCH, 429, Some("5")), ("/api", 429, Some("5")), ("/livez/ping", 200, None)]
    {
        let stream = TokioIo::new(connect(&authority, address, "http/1.1").await);
        let (mut sender, connection) = http1::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        let review_request = request("GET", path).body(Full::<Bytes>::default()).unwrap();
        let response = sender.send_request(review_request).await.unwrap();
        let retry_after =
            response.headers().get(header::RETRY_AFTER).map(|seconds| seconds.to_str().unwrap());
        assert_eq!((response.status().as_u16(), retry_after), (code, retry), "{path}");
    }
    drop(watch);
    serving.await.unwrap();
}

#[tokio::test]
async fn the_first_request_of_a_new_connection_is_served_after_the_shutdown_has_begun() {
    for protocol in ["http/1.1", "h2"] {
        let (authority, shutdown) = (Authority::new(), CancellationToken::new());
        let w = World::with(access::config(false));
        let (address, serving) = listen(&w, &authority, &shutdown).await;
        let stream = TokioIo::new(connect(&authority, address, protocol).await);
        shutdown.cancel();
        while TcpStream::connect(address).await.is_ok() {}

        let ping = request("GET", "/livez/ping").body(Full::<Bytes>::default()).unwrap();
        let response = if protocol == "h2" {
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
            tokio::spawn(connection);
            sender.send_request(ping).await
        } else {
            let (mut sender, connection) = http1::handshake(stream).await.unwrap();
            tokio::spawn(connection);
            sender.send_request(ping).await
        };
        assert_eq!(response.expect(protocol).into_body().collect().await.unwrap().to_bytes(), "ok");
        serving.await.unwrap();
    }
}

#[tokio::test]
async fn clients_that_have_sent_no_request_are_closed_and_not_awaited() {
    let (authority, shutdown) = (Authority::new(), CancellationToken::new());
    let w = World::with(access::config(false));
    let (address, serving) = listen(&w, &authority, &shutdown).await;
    let silent = TcpStream::connect(address).await.unwrap();
    let mut in_handshake = TcpStream::connect(address).await.unwrap();
    in_handshake.write_all(&[0x16, 3, 1]).await.unwrap();
    // It never acknowledges the ping that follows a GOAWAY.
    let mut without_request = connect(&authority, address, "h2").await;
    without_request.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    without_request.read_u8().await.unwrap();
    shutdown.cancel();
    serving.await.unwrap();
    // Had the drain timed out, the last one would stay open for the idle timeout.
    for mut socket in [silent, in_handshake, without_request.into_inner().0] {
        let closed = tokio::time::timeout(Duration::from_secs(60), socket.read_to_end(&mut Vec::new())).await;
        assert!(closed.is_ok());
    }
}
