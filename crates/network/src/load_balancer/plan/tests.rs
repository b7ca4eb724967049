use tree::{Value, json};

use super::*;

fn node(name: &str, address: &str, ready: &str) -> Arc<Node> {
    let addresses = Vec::from_iter(address.split(' ').map(|it| json!({"type": "InternalIP", "address": it})));
    let status = json!({"addresses": addresses,
        "conditions": [{"type": "Ready", "status": ready}]});
    Arc::new(tree::from_value(json!({"metadata": {"name": name}, "status": status})).unwrap())
}

/// A Service on port 80/TCP, unless `spec` says otherwise. `second` orders them by age.
fn service(name: &str, second: u8, mut spec: Value) -> Arc<Service> {
    spec["type"] = json!("LoadBalancer");
    if spec["ports"].is_null() {
        spec["ports"] = json!([{"port": 80}]);
    }
    let created = format!("2020-01-01T00:00:{second:02}Z");
    let metadata = json!({"namespace": "n", "name": name, "uid": name, "creationTimestamp": created});
    Arc::new(tree::from_value(json!({"metadata": metadata, "spec": spec})).unwrap())
}

fn cluster(services: Vec<Arc<Service>>) -> Snapshot {
    let nodes =
        vec![node("a", "192.0.2.1", "True"), node("b", "192.0.2.2", "True"), node("c", "192.0.2.3", "False")];
    Snapshot { services, nodes, ..Snapshot::default() }
}

fn pool(text: &str) -> Pool {
    Pool::parse(&[text.to_owned()], &[]).unwrap()
}

/// Writes the planned statuses, checks that another plan changes none, and describes each Service.
fn settle(pool: Option<&Pool>, snapshot: &mut Snapshot) -> Vec<String> {
    for is_first in [true, false] {
        for (service, decision) in plan(pool, snapshot) {
            let status = Some(status(&service, &decision, Time(Default::default())));
            assert!(is_first || status == service.status, "{status:?}");
            let stored = snapshot.services.iter_mut().find(|it| it.name() == service.name()).unwrap();
            Arc::make_mut(stored).status = status;
        }
    }
    let describe = |service: &Arc<Service>| match own_condition(service) {
        Some(condition) if condition.status == "False" => condition.reason.clone(),
        _ => Vec::from_iter(addresses(service).map(|address| address.to_string())).join(" "),
    };
    snapshot.services.iter().map(describe).collect()
}

fn set_address(service: &mut Arc<Service>, address: Option<&str>) {
    let ingress = address.map(|ip| vec![LoadBalancerIngress { ip: Some(ip.into()), ..Default::default() }]);
    Arc::make_mut(service).status.get_or_insert_default().load_balancer =
        Some(LoadBalancerStatus { ingress });
}

#[test]
fn a_port_of_the_ready_nodes_goes_to_one_service() {
    let mut snapshot = cluster(vec![
        service("young", 2, json!({})),
        service("old", 1, json!({"ports": [{"port": 80, "nodePort": 30080}]})),
        service("udp", 3, json!({"ports": [{"port": 80, "protocol": "UDP"}, {"port": 81}]})),
        service("ssh", 3, json!({"ports": [{"port": 22}]})),
        service("node-port", 3, json!({"ports": [{"port": 30080}]})),
        service("pinned", 3, json!({"ports": [{"port": 82}], "loadBalancerIP": "192.0.2.2"})),
        service("elsewhere", 3, json!({"ports": [{"port": 83}], "loadBalancerIP": "192.0.2.9"})),
    ]);
    snapshot.host_ports.insert(("TCP".into(), 22));
    let (both, conflict) = ("192.0.2.1 192.0.2.2", "PortConflict");
    let expect = [conflict, both, both, conflict, conflict, "192.0.2.2", "InvalidAddress"];
    assert_eq!(settle(Some(&pool("")), &mut snapshot), expect);

    // Neither an older Service nor a new program takes a port away.
    snapshot.services.push(service("oldest", 0, json!({})));
    snapshot.host_ports.insert(("TCP".into(), 80));
    let found = settle(Some(&pool("")), &mut snapshot);
    assert_eq!([&found[1], &found[7]], [both, conflict]);
}

