//! Tests of a pool, with real sockets on loopback where they matter.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use shedding::{Pool, Stream, Usage, client_key};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// A connection that stays until it is shed.
async fn admit(pool: &Pool, client: u8) -> Option<Arc<Usage>> {
    let admission = pool.admit([192, 0, 2, client].into()).await?;
    let usage = admission.usage.clone();
    tokio::spawn(admission.run(std::future::pending::<()>()));
    Some(usage)
}

/// The client's end and the server's.
async fn connect(pool: &Pool, listener: &TcpListener, client: u8) -> (TcpStream, Stream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, client], 0).into()).unwrap();
    (socket.connect(listener.local_addr().unwrap()).await.unwrap(), pool.accept(listener).await)
}

#[tokio::test(start_paused = true)]
async fn a_flood_costs_only_its_own_client() {
    let pool = Pool::new(100);
    let other = admit(&pool, 1).await.unwrap();
    sleep(10 * SECOND).await;
    for count in 2..10_000 {
        admit(&pool, 2).await.unwrap();
        assert_eq!(pool.open(), count.min(100));
    }
    assert!(!other.shed.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_busy_until_its_response_has_ended() {
    let (pool, mut watches) = (Pool::new(4), Vec::new());
    for _ in 0..4 {
        let usage = admit(&pool, 1).await.unwrap();
        watches.push((usage.request().until_sent(Response::new(())), usage));
    }
    sleep(10 * SECOND).await;
    assert!(admit(&pool, 1).await.is_none());
    let (response, ended) = watches.remove(2);
    drop(response);
    admit(&pool, 1).await.unwrap();
    assert!(ended.shed.is_cancelled() && watches.iter().all(|(_, usage)| !usage.shed.is_cancelled()));
}

#[tokio::test(start_paused = true)]
async fn among_equals_a_connection_waits_and_a_datagram_does_not() {
    let pool = Pool::new(1);
    let request = admit(&pool, 1).await.unwrap().request();
    assert!(pool.admit_now([192, 0, 2, 2].into()).await.is_none());
    let mut waiting = std::pin::pin!(admit(&pool, 2));
    assert!(timeout(60 * SECOND, &mut waiting).await.is_err());
    drop(request);
    assert!(waiting.await.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_connection_counts_for_the_client_that_a_balancer_names() {
    let (pool, mut all) = (Pool::new(3), Vec::new());
    for client in [1, 2, 2] {
        let mut admission = pool.admit([192, 0, 2, 9].into()).await.unwrap();
        admission.move_to([192, 0, 2, client].into());
        all.push(admission.usage.clone());
        tokio::spawn(admission.run(std::future::pending::<()>()));
        sleep(SECOND).await;
    }
    admit(&pool, 3).await.unwrap();
    assert_eq!(Vec::from_iter(all.iter().map(|usage| usage.shed.is_cancelled())), [false, true, false]);
}

#[tokio::test]
async fn tunnels_keep_their_places_but_lock_no_client_out() {
    let (pool, listener) = (Pool::new(3), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let mut clients = Vec::new();
    for _ in 0..3 {
        let (client, stream) = connect(&pool, &listener, 2).await;
        drop(stream.usage().request().until_sent(Response::builder().status(101).body(()).unwrap()));
        tokio::spawn(async move {
            let (mut from, mut to) = tokio::io::split(stream);
            tokio::io::copy(&mut from, &mut to).await
        });
        clients.push(client);
    }
    assert!(pool.admit([127, 0, 0, 2].into()).await.is_none());
    let (_, other) = connect(&pool, &listener, 3).await;
    let mut echoes = 0;
    for mut client in clients {
        echoes += usize::from(client.write_u8(7).await.is_ok() && client.read_u8().await.is_ok());
    }
    assert_eq!(echoes, 2);
    drop(other);
    timeout(60 * SECOND, pool.closed()).await.unwrap();
}

#[tokio::test]
async fn a_connection_is_not_idle_while_its_response_waits_for_the_client() {
    let (pool, listener) = (Pool::new(1), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let (mut client, mut stream) = connect(&pool, &listener, 2).await;
    let (usage, mut piece) = (stream.usage(), vec![0; 1 << 20]);
    while timeout(SECOND / 10, stream.write(&piece)).await.is_ok() {}
    tokio::time::pause();
    sleep(10 * SECOND).await;
    assert!(timeout(SECOND, pool.admit_now([127, 0, 0, 3].into())).await.unwrap().is_none());
    assert!(!usage.shed.is_cancelled());

    tokio::time::resume();
    tokio::spawn(async move { while client.read(&mut piece).await.is_ok_and(|length| length > 0) {} });
    stream.write_u8(7).await.unwrap();
    tokio::spawn(usage.until_shed(async move { stream.read_u8().await }));
    tokio::time::pause();
    sleep(10 * SECOND).await;
    assert!(pool.admit_now([127, 0, 0, 3].into()).await.is_some());
}

#[test]
fn an_ipv6_network_is_one_client_and_mapped_addresses_are_not() {
    let key = |address: &str| client_key(address.parse::<IpAddr>().unwrap());
    assert_eq!(key("2001:db8::1"), key("2001:db8::f:2"));
    assert_ne!(key("2001:db8::1"), key("2001:db8:0:1::1"));
    assert_eq!(key("::ffff:192.0.2.1"), key("192.0.2.1"));
}
