//! Bad requests, slow clients, failing backends, and the record of it all.

use std::time::Duration;

use ingress::data_plane::Limits;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use crate::harness::{Backend, Proxy, assert_has, exchange, read_until};

#[tokio::test]
async fn the_backend_gets_the_proxys_word_and_no_hop_by_hop_header() {
    let backend = Backend::start().await;
    let proxy = Proxy::with(&[], "/", backend.address);
    let headers = "x-forwarded-for: forged\r\nx_forwarded_for: forged\r\nforwarded: for=forged\r\nx-real-ip: forged\r\n\
                   x-forwarded-prefix: forged\r\nconnection: hop, upgrade, x-forwarded-for\r\nhop: forged\r\n\
                   upgrade: h2c\r\nkept: yes\r\n";
    let expect =
        ["> x-forwarded-for: 127.0.0.1\n", "> host: x.test", "> kept: yes", "!forged", "!h2c", "!keep-alive"];
    assert_has(&proxy.send("GET /", headers).await, &expect);
}

#[tokio::test]
async fn ambiguous_requests_are_refused() {
    let backend = Backend::start().await;
    let proxy = Proxy::with(&[], "/", backend.address);
    for (line, headers, status) in [
        ("POST /", "content-length: 5\r\ntransfer-encoding: chunked\r\n\r\n0\r\n", " 400 "),
        ("POST /", "transfer-encoding: chunked\r\ncontent-length: 5\r\n\r\n0\r\n", " 400 "),
        ("POST /", "content-length: 1\r\ncontent-length: 2\r\n", " 400 "),
        ("POST /", "transfer-encoding: gzip, chunked\r\n\r\n0\r\n", " 400 "),
        ("POST /", "transfer-encoding : chunked\r\n", " 400 "),
        ("GET /", "host: y.test\r\n", " 400 "),
        ("GET http://y.test/", "", " 400 "),
        ("GET /open/../admin", "", " 400 "),
        ("GET /open/%2e%2e%2fadmin", "", " 400 "),
        ("CONNECT x.test:80", "", " 405 "),
        ("GET /", &format!("large: {}\r\n", "x".repeat(200 << 10)), " 431 "),
    ] {
        let response = proxy.send(line, headers).await;
        assert!(response.contains(status), "{line}: {response}");
        assert_has(&response, &["!backend"]);
    }
}

#[tokio::test]
async fn slow_clients_lose_their_connections() {
    let client_timeout = Duration::from_secs(1);
    let backend = Backend::start().await;
    let mut proxy = Proxy::start(Limits { connections: 3, client_timeout });
    proxy.set_ingress(&[], "/");
    proxy.set_endpoints("web", &[backend.address]);
    let mut trickling = TcpStream::connect(proxy.http).await.unwrap();
    let silent = TcpStream::connect(proxy.https).await.unwrap();
    trickling.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
    let trickle = async {
        while trickling.write_all(b"x").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    // If the machine stalls, this client is slow too, and tries again.
    let fast = async {
        loop {
            let begin = Instant::now();
            let response = proxy.send("GET /", "").await;
            if response.contains("200 OK") || begin.elapsed() < client_timeout {
                break response;
            }
        }
    };
    let (response, (), nothing) = tokio::join!(fast, trickle, exchange(silent, ""));
    assert_has(&response, &["200 OK"]);
    assert_eq!(nothing, "");
}

#[tokio::test]
async fn replacing_endpoints_loses_no_request_even_if_the_table_lags() {
    let mut old = Backend::start().await;
    let proxy = Proxy::with(&[], "/", old.address);
    let mut client = TcpStream::connect(proxy.http).await.unwrap();
    for _ in 0..10 {
        let new = Backend::start().await;
        proxy.set_endpoints("web", &[old.address, new.address]);
        for round in 0..10 {
            if round == 5 {
                drop(std::mem::replace(&mut old, Backend::start().await));
            }
            client.write_all(b"GET / HTTP/1.1\r\nhost: x.test\r\n\r\n").await.unwrap();
            assert_has(&read_until(&mut client, "\r\n\r\n").await, &["200 OK"]);
        }
        old = new;
    }
}

#[tokio::test]
async fn failures_have_their_statuses_and_are_recorded() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::with(&[("proxy-read-timeout", "1")], "/", silent.local_addr().unwrap());
    assert_has(&proxy.send("GET /\"a\"?token=secret", "").await, &["504"]);
    drop(silent);
    assert_has(&proxy.send("GET /", "").await, &["502"]);
    proxy.set_endpoints("web", &[]);
    assert_has(&proxy.send("GET /", "").await, &["503"]);

    let log = proxy.log.lock().unwrap().clone();
    let lines =
        Vec::from_iter(log.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()));
    assert_eq!(Vec::from_iter(lines.iter().map(|line| &line["status"])), [504, 502, 503]);
    assert_eq!(
        [&lines[0]["path"], &lines[0]["route"], &lines[0]["client"]],
        ["/\"a\"", "Ingress/n/i", "127.0.0.1"]
    );
    assert_has(&log, &["!secret"]);
    let series = r#"corten_ingress_requests_total{kind="Ingress",name="i",namespace="n",status="502"} 1"#;
    assert_has(&proxy.routing.metrics(), &[series, "corten_ingress_connection_limit 100"]);
}

#[tokio::test]
async fn the_backend_and_the_log_get_the_same_request_id() {
    let backend = Backend::start().await;
    let proxy = Proxy::with(&[], "/", backend.address);
    let mut ids = Vec::new();
    for headers in ["", "", "x-request-id: mine\r\n"] {
        let response = proxy.send("GET /", headers).await;
        let id = response.lines().find_map(|line| line.strip_prefix("> x-request-id: ")).unwrap().to_owned();
        assert_has(&proxy.log.lock().unwrap(), &[&format!(r#""requestId":"{id}""#)]);
        ids.push(id);
    }
    assert!(ids[0].len() == 32 && ids[0] != ids[1] && ids[2] == "mine", "{ids:?}");
}
