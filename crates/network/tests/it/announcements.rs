//! Two nodes on one switch settle who replies for a pool address of each IP family. Each node has an API server of
//! its own, so that its Leases can be out of date.

#![allow(clippy::disallowed_methods, reason = "each node is a plain thread; nothing here is simulated")]

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::clock::Entropy;
use linux::arp::{self, Packet};
use linux::netlink::Netlink;
use linux::netns::Namespace;
use linux::time::SystemEntropy;
use network::status::{Part, Status};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};
use tokio::net::UdpSocket;
use tokio_util::sync::{CancellationToken, DropGuard};
use tree::json;

use crate::world::{Api, ip};

const IPV4: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 50);
const IPV6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x50);
const CLIENT: u8 = 9;

/// Its addresses, and the name of its port, end in `n`.
fn machine(switch: &Namespace, n: u8) -> Namespace {
    let machine = Namespace::new().unwrap();
    let handle = format!("/proc/{}/fd/{}", std::process::id(), machine.as_raw_fd());
    ip(switch, &format!("link add port{n} up master switch type veth peer name eth0 netns {handle}"));
    ip(&machine, &format!("link set eth0 address 02:00:00:00:00:0{n} up"));
    ip(&machine, &format!("address add 192.0.2.{n}/24 dev eth0"));
    for prefix in ["2001:db8", "fe80"] {
        ip(&machine, &format!("address add {prefix}::{n}/64 dev eth0 nodad"));
    }
    machine
}

struct Node {
    api: Api,
    /// Its kernel, which outlives the speaker.
    _machine: Arc<Namespace>,
    stop: DropGuard,
}

impl Node {
    /// Returns once it has its role in the Leases of node 1, and its sockets.
    fn start(switch: &Namespace, n: u8) -> Node {
        let (machine, api, shutdown) =
            (Arc::new(machine(switch, n)), Api::default(), CancellationToken::new());
        let node = Node { api: api.clone(), _machine: machine.clone(), stop: shutdown.clone().drop_guard() };
        let condition = json!({"type": "corten.dev/LoadBalancer", "status": "True", "reason": "PoolAddress",
            "message": "", "lastTransitionTime": "2020-01-01T00:00:00Z"});
        let metadata = json!({"namespace": "n", "name": "web"});
        api.set("services", &json!({"metadata": metadata, "status": {"conditions": [condition]}}));
        node.set_leases(1, 1);
        let status = Status::new(|part, failure| eprintln!("{part:?}: {failure:?}"));
        let results = status.results();
        let run = async move || {
            let (client, entropy) = (api.client(), Arc::new(SystemEntropy::new()) as Arc<dyn Entropy>);
            let informers = client::SharedInformers::new(client.clone(), entropy.clone());
            let (name, address, tasks) =
                (format!("n{n}"), [192, 0, 2, n].into(), tasks::Tasks::new(shutdown.clone()));
            let (node, own) = ((name, address), tasks.clone());
            let speaker =
                network::load_balancer::speak(node, &informers, &client, status, &entropy, shutdown, own);
            informers.start(&tasks);
            speaker.await.unwrap();
        };
        std::thread::spawn(move || machine.run_async(run).unwrap());
        while !results.borrow().contains_key(&Part::LoadBalancer) {
            assert!(results.has_changed().is_ok(), "the speaker has stopped");
            std::thread::sleep(Duration::from_millis(20));
        }
        node
    }

    /// The other node is the standby.
    fn set_leases(&self, second: u8, holder: u8) {
        for (label, prefix) in [("192.0.2.50", "192.0.2."), ("2001-db8-0-0-0-0-0-50", "2001:db8::")] {
            let annotations = json!({"corten.dev/standby-nodes": format!("n{}", 3 - holder),
                "corten.dev/holder-ip": format!("{prefix}{holder}")});
            let metadata = json!({"namespace": "kube-system", "name": label, "annotations": annotations,
                "labels": {"corten.dev/load-balancer-address": label}});
            let spec = json!({"holderIdentity": format!("n{holder}"),
                "acquireTime": format!("2020-01-01T00:00:0{second}.000000Z")});
            self.api.set("leases", &json!({"metadata": metadata, "spec": spec}));
        }
    }
}

/// The numbers of the machines that reply to the client, for the IPv4 and for the IPv6 address.
async fn repliers() -> [BTreeSet<u8>; 2] {
    let index = Netlink::connect().unwrap().expect_link("eth0").await.unwrap().index;
    let (arp_socket, sender) =
        (arp::Socket::open().unwrap(), ([2, 0, 0, 0, 0, CLIENT], [192, 0, 2, CLIENT].into()));
    arp_socket
        .send(index, arp::BROADCAST, &Packet { is_request: true, sender, target: ([0; 6], IPV4) })
        .unwrap();
    let raw = socket(
        AddressFamily::Inet6,
        SockType::Raw,
        SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC,
        SockProtocol::IcmpV6,
    );
    let icmp_socket = UdpSocket::from_std(raw.unwrap().into()).unwrap();
    setsockopt(&icmp_socket, sockopt::Ipv6MulticastHops, &255).unwrap();
    let solicitation = [&[135, 0, 0, 0, 0, 0, 0, 0][..], &IPV6.octets()].concat();
    let group = SocketAddrV6::new("ff02::1:ff00:50".parse().unwrap(), 0, 0, index);
    // It fails while the interface is coming up.
    let _ = icmp_socket.send_to(&solicitation, group).await;
    let (mut ipv4, mut ipv6, mut message) = (BTreeSet::new(), BTreeSet::new(), [0; 64]);
    let end = tokio::time::Instant::now() + Duration::from_millis(400);
    loop {
        tokio::select! {
            Ok((_, packet)) = arp_socket.receive() => if packet.target == sender && packet.sender.1 == IPV4 {
                ipv4.insert(packet.sender.0[5]);
            },
            Ok(_) = icmp_socket.recv(&mut message) => if (message[0], message[4]) == (136, 0x60) && message[8..24] == IPV6.octets() {
                ipv6.insert(message[31]);
            },
            () = tokio::time::sleep_until(end) => return [ipv4, ipv6],
        }
    }
}

#[test]
fn one_node_replies_for_an_address_whatever_their_leases_say() {
    if !prerequisites::has_root() {
        return;
    }
    let switch = Namespace::new().unwrap();
    ip(&switch, "link add switch up type bridge");
    let client = machine(&switch, CLIENT);
    // Several times in a row, so that a slow second reply is not missed.
    let until_only = |n: u8| {
        let (mut streak, mut last) = (0, Default::default());
        for _ in 0..150 {
            last = client.run_async(repliers).unwrap();
            streak = if last.iter().all(|all| all.iter().eq([&n])) { streak + 1 } else { 0 };
            if streak == 4 {
                return;
            }
        }
        panic!("only node {n} should reply, but {last:?} do");
    };
    let (second, first) = (Node::start(&switch, 2), Node::start(&switch, 1));
    until_only(1);

    // No Lease changes: no server runs.
    ip(&switch, "link set port1 nomaster");
    until_only(2);

    // The first node comes back with its old Leases.
    second.set_leases(2, 2);
    ip(&switch, "link set port1 master switch");
    until_only(2);

    // Now the second does not learn that it has been replaced.
    first.set_leases(3, 1);
    until_only(1);

    // Without the first node's process, the second gives that node's address.
    second.set_leases(3, 1);
    drop(first.stop);
    until_only(1);
}
