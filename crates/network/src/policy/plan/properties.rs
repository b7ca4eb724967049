//! Compares the planned tables of two nodes with a naive evaluator, which reads the objects' JSON for each
//! connection and shares no code with the plan.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use linux::netlink::IpNet;
use linux::nftables::{self, Family};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{RngSeed, TestRunner};
use proptest::{option, sample::select};
use serde_json::{Value, json};

use super::interpreter::{Packet, Verdict, filter};
use super::tests::{BRIDGE, DNS, config, snapshot};
use crate::policy::endpoints::Claim;
use crate::policy::kernel::KernelTable;
use crate::policy::table::Table;
use crate::policy::tracker::tests::Objects;

const NAMESPACES: [&str; 3] = ["x", "y", "kube-system"];
const PROTOCOLS: [(&str, u8); 3] = [("TCP", 6), ("UDP", 17), ("SCTP", 132)];

#[derive(Debug)]
struct Cluster {
    namespaces: Vec<Value>,
    pods: Vec<Value>,
    policies: Vec<Value>,
}

fn label() -> impl Strategy<Value = (&'static str, &'static str)> {
    prop_oneof![
        6 => (select(vec!["a", "b"]), select(vec!["1", "2"])),
        1 => Just(("k8s-app", "kube-dns")),
        1 => Just(("app.kubernetes.io/name", "corten-ingress")),
    ]
}

fn labels(max: usize) -> impl Strategy<Value = Value> {
    vec(label(), 0..=max).prop_map(Value::from_iter)
}

fn selector() -> impl Strategy<Value = Value> {
    let operator = select(vec!["In", "NotIn", "Exists", "DoesNotExist"]);
    let expression = (label(), operator).prop_map(|((key, value), operator)| {
        json!({"key": key, "operator": operator, "values": operator.ends_with("In").then_some([value, "3"])})
    });
    (labels(1), vec(expression, 0..2))
        .prop_map(|(labels, all)| json!({"matchLabels": labels, "matchExpressions": all}))
}

fn peer() -> impl Strategy<Value = Value> {
    let cidr = select(vec!["0.0.0.0/0", "10.244.0.0/16", "10.244.0.0/24", "192.0.2.0/24", "fd00::/8"]);
    let except = select(vec!["10.244.0.0/30", "10.244.0.3/32", "10.244.1.0/24", "192.0.2.128/25"]);
    prop_oneof![
        selector().prop_map(|pods| json!({"podSelector": pods})),
        (selector(), option::of(selector()))
            .prop_map(|(namespaces, pods)| json!({"namespaceSelector": namespaces, "podSelector": pods})),
        (cidr, vec(except, 0..3))
            .prop_map(|(cidr, except)| json!({"ipBlock": {"cidr": cidr, "except": except}})),
    ]
}

fn protocol() -> impl Strategy<Value = Option<&'static str>> {
    option::of(select(vec!["TCP", "UDP", "SCTP"]))
}

fn port() -> impl Strategy<Value = Value> {
    let port = prop_oneof![
        Just(json!({})),
        select(vec![53, 80, 81]).prop_map(|port| json!({"port": port})),
        (50..=80, 80..=82).prop_map(|(first, last)| json!({"port": first, "endPort": last})),
        select(vec!["web", "dns"]).prop_map(|name| json!({"port": name})),
    ];
    (port, protocol()).prop_map(|(mut port, protocol)| {
        port["protocol"] = json!(protocol);
        port
    })
}

fn policy() -> impl Strategy<Value = Value> {
    let rules = |peers: &'static str| {
        let rule = (vec(peer(), 0..3), vec(port(), 0..3));
        vec(rule.prop_map(move |(list, ports)| json!({peers: list, "ports": ports})), 0..3)
    };
    let types = select(vec![json!(["Ingress"]), json!(["Egress"]), json!(["Ingress", "Egress"])]);
    let pods = prop_oneof![Just(json!({})), selector()];
    (select(NAMESPACES.to_vec()), pods, types, rules("from"), rules("to")).prop_map(
        |(namespace, pods, types, ingress, egress)| {
            json!({"metadata": {"namespace": namespace},
                "spec": {"podSelector": pods, "policyTypes": types, "ingress": ingress, "egress": egress}})
        },
    )
}

