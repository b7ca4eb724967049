//! Connects real namespaces to a node that is a namespace too.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use cri::v1::PortMapping;
use linux::netlink::Netlink;
use serde_json::{Value, json};

use super::*;

pub fn own_list(leases: &Path) -> Value {
    json!({"cniVersion": "0.4.0", "name": "test", "plugins": [
        {"type": "bridge", "bridge": "crt0", "isGateway": true, "ipMasq": false, "hairpinMode": true, "mtu": 1400,
         "ipam": {"type": "host-local", "dataDir": leases, "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}],
            "ranges": [[{"subnet": "10.9.0.0/24", "gateway": "10.9.0.1"}],
                       [{"subnet": "fd09::/64", "gateway": "fd09::1"}]]}},
        {"type": "portmap", "capabilities": {"portMappings": true}}]})
}

fn on_node(file: &str, list: fn(&Path) -> Value, test: impl AsyncFnOnce(Network, &Path) + Send) {
    if !prerequisites::has_root() || !prerequisites::is_native("netfilter's netlink") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let bin_dirs = ["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"].map(PathBuf::from).into();
    let network = Network::new(Config { conf_dir: root.into(), bin_dirs, state_dir: root.join("state") });
    assert!(network.status().unwrap_err().contains("cni plugin not initialized"));
    std::fs::write(root.join(file), list(root).to_string()).unwrap();
    network.status().unwrap();
    let test = async || {
        let netlink = Netlink::connect().unwrap();
        netlink.set_up(netlink.expect_link("lo").await.unwrap().index).await.unwrap();
        linux::sysctl::ensure("net/ipv6/conf/default/accept_dad", "0").unwrap();
        test(network, root).await;
    };
    Namespace::new().unwrap().run_async(test).unwrap();
}

fn path(pod: &Namespace) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), pod.as_raw_fd()).into()
}

fn with_host_port(host_port: i32) -> PodSandboxConfig {
    let port_mappings = vec![PortMapping { host_port, container_port: 80, ..Default::default() }];
    PodSandboxConfig { port_mappings, ..Default::default() }
}

fn connect(address: &str) -> std::io::Result<TcpStream> {
    TcpStream::connect_timeout(&address.parse::<SocketAddr>().unwrap(), Duration::from_secs(20))
}

/// Sends a byte, and returns the client's address as the server sees it.
fn source(client: std::io::Result<TcpStream>, server: &TcpListener) -> String {
    client.unwrap().write_all(b"x").unwrap();
    let (mut stream, peer) = server.accept().unwrap();
    stream.read_exact(&mut [0]).unwrap();
    peer.ip().to_canonical().to_string()
}

async fn veths() -> usize {
    let links = Netlink::connect().unwrap().links().await.unwrap();
    links.iter().filter(|link| link.kind.as_deref() == Some("veth")).count()
}

