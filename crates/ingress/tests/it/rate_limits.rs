//! Limits for each client of an Ingress.

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;

use crate::harness::{Backend, LIMITS, Proxy, assert_has, connect_from, exchange, read_until};

#[tokio::test]
async fn a_rate_counts_by_the_real_client_and_outlasts_an_update() {
    let backend = Backend::start().await;
    let mut proxy = Proxy::configured(LIMITS, |config| {
        config.front_proxies.forwarded_headers = vec!["127.0.0.2/32".parse().unwrap()];
    });
    proxy.set_endpoints("web", &[backend.address]);
    let limits = [("limit-rpm", "1"), ("limit-burst-multiplier", "2"), ("limit-whitelist", "192.0.2.9")];
    for (peer, forwarded, expect) in [
        (1, "192.0.2.1", 3),
        (1, "192.0.2.9", 0),
        (2, "192.0.2.1", 3),
        (2, "192.0.2.2", 3),
        (2, "192.0.2.9", 5),
    ] {
        proxy.set_ingress(&limits, "/");
        let request = format!("GET / HTTP/1.0\r\nhost: x.test\r\nx-forwarded-for: {forwarded}\r\n\r\n");
        for count in 0..5 {
            let response = exchange(connect_from(peer, proxy.http).await, &request).await;
            assert_has(&response, &[if count < expect { "200 OK" } else { "503 Service" }]);
        }
    }
}

#[tokio::test]
async fn a_websocket_counts_as_a_connection_until_it_ends() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::with(&[("limit-connections", "1")], "/", listener.local_addr().unwrap());
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\n\r\n";
    let mut client = connect_from(1, proxy.http).await;
    client.write_all(format!("GET / HTTP/1.1\r\nhost: x.test\r\n{upgrade}").as_bytes()).await.unwrap();
    let (mut tunnel, _) = listener.accept().await.unwrap();
    read_until(&mut tunnel, "\r\n\r\n").await;
    let backend = Backend::start().await;
    proxy.set_endpoints("web", &[backend.address]);
    assert_has(&proxy.send("GET /", "").await, &["503 Service"]);

    tunnel.write_all(format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}hello").as_bytes()).await.unwrap();
    read_until(&mut client, "hello").await;
    assert_has(&proxy.send("GET /", "").await, &["503 Service"]);
    let other = exchange(connect_from(2, proxy.http).await, "GET / HTTP/1.0\r\nhost: x.test\r\n\r\n").await;
    assert_has(&other, &["200 OK"]);

    drop((client, tunnel));
    let is_free = async { while !proxy.send("GET /", "").await.contains("200 OK") {} };
    tokio::time::timeout(LIMITS.client_timeout, is_free).await.unwrap();
}
