//! Tests Services of type LoadBalancer from a third machine on the network of two nodes.

use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use linux::netns::Namespace;

use super::cluster::{Cluster, CommandOutput, IMAGE, eventually, free_port, ip, run, step};
use super::joined_node::Machine;

const FIRST: &str = "10.203.83.1";
const SECOND: &str = "10.203.83.2";
const CLIENT: &str = "10.203.83.3";
const POOL: [&str; 2] = ["10.203.83.50", "10.203.83.51"];

/// It responds with its node's name and the client's address.
const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: NODE, labels: {app: web}}
spec:
  nodeName: NODE
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: IMAGE
    command:
    - sh
    - -c
    - |
      mkdir -p /www/cgi-bin
      printf '#!/bin/sh\necho\necho NODE $REMOTE_ADDR\n' > /www/cgi-bin/who
      chmod +x /www/cgi-bin/who
      exec httpd -f -p 0.0.0.0:8080 -h /www
"#;

/// Its UDP port leads to a socket of the test.
const MIXED: &str = r#"
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-udp, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: udp, protocol: UDP, port: PORT}]
endpoints: [{addresses: [10.203.83.1]}]
"#;

const ADDRESSES: &str = "{.status.loadBalancer.ingress[*].ip}";

/// A switch in a network namespace of its own, with this machine, the second node's and a client on it.
struct Switch {
    name: String,
}

impl Switch {
    fn new() -> Switch {
        let switch = Switch { name: format!("sw{}", std::process::id()) };
        let name = &switch.name;
        ip(&format!("netns add {name}"));
        ip(&format!("-n {name} link add switch up type bridge"));
        for (port, address) in [("first", FIRST), ("second", SECOND), ("client", CLIENT)] {
            let place = if port == "first" { String::new() } else { format!("-n {name}{port}") };
            if port != "first" {
                ip(&format!("netns add {name}{port}"));
                ip(&format!("{place} link set lo up"));
            }
            ip(&format!("{place} link add {name} up type veth peer name {port} netns {name}"));
            ip(&format!("{place} addr add {address}/24 dev {name}"));
            ip(&format!("-n {name} link set {port} master switch up"));
        }
        ip(&format!("-n {name}second route add default via {FIRST}"));
        switch
    }

    fn client_namespace(&self) -> String {
        format!("/run/netns/{}client", self.name)
    }

    fn get(&self, address: &str) -> CommandOutput {
        let (network, url) =
            (format!("--net={}", self.client_namespace()), format!("http://{address}:8088/cgi-bin/who"));
        run(
            Command::new("nsenter").args([
                &network,
                "curl",
                "-fsS",
                "--noproxy",
                "*",
                "--max-time",
                "2",
                &url,
            ]),
            "",
        )
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["link", "del", &self.name]).status();
        for suffix in ["", "client"] {
            let _ = Command::new("ip").args(["netns", "del", &format!("{}{suffix}", self.name)]).status();
        }
    }
}

#[test]
fn services_get_the_addresses_of_nodes_or_of_a_pool() {
    let Some(c) = Cluster::prepare(&["--node-name=first", "--node-ip", FIRST]) else { return };
    let switch = Switch::new();
    let machine =
        Machine { name: format!("{}second", switch.name), address: SECOND.into(), dir: c.home.join("n") };
    c.up().ok();
    machine.join(&c);
    let pod = |node: &str| c.apply(&POD.replace("NODE", node).replace("IMAGE", IMAGE));
    let service = |name: &str, more: &str| {
        c.apply(&format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec: {{type: LoadBalancer, selector: {{app: web}}, {more}}}"
        ));
    };
    let ports = "ports: [{name: tcp, port: 8088, targetPort: 8080}, {name: udp, port: 8088, protocol: UDP, targetPort: none}]";
    let expect = |address: &str, response: &str| {
        eventually(&format!("{address} responds {response}"), || switch.get(address).is(response))
    };

    step("by default a Service is on every node, with TCP and UDP");
    let (port, client) = (free_port(), Namespace::open(Path::new(&switch.client_namespace())).unwrap());
    let (server, sender) = (
        UdpSocket::bind((FIRST, port)).unwrap(),
        client.run(|| UdpSocket::bind((CLIENT, 0))).unwrap().unwrap(),
    );
    server.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    pod("second");
    service("web", ports);
    c.apply(&MIXED.replace("PORT", &port.to_string()));
    c.until_field("default", "service/web", ADDRESSES, &format!("{FIRST} {SECOND}"));
    for address in [FIRST, SECOND] {
        eventually("it responds", || switch.get(address).done());
    }
    eventually("a datagram arrives", || {
        sender.send_to(b"x", (SECOND, 8088)).and_then(|_| server.recv(&mut [0; 1]))
    });

    step("a port of another Service or of the host is an event");
    service("same", ports);
    service("api", &format!("ports: [{{port: {}}}]", c.port));
    for name in ["same", "api"] {
        c.until_event(name, "PortConflict");
        assert_eq!(c.field("default", &format!("service/{name}"), ADDRESSES).ok().out, "");
    }
    c.kubectl(&["delete", "service/same", "service/api"]).ok();

    step("Local keeps the client's address, and source ranges keep others out");
    let local = format!("{ports}, externalTrafficPolicy: Local");
    service("web", &format!("{local}, loadBalancerSourceRanges: [{CLIENT}/32]"));
    c.until_field("default", "service/web", ADDRESSES, SECOND);
    expect(SECOND, &format!("second {CLIENT}"));
    service("web", &format!("{local}, loadBalancerSourceRanges: [10.203.83.4/32]"));
    eventually("the client is kept out", || switch.get(SECOND).done().err().ok_or("it gets in"));

    step("with a pool, Services have addresses of their own until it is used up");
    service("web", &format!("{local}, loadBalancerIP: {}", POOL[1]));
    c.until_event("web", "InvalidAddress");
    super::cluster::stop(&c.dir);
    c.up_with(&["--load-balancer-pool", &POOL.join("-")]).ok();
    c.until_field("default", "service/web", ADDRESSES, POOL[1]);
    service("other", ports);
    c.until_field("default", "service/other", ADDRESSES, POOL[0]);
    service("third", ports);
    c.until_event("third", "PoolExhausted");
    expect(POOL[1], &format!("second {CLIENT}"));
    eventually("the other address responds", || switch.get(POOL[0]).done());

    step("another node takes an address over when its node is lost");
    pod("first");
    c.kubectl(&["wait", "pod/first", "--for=condition=Ready", "--timeout=110s"]).ok();
    let holder = |node: &str| {
        c.until_field("kube-system", "lease/corten-lb-10-203-83-51", "{.spec.holderIdentity}", node)
    };
    holder("second");
    ip(&format!("-n {} link set second nomaster", switch.name));
    holder("first");
    expect(POOL[1], &format!("first {CLIENT}"));
    ip(&format!("-n {} link set second master switch", switch.name));

    step("the Leases go with the Services");
    c.kubectl(&["delete", "service/web", "service/other", "service/third"]).ok();
    let leases =
        ["get", "leases", "-n", "kube-system", "-l", "corten.dev/load-balancer-address", "-o", "name"];
    eventually("there are none", || c.kubectl(&leases).is(""));
}