#[test]
fn pods_reach_each_other_and_their_host_ports() {
    on_node("10-corten.conflist", own_list, async |network, root| {
        let [a, b] = [(); 2].map(|()| Namespace::new().unwrap());
        let addresses = network.attach("a", &path(&a), &with_host_port(8080)).await.unwrap();
        assert_eq!(format!("{addresses:?}"), "[10.9.0.2, fd09::2]");
        network.attach("b", &path(&b), &with_host_port(8081)).await.unwrap();
        assert_eq!(bridge::enter(&a).unwrap().expect_link(INTERFACE).await.unwrap().mtu, 1400);
        linux::sysctl::ensure("net/ipv4/ip_forward", "1").unwrap();

        let server = a.run(|| TcpListener::bind("[::]:80")).unwrap().unwrap();
        let from = |pod: &Namespace, address| pod.run(|| connect(address)).unwrap();
        assert_eq!(source(from(&b, "10.9.0.2:80"), &server), "10.9.0.3");
        assert_eq!(source(from(&b, "[fd09::2]:80"), &server), "fd09::3");
        assert_eq!(source(from(&a, "127.0.0.1:80"), &server), "127.0.0.1");
        assert_eq!(source(from(&a, "10.9.0.1:8080"), &server), "10.9.0.1");
        assert_eq!(source(connect("127.0.0.1:8080"), &server), "10.9.0.1");
        assert_eq!(source(connect("[fd09::1]:8080"), &server), "fd09::1");

        let forger = bridge::enter(&b).unwrap();
        let index = forger.expect_link(INTERFACE).await.unwrap().index;
        forger.ensure_address(index, "10.9.0.99/24".parse().unwrap()).await.unwrap();
        let receiver = a.run(|| UdpSocket::bind("10.9.0.2:53")).unwrap().unwrap();
        receiver.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        for source in ["10.9.0.99:53", "10.9.0.3:53"] {
            b.run(|| UdpSocket::bind(source)).unwrap().unwrap().send_to(b"x", "10.9.0.2:53").unwrap();
        }
        assert_eq!(receiver.recv_from(&mut [0]).unwrap().1.to_string(), "10.9.0.3:53");

        let reloads = async {
            for _ in 0..2 {
                linux::nftables::apply("flush ruleset").await.unwrap();
                while linux::nftables::list_tables().await.unwrap().is_empty() {}
            }
        };
        tokio::select! {
            () = network.maintain_host_ports() => unreachable!(),
            restored = tokio::time::timeout(Duration::from_secs(60), reloads) => restored.unwrap(),
        }
        assert_eq!(source(connect("127.0.0.1:8080"), &server), "10.9.0.1");

        // An older copy of the table, as a saved ruleset has it, with as many rules.
        let [first, second] = [9000, 9001].map(|port| {
            let mapping = cri::v1::PortMapping { host_port: port, container_port: 80, ..Default::default() };
            [host_ports::HostPort::of(&mapping).unwrap()]
        });
        let old = host_ports::plan([(&addresses[..], &first[..]), (&addresses[..], &second[..])].into_iter());
        host_ports::write("crt0", &old).await.unwrap();
        network.restore_host_ports().await.unwrap();
        assert_eq!(source(connect("127.0.0.1:8080"), &server), "10.9.0.1");

        for _ in 0..2 {
            network.detach("a", Some(&path(&a))).await.unwrap();
        }
        assert_eq!(connect("127.0.0.1:8080").unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);
        let server = b.run(|| TcpListener::bind("[::]:80")).unwrap().unwrap();
        assert_eq!(source(connect("127.0.0.1:8081"), &server), "10.9.0.1");
        assert!(!root.join("test/10.9.0.2").exists());

        // As after a power cut.
        std::fs::write(root.join("state/b.json"), "").unwrap();
        network.detach("b", None).await.unwrap();
        assert!(!root.join("test/10.9.0.3").exists());
        assert_eq!(veths().await, 0);
        remove_host_ports("crt0").await.unwrap();
        assert!(linux::nftables::list_tables().await.unwrap().is_empty());
    });
}

#[test]
fn another_network_runs_its_plugins_and_undoes_a_failure() {
    let list = |leases: &Path| {
        json!({"cniVersion": "0.4.0", "name": "other", "plugins": [
            {"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.8.0.0/24", "dataDir": leases,
                "routes": [{"dst": "0.0.0.0/0"}]}},
            {"type": "portmap", "capabilities": {"portMappings": true}}]})
    };
    on_node("20-other.conflist", list, async |network, root| {
        let pod = Namespace::new().unwrap();
        let addresses = network.attach("a", &path(&pod), &with_host_port(8080)).await.unwrap();
        assert_eq!(format!("{addresses:?}"), "[10.8.0.2]");
        let server = pod.run(|| TcpListener::bind("[::]:80")).unwrap().unwrap();
        assert_eq!(source(connect("10.8.0.1:8080"), &server), "10.8.0.1");

        // The pod is removed by the configuration that connected it.
        let mut broken = list(root);
        broken["plugins"][1] = json!({"type": "not-installed"});
        std::fs::write(root.join("20-other.conflist"), broken.to_string()).unwrap();
        network.detach("a", Some(&path(&pod))).await.unwrap();
        assert_eq!(veths().await, 0);

        let error = network.attach("b", &path(&pod), &PodSandboxConfig::default()).await.unwrap_err();
        assert!(error.to_string().contains("not-installed failed (ADD): it is not in"), "{error}");
        assert_eq!(veths().await, 0);
        assert!(!root.join("other/10.8.0.3").exists() && !root.join("state/b.json").exists());
    });
}