#[test]
fn a_node_is_listed_with_its_external_ip() {
    use crate::load_balancer::NodeExposure::{AllAddresses, RequestedAddress};
    let mut snapshot = cluster(vec![
        service("all", 0, json!({})),
        service("public", 1, json!({"ports": [{"port": 81}], "loadBalancerIP": "203.0.113.1"})),
        service("private", 2, json!({"ports": [{"port": 82}], "loadBalancerIP": "192.0.2.1"})),
        service("pending", 3, json!({})),
    ]);
    let external = tree::from_value(json!({"type": "ExternalIP", "address": "203.0.113.1"})).unwrap();
    Arc::make_mut(&mut snapshot.nodes[0]).status.as_mut().unwrap().addresses.as_mut().unwrap().push(external);
    let expect = ["192.0.2.2 203.0.113.1", "203.0.113.1", "192.0.2.1", "PortConflict"];
    assert_eq!(settle(Some(&pool("")), &mut snapshot), expect);
    let exposures = |snapshot: &Snapshot| {
        Vec::from_iter(snapshot.services.iter().map(|service| crate::load_balancer::node_exposure(service)))
    };
    assert_eq!(
        exposures(&snapshot),
        [Some(AllAddresses), Some(RequestedAddress), Some(RequestedAddress), None]
    );
    settle(Some(&pool("192.0.2.50")), &mut snapshot);
    assert_eq!(exposures(&snapshot), [None; 4]);
}

