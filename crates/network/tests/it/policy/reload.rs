//! Tests of the time between a firewall reload and the repair. They send single datagrams, because a
//! connection would also fail if only its replies were dropped.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use linux::netlink::Netlink;

use super::*;

/// Another table's NAT: a host port of `inbound`, and a node port of `other`, which masquerades.
const PORTS: &str = "table inet ports {
    chain ports {
        udp dport 7001 dnat ip to 10.244.3.2:7000; udp dport 7001 dnat ip6 to [fd00:3::2]:7000
        udp dport 7002 dnat ip to 10.244.3.5:7000; udp dport 7002 dnat ip6 to [fd00:3::5]:7000
    }
    chain postrouting {
        type nat hook postrouting priority 100; meta l4proto udp ct original proto-dst 7002 masquerade
    }
    chain prerouting { type nat hook prerouting priority -100; jump ports; }
    chain output { type nat hook output priority -100; jump ports; }
}";

/// A sender, and the name of a receiver or of a port, with a suffix for IPv6.
type Paths = BTreeSet<(&'static str, String)>;

struct Peer {
    name: &'static str,
    addresses: [&'static str; 2],
    socket: UdpSocket,
}

/// `pod0` is `inbound`, which is isolated for ingress, and `pod1` is `outbound`, which is isolated for egress.
struct Network {
    peers: Vec<Peer>,
    _outside: Namespace,
}

impl Network {
    async fn new(world: &World, api: &Api) -> Network {
        let (netlink, outside) = (Netlink::connect().unwrap(), Namespace::new().unwrap());
        netlink.add_veth("uplink", "eth0").await.unwrap();
        netlink.move_to(netlink.expect_link("eth0").await.unwrap().index, &outside).await.unwrap();
        for (namespace, link, host) in [(&world.host, "uplink", 1), (&outside, "eth0", 2)] {
            ip(namespace, &format!("addr add 192.0.2.{host}/24 dev {link}"));
            ip(namespace, &format!("addr add 2001:db8::{host}/64 dev {link} nodad"));
            ip(namespace, &format!("link set {link} up"));
        }
        ip(&outside, "route add default via 192.0.2.1");
        ip(&outside, "route add default via 2001:db8::1");
        let peers = [
            ("inbound", &world.pods[0].namespace, ["10.244.3.2", "fd00:3::2"]),
            ("outbound", &world.pods[1].namespace, ["10.244.3.3", "fd00:3::3"]),
            ("free", &world.pods[2].namespace, ["10.244.3.4", "fd00:3::4"]),
            ("other", &world.pods[3].namespace, ["10.244.3.5", "fd00:3::5"]),
            ("node", &world.host, ["192.0.2.1", "2001:db8::1"]),
            ("outside", &outside, ["192.0.2.2", "2001:db8::2"]),
        ];
        let peers = peers.map(|(name, namespace, addresses)| {
            let socket = namespace.run(|| UdpSocket::bind("[::]:7000").unwrap()).unwrap();
            socket.set_nonblocking(true).unwrap();
            socket.set_broadcast(true).unwrap();
            Peer { name, addresses, socket }
        });
        for (i, peer) in peers[..4].iter().enumerate() {
            let mut pod = pod(&format!("pod{i}"), peer.name, peer.addresses[0].parse().ok());
            pod["status"]["podIPs"] = json!([{"ip": peer.addresses[0]}, {"ip": peer.addresses[1]}]);
            api.set("pods", &pod);
        }
        let spec = json!({"podCIDR": "10.244.3.0/24", "podCIDRs": ["10.244.3.0/24", "fd00:3::/64"]});
        api.set("nodes", &json!({"metadata": {"name": "here"}, "spec": spec}));
        Network { peers: peers.into(), _outside: outside }
    }

    /// Each path, with its sender's socket and its destination.
    fn paths(&self) -> Vec<((&'static str, String), &UdpSocket, String)> {
        let mut paths = Vec::new();
        for from in &self.peers {
            let others = self.peers.iter().filter(|to| to.name != from.name);
            let mut targets = Vec::from_iter(others.map(|to| (to.name, to.addresses, 7000)));
            let node = self.peers[4].addresses;
            targets.extend((from.name != "inbound").then_some(("host port", node, 7001)));
            targets.push(("node port", node, 7002));
            for (to, [ipv4, ipv6], port) in targets {
                paths.push(((from.name, to.to_owned()), &from.socket, format!("[::ffff:{ipv4}]:{port}")));
                paths.push(((from.name, format!("{to}/6")), &from.socket, format!("[{ipv6}]:{port}")));
            }
        }
        paths
    }

    /// The receiver and the first word of each datagram that has arrived.
    fn receive(&self) -> Vec<(&'static str, String)> {
        let (mut arrived, mut buffer) = (Vec::new(), [0; 16]);
        for peer in &self.peers {
            while let Ok(length) = peer.socket.recv(&mut buffer) {
                arrived.push((peer.name, String::from_utf8_lossy(&buffer[..length]).trim().to_owned()));
            }
        }
        arrived
    }

    /// Checks every path with datagrams of `size` bytes.
    async fn assert_open(&self, size: usize, is_open: impl Fn(&str, &str) -> bool) {
        let paths = self.paths();
        let all = paths.iter().map(|path| path.0.clone());
        let expected: Paths = all.filter(|(from, to)| is_open(from, to.trim_end_matches("/6"))).collect();
        let (mut arrived, mut complete_rounds) = (Paths::new(), 0);
        self.receive();
        for _ in 0..300 {
            for (number, (_, socket, destination)) in paths.iter().enumerate() {
                // A drop can fail the call.
                let _ = socket.send_to(format!("{number:<size$}").as_bytes(), destination);
            }
            sleep(Duration::from_millis(100)).await;
            arrived.extend(self.receive().iter().map(|it| paths[it.1.parse::<usize>().unwrap()].0.clone()));
            complete_rounds += usize::from(arrived.is_superset(&expected));
            if complete_rounds == 3 {
                break;
            }
        }
        assert_eq!(Vec::from_iter(arrived.symmetric_difference(&expected)), Vec::<&(&str, String)>::new());
    }

    /// Who receives the broadcast and the link-local multicast of a pod, other than itself.
    async fn flooded_by(&self, pod: usize, world: &World) -> BTreeSet<(&'static str, String)> {
        let Peer { name, socket, .. } = &self.peers[pod];
        let index = world.pods[pod].namespace.run(|| nix::net::if_::if_nametoindex("eth0").unwrap()).unwrap();
        socket.send_to(b"4", "[::ffff:10.244.3.255]:7000").unwrap();
        socket.send_to(b"6", format!("[ff02::1%{index}]:7000")).unwrap();
        sleep(QUIET).await;
        self.receive().into_iter().filter(|(receiver, _)| receiver != name).collect()
    }
}

/// Returns when a pass has finished.
async fn start_dual_stack(api: &Api) -> Node {
    let node = start(api, |config| config.cluster_cidrs.push("fd00::/16".parse().unwrap()));
    let addresses = ["10.244.3.2", "fd00:3::2"].map(|address| address.parse().unwrap());
    node.handle.admit(&metadata(&pod("pod0", "inbound", None)), &addresses).await.unwrap();
    node
}

async fn stop_and_reload(node: Node) {
    drop(node);
    sleep(QUIET).await;
    nftables::apply(&format!("flush ruleset\n{PORTS}")).await.unwrap();
}

#[test]
fn isolated_pods_are_cut_off_while_the_table_is_missing() {
    if !prerequisites::has_root() {
        return;
    }
    let world = World::with_cidrs(4, &["10.244.3.0/24", "fd00:3::/64"]);
    let run = async || {
        let api = cluster(&world);
        let network = Network::new(&world, &api).await;
        // One running pod has the qdisc `ingress`, and the others have none.
        let netlink = Netlink::connect().unwrap();
        let port = netlink.veth_ports("crt0").await.unwrap().remove(0);
        let added =
            std::process::Command::new("tc").args(["qdisc", "add", "dev", &port.name, "ingress"]).status();
        assert!(added.unwrap().success());
        network::cni::SourceGuard::new(world.network.clone()).filter_running_pods().await.unwrap();
        nftables::apply(PORTS).await.unwrap();
        network.assert_open(16, |_, _| true).await;
        assert_eq!(network.flooded_by(1, &world).await.len(), 8);

        // These allow everything, so the table must mark the packets of every path.
        set_policy(&api, "n", "in", json!({"podSelector": app("inbound"), "ingress": [{}]}));
        let spec = json!({"podSelector": app("outbound"), "policyTypes": ["Egress"], "egress": [{}]});
        set_policy(&api, "n", "out", spec);
        let node = start_dual_stack(&api).await;
        network.assert_open(16, |_, _| true).await;
        network.assert_open(2000, |_, _| true).await;
        let listener = world.pods[0].namespace.run(|| TcpListener::bind("0.0.0.0:7000").unwrap()).unwrap();
        let mut client =
            world.pods[1].namespace.run(|| TcpStream::connect("10.244.3.2:7000").unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();

        stop_and_reload(node).await;
        client.write_all(b"x").unwrap();
        let may_leave = |from: &str, to: &str| match from {
            "node" | "outside" => true,
            _ => from != "outbound" && to != "node port",
        };
        network
            .assert_open(16, |from, to| may_leave(from, to) && !["inbound", "host port"].contains(&to))
            .await;
        assert_eq!(network.flooded_by(1, &world).await, BTreeSet::new());
        assert!(network.flooded_by(2, &world).await.iter().all(|(receiver, _)| *receiver != "inbound"));

        let node = start_dual_stack(&api).await;
        network.assert_open(16, |_, _| true).await;
        server.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        server.read_exact(&mut [0]).unwrap();

        // The next run finds that one pod is no longer isolated.
        stop_and_reload(node).await;
        api.remove("networkpolicies", "n", "in");
        stop_and_reload(start_dual_stack(&api).await).await;
        network.assert_open(16, may_leave).await;
        policy::cleanup(TABLE, "crt0").await.unwrap();
        network.assert_open(16, |_, _| true).await;

        let _node = start_dual_stack(&api).await;
        api.remove("networkpolicies", "n", "out");
        until_chain("egress", false).await;
        network.assert_open(16, |_, _| true).await;
    };
    world.host.run_async(run).unwrap();
}

#[test]
fn the_filters_hold_the_addresses_of_a_large_node() {
    with_world(3, async |world, api| {
        // All sort before the real pods, and are in both lists.
        for i in 0..900u16 {
            let mut pod = pod(&format!("many{i}"), "many", None);
            let ipv4 = format!("10.1.{}.{}", i / 256, i % 256);
            pod["status"] =
                json!({"podIP": ipv4, "podIPs": [{"ip": ipv4}, {"ip": format!("fd00:1::{i:x}")}]});
            api.set("pods", &pod);
        }
        shut(&api, "inbound");
        api.set("pods", &pod("pod0", "inbound", Some(world.pods[0].address)));
        api.set("pods", &pod("pod1", "many", Some(world.pods[1].address)));
        set_policy(&api, "n", "out", json!({"podSelector": app("many"), "policyTypes": ["Egress"]}));
        stop_and_reload(start_dual_stack(&api).await).await;
        reaches(&world.host, "10.244.3.4:8080");
        is_dropped(&world.host, TCP);
        is_dropped(&world.pods[1].namespace, "10.244.3.4:8080");
    });
}
