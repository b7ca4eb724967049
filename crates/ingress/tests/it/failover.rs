//! Endpoints that fail while the table still has them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::harness::{Backend, Proxy, assert_has, read_until};

#[tokio::test]
async fn an_unreachable_endpoint_is_avoided_although_clients_give_up_and_is_used_when_it_is_back() {
    // Like a dead machine, a full listen queue ignores connections.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let dead = socket.listen(1).unwrap();
    let (address, mut queued) = (dead.local_addr().unwrap(), Vec::new());
    while let Ok(stream) = timeout(Duration::from_millis(500), TcpStream::connect(address)).await {
        queued.push(stream.unwrap());
    }
    let backend = Backend::start().await;
    let proxy = Proxy::with(&[("proxy-connect-timeout", "600")], "/", address);
    proxy.set_endpoints("web", &[address, backend.address]);
    let mut abandoned = 0;
    for _ in 0..40 {
        match timeout(Duration::from_secs(3), proxy.send("GET /", "")).await {
            Ok(response) => assert_has(&response, &["200 OK"]),
            Err(_) => abandoned += 1,
        }
        assert!(abandoned < 5, "requests still go to the dead endpoint");
    }

    drop(queued);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = dead.accept().await {
            // A probe sends nothing.
            if stream.peek(&mut [0]).await.is_ok_and(|length| length > 0) {
                read_until(&mut stream, "\r\n\r\n").await;
                stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nrecovered").await.unwrap();
            }
        }
    });
    while !proxy.send("GET /", "").await.contains("recovered") {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn idle_connections_to_a_dead_endpoint_do_not_cost_a_request_each() {
    const IDLE: usize = 8;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let proxy = Proxy::with(&[], "/", address);
    let respond_together = async {
        let mut streams = Vec::new();
        while streams.len() < IDLE {
            let (mut stream, _) = listener.accept().await.unwrap();
            read_until(&mut stream, "\r\n\r\n").await;
            streams.push(stream);
        }
        for stream in &mut streams {
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        }
        streams
    };
    let two = || async { tokio::join!(proxy.send("GET /", ""), proxy.send("GET /", "")) };
    let requests = async { tokio::join!(two(), two(), two(), two()) };
    // Its connections stay open and silent, and it takes no new one.
    let (_silent, _) = tokio::join!(respond_together, requests);
    drop(listener);

    let backend = Backend::start().await;
    proxy.set_endpoints("web", &[address, backend.address]);
    let mut abandoned = 0;
    for _ in 0..40 {
        abandoned += usize::from(timeout(Duration::from_secs(2), proxy.send("GET /", "")).await.is_err());
    }
    assert!((1..IDLE / 2).contains(&abandoned), "{abandoned}");
}

#[tokio::test]
async fn an_endpoint_that_drops_requests_is_avoided_unless_it_is_the_last_and_gets_no_post_twice() {
    let (listener, count) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(AtomicUsize::new(0)));
    let (address, requests) = (listener.local_addr().unwrap(), count.clone());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            count.fetch_add(stream.peek(&mut [0]).await.unwrap_or(0), Relaxed);
        }
    });
    let backend = Backend::start().await;
    for (line, may_repeat) in [("GET /", true), ("POST /", false)] {
        let proxy = Proxy::with(&[], "/", address);
        proxy.set_endpoints("web", &[address, backend.address]);
        let mut failures = 0;
        for _ in 0..60 {
            failures += usize::from(!proxy.send(line, "").await.contains("200 OK"));
        }
        let dropped = requests.swap(0, Relaxed);
        assert!((1..10).contains(&dropped), "{dropped}");
        assert_eq!(failures, if may_repeat { 0 } else { dropped });

        proxy.set_endpoints("web", &[address]);
        assert_has(&proxy.send(line, "").await, &["502"]);
        assert_eq!(requests.swap(0, Relaxed), 1);
    }
}