#[test]
fn a_local_service_lists_the_nodes_of_its_endpoints() {
    let mut snapshot = cluster(vec![service("web", 0, json!({"externalTrafficPolicy": "Local"}))]);
    assert_eq!(settle(Some(&pool("")), &mut snapshot), ["192.0.2.1 192.0.2.2"]);
    let slice = json!({"metadata": {"namespace": "n", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "endpoints": [{"addresses": ["10.244.1.2"], "nodeName": "b"},
            {"addresses": ["10.244.0.2"], "nodeName": "a", "conditions": {"ready": false}}]});
    snapshot.slices.push(Arc::new(tree::from_value(slice).unwrap()));
    assert_eq!(settle(Some(&pool("")), &mut snapshot), ["192.0.2.2"]);
    let decisions = plan(Some(&pool("192.0.2.50")), &snapshot);
    assert_eq!(decisions[0].1, Decision::PoolAddresses(vec![([192, 0, 2, 50].into(), vec!["b".into()])]));
}

#[test]
fn pool_addresses_are_unique_and_stay() {
    let pool = pool("192.0.2.3-192.0.2.5");
    let mut snapshot = cluster(vec![
        service("pinned", 1, json!({"loadBalancerIP": "192.0.2.5"})),
        service("any", 2, json!({})),
        service("late", 3, json!({})),
        service("same", 4, json!({"loadBalancerIP": "192.0.2.4"})),
        service("outside", 5, json!({"loadBalancerIP": "192.0.2.6"})),
    ]);
    let expect = ["192.0.2.5", "192.0.2.4", "PoolExhausted", "AddressConflict", "InvalidAddress"];
    assert_eq!(settle(Some(&pool), &mut snapshot), expect);
    snapshot.services[0] = service("oldest", 0, json!({}));
    assert_eq!(settle(Some(&pool), &mut snapshot)[..3], ["192.0.2.5", "192.0.2.4", "PoolExhausted"]);
}

fn annotated(mut service: Arc<Service>, annotations: &[(&str, &str)]) -> Arc<Service> {
    let all = annotations.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    Arc::make_mut(&mut service).metadata.annotations = Some(all.collect());
    service
}

#[test]
fn metallbs_annotations_choose_the_address() {
    let (new, old) = ("metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs");
    let pool = Pool::parse(&["192.0.2.50-192.0.2.59".into(), "2001:db8::/64".into()], &[]).unwrap();
    let (dual, invalid) = (json!({"ipFamilies": ["IPv4", "IPv6"]}), "InvalidAddress");
    for (annotations, spec, expect) in [
        (vec![(new, "192.0.2.50")], json!({}), "192.0.2.50"),
        (vec![(old, "192.0.2.55")], json!({}), "192.0.2.55"),
        (vec![(old, "192.0.2.55"), (new, "192.0.2.56")], json!({}), "192.0.2.56"),
        (vec![(new, "")], json!({}), "192.0.2.51"),
        (vec![(new, "2001:db8::7, 192.0.2.55")], dual.clone(), "192.0.2.55 2001:db8::7"),
        (vec![(new, "2001:db8::7")], dual, "192.0.2.51 2001:db8::7"),
        (vec![(new, "192.0.2.55")], json!({"loadBalancerIP": "192.0.2.55"}), "192.0.2.55"),
        (vec![(new, "192.0.2.55")], json!({"loadBalancerIP": "192.0.2.56"}), invalid),
        (vec![(new, "192.0.2.55,192.0.2.56")], json!({}), invalid),
        (vec![(new, "2001:db8::7")], json!({}), invalid),
        (vec![(new, "192.0.2.60")], json!({}), invalid),
        (vec![(new, "nas.lan")], json!({}), invalid),
    ] {
        // The older Service takes no address that the other asks for.
        let mut snapshot =
            cluster(vec![service("older", 0, json!({})), annotated(service("web", 1, spec), &annotations)]);
        assert_eq!(settle(Some(&pool), &mut snapshot)[1], expect, "{annotations:?}");
    }
    for (address, expect) in [("192.0.2.2", "192.0.2.2"), ("192.0.2.50", invalid)] {
        let mut snapshot = cluster(vec![annotated(service("web", 0, json!({})), &[(old, address)])]);
        assert_eq!(settle(Some(&Pool::default()), &mut snapshot), [expect]);
    }
    let all =
        [new, "metallb.io/address-pool", "metallb.io/ip-allocated-from-pool", "example.com/address-pool"];
    let service = annotated(service("web", 0, json!({})), &all.map(|key| (key, "x")));
    assert_eq!(super::super::request::ignored_annotations(&service), ["metallb.io/address-pool"]);
}

#[test]
fn services_with_one_key_and_different_ports_share_an_address() {
    let (pool, shared, conflict) = (pool("192.0.2.50-192.0.2.59"), "192.0.2.55", "AddressConflict");
    let sharing = |name: &str, second: u8, key: &str, port: u16, mut spec: Value| {
        spec["ports"] = json!([{"port": port, "protocol": if name == "udp" { "UDP" } else { "TCP" }}]);
        let prefix = if name == "udp" { "metallb.universe.tf" } else { "metallb.io" };
        annotated(service(name, second, spec), &[(&format!("{prefix}/allow-shared-ip"), key)])
    };
    let pinned = || json!({"loadBalancerIP": shared, "selector": {"app": "dns"}});
    let local = |app: &str| json!({"loadBalancerIP": shared, "selector": {"app": app}, "externalTrafficPolicy": "Local"});
    let mut snapshot = cluster(vec![
        sharing("tcp", 1, "dns", 53, pinned()),
        sharing("udp", 2, "dns", 53, pinned()),
        sharing("same-port", 3, "dns", 53, pinned()),
        sharing("other-key", 4, "web", 80, pinned()),
        sharing("no-key", 5, "", 81, pinned()),
        sharing("other-pods", 6, "dns", 82, local("web")),
        sharing("same-pods", 7, "dns", 83, local("dns")),
        sharing("unpinned", 8, "dns", 84, json!({"selector": {"app": "dns"}})),
        sharing("unpinned-same-port", 9, "dns", 53, json!({})),
    ]);
    let slice = json!({"metadata": {"namespace": "n", "labels": {"kubernetes.io/service-name": "same-pods"}},
        "addressType": "IPv4", "endpoints": [{"addresses": ["10.244.1.2"], "nodeName": "b"}]});
    snapshot.slices.push(Arc::new(tree::from_value(slice).unwrap()));
    let expect = [shared, shared, conflict, conflict, conflict, conflict, shared, shared, "192.0.2.50"];
    assert_eq!(settle(Some(&pool), &mut snapshot), expect);
    assert_eq!(candidates(&plan(Some(&pool), &snapshot))[&shared.parse::<IpAddr>().unwrap()], ["b"]);

    // One that stops sharing leaves the address to the older ones.
    snapshot.services[7] = annotated(snapshot.services[7].clone(), &[]);
    let found = settle(Some(&pool), &mut snapshot);
    assert_eq!([&found[0], &found[7]], [shared, "192.0.2.51"]);
}

#[test]
fn a_service_gets_addresses_in_its_families() {
    let (dual, none) = ("192.0.2.1 2001:db8::1", "UnsupportedFamily");
    for (of_node, entries, expect) in [
        (dual, "", ["2001:db8::1", dual, "2001:db8::1 192.0.2.1"]),
        ("192.0.2.1", "", [none, "192.0.2.1", none]),
        (dual, "192.0.2.8/31", [none, "192.0.2.8", none]),
        (
            dual,
            "192.0.2.8/31,2001:db8::/64",
            ["2001:db8::2", "192.0.2.8 2001:db8::3", "2001:db8::4 192.0.2.9"],
        ),
    ] {
        let spec = |port: u16, policy: &str, families: Value| json!({"ports": [{"port": port}], "ipFamilyPolicy": policy, "ipFamilies": families});
        let services = vec![
            service("single", 1, spec(1, "SingleStack", json!(["IPv6"]))),
            service("prefer", 2, spec(2, "PreferDualStack", json!(["IPv4", "IPv6"]))),
            service("require", 3, spec(3, "RequireDualStack", json!(["IPv6", "IPv4"]))),
        ];
        let mut snapshot =
            Snapshot { services, nodes: vec![node("a", of_node, "True")], ..Snapshot::default() };
        let pool = Pool::parse(&Vec::from_iter(entries.split(',').map(str::to_owned)), &[]).unwrap();
        assert_eq!(settle(Some(&pool), &mut snapshot), expect, "{of_node}; {entries}");
    }
}

#[test]
fn other_controllers_services_are_left_alone() {
    let pool = pool("192.0.2.50-192.0.2.59");
    let mut snapshot = cluster(vec![
        service("class", 0, json!({"loadBalancerClass": "example.com/other"})),
        service("written", 0, json!({})),
        service("ours", 0, json!({"loadBalancerClass": CLASS})),
    ]);
    set_address(&mut snapshot.services[1], Some("192.0.2.50"));
    assert_eq!(settle(Some(&pool), &mut snapshot), ["", "192.0.2.50", "192.0.2.51"]);

    set_address(&mut snapshot.services[2], Some("198.51.100.1"));
    assert!(is_overwritten(&snapshot.services[2]));
    assert_eq!(settle(Some(&pool), &mut snapshot), ["", "192.0.2.50", "198.51.100.1"]);
    assert!(snapshot.services.iter().all(|service| own_condition(service).is_none()));

    set_address(&mut snapshot.services[2], None);
    snapshot.contested.insert("ours".into());
    assert_eq!(settle(Some(&pool), &mut snapshot)[2], "");
}

#[test]
fn switching_it_off_takes_back_only_our_addresses() {
    let mut snapshot = cluster(vec![service("ours", 0, json!({})), service("written", 0, json!({}))]);
    set_address(&mut snapshot.services[1], Some("198.51.100.1"));
    assert_eq!(settle(Some(&pool("")), &mut snapshot), ["192.0.2.1 192.0.2.2", "198.51.100.1"]);
    assert_eq!(settle(None, &mut snapshot), ["", "198.51.100.1"]);
}
