//! VXLAN between machines with a router between them, over both IP families and for both.

use std::net::{IpAddr, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use linux::netns::Namespace;
use linux::time::{SystemClock, SystemEntropy};
use network::routes::{self, Config, KeyEnvironment, Mode};
use network::status::Status;
use tokio_util::sync::CancellationToken;
use tree::json;

use crate::world::{Api, EchoServers, ask};

pub fn config(node_name: &str, node_ip: IpAddr, mode: Mode) -> Config {
    let cluster_cidrs = ["10.244.0.0/16", "fd00::/56"].map(|cidr| cidr.parse().unwrap()).into();
    Config { node_name: node_name.into(), node_ip, cluster_cidrs, mode, bridge: "crt0".into() }
}

pub async fn run(config: Config, api: &Api, shutdown: CancellationToken) {
    let entropy = Arc::new(SystemEntropy::new());
    let informers = client::SharedInformers::new(api.client(), entropy.clone());
    let keys = KeyEnvironment {
        client: api.client(),
        file: "/nonexistent".into(),
        clock: Arc::new(SystemClock),
        entropy,
    };
    let tasks = tasks::Tasks::new(shutdown);
    routes::start(config, informers, keys, Status::default(), &tasks);
    tasks.wait().await;
}

fn sh(namespace: &Namespace, script: &str) -> String {
    let output = namespace.run(|| Command::new("sh").args(["-ec", script]).output().unwrap()).unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn until(what: &str, done: impl Fn() -> bool) {
    let has_happened = (0..600).any(|_| {
        done() || {
            std::thread::sleep(Duration::from_millis(100));
            false
        }
    });
    assert!(has_happened, "{what}");
}

/// Machine `n`, on a link of its own to the router, with the addresses of its pod bridge.
fn machine(router: &Namespace, n: u8) -> Namespace {
    use std::os::fd::AsRawFd as _;
    let machine = Namespace::new().unwrap();
    let handle = format!("/proc/{}/fd/{}", std::process::id(), machine.as_raw_fd());
    let no_dad = "echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad";
    sh(&machine, no_dad);
    let script = format!(
        "{no_dad}; ip link add to{n} up type veth peer name eth0 netns {handle}
         ip address add 192.0.{n}.1/24 dev to{n}; ip address add 2001:db8:{n}::1/64 dev to{n}"
    );
    sh(router, &script);
    let script = format!(
        "echo 1 > /proc/sys/net/ipv6/conf/all/forwarding; ip link set lo up; ip link set eth0 up
         ip address add 192.0.{n}.2/24 dev eth0; ip route add default via 192.0.{n}.1
         ip address add 2001:db8:{n}::2/64 dev eth0; ip route add default via 2001:db8:{n}::1
         ip link add crt0 up type veth peer name pods; ip link set pods up
         ip address add 10.244.{n}.1/24 dev crt0; ip address add fd00:0:0:{n}::1/64 dev crt0
         iptables -P INPUT DROP; iptables -A INPUT -i cvx+ -j ACCEPT"
    );
    sh(&machine, &script);
    machine
}

#[test]
fn vxlan_crosses_a_router_and_accepts_only_nodes() {
    if !prerequisites::has_root() {
        return;
    }
    for underlay in ["192.0.N.2", "2001:db8:N::2"] {
        let router = Namespace::new().unwrap();
        sh(
            &router,
            "echo 1 > /proc/sys/net/ipv4/ip_forward; echo 1 > /proc/sys/net/ipv6/conf/all/forwarding",
        );
        let address = |n: u8| underlay.replace('N', &n.to_string());
        let node = |n: u8| {
            json!({
                "metadata": {"name": format!("n{n}")},
                "spec": {"podCIDRs": [format!("10.244.{n}.0/24"), format!("fd00:0:0:{n}::/64")]},
                "status": {"addresses": [{"type": "InternalIP", "address": address(n)}]},
            })
        };
        let config = |n: u8| config(&format!("n{n}"), address(n).parse().unwrap(), Mode::Auto);
        let [a, b, outsider] = &[1, 2, 3].map(|n| machine(&router, n));
        // The outsider knows the first node, which does not know it.
        let (api, other_api, shutdown) = (Api::default(), Api::default(), CancellationToken::new());
        for (api, n) in [(&api, 1), (&api, 2), (&other_api, 1), (&other_api, 3)] {
            api.set("nodes", &node(n));
        }
        let state = |machine| sh(machine, "ip -brief link; nft list tables inet; iptables -S; ip route");
        let before = [a, b].map(state);
        std::thread::scope(|scope| {
            let _stop = shutdown.drop_guard_ref();
            for (machine, api, n) in [(a, &api, 1), (b, &api, 2), (outsider, &other_api, 3)] {
                let (config, shutdown) = (config(n), shutdown.clone());
                scope.spawn(move || machine.run_async(async || run(config, api, shutdown).await).unwrap());
            }
            EchoServers::serve(b, "[::]:80", "b");
            let reaches_b = || ["10.244.2.1:80", "[fd00:0:0:2::1]:80"].iter().all(|to| ask(a, to).is_ok());
            until("both families cross the router", reaches_b);
            sh(a, "ip link delete cvx0");
            until("the tunnel is restored", reaches_b);

            let receiver = a.run(|| UdpSocket::bind("10.244.1.1:9").unwrap()).unwrap();
            receiver.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
            let sender = outsider.run(|| UdpSocket::bind("10.244.3.1:0").unwrap()).unwrap();
            let arrives =
                || sender.send_to(b"x", "10.244.1.1:9").and_then(|_| receiver.recv(&mut [0])).is_ok();
            until("the outsider has its tunnel", || sh(outsider, "ip route").contains("onlink"));
            assert!(!arrives() && !arrives());
            for reload in ["flush", "delete"] {
                sh(a, &format!("nft {reload} table inet corten-0-vxlan"));
                until(reload, || sh(a, "nft list ruleset inet").contains("ct status dnat drop"));
                assert!(!arrives());
            }
            api.set("nodes", &node(3));
            until("its packets arrive once it is a node", arrives);

            api.remove("nodes", "", "n3");
            let peers = "ip route; ip -6 route; ip neighbour show dev cvx0; bridge fdb show dev cvx0";
            until("it is forgotten", || {
                !sh(a, peers).contains("244.3.") && !sh(a, peers).contains(&address(3))
            });
            api.remove("nodes", "", "n1");
            until("the tunnel goes with its last peer", || state(b) == before[1]);
        });
        a.run_async(async || routes::cleanup(&config(1)).await.unwrap()).unwrap();
        assert_eq!(state(a), before[0]);
    }
}
