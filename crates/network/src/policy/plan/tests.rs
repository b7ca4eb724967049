use std::net::Ipv4Addr;

use client::Key;
use serde_json::{Value, json};

use super::interpreter::{Packet, filter};
use super::*;
use crate::policy::endpoints::Claim;
use crate::policy::tracker::tests::Objects;

pub const BRIDGE: &str = "crt0";
pub const DNS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 96, 0, 10));

pub fn config(node: &str) -> Config {
    let names = crate::cni::Names { bridge: BRIDGE.into(), table: "test".into(), all_bridges: "crt*" };
    Config {
        cluster_cidrs: vec!["10.244.0.0/16".parse().unwrap()],
        dns_address: Some(DNS),
        ..Config::new(node, &names)
    }
}

/// The nodes are `node0`, which has the control plane, and `node1`.
pub fn snapshot(namespaces: &[Value], pods: &[Value], policies: &[Value]) -> Objects {
    let nodes = [
        json!({"metadata": {"name": "node0", "labels": {"node-role.kubernetes.io/control-plane": ""}},
            "spec": {"podCIDR": "10.244.0.0/24"}}),
        json!({"metadata": {"name": "node1"}, "spec": {"podCIDR": "10.244.1.0/24"}}),
    ];
    let mut objects = Objects::default();
    nodes.iter().for_each(|node| objects.set_node(node));
    namespaces.iter().for_each(|namespace| objects.set_namespace(namespace));
    pods.iter().for_each(|pod| objects.set_pod(pod));
    policies.iter().for_each(|policy| objects.set_policy(policy));
    objects
}

fn pod(name: &str, app: &str, host: u8) -> Value {
    json!({"metadata": {"namespace": "x", "name": name, "uid": name, "labels": {"app": app}},
        "spec": {"nodeName": "node0"}, "status": {"podIP": format!("10.244.0.{host}")}})
}

/// Only pods with `app: client` may connect to those with `app: server`.
fn policy(name: &str) -> Value {
    json!({"metadata": {"namespace": "x", "name": name}, "spec": {
        "podSelector": {"matchLabels": {"app": "server"}},
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "client"}}}]}]}})
}

fn packet(from: u8, to: u8) -> Packet {
    let [source, destination] = [from, to].map(|host| IpAddr::from([10, 244, 0, host]));
    let (original_destination, input, output) = (destination, BRIDGE, BRIDGE);
    Packet {
        source,
        destination,
        original_destination,
        protocol: 6,
        port: 80,
        input,
        output,
        is_of_ingress: false,
    }
}

fn passes(snapshot: &Objects, from: u8, to: u8) -> bool {
    filter(&snapshot.table(&config("node0")), "forward", &packet(from, to)).is_ok()
}

#[test]
fn an_address_has_the_identity_of_its_current_owner() {
    for (field, change, passes_as_client) in [
        ("/status", json!({"podIP": "10.244.0.3"}), true),
        ("/status", json!({"podIP": "10.244.0.3", "phase": "Succeeded"}), false),
        ("/spec", json!({"nodeName": "node0", "hostNetwork": true}), false),
    ] {
        let mut client = pod("client", "client", 3);
        *client.pointer_mut(field).unwrap() = change;
        let cluster = snapshot(&[], &[pod("server", "server", 2), client.clone()], &[policy("p")]);
        assert_eq!(passes(&cluster, 3, 2), passes_as_client, "{client}");
    }
    // The client's status is stale, and the new pod's has no address yet.
    let mut new = pod("new", "other", 0);
    new["status"] = json!({});
    let pods = [pod("server", "server", 2), pod("client", "client", 3), new, pod("open", "other", 4)];
    let mut cluster = snapshot(&[], &pods, &[policy("p")]);
    let address = IpAddr::from([10, 244, 0, 3]);
    cluster.claims.insert(address, Claim { pod: Key::new("x", "new"), uid: Some("new".into()) });
    assert!(!passes(&cluster, 3, 2) && passes(&cluster, 3, 4));
    // A claim for a pod that the informer lacks leaves the address without an owner.
    cluster.claims.insert(address, Claim { pod: Key::new("x", "new"), uid: Some("newer".into()) });
    assert!(!passes(&cluster, 3, 4) && !passes(&cluster, 4, 3));
}

#[test]
fn the_node_reaches_its_pods_unless_it_acts_as_the_ingress() {
    let table = snapshot(&[], &[pod("server", "server", 2)], &[policy("p")]).table(&config("node0"));
    assert_eq!(filter(&table, "output", &packet(1, 2)), Ok(()));
    let marked = Packet { is_of_ingress: true, ..packet(1, 2) };
    assert_eq!(filter(&table, "output", &marked), Err(["ingress/x/p".to_owned()].into()));
}

