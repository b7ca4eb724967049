use std::sync::Arc;

use client::Key;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::interpreter::{Packet, filter};
use super::*;
use crate::policy::endpoints::Claim;

pub const BRIDGE: &str = "crt0";
pub const DNS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);

pub fn config(node: &str) -> Config {
    let names = crate::cni::Names { bridge: BRIDGE.into(), table: "test".into(), all_bridges: "crt*" };
    Config { cluster_cidr: "10.244.0.0/16".parse().ok(), dns_address: Some(DNS), ..Config::new(node, &names) }
}

/// The nodes are `node0`, which has the control plane, and `node1`.
pub fn snapshot(namespaces: &[Value], pods: &[Value], policies: &[Value]) -> Snapshot {
    fn read<T: DeserializeOwned>(objects: &[Value]) -> Vec<Arc<T>> {
        objects.iter().map(|object| Arc::new(T::deserialize(object).unwrap())).collect()
    }
    let nodes = [
        json!({"metadata": {"name": "node0", "labels": {"node-role.kubernetes.io/control-plane": ""}},
            "spec": {"podCIDR": "10.244.0.0/24"}}),
        json!({"metadata": {"name": "node1"}, "spec": {"podCIDR": "10.244.1.0/24"}}),
    ];
    let (namespaces, pods, policies) = (read(namespaces), read(pods), read(policies));
    Snapshot { namespaces, pods, policies, nodes: read(&nodes), claims: BTreeMap::new() }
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
    let [source, destination] = [from, to].map(|host| Ipv4Addr::new(10, 244, 0, host));
    let (original_destination, input, output) = (destination, BRIDGE, BRIDGE);
    Packet {
        source,
        destination,
        original_destination,
        protocol: 6,
        port: 80,
        input,
        output,
        has_mark: false,
    }
}

fn passes(snapshot: &Snapshot, from: u8, to: u8) -> bool {
    filter(&plan(&config("node0"), snapshot).table, "forward", &packet(from, to)).is_ok()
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
        let cluster = snapshot(&[], &[pod("server", "server", 2), client], &[policy("p")]);
        assert_eq!(passes(&cluster, 3, 2), passes_as_client, "{:?}", cluster.pods[1]);
    }
    // The client's status is stale, and the new pod's has no address yet.
    let mut new = pod("new", "other", 0);
    new["status"] = json!({});
    let pods = [pod("server", "server", 2), pod("client", "client", 3), new, pod("open", "other", 4)];
    let mut cluster = snapshot(&[], &pods, &[policy("p")]);
    let address = Ipv4Addr::new(10, 244, 0, 3);
    cluster.claims.insert(address, Claim { pod: Key::new("x", "new"), uid: Some("new".into()) });
    assert!(!passes(&cluster, 3, 2) && passes(&cluster, 3, 4));
    // A claim for a pod that the informer lacks leaves the address without an owner.
    cluster.claims.insert(address, Claim { pod: Key::new("x", "new"), uid: Some("newer".into()) });
    assert!(!passes(&cluster, 3, 4) && !passes(&cluster, 4, 3));
}

#[test]
fn the_node_reaches_its_pods_unless_it_acts_as_the_ingress() {
    let table = plan(&config("node0"), &snapshot(&[], &[pod("server", "server", 2)], &[policy("p")])).table;
    assert_eq!(filter(&table, "output", &packet(1, 2)), Ok(()));
    let marked = Packet { has_mark: true, ..packet(1, 2) };
    assert_eq!(filter(&table, "output", &marked), Err(["ingress/x/p".to_owned()].into()));
}

#[test]
fn selecting_every_pod_opens_no_port_of_the_node() {
    let namespaces = ["x", "kube-system"].map(|name| json!({"metadata": {"name": name}}));
    let policy = json!({"metadata": {"namespace": "x", "name": "p"},
        "spec": {"egress": [{"to": [{"namespaceSelector": {}}]}]}});
    let table = plan(&config("node0"), &snapshot(&namespaces, &[pod("a", "a", 2)], &[policy])).table;
    assert!(filter(&table, "input", &packet(2, 1)).is_err());
    assert!(filter(&table, "input", &Packet { original_destination: DNS, ..packet(2, 1) }).is_ok());
}

#[test]
fn a_further_replica_changes_only_elements() {
    let pods = [pod("a", "server", 2), pod("b", "server", 3), pod("c", "client", 4)];
    let table = |count: usize| plan(&config("node0"), &snapshot(&[], &pods[..count], &[policy("p")])).table;
    let changes = table(3).difference(&table(1), "test");
    assert!(!changes.is_empty() && changes.lines().all(|line| line.starts_with("add element ")), "{changes}");
    assert_eq!(table(3).difference(&table(3), "test"), "");
}

#[test]
fn no_name_can_break_a_transaction() {
    for name in ["a".repeat(253), "a\" }; flush ruleset".to_owned()] {
        let table = plan(&config("node0"), &snapshot(&[], &[pod("a", "server", 2)], &[policy(&name)])).table;
        assert!(!table.replacement("test", &BTreeMap::new()).contains(&name));
        assert_eq!(
            Vec::from_iter(table.counters.into_values()),
            [(Key::new("x", &name), Direction::Ingress)]
        );
    }
}
