//! UDPRoutes.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use client::Key;
use ingress::data_plane::Limits;
use ingress::model::{Endpoint, Port, PortProtocol, Protocol, ServicePort, TableUpdate};
use ingress::translate::gateway::objects::UDP_ROUTE;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::UdpSocket;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::harness::{LIMITS, Proxy};
use crate::streams::{WEB, listen, set_gateway};

const LISTENER: &str = "port: 5000, protocol: UDP";
const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// With a UDPRoute to `web`. Also returns its port on 127.0.0.1.
fn udp_proxy(limits: Limits, bind_address: IpAddr) -> (Proxy, SocketAddr, CancellationToken) {
    let (proxy, socket) = (Proxy::start(limits), std::net::UdpSocket::bind((bind_address, 0)).unwrap());
    let address = SocketAddr::new(LOCALHOST, socket.local_addr().unwrap().port());
    let listener = listen(&proxy, PortProtocol::Udp, socket);
    set_gateway(&proxy, LISTENER, UDP_ROUTE, WEB, None);
    (proxy, address, listener)
}

fn set_endpoints(proxy: &Proxy, service: &str, addresses: &[SocketAddr]) {
    let target = ServicePort { service: Key::new("n", service), port: Port::Udp(80) };
    let endpoint =
        |it: &SocketAddr| Endpoint { address: *it, id: it.to_string(), protocol: Protocol::default() };
    let endpoints = vec![(target, Some(addresses.iter().map(endpoint).collect()))];
    proxy.publish(TableUpdate { endpoints, ..Default::default() });
}

/// A server that replies with its name, and the port of the session.
async fn backend(name: &'static str) -> SocketAddr {
    let socket = UdpSocket::bind((LOCALHOST, 0)).await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((_, peer)) = socket.recv_from(&mut [0; 16]).await {
            socket.send_to(format!("{name} {}", peer.port()).as_bytes(), peer).await.unwrap();
        }
    });
    address
}

/// On 127.0.0.`number`.
async fn client(number: u8, to: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind((Ipv4Addr::new(127, 0, 0, number), 0)).await.unwrap();
    socket.connect(to).await.unwrap();
    socket
}

async fn ask(client: &UdpSocket) -> String {
    let mut buffer = [0; 64];
    client.send(b"?").await.unwrap();
    let length = client.recv(&mut buffer).await.unwrap();
    String::from_utf8_lossy(&buffer[..length]).into_owned()
}

