//! Tests that the node's network recovers when the Node or the machine changes.

use linux::netlink::{IpNet, IpNetExt as _, Netlink, Route};
use linux::netns::Namespace;
use linux::{iptables, nftables};
use network::status::Status;
use network::{cni, firewall, routes};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tree::json;

use crate::tunnels;
use crate::world::{Api, EchoServers, World, ask, ip, service, slice, until};

#[test]
fn another_range_takes_the_place_of_the_old_one() {
    if !prerequisites::has_root() {
        return;
    }
    let world = World::new(1);
    let moved = cni::Config { pod_cidrs: vec!["10.244.4.0/24".parse().unwrap()], ..world.network.clone() };
    let run = async || {
        let gateway = cni::setup(&moved).await.unwrap().gateways[0];
        let netlink = Netlink::connect().unwrap();
        let bridge = netlink.expect_link(&moved.bridge).await.unwrap().index;
        let mut addresses = netlink.addresses().await.unwrap();
        addresses.retain(|own| own.index == bridge && own.prefix.is_ipv4());
        let addresses: Vec<String> = addresses.iter().map(|own| own.prefix.to_string()).collect();
        assert_eq!(addresses, ["10.244.4.1/24"]);
        let routes = netlink.routes().await.unwrap();
        assert!(routes.iter().any(|r| r.destination == moved.service_cidrs[0] && r.source == Some(gateway)));
    };
    world.host.run_async(run).unwrap();
}

