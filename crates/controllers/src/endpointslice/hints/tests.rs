use client::Event;
use tree::{Value, json};

use super::*;
use crate::endpointslice::zones::ZoneCapacity;

/// The shares of nodes given as `zone:cpus`. `!` marks a not-ready node, and `^` a control plane node. Each was
/// in every other state before, and other nodes have come and gone.
fn shares(text: &str) -> Option<BTreeMap<String, f64>> {
    let node = |name: usize, text: &str| {
        let (zone, cpu) = text.trim_start_matches(['!', '^']).split_once(':').unwrap();
        let mut labels = json!({"topology.kubernetes.io/zone": zone});
        if text.starts_with('^') {
            labels["node-role.kubernetes.io/control-plane"] = json!("");
        }
        let ready = if text.starts_with('!') { "False" } else { "True" };
        let status = json!({"allocatable": {"cpu": cpu}, "conditions": [{"type": "Ready", "status": ready}]});
        Arc::new(
            tree::from_value(
                json!({"metadata": {"name": name.to_string(), "labels": labels}, "status": status}),
            )
            .unwrap(),
        )
    };
    let mut capacity = ZoneCapacity::default();
    for (name, last) in text.split_whitespace().enumerate() {
        for state in ["z:3", ":1", "!z:3", "a:7", last] {
            capacity.see(&Event::Added(node(name, state)));
            capacity.see(&Event::Added(node(99, state)));
            capacity.see(&Event::Deleted(node(99, "y:5")));
        }
    }
    capacity.shares()
}

/// A slice by its endpoints, `zone` or `zone>hint`; those in parentheses are not ready.
fn slice(name: &str, text: &str) -> EndpointSlice {
    let one = |text: &str| {
        let ready = !text.starts_with('(');
        let (zone, hint) = text.trim_matches(['(', ')']).split_once('>').unwrap_or((text, ""));
        let zone = zone.trim_matches(['(', ')']);
        let hints = (!hint.is_empty()).then(|| json!({"forZones": [{"name": hint}]}));
        let zone = (zone != "-").then_some(zone);
        json!({"addresses": ["1.1.1.1"], "conditions": {"ready": ready}, "zone": zone, "nodeName": "m", "hints": hints})
    };
    let endpoints: tree::List = text.split_whitespace().map(one).collect();
    tree::from_value(
        json!({"metadata": {"name": name}, "addressType": "IPv4", "endpoints": endpoints, "ports": []}),
    )
    .unwrap()
}

fn show(slice: &EndpointSlice) -> String {
    let one = |endpoint: &Endpoint| {
        let zone = endpoint.zone.as_deref().unwrap_or("-");
        let hints = endpoint.hints.clone().unwrap_or_default();
        let zones = hints.for_zones.iter().flatten().map(|zone| format!(">{}", zone.name));
        let nodes = hints.for_nodes.iter().flatten().map(|node| format!("@{}", node.name));
        format!("{zone}{}", zones.chain(nodes).collect::<String>())
    };
    slice.endpoints.iter().flatten().map(one).collect::<Vec<_>>().join(" ")
}

fn service(annotation: &str, distribution: Value) -> Service {
    let annotations = json!({"service.kubernetes.io/topology-mode": annotation});
    tree::from_value(
        json!({"metadata": {"annotations": annotations}, "spec": {"trafficDistribution": distribution}}),
    )
    .unwrap()
}

/// `TestGetAllocations`, `TestSetNodes`, `TestGetOverloadedServices`
#[test]
fn shares_of_zones() {
    let check = |text: &str, endpoints: usize, expect: Result<&[(&str, usize, f64)], &str>| {
        let got = allocate(endpoints, shares(text).as_ref());
        let expect = expect.map(|all| {
            let one = |(zone, most, desired): &(&str, usize, f64)| {
                ((*zone).to_owned(), Allocation { most: *most, desired: *desired })
            };
            all.iter().map(one).collect::<BTreeMap<_, _>>()
        });
        match expect {
            Ok(expect) => assert_eq!(got, Ok(expect), "{text} {endpoints}"),
            Err(why) => assert!(got.is_err_and(|got| got.starts_with(why)), "{text} {endpoints}"),
        }
    };
    check("a:4 b:4", 10, Ok(&[("a", 5, 5.0), ("b", 5, 5.0)]));
    check("a:1 b:3 !b:99 ^a:99", 12, Ok(&[("a", 4, 3.0), ("b", 9, 9.0)]));
    check("a:4", 10, Err("Insufficient Node information"));
    check("a:4 b:4 :4", 10, Err("Insufficient Node information"));
    check("a:4 b:4 c:4", 2, Err("Insufficient number of endpoints (2 endpoints, 3 zones)"));
    check("a:10 b:11 c:9", 4, Err("Unable to allocate minimum required endpoints"));
}