fn cluster() -> impl Strategy<Value = Cluster> {
    let named = (select(vec!["web", "dns"]), 80..=82, protocol()).prop_map(
        |(name, port, protocol)| json!({"name": name, "containerPort": port, "protocol": protocol}),
    );
    let pod = (select(NAMESPACES.to_vec()), labels(2), 0..2, vec(named, 0..3));
    (vec(labels(2), 3), vec(pod, 2..7), vec(policy(), 1..6)).prop_map(|(labels, pods, mut policies)| {
        let namespaces = NAMESPACES.iter().zip(labels);
        let namespaces =
            namespaces.map(|(name, labels)| json!({"metadata": {"name": name, "labels": labels}}));
        let pods = pods.into_iter().enumerate().map(|(i, (namespace, labels, node, ports))| {
            json!({"metadata": {"namespace": namespace, "name": format!("pod{i}"), "labels": labels},
                "spec": {"nodeName": format!("node{node}"), "containers": [{"ports": ports}]},
                "status": {"podIP": format!("10.244.{node}.{}", i + 2)}})
        });
        for (i, policy) in policies.iter_mut().enumerate() {
            policy["metadata"]["name"] = json!(format!("policy{i}"));
        }
        Cluster { namespaces: namespaces.collect(), pods: pods.collect(), policies }
    })
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn address(pod: &Value) -> Ipv4Addr {
    pod["status"]["podIP"].as_str().unwrap().parse().unwrap()
}

fn is_selected(selector: &Value, object: &Value) -> bool {
    let labels = &object["metadata"]["labels"];
    selector["matchLabels"].as_object().into_iter().flatten().all(|(key, value)| labels[key] == *value)
        && list(&selector["matchExpressions"]).iter().all(|expression| {
            let value = &labels[expression["key"].as_str().unwrap()];
            match expression["operator"].as_str().unwrap() {
                "In" => list(&expression["values"]).contains(value),
                "NotIn" => !list(&expression["values"]).contains(value),
                "Exists" => !value.is_null(),
                _ => value.is_null(),
            }
        })
}

fn is_port(policy_port: &Value, destination: &Value, protocol: &str, port: u16) -> bool {
    let has_protocol = |object: &Value| object["protocol"].as_str().unwrap_or("TCP") == protocol;
    has_protocol(policy_port)
        && match &policy_port["port"] {
            Value::Null => true,
            Value::String(name) => list(&destination["spec"]["containers"][0]["ports"])
                .iter()
                .any(|it| it["name"] == *name && it["containerPort"] == port && has_protocol(it)),
            first => {
                let first = first.as_u64().unwrap();
                (first..=policy_port["endPort"].as_u64().unwrap_or(first)).contains(&u64::from(port))
            }
        }
}

impl Cluster {
    fn is_peer(&self, policy: &Value, peer: &Value, pod: &Value) -> bool {
        if let Some(block) = peer.get("ipBlock") {
            let ip = std::net::IpAddr::V4(address(pod));
            let holds = |cidr: &Value| cidr.as_str().unwrap().parse::<IpNet>().unwrap().contains(&ip);
            return holds(&block["cidr"]) && !list(&block["except"]).iter().any(holds);
        }
        let name = &pod["metadata"]["namespace"];
        let is_in_scope = match peer.get("namespaceSelector") {
            None => *name == policy["metadata"]["namespace"],
            Some(selector) => {
                self.namespaces.iter().any(|it| it["metadata"]["name"] == *name && is_selected(selector, it))
            }
        };
        is_in_scope && is_selected(&peer["podSelector"], pod)
    }

    /// The specification: both ends must allow a connection, and an end does unless policies select it and
    /// none of their rules matches.
    fn evaluate(&self, source: &Value, destination: &Value, protocol: &str, port: u16) -> Verdict {
        let sides = [
            ("Egress", "egress", "to", source, destination),
            ("Ingress", "ingress", "from", destination, source),
        ];
        for (kind, direction, peers, own, other) in sides {
            let applies = |policy: &&Value| {
                policy["metadata"]["namespace"] == own["metadata"]["namespace"]
                    && list(&policy["spec"]["policyTypes"]).contains(&json!(kind))
                    && is_selected(&policy["spec"]["podSelector"], own)
            };
            let allows = |policy: &&Value| {
                list(&policy["spec"][direction]).iter().any(|rule| {
                    let (peers, ports) = (list(&rule[peers]), list(&rule["ports"]));
                    (peers.is_empty() || peers.iter().any(|peer| self.is_peer(policy, peer, other)))
                        && (ports.is_empty()
                            || ports.iter().any(|it| is_port(it, destination, protocol, port)))
                })
            };
            let policies: Vec<&Value> = self.policies.iter().filter(applies).collect();
            if !policies.is_empty() && !policies.iter().any(allows) {
                let text = |policy: &Value, key: &str| policy["metadata"][key].as_str().unwrap().to_owned();
                let names = policies
                    .iter()
                    .map(|it| format!("{direction}/{}/{}", text(it, "namespace"), text(it, "name")));
                return Err(BTreeSet::from_iter(names));
            }
        }
        Ok(())
    }

    fn table(&self, node: &str) -> Table {
        snapshot(&self.namespaces, &self.pods, &self.policies).table(&config(node))
    }
}

/// The number of the node whose bridge has the address.
fn node_of(address: Ipv4Addr) -> Option<usize> {
    let [first, _, node, _] = address.octets();
    (first == 10).then_some(node.into())
}

/// Takes a packet through the hooks of each node on its way.
fn send(tables: &[Table; 2], source: Ipv4Addr, destination: Ipv4Addr, protocol: u8, port: u16) -> Verdict {
    let is_gateway = |address: Ipv4Addr| address.octets()[3] == 1;
    let (from, to) = (node_of(source), node_of(destination));
    for node in from.into_iter().chain(to.filter(|_| to != from)) {
        let interface = |end: Option<usize>| if end == Some(node) { BRIDGE } else { "eth0" };
        let (input, output) = (interface(from), interface(to));
        let mut packet = Packet {
            source: source.into(),
            destination: destination.into(),
            original_destination: destination.into(),
            protocol,
            port,
            input,
            output,
            is_of_ingress: false,
        };
        let mut hook = "forward";
        if from == Some(node) && is_gateway(source) {
            (hook, packet.input, packet.is_of_ingress) = ("output", "", true);
        } else if to == Some(node) && is_gateway(destination) {
            (hook, packet.output, packet.original_destination, packet.port) = ("input", "", DNS, 40_000);
        }
        if hook != "output" {
            filter(&tables[node], "prerouting", &packet)?;
        }
        filter(&tables[node], hook, &packet)?;
    }
    Ok(())
}

fn built_in(address: String, key: &str, value: &str, ports: Value) -> Value {
    json!({"metadata": {"namespace": "kube-system", "labels": {key: value}},
        "spec": {"containers": [{"ports": ports}]}, "status": {"podIP": address}})
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_tables_agree_with_a_naive_evaluator(cluster in cluster()) {
        let tables = ["node0", "node1"].map(|node| cluster.table(node));
        let outside = ["192.0.2.7", "192.0.2.200"].map(|ip| json!({"status": {"podIP": ip}}));
        let ingress = built_in("10.244.0.1".into(), "app.kubernetes.io/name", "corten-ingress", json!([]));
        let mut connections = Vec::new();
        for source in cluster.pods.iter().chain(&outside).chain([&ingress]) {
            for destination in cluster.pods.iter().chain(&outside).filter(|it| *it != source) {
                for protocol in PROTOCOLS {
                    connections.extend([53, 80, 81, 82].map(|port| (source, destination, protocol, port)));
                }
            }
        }
        let servers = [0, 1].map(|node| {
            let ports = json!([{"name": "dns", "containerPort": 53, "protocol": "UDP"}]);
            built_in(format!("10.244.{node}.1"), "k8s-app", "kube-dns", ports)
        });
        for pod in &cluster.pods {
            let server = &servers[node_of(address(pod)).unwrap()];
            connections.extend(PROTOCOLS[..2].iter().map(|protocol| (pod, server, *protocol, 53)));
        }
        for (source, destination, (protocol, number), port) in connections {
            let (from, to) = (address(source), address(destination));
            let expected = cluster.evaluate(source, destination, protocol, port);
            prop_assert_eq!(send(&tables, from, to, number, port), expected, "{} to {} {}/{}", from, to, protocol, port);
        }
    }
}

/// Changes one object, with the help of another cluster's. Few addresses and names recur, so they often collide.
fn change(objects: &mut Objects, other: &Cluster, [kind, which, detail]: [u8; 3]) {
    let pick = |all: &[Value]| {
        let mut object = all[usize::from(which) % all.len()].clone();
        object["deleted"] = json!(detail % 5 == 0);
        object
    };
    let address = Ipv4Addr::new(10, 244, detail % 2, 1 + detail % 7);
    let mut pod = pick(&other.pods);
    match kind % 8 {
        0 => objects.set_policy(&pick(&other.policies)),
        1 => objects.set_namespace(&pick(&other.namespaces)),
        2 => {
            let labels = (detail % 2 == 0).then(|| json!({"node-role.kubernetes.io/control-plane": ""}));
            objects.set_node(&json!({"metadata": {"name": format!("node{}", which % 2), "labels": labels},
                "spec": {"podCIDR": format!("10.244.{}.0/24", detail % 3)}, "deleted": detail % 7 == 0}));
        }
        3 if detail % 3 == 0 => _ = objects.claims.pop_first(),
        3 => {
            let [namespace, name] = ["namespace", "name"].map(|key| pod["metadata"][key].as_str().unwrap());
            objects
                .claims
                .insert(address.into(), Claim { pod: client::Key::new(namespace, name), uid: None });
        }
        _ => {
            pod["status"]["podIP"] = json!(address);
            objects.set_pod(&pod);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn updates_lead_to_the_table_from_scratch(
        (first, other) in (cluster(), cluster()),
        batches in vec(vec(any::<[u8; 3]>(), 1..3), 1..25),
    ) {
        let (mut objects, config) = (snapshot(&first.namespaces, &first.pods, &first.policies), config("node0"));
        let mut tracker = objects.tracker(&config);
        for batch in batches {
            for step in batch {
                change(&mut objects, if step[0] < 128 { &first } else { &other }, step);
            }
            let update = objects.update(&config, &mut tracker);
            prop_assert_eq!(update.members.fill(&update.plan.table), objects.table(&config));
        }
    }
}

#[test]
fn the_kernel_and_the_checkpoint_follow_every_update() {
    if !prerequisites::has_root() {
        return;
    }
    let mut runner = TestRunner::deterministic();
    let strategy = (cluster(), vec(any::<[u8; 3]>(), 20));
    let runs = Vec::from_iter((0..4).map(|_| strategy.new_tree(&mut runner).unwrap().current()));
    let (directory, config) = (tempfile::tempdir().unwrap(), config("node0"));
    let file = directory.path().join("rules.nft");
    let listing = async || nftables::list_table(Family::Inet, "test").await.unwrap().unwrap();
    let run_all = async || {
        for (cluster, steps) in &runs {
            let mut objects = snapshot(&cluster.namespaces, &cluster.pods, &cluster.policies);
            let (mut tracker, mut kernel) =
                (objects.tracker(&config), KernelTable::new("test", Some(file.clone())));
            for step in steps {
                change(&mut objects, cluster, *step);
                kernel.apply(&objects.update(&config, &mut tracker)).await.unwrap();
                let mut found = listing().await;
                nftables::apply(&std::fs::read_to_string(&file).unwrap()).await.unwrap();
                assert_eq!(listing().await, found);
                found.chains.retain(|name, _| !name.starts_with("version-"));
                assert!(objects.table(&config).matches(&found));
            }
        }
    };
    linux::netns::Namespace::new().unwrap().run_async(run_all).unwrap();
}

/// The tables name SCTP too, which this kernel need not support.
#[test]
fn the_kernel_takes_any_table_and_any_change() {
    if !prerequisites::has_root() {
        return;
    }
    let mut runner = TestRunner::deterministic();
    let tables =
        Vec::from_iter((0..25).map(|_| cluster().new_tree(&mut runner).unwrap().current().table("node0")));
    let apply_all = async || {
        let mut old = Table::default();
        nftables::apply("add table inet test").await.unwrap();
        for table in &tables {
            if let Err(error) = nftables::apply(&table.difference(&old, "test")).await {
                // The one refusal that kernels before 6.2 may give; see `KernelTable::apply`.
                assert!(error.chain().contains("busy"), "{}", error.chain());
                nftables::apply(&table.replacement("test", &Default::default())).await.unwrap();
            }
            assert!(table.matches(&nftables::list_table(Family::Inet, "test").await.unwrap().unwrap()));
            old = table.clone();
        }
    };
    linux::netns::Namespace::new().unwrap().run_async(apply_all).unwrap();
}