#[test]
fn a_lost_route_comes_back() {
    if !prerequisites::has_root() {
        return;
    }
    let world = World::new(1);
    let run = async || {
        tokio::time::pause();
        let api = Api::default();
        api.set("nodes", &json!({"metadata": {"name": "here"}}));
        let there = json!({
            "metadata": {"name": "there"},
            "spec": {"podCIDRs": ["10.244.4.0/24"]},
            "status": {"addresses": [{"type": "InternalIP", "address": "10.244.3.9"}]},
        });
        api.set("nodes", &there);
        let config = tunnels::config("here", [10, 244, 3, 1].into(), routes::Mode::Routes);
        let shutdown = CancellationToken::new();
        let stop = shutdown.clone();
        let running = tokio::spawn(async move { tunnels::run(config, &api, stop).await });
        let netlink = Netlink::connect().unwrap();
        let bridge = netlink.expect_link(&world.network.bridge).await.unwrap().index;
        let range: IpNet = "10.244.4.0/24".parse().unwrap();
        // More rounds than the initial sync alone could repair.
        for round in 0..4 {
            let mut tries = 0;
            while !netlink.routes().await.unwrap().iter().any(|route| route.destination == range) {
                tries += 1;
                assert!(tries < 1000, "no route in round {round}");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            netlink.delete_route(range, bridge).await.unwrap();
        }
        shutdown.cancel();
        running.await.unwrap();
    };
    world.host.run_async(run).unwrap();
}

/// A proxy with its first rules in the kernel. It ends with the runtime.
async fn start_proxy(api: &Api, config: proxy::Config) -> proxy::Handle {
    let entropy = Arc::new(linux::time::SystemEntropy::new());
    let informers = client::SharedInformers::new(api.client(), entropy.clone());
    let proxy = proxy::Proxy::build(config, &informers, entropy);
    let handle = proxy.handle();
    proxy.start(&tasks::Tasks::default());
    until("the first rules", async || handle.has_synced()).await;
    handle
}

#[test]
fn pods_pass_a_firewall_that_was_loaded_anew() {
    if !prerequisites::has_root() {
        return;
    }
    let world = World::new(2);
    EchoServers::serve(&world.host, "0.0.0.0:8080", "host");
    let config = firewall::Config {
        bridge: world.network.bridge.clone(),
        cluster_cidrs: vec!["10.244.0.0/16".parse().unwrap()],
        own_services: vec!["10.96.0.1".parse().unwrap()],
        ..Default::default()
    };
    let pod = format!("{}:8080", world.pods[1].address);
    let reached =
        || [&pod, "10.96.0.1:80", "10.244.3.1:8080"].map(|to| ask(&world.pods[0].namespace, to).is_ok());
    let run = async || {
        let api = Api::default();
        let spec = json!({"clusterIP": "10.96.0.1", "ports": [{"name": "http", "port": 80}]});
        api.set("services", &*service("n", "own", spec));
        api.set("endpointslices", &*slice("n", "own", &["10.244.3.1".to_owned()]));
        start_proxy(&api, proxy::Config::new("here")).await;
        assert!(!firewall::open(&config).await.unwrap());
        assert_eq!(reached(), [true; 3]);
        for (rules, passes) in [
            ("-A INPUT -j REJECT\n-A FORWARD -j REJECT\n", true),
            ("-P INPUT DROP\n-P FORWARD DROP\n", true),
            ("-A FORWARD -p tcp --dport 8080 -j DROP\n", false),
        ] {
            iptables::apply(&format!("-F INPUT\n-F FORWARD\n{rules}")).await.unwrap();
            let before = iptables::list().await.unwrap();
            assert!(firewall::open(&config).await.unwrap() && !firewall::open(&config).await.unwrap());
            assert_eq!(reached(), [passes, true, false], "{rules}");
            firewall::cleanup(&config).await.unwrap();
            assert_eq!(iptables::list().await.unwrap(), before);
        }
        iptables::apply("-F INPUT\n-F FORWARD\n").await.unwrap();
        assert!(ask(&world.pods[0].namespace, "10.96.0.1:80").is_err());
        firewall::open_all(&config, &Status::default()).await;
        assert_eq!(reached(), [true, true, false], "the first round is over");
        firewall::cleanup(&config).await.unwrap();
        let native =
            "flush chain ip filter FORWARD\nadd rule ip filter FORWARD ct state established accept\n";
        nftables::apply(native).await.unwrap();
        // Whether this reports an error depends on the iptables version.
        let _ = firewall::open(&config).await;
        assert!(ask(&world.pods[0].namespace, &pod).is_ok());
        firewall::cleanup(&config).await.unwrap();
        assert!(ask(&world.pods[0].namespace, &pod).is_err());
    };
    world.host.run_async(run).unwrap();
}

/// A machine at 192.0.2.2 that routes everything through the host, which is 192.0.2.1.
fn neighbour_of(world: &World) -> Namespace {
    let neighbour = Namespace::new().unwrap();
    let path = format!("/proc/{}/fd/{}", std::process::id(), neighbour.as_raw_fd());
    ip(&world.host, &format!("link add lan up type veth peer name eth0 netns {path}"));
    ip(&world.host, "addr add 192.0.2.1/24 dev lan");
    for words in ["link set eth0 up", "addr add 192.0.2.2/24 dev eth0", "route add default via 192.0.2.1"] {
        ip(&neighbour, words);
    }
    neighbour
}

#[test]
fn a_neighbour_reaches_only_published_ports_unless_it_is_a_node() {
    if !prerequisites::has_root() {
        return;
    }
    let world = World::new(1);
    let neighbour = neighbour_of(&world);
    EchoServers::serve(&neighbour, "0.0.0.0:80", "neighbour");
    let config = firewall::Config {
        bridge: world.network.bridge.clone(),
        cluster_cidrs: vec!["10.244.0.0/16".parse().unwrap()],
        service_cidrs: vec!["10.96.0.0/16".parse().unwrap()],
        ..Default::default()
    };
    let reached =
        || ["192.0.2.1:30080", "10.244.3.2:8080", "10.96.0.9:80"].map(|to| ask(&neighbour, to).is_ok());
    let listed = async || iptables::list().await.unwrap();
    // In the rules of both clusters.
    let allows_node = async || listed().await.matches("192.0.2.2").count() == 2;
    let run = async || {
        let api = Api::default();
        let ports = json!([{"name": "http", "port": 80, "nodePort": 30080}]);
        let spec = json!({"type": "NodePort", "clusterIP": "10.96.0.9", "ports": ports});
        api.set("services", &*service("n", "web", spec));
        api.set("endpointslices", &*slice("n", "web", &["10.244.3.2".to_owned()]));
        let addresses = |ip: &str| json!({"addresses": [{"type": "InternalIP", "address": ip}]});
        api.set("nodes", &json!({"metadata": {"name": "here"}, "status": addresses("192.0.2.1")}));
        let sync_period = Duration::from_secs(86_400);
        let proxy = start_proxy(&api, proxy::Config { sync_period, ..proxy::Config::new("here") }).await;
        let former_rule = "-A FORWARD -o crt0 -m comment --comment \"corten crt0\" -j ACCEPT\n";
        let from_pods = former_rule.replace("-o crt0", "-i crt0");
        iptables::apply(&format!("-P FORWARD DROP\n{from_pods}{former_rule}")).await.unwrap();
        until("the neighbour is connected", async || ask(&neighbour, "10.244.3.2:8080").is_ok()).await;
        assert_eq!(reached(), [true; 3]);

        let informers =
            client::SharedInformers::new(api.client(), Arc::new(linux::time::SystemEntropy::new()));
        let (nodes, status) = (informers.get(), Status::default());
        informers.start(&tasks::Tasks::default());
        let steps = async {
            until("the wider rule is gone", async || !listed().await.contains(former_rule)).await;
            assert_eq!(reached(), [true, false, false]);
            assert!(ask(&world.pods[0].namespace, "192.0.2.2:80").is_ok());

            api.set("nodes", &json!({"metadata": {"name": "there"}, "status": addresses("192.0.2.2")}));
            until("a rule for the node", allows_node).await;
            assert_eq!(reached(), [true; 3]);
            assert!(!firewall::open(&config).await.unwrap(), "a start keeps the rules for nodes");

            nftables::apply("flush ruleset").await.unwrap();
            iptables::apply("-P FORWARD DROP\n").await.unwrap();
            until("the firewall is open again", allows_node).await;
            until("the proxy has its rules again", async || proxy.transactions() > 1).await;
            assert_eq!(reached(), [true; 3]);
            let restored = nftables::generation().unwrap();
            tokio::time::sleep(Duration::from_secs(2)).await;
            assert_eq!(nftables::generation().unwrap(), restored, "a repair causes no further one");

            api.remove("nodes", "", "there");
            until("no rule for the node", async || !listed().await.contains("192.0.2.2")).await;
        };
        let other_cluster = firewall::Config { bridge: "crt1".into(), ..config.clone() };
        tokio::select! {
            () = firewall::maintain(config.clone(), "here", &nodes, &status) => unreachable!(),
            () = firewall::maintain(other_cluster, "here", &nodes, &status) => unreachable!(),
            () = steps => {}
        }
    };
    world.host.run_async(run).unwrap();
}

#[test]
fn rules_do_not_wait_for_many_udp_flows() {
    if !prerequisites::has_root() {
        return;
    }
    let world = World::new(0);
    let run = async || {
        let api = Api::default();
        let outside: Vec<String> = (0..30_000).map(|n| format!("198.18.{}.{}", n / 250, n % 250)).collect();
        let ports = json!([{"name": "dns", "port": 53, "protocol": "UDP"}]);
        let wide = json!({"clusterIP": "10.96.0.9", "externalIPs": outside, "ports": ports});
        api.set("services", &*service("n", "wide", wide));
        api.set("endpointslices", &*slice("n", "wide", &["10.244.3.2".to_owned()]));
        let handle = start_proxy(&api, proxy::Config::new("here")).await;
        let web = json!({"clusterIP": "10.96.0.8", "ports": [{"port": 80}]});
        api.set("services", &*service("n", "web", web));
        until("rules for another Service", async || handle.transactions() == 2).await;
    };
    world.host.run_async(run).unwrap();
}

#[test]
fn damage_is_noticed_while_changes_never_pause() {
    if !prerequisites::has_root() {
        return;
    }
    let world = World::new(0);
    let run = async || {
        let api = Api::default();
        // A change that affects no rule: a rule change would be rejected, and would restore the table.
        let headless = service("n", "web", json!({"clusterIP": "None"}));
        let config = proxy::Config {
            sync_period: Duration::from_millis(100),
            min_sync_period: Duration::from_secs(1),
            ..proxy::Config::new("here")
        };
        let handle = start_proxy(&api, config).await;
        nftables::apply("flush ruleset").await.unwrap();
        let noticed = async || {
            api.set("services", &*headless);
            !handle.metrics().contains("repairs_total 0\n")
        };
        until("a repair", noticed).await;
    };
    world.host.run_async(run).unwrap();
}

#[test]
fn what_others_have_taken_away_is_restored_and_named() {
    if !prerequisites::has_root() {
        return;
    }
    let world = World::new(1);
    let run = async || {
        let made = async || cni::repair(&world.network).await.unwrap().made.join(", ");
        assert_eq!(made().await, "");
        linux::sysctl::ensure("net/ipv4/ip_forward", "0").unwrap();
        assert_eq!(made().await, "net/ipv4/ip_forward");
        let (bridge, routes) =
            (&world.network.bridge, "the route to 10.96.0.0/16, the route to 10.112.0.0/16");
        let mut leases = cni::Leases::default();
        assert!(leases.cut_off(&world.network).await.unwrap().is_empty());
        Netlink::connect().unwrap().delete_link(bridge).await.unwrap();
        assert_eq!(made().await, format!("the bridge {bridge}, the address 10.244.3.1/24, {routes}"));
        assert_eq!(made().await, "");
        assert_eq!(Vec::from_iter(leases.cut_off(&world.network).await.unwrap()), ["pod0"]);
    };
    world.host.run_async(run).unwrap();
}

#[test]
fn a_udp_flow_that_began_without_rules_works_after_their_repair() {
    if !prerequisites::has_root() {
        return;
    }
    let world = World::new(1);
    let run = async || {
        let api = Api::default();
        let ports = json!([{"name": "dns", "port": 53, "protocol": "UDP"}]);
        api.set("services", &*service("n", "dns", json!({"clusterIP": "10.96.0.9", "ports": ports})));
        api.set("endpointslices", &*slice("n", "dns", &[world.pods[0].address.to_string()]));
        let config = proxy::Config { sync_period: Duration::from_secs(1), ..proxy::Config::new("here") };
        let table = config.table.clone();
        start_proxy(&api, config).await;
        // Another program's table, which keeps conntrack active.
        let other = "add table ip other\nadd chain ip other out { type nat hook output priority 0; }\n\
            add rule ip other out ip daddr 192.0.2.1 dnat to 192.0.2.2\n";
        nftables::apply(other).await.unwrap();
        for damage in
            [format!("delete table ip {table}"), format!("add table ip {table} {{ flags dormant; }}")]
        {
            let socket = tokio::net::UdpSocket::bind("10.244.3.1:0").await.unwrap();
            nftables::apply(&damage).await.unwrap();
            let responds = async || {
                // This fails in the moment when the rules are back but the old flow is not yet deleted.
                if socket.send_to(b"who", "10.96.0.9:53").await.is_err() {
                    return false;
                }
                tokio::time::timeout(Duration::from_millis(200), socket.recv(&mut [0; 32])).await.is_ok()
            };
            until(&damage, responds).await;
        }
    };
    world.host.run_async(run).unwrap();
}

#[test]
fn a_udp_client_follows_the_endpoints() {
    if !prerequisites::has_root() {
        return;
    }
    let world = World::new(2);
    let run = async || {
        let api = Api::default();
        let ports = json!([{"name": "dns", "port": 53, "protocol": "UDP"}]);
        api.set("services", &*service("n", "dns", json!({"clusterIP": "10.96.0.9", "ports": ports})));
        start_proxy(&api, proxy::Config::new("here")).await;
        let socket = tokio::net::UdpSocket::bind("10.244.3.1:0").await.unwrap();
        for (pod, name) in world.pods.iter().zip(["pod0", "pod1"]) {
            api.set("endpointslices", &*slice("n", "dns", &[pod.address.to_string()]));
            let responds = async || {
                let mut response = [0; 64];
                // Refused until there is an endpoint.
                let _ = socket.send_to(b"who", "10.96.0.9:53").await;
                let _ = tokio::time::timeout(Duration::from_millis(200), socket.recv(&mut response)).await;
                response.starts_with(name.as_bytes())
            };
            until(name, responds).await;
        }
    };
    world.host.run_async(run).unwrap();
}

#[test]
fn a_connection_that_waits_for_a_lost_endpoint_reaches_its_successor() {
    use tokio::io::AsyncReadExt as _;
    if !prerequisites::has_root() {
        return;
    }
    let world = World::new(1);
    // Without a neighbour entry, the connection would fail by itself.
    let (dead, bridge) = ("10.244.3.200", &world.network.bridge);
    ip(&world.host, &format!("neighbour add {dead} lladdr 02:00:00:00:00:99 dev {bridge}"));
    let run = async || {
        let api = Api::default();
        let ports = json!([{"name": "http", "port": 80, "protocol": "TCP"}]);
        api.set("services", &*service("n", "web", json!({"clusterIP": "10.96.0.9", "ports": ports})));
        api.set("endpointslices", &*slice("n", "web", &[dead.to_owned()]));
        start_proxy(&api, proxy::Config::new("here")).await;
        let mut connecting = std::pin::pin!(tokio::net::TcpStream::connect("10.96.0.9:80"));
        assert!(tokio::time::timeout(Duration::from_millis(300), &mut connecting).await.is_err());
        api.set("endpointslices", &*slice("n", "web", &[world.pods[0].address.to_string()]));
        let mut name = [0; 4];
        connecting.await.unwrap().read_exact(&mut name).await.unwrap();
        assert_eq!(&name, b"pod0");
    };
    world.host.run_async(run).unwrap();
}

#[test]
fn pods_send_no_longer_packets_than_the_machine() {
    if !prerequisites::has_root() {
        return;
    }
    let run = async || {
        let netlink = Netlink::connect().unwrap();
        let index = Some(netlink.ensure_bridge("narrow").await.unwrap().index);
        let destination = "0.0.0.0/0".parse().unwrap();
        netlink
            .ensure_route(Route { destination, gateway: None, index, source: None, metric: 0 })
            .await
            .unwrap();
        for (mtu, expect) in [("9000", 1500), ("1400", 1400)] {
            std::process::Command::new("ip").args(["link", "set", "narrow", "mtu", mtu]).status().unwrap();
            let config = tunnels::config("here", [192, 0, 2, 1].into(), routes::Mode::Routes);
            assert_eq!(routes::pod_mtu(&config).await.unwrap(), expect);
        }
    };
    World::new(0).host.run_async(run).unwrap();
}