/// Returns once no socket has the address.
async fn until_free(address: SocketAddr) {
    while UdpSocket::bind(address).await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn replies_of_any_size_come_from_the_address_that_the_client_has_sent_to() {
    let (second, ipv6) = (IpAddr::from([127, 0, 0, 9]), IpAddr::from(Ipv6Addr::LOCALHOST));
    let (any_ipv4, any) = (IpAddr::from(Ipv4Addr::UNSPECIFIED), IpAddr::from(Ipv6Addr::UNSPECIFIED));
    for (bound, from, to) in [(any_ipv4, LOCALHOST, second), (any, LOCALHOST, second), (any, ipv6, ipv6)] {
        let (proxy, address, _) = udp_proxy(LIMITS, bound);
        let (client, server) =
            (UdpSocket::bind((from, 0)).await.unwrap(), UdpSocket::bind((LOCALHOST, 0)).await.unwrap());
        set_endpoints(&proxy, "web", &[server.local_addr().unwrap()]);
        let (to, mut buffer) = (SocketAddr::new(to, address.port()), vec![0; 1 << 16]);
        for size in [0, 1, 65507] {
            client.send_to(&buffer[..size], to).await.unwrap();
            let (length, session) = server.recv_from(&mut buffer).await.unwrap();
            for _ in 0..2 {
                server.send_to(&buffer[..length], session).await.unwrap();
                assert_eq!(client.recv_from(&mut buffer).await.unwrap(), (size, to));
            }
        }
    }
}

#[tokio::test]
async fn a_session_keeps_its_endpoint_until_the_route_no_longer_leads_there() {
    let ((proxy, address, _), [a, b, c]) =
        (udp_proxy(LIMITS, LOCALHOST), [backend("a").await, backend("b").await, backend("c").await]);
    set_endpoints(&proxy, "web", &[a]);
    set_endpoints(&proxy, "other", &[c]);
    let first = client(1, address).await;
    let session = ask(&first).await;
    set_endpoints(&proxy, "web", &[a, b]);
    let mut names = BTreeSet::new();
    for _ in 0..40 {
        names.insert(ask(&client(1, address).await).await.remove(0));
        assert_eq!(ask(&first).await, session);
    }
    assert_eq!(String::from_iter(names), "ab");
    set_endpoints(&proxy, "web", &[b]);
    assert!(ask(&first).await.starts_with('b'));
    let weights = "rules: [{backendRefs: [{name: web, port: 80, weight: 0}, {name: other, port: 80}]}]";
    set_gateway(&proxy, LISTENER, UDP_ROUTE, weights, None);
    assert!(ask(&first).await.starts_with('c'));
}

#[tokio::test]
async fn an_endpoint_whose_port_is_closed_is_avoided() {
    let (proxy, address, _) = udp_proxy(LIMITS, LOCALHOST);
    // It keeps the port from others, and the kernel refuses all senders but its peer.
    let closed = client(1, address).await;
    set_endpoints(&proxy, "web", &[closed.local_addr().unwrap(), backend("a").await]);
    let mut lost = 0;
    for _ in 0..40 {
        let client = client(1, address).await;
        while timeout(Duration::from_millis(500), ask(&client)).await.is_err() {
            lost += 1;
            assert!(lost < 8, "datagrams still go to the closed port");
        }
    }
}

#[tokio::test]
async fn at_the_limit_the_largest_client_loses_sessions() {
    let (proxy, address, _) = udp_proxy(Limits { connections: 8, ..LIMITS }, LOCALHOST);
    set_endpoints(&proxy, "web", &[backend("a").await]);
    let (small, oldest) = (client(2, address).await, client(3, address).await);
    let (kept, lost) = (ask(&small).await, ask(&oldest).await);
    for _ in 0..20 {
        ask(&client(3, address).await).await;
    }
    assert_eq!(ask(&small).await, kept);
    until_free(SocketAddr::new(LOCALHOST, lost[2..].parse().unwrap())).await;
}

#[tokio::test]
async fn a_session_ends_although_its_backend_keeps_sending() {
    let (proxy, address, _) =
        udp_proxy(Limits { client_timeout: Duration::from_millis(50), ..LIMITS }, LOCALHOST);
    let server = UdpSocket::bind((LOCALHOST, 0)).await.unwrap();
    set_endpoints(&proxy, "web", &[server.local_addr().unwrap()]);
    let client = client(1, address).await;
    client.send(b"?").await.unwrap();
    server.connect(server.recv_from(&mut [0]).await.unwrap().1).await.unwrap();
    while server.send(b"more").await.is_ok() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_closed_port_is_free_despite_its_sessions() {
    let (proxy, address, listener) =
        udp_proxy(Limits { client_timeout: Duration::from_secs(9999), ..LIMITS }, LOCALHOST);
    set_endpoints(&proxy, "web", &[backend("a").await]);
    ask(&client(1, address).await).await;
    listener.cancel();
    until_free(address).await;
}

#[tokio::test]
async fn a_datagram_that_comes_back_to_the_proxy_is_dropped() {
    let (proxy, address, _) = udp_proxy(LIMITS, LOCALHOST);
    let server = UdpSocket::bind((LOCALHOST, 0)).await.unwrap();
    let second = std::net::UdpSocket::bind((LOCALHOST, 0)).unwrap();
    second.set_nonblocking(true).unwrap();
    setsockopt(&second, sockopt::Ipv4PacketInfo, &true).unwrap();
    let second_address = second.local_addr().unwrap();
    set_endpoints(&proxy, "web", &[second_address]);
    let (looping, later) = (client(1, address).await, client(1, second_address).await);
    looping.send(b"loop").await.unwrap();
    // It waits in a socket that the proxy then gets, with a route to the server.
    UdpSocket::from_std(second.try_clone().unwrap()).unwrap().readable().await.unwrap();
    set_endpoints(&proxy, "web", &[server.local_addr().unwrap()]);
    listen(&proxy, PortProtocol::Udp, second);
    later.send(b"next").await.unwrap();
    let mut buffer = [0; 4];
    server.recv(&mut buffer).await.unwrap();
    assert_eq!(&buffer, b"next");
}