#[test]
fn a_dual_stack_pod_has_its_policies_in_both_families() {
    let ipv6 = |host: u8| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, host.into()]);
    let pods = [("server", 2), ("client", 3), ("other", 4), ("listed", 5)].map(|(app, host)| {
        let mut pod = pod(app, app, host);
        pod["status"]["podIPs"] = json!([{"ip": pod["status"]["podIP"]}, {"ip": ipv6(host)}]);
        pod["spec"]["containers"] = json!([{"ports": [{"name": "http", "containerPort": 80}]}]);
        pod
    });
    let mut policy = policy("p");
    let rule = &mut policy["spec"]["ingress"][0];
    rule["ports"] = json!([{"port": "http"}]);
    rule["from"]
        .as_array_mut()
        .unwrap()
        .push(json!({"ipBlock": {"cidr": "fd00::4/127", "except": ["fd00::4/128"]}}));
    let cluster = snapshot(&[], &pods, &[policy]);
    let mut dual = config("node0");
    dual.cluster_cidrs.push("fd00::/56".parse().unwrap());
    let (single, dual) = (cluster.table(&config("node0")), cluster.table(&dual));
    // 9 belongs to no pod.
    for (from, to, port, expect) in [
        (3, 2, 80, [true, true]),
        (3, 2, 81, [false, false]),
        (4, 2, 80, [false, false]),
        (5, 2, 80, [false, true]),
        (2, 2, 81, [true, true]),
        (2, 4, 81, [true, true]),
        (9, 4, 80, [false, false]),
    ] {
        let first = Packet { port, ..packet(from, to) };
        let second = Packet { source: ipv6(from), destination: ipv6(to), ..first };
        let passes = [first, second].map(|packet| filter(&dual, "forward", &packet).is_ok());
        assert_eq!(passes, expect, "{from} to {to}:{port}");
        assert!(filter(&single, "forward", &second).is_err());
    }
}

#[test]
fn selecting_every_pod_opens_no_port_of_the_node() {
    let namespaces = ["x", "kube-system"].map(|name| json!({"metadata": {"name": name}}));
    let policy = json!({"metadata": {"namespace": "x", "name": "p"},
        "spec": {"egress": [{"to": [{"namespaceSelector": {}}]}]}});
    let table = snapshot(&namespaces, &[pod("a", "a", 2)], &[policy]).table(&config("node0"));
    assert!(filter(&table, "input", &packet(2, 1)).is_err());
    assert!(filter(&table, "input", &Packet { original_destination: DNS, ..packet(2, 1) }).is_ok());
}

#[test]
fn a_further_replica_changes_only_elements() {
    let pods = [pod("a", "server", 2), pod("b", "server", 3), pod("c", "client", 4)];
    let table = |count: usize| snapshot(&[], &pods[..count], &[policy("p")]).table(&config("node0"));
    let changes = table(3).difference(&table(1), "test");
    assert!(!changes.is_empty() && changes.lines().all(|line| line.starts_with("add element ")), "{changes}");
    assert_eq!(table(3).difference(&table(3), "test"), "");
}

#[test]
fn no_name_can_break_a_transaction() {
    for name in ["a".repeat(253), "a\" }; flush ruleset".to_owned()] {
        let table = snapshot(&[], &[pod("a", "server", 2)], &[policy(&name)]).table(&config("node0"));
        assert!(!table.replacement("test", &BTreeMap::new()).contains(&name));
        assert_eq!(
            Vec::from_iter(table.counters.into_values()),
            [(Key::new("x", &name), Direction::Ingress)]
        );
    }
}

#[test]
fn policies_of_the_dns_apply_to_its_own_port() {
    let mut remote = pod("b", "b", 0);
    (remote["spec"]["nodeName"], remote["status"]["podIP"]) = (json!("node1"), json!("10.244.1.2"));
    let pods = [pod("a", "a", 2), remote];
    let shut = json!({"metadata": {"namespace": "kube-system", "name": "shut"},
        "spec": {"podSelector": {}, "policyTypes": ["Ingress"]}});
    let config = Config { dns_port: Some(40053), ..config("node0") };
    let from_other_node = Packet { source: [10, 244, 1, 2].into(), input: "eth0", ..packet(2, 1) };
    for (policy, is_allowed) in [(policy("p"), true), (shut, false)] {
        let table = snapshot(&[], &pods, &[policy]).table(&config);
        for packet in [packet(2, 1), from_other_node] {
            assert!(filter(&table, "input", &packet).is_ok());
            assert_eq!(filter(&table, "input", &Packet { port: 40053, ..packet }).is_ok(), is_allowed);
        }
    }
}