#[test]
fn hints() {
    let mut topology = Topology::default();
    topology.set_shares(shares("a:1 b:1"));
    let key = Key::new("n", "s");
    let mut check = |service: &Service, update: &str, unchanged: &str, expect: (&str, &str, &str)| {
        let mut slices = Slices {
            update: vec![slice("u", update)],
            unchanged: vec![Arc::new(slice("x", unchanged))],
            ..Slices::default()
        };
        let event = topology.hint(&key, service, "IPv4", &mut slices);
        let written = slices.update.iter().map(show).collect::<Vec<_>>().join(" | ");
        let left = slices.unchanged.iter().map(|slice| show(slice)).collect::<Vec<_>>().join(" | ");
        let event = event.map_or("", |event| event.1);
        assert_eq!((written.as_str(), left.as_str(), event), expect, "{update} | {unchanged}");
    };
    let (auto, none) = (service("Auto", Value::Null), service("", Value::Null));
    check(&none, "a b", "a", ("a b", "a", ""));
    check(&none, "a b", "a>a", ("a b | a", "", ""));
    check(&auto, "a b", "a>a b>b", ("a>a b>b", "a>a b>b", "TopologyAwareHintsEnabled"));
    check(&auto, "a b (a)", "a>a b>b", ("a>a b>b a", "a>a b>b", ""));
    // A zone with too many gives some away.
    check(&auto, "a a a b", "a>a b>b", ("a>b a>a a>a b>b", "a>a b>b", ""));
    check(&auto, "a b", "a b>b", ("a>a b>b | a>a b>b", "", ""));
    check(&auto, "a b", "a>c b>b", ("a>a b>b | a>a b>b", "", ""));
    // An event is recorded if hints cannot be set.
    check(&auto, "a -", "a>a b>b", ("a - | a b", "", "TopologyAwareHintsDisabled"));
    check(&auto, "a", "", ("a", "", "TopologyAwareHintsDisabled"));
    check(&auto, "a b", "a>a b>b", ("a>a b>b", "a>a b>b", "TopologyAwareHintsEnabled"));
    check(&none, "a b", "a>a b>b", ("a b | a b", "", "TopologyAwareHintsDisabled"));
    check(&none, "a b", "a b", ("a b", "a b", ""));
    for close in ["PreferClose", "PreferSameZone"] {
        let close = service("", json!(close));
        check(&close, "a b (a)", "a>a b>b", ("a>a b>b a", "a>a b>b", ""));
        check(&close, "a", "a>b - b>b", ("a>a | a>a - b>b", "", ""));
    }
    check(&service("", json!("PreferSameNode")), "a -", "a>a", ("a>a@m -@m | a>a@m", "", ""));
}

#[test]
fn overload() {
    let mut topology = Topology::default();
    assert!(topology.set_shares(shares("a:1 b:1")).is_empty());
    let key = Key::new("n", "s");
    let mut slices = Slices { create: vec![slice("", "a a b b")], ..Slices::default() };
    topology.hint(&key, &service("auto", Value::Null), "IPv4", &mut slices);
    assert!(topology.set_shares(shares("a:1 b:1")).is_empty());
    assert_eq!(topology.set_shares(shares("a:9 b:1")), std::slice::from_ref(&key));
    assert_eq!(topology.set_shares(shares("a:1")), std::slice::from_ref(&key));
    topology.forget(&key, None);
    assert!(topology.set_shares(shares("a:1")).is_empty());
}
