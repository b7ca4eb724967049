use super::*;
use crate::ruleset::{self, diff, replace};
use crate::stale_flows::StaleFlows;
use crate::testing::{endpoint, port, service, slice};
use crate::{NodePortAddresses, observe};
use linux::conntrack::Flow;
use std::net::IpAddr;
use tree::{Value, json};

fn config() -> Config {
    Config {
        table: "corten-0".into(),
        cluster_cidrs: vec!["10.244.0.0/16".parse().unwrap()],
        service_cidrs: vec!["10.96.0.0/16".parse().unwrap()],
        bridge: Some("crt0".into()),
        foreign_interfaces: Some("crt*".into()),
        ..Config::new("here")
    }
}

fn node() -> Node {
    Node {
        pod_cidrs: vec!["10.244.3.0/24".parse().unwrap()],
        addresses: vec!["192.0.2.2".parse().unwrap(), "2001:db8::2".parse().unwrap()],
        zone: "a".into(),
        ..Node::default()
    }
}

/// One Service `n/web` of the spec with the endpoints `ADDRESS@NODE[!ready|!draining]` on port 8080.
fn ports(spec: Value, endpoints: &[&str]) -> Vec<ServicePort> {
    observe(&[service("n", "web", spec)], &[slice("n", "web", "IPv4", tcp(), all(endpoints))], "here")
}

fn tcp() -> Value {
    json!([{"port": 8080, "protocol": "TCP"}, {"name": "dns", "port": 53, "protocol": "UDP"}])
}

fn all(endpoints: &[&str]) -> Value {
    let one = |text: &&str| {
        let (text, state) = text.split_once('!').unwrap_or((text, ""));
        let (address, node) = text.split_once('@').unwrap();
        let conditions = match state {
            "" => json!({"ready": true}),
            "ready" => json!({"ready": false, "serving": false}),
            "draining" => json!({"ready": false, "serving": true, "terminating": true}),
            other => panic!("{other}"),
        };
        json!({"addresses": [address], "nodeName": node, "conditions": conditions})
    };
    endpoints.iter().map(one).collect()
}

fn cluster_ip() -> Value {
    json!({"type": "ClusterIP", "clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"], "ports": [{"port": 80}]})
}

fn with(mut spec: Value, more: Value) -> Value {
    for (key, value) in more.as_object().unwrap() {
        spec[key] = value.clone();
    }
    spec
}

/// The Service-specific parts of a ruleset: the chains of ports, and set elements.
fn particulars(ruleset: &Ruleset) -> String {
    let mut out = String::new();
    for ((family, _), table) in &ruleset.tables {
        for (name, set) in &table.sets {
            for (key, verdict) in &set.elements {
                out += format!("{} {name}: {key} {verdict}", family.name()).trim_end();
                out.push('\n');
            }
        }
        for (name, chain) in table.chains.iter().filter(|(n, _)| n.contains("/n/")) {
            for rule in &chain.rules {
                out += &format!("{} {name}: {rule}\n", family.name());
            }
        }
    }
    out
}

fn plan(config: &Config, node: &Node, ports: &[ServicePort]) -> Ruleset {
    plan_with(Layout::OwnChains, config, node, ports)
}

fn check(spec: Value, endpoints: &[&str], want: &str) {
    assert_eq!(particulars(&plan(&config(), &node(), &ports(spec, endpoints))), want);
}

fn shared(ports: &[ServicePort]) -> Ruleset {
    plan_with(Layout::SharedMaps, &config(), &node(), ports)
}

#[test]
fn shared_maps_have_the_endpoints_of_each_frontend() {
    let more = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}], "externalTrafficPolicy": "Local"});
    let endpoints = ["10.244.3.5@here", "10.244.4.6@there", "10.244.4.7@there"];
    assert_eq!(
        particulars(&shared(&ports(with(cluster_ip(), more), &endpoints))),
        "\
ip cluster-ips: 10.96.0.9
ip endpoints-ips: 10.96.0.9 . tcp . 80 . 4 10.244.3.5 . 8080
ip endpoints-ips: 10.96.0.9 . tcp . 80 . 5 10.244.4.6 . 8080
ip endpoints-ips: 10.96.0.9 . tcp . 80 . 6 10.244.4.7 . 8080
ip endpoints-nodeports: tcp . 30080 . 4 10.244.3.5 . 8080
ip endpoints-nodeports: tcp . 30080 . 5 10.244.4.6 . 8080
ip endpoints-nodeports: tcp . 30080 . 6 10.244.4.7 . 8080
ip hairpin: 10.244.3.5 . 10.244.3.5
ip internal-ips: 10.96.0.9 . tcp . 80
ip local-endpoints-nodeports: tcp . 30080 . 1 10.244.3.5 . 8080
ip local-nodeports: tcp . 30080
"
    );
}

/// A port with this many external IPs and endpoints.
fn sized(number: u16, external_ips: u16, endpoints: u16) -> ServicePort {
    let address = |network: u8, host: u16| IpAddr::from([10, network, (host >> 8) as u8, host as u8]);
    ServicePort {
        external_ips: (0..external_ips).map(|host| address(2, host)).collect(),
        endpoints: (0..endpoints).map(|host| endpoint(address(244, host), false)).collect(),
        ..port(&format!("s{number}"), address(96, number))
    }
}

#[test]
fn only_ports_that_need_them_have_chains() {
    let has_chains = |port: ServicePort| particulars(&shared(&[port])).contains("goto ");
    let load_balancer = || ServicePort { load_balancer_ips: vec![[192, 0, 2, 1].into()], ..sized(1, 0, 2) };
    for port in [sized(1, 0, 4096), sized(1, 7, 100), sized(1, 100, 8), load_balancer()] {
        assert!(!has_chains(port));
    }
    let load_balancer_sources = vec!["198.51.100.0/24".parse().unwrap()];
    let restricted = ServicePort { load_balancer_sources, ..load_balancer() };
    for port in
        [sized(1, 0, 4097), sized(1, 20, 20), ServicePort { affinity: Some(1), ..sized(1, 0, 2) }, restricted]
    {
        assert!(has_chains(port));
    }
}

/// What `nft` reads back and the kernel validates are chains, rules, sets, and the elements that lead to chains.
#[test]
fn services_add_nothing_to_read_back_and_change_without_nft() {
    let measure = |count: u16| {
        let mut ports = Vec::from_iter((0..count).map(|number| sized(number, 0, number % 10)));
        let mut before = shared(&ports);
        let table = before.tables.values().next().unwrap();
        let rules: usize = table.chains.values().map(|chain| chain.rules.len()).sum();
        let jumps =
            table.sets.values().flat_map(|set| set.elements.values()).filter(|it| it.contains("goto"));
        let mut counts = vec![table.chains.len(), rules, table.sets.len(), jumps.count()];
        for endpoints in [1, 2, 5, 4, 0] {
            ports[0] = sized(0, 1, endpoints);
            let after = shared(&ports);
            let change = diff(&before, &after);
            assert!(change.batch.is_some());
            counts.push(change.text.len());
            before = after;
        }
        counts
    };
    assert_eq!(measure(20), measure(200));
}

#[test]
fn whole_ruleset() {
    let ports = ports(cluster_ip(), &["10.244.3.5@here", "10.244.4.6@there"]);
    insta::assert_snapshot!("replace", replace(&shared(&ports)).text);
    let bare = Config { ipv6: true, loopback_node_ports: false, ..Config::new("here") };
    insta::assert_snapshot!("bare", replace(&plan(&bare, &Node::default(), &[])).text);
}

#[test]
fn cluster_ips() {
    check(
        cluster_ip(),
        &["10.244.4.6@there", "10.244.3.5@here", "10.244.3.7@here!ready", "10.244.3.8@here!draining"],
        "\
ip cluster-ips: 10.96.0.9
ip hairpin: 10.244.3.5 . 10.244.3.5
ip service-ips: 10.96.0.9 . tcp . 80 goto cluster/n/web/tcp/80
ip cluster/n/web/tcp/80: meta l4proto tcp dnat ip addr . port to numgen random mod 2 map { 0 : 10.244.3.5 . 8080, 1 : 10.244.4.6 . 8080 }
",
    );
    // No endpoint is ready, so the terminating ones serve.
    check(
        cluster_ip(),
        &["10.244.3.7@here!ready", "10.244.3.8@here!draining"],
        "\
ip cluster-ips: 10.96.0.9
ip hairpin: 10.244.3.8 . 10.244.3.8
ip service-ips: 10.96.0.9 . tcp . 80 goto cluster/n/web/tcp/80
ip cluster/n/web/tcp/80: meta l4proto tcp dnat to 10.244.3.8:8080
",
    );
    check(
        cluster_ip(),
        &["10.244.3.7@here!ready"],
        "ip cluster-ips: 10.96.0.9\nip refused-ips: 10.96.0.9 . tcp . 80\n",
    );
}

/// An endpoint as for [`all`], the zones that it is hinted for, and the nodes.
type HintedEndpoint<'a> = (&'a str, &'a str, &'a str);

fn hinted(spec: Value, endpoints: &[HintedEndpoint<'_>]) -> Vec<ServicePort> {
    let names = |list: &str| -> Value { list.split_whitespace().map(|name| json!({"name": name})).collect() };
    let one = |&(text, zones, nodes): &HintedEndpoint<'_>| {
        let hints = json!({"hints": {"forZones": names(zones), "forNodes": names(nodes)}});
        with(all(&[text]).as_array().unwrap()[0].clone(), hints)
    };
    let slices = [slice("n", "web", "IPv4", tcp(), endpoints.iter().map(one).collect())];
    observe(&[service("n", "web", spec)], &slices, "here")
}

#[test]
fn hints_say_which_endpoints_are_used() {
    // The rules are those of a Service that has only the expected endpoints.
    let check = |why: &str, zone: &str, endpoints: &[HintedEndpoint<'_>], want: &[&str]| {
        let node = Node { zone: zone.into(), ..node() };
        let rules = |ports: &[ServicePort]| particulars(&plan(&config(), &node, ports));
        assert_eq!(rules(&hinted(cluster_ip(), endpoints)), rules(&ports(cluster_ip(), want)), "{why}");
    };
    let (x, y, z) = ("10.244.3.5@here", "10.244.4.6@near", "10.244.5.7@far");
    let zones = [(x, "a", ""), (y, "b a", ""), (z, "b", "")];
    check("our zone", "a", &zones, &[x, y]);
    check("the node has moved", "b", &zones, &[y, z]);
    check("none for our zone", "c", &zones, &[x, y, z]);
    check("the node has no zone", "", &zones, &[x, y, z]);
    check("one has no hint", "a", &[(x, "a", ""), (y, "", ""), (z, "b", "")], &[x, y, z]);
    check("the node first", "a", &[(x, "a", "here"), (y, "a", "near"), (z, "b", "far")], &[x]);
    check("the node needs no zone", "", &[(x, "", "here"), (y, "", "near")], &[x]);
    check("the hint, not the place", "a", &[(x, "b", "far"), (z, "b", "far here")], &[z]);
    check("none for our node", "a", &[(y, "a", "near"), (z, "b", "far")], &[y]);
    check("one has no node", "a", &[(x, "a", "here"), (y, "a", ""), (z, "b", "far")], &[x, y]);
    let unready = "10.244.3.9@here!ready";
    check("the unready need no hint", "a", &[(unready, "", ""), (y, "a", ""), (z, "b", "")], &[y]);
    check("ours is not ready", "a", &[(unready, "a", "here"), (z, "b", "far")], &[z]);
    let (ours, theirs) = ("10.244.3.8@here!draining", "10.244.5.8@far!draining");
    check("ours drains", "a", &[(ours, "a", "here"), (z, "b", "far")], &[z]);
    check("all drain", "a", &[(ours, "a", "here"), (theirs, "b", "far")], &[ours, theirs]);
}

#[test]
fn hints_leave_the_local_policy_and_udp_flows_alone() {
    let (x, y) = ("10.244.3.5@here", "10.244.4.6@near");
    let endpoints = [(x, "b", ""), (y, "a", "")];
    let local = with(cluster_ip(), json!({"internalTrafficPolicy": "Local"}));
    let rules = particulars(&plan(&config(), &node(), &hinted(local.clone(), &endpoints)));
    check(local, &[x], &rules);
    let udp = with(cluster_ip(), json!({"ports": [{"name": "dns", "port": 53, "protocol": "UDP"}]}));
    assert_eq!(forgotten(&ports(udp.clone(), &[x, y]), &hinted(udp, &endpoints), false), "no look");
}

#[test]
fn too_many_ports_for_so_many_addresses() {
    let listed = |count: usize| {
        let numbers: Vec<_> = (1..=count).map(|port| json!({"port": port})).collect();
        ports(with(cluster_ip(), json!({"ports": numbers, "externalIPs": vec!["192.0.2.1"; 1000]})), &[])
            .len()
    };
    assert_eq!((listed(100), listed(101)), (100, 0));
}

#[test]
fn ports_and_protocols() {
    let spec = with(
        cluster_ip(),
        json!({"ports": [{"port": 80}, {"name": "dns", "port": 5353, "protocol": "UDP"}, {"name": "no", "port": 7}]}),
    );
    check(
        spec,
        &["10.244.4.6@there"],
        "\
ip cluster-ips: 10.96.0.9
ip refused-ips: 10.96.0.9 . tcp . 7
ip service-ips: 10.96.0.9 . tcp . 80 goto cluster/n/web/tcp/80
ip service-ips: 10.96.0.9 . udp . 5353 goto cluster/n/web/udp/5353
ip cluster/n/web/tcp/80: meta l4proto tcp dnat to 10.244.4.6:8080
ip cluster/n/web/udp/5353: meta l4proto udp dnat to 10.244.4.6:53
",
    );
}

#[test]
fn node_ports_and_outside_addresses() {
    let spec = with(
        cluster_ip(),
        json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}], "externalIPs": ["203.0.113.7", "2001:db8::7"]}),
    );
    check(
        spec.clone(),
        &["10.244.4.6@there"],
        "\
ip cluster-ips: 10.96.0.9
ip service-ips: 10.96.0.9 . tcp . 80 goto cluster/n/web/tcp/80
ip service-ips: 203.0.113.7 . tcp . 80 goto external/n/web/tcp/80
ip service-nodeports: tcp . 30080 goto external/n/web/tcp/80
ip cluster/n/web/tcp/80: meta l4proto tcp dnat to 10.244.4.6:8080
ip external/n/web/tcp/80: meta mark set meta mark | 0x4000
ip external/n/web/tcp/80: goto cluster/n/web/tcp/80
",
    );
    check(
        spec.clone(),
        &[],
        "\
ip cluster-ips: 10.96.0.9
ip refused-ips: 10.96.0.9 . tcp . 80
ip refused-ips: 203.0.113.7 . tcp . 80
ip refused-nodeports: tcp . 30080
",
    );
    // Only remote endpoints: external traffic gets no reply, and the policy does not apply to internal
    // traffic.
    check(
        with(spec.clone(), json!({"externalTrafficPolicy": "Local", "externalIPs": null})),
        &["10.244.4.6@there"],
        "\
ip cluster-ips: 10.96.0.9
ip dropped-nodeports: tcp . 30080
ip service-ips: 10.96.0.9 . tcp . 80 goto cluster/n/web/tcp/80
ip service-nodeports: tcp . 30080 goto external/n/web/tcp/80
ip cluster/n/web/tcp/80: meta l4proto tcp dnat to 10.244.4.6:8080
ip external/n/web/tcp/80: ip saddr { 10.244.0.0/16 } goto cluster/n/web/tcp/80
ip external/n/web/tcp/80: fib saddr type local meta mark set meta mark | 0x4000
ip external/n/web/tcp/80: fib saddr type local goto cluster/n/web/tcp/80
",
    );
    check(
        with(spec, json!({"externalTrafficPolicy": "Local", "internalTrafficPolicy": "Local", "externalIPs": null})),
        &["10.244.3.5@here", "10.244.4.6@there"],
        "\
ip cluster-ips: 10.96.0.9
ip hairpin: 10.244.3.5 . 10.244.3.5
ip service-ips: 10.96.0.9 . tcp . 80 goto local/n/web/tcp/80
ip service-nodeports: tcp . 30080 goto external/n/web/tcp/80
ip cluster/n/web/tcp/80: meta l4proto tcp dnat ip addr . port to numgen random mod 2 map { 0 : 10.244.3.5 . 8080, 1 : 10.244.4.6 . 8080 }
ip external/n/web/tcp/80: ip saddr { 10.244.0.0/16 } goto cluster/n/web/tcp/80
ip external/n/web/tcp/80: fib saddr type local meta mark set meta mark | 0x4000
ip external/n/web/tcp/80: fib saddr type local goto cluster/n/web/tcp/80
ip external/n/web/tcp/80: goto local/n/web/tcp/80
ip local/n/web/tcp/80: meta l4proto tcp dnat to 10.244.3.5:8080
",
    );
    check(
        with(cluster_ip(), json!({"internalTrafficPolicy": "Local"})),
        &["10.244.4.6@there"],
        "ip cluster-ips: 10.96.0.9\nip dropped-ips: 10.96.0.9 . tcp . 80\n",
    );
}

#[test]
fn session_affinity() {
    let sticky = |more| with(with(cluster_ip(), json!({"sessionAffinity": "ClientIP"})), more);
    check(
        sticky(json!({"sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 60}}})),
        &["10.244.4.6@there", "10.244.4.7@there"],
        "\
ip cluster-ips: 10.96.0.9
ip service-ips: 10.96.0.9 . tcp . 80 goto cluster/n/web/tcp/80
ip cluster/n/web/tcp/80: ip saddr @clients-60/n/web/tcp/80/10.244.4.6/8080 goto endpoint/n/web/tcp/80/10.244.4.6/8080
ip cluster/n/web/tcp/80: ip saddr @clients-60/n/web/tcp/80/10.244.4.7/8080 goto endpoint/n/web/tcp/80/10.244.4.7/8080
ip cluster/n/web/tcp/80: numgen random mod 2 vmap { 0 : goto endpoint/n/web/tcp/80/10.244.4.6/8080, 1 : goto endpoint/n/web/tcp/80/10.244.4.7/8080 }
ip endpoint/n/web/tcp/80/10.244.4.6/8080: update @clients-60/n/web/tcp/80/10.244.4.6/8080 { ip saddr }
ip endpoint/n/web/tcp/80/10.244.4.6/8080: meta l4proto tcp dnat to 10.244.4.6:8080
ip endpoint/n/web/tcp/80/10.244.4.7/8080: update @clients-60/n/web/tcp/80/10.244.4.7/8080 { ip saddr }
ip endpoint/n/web/tcp/80/10.244.4.7/8080: meta l4proto tcp dnat to 10.244.4.7:8080
",
    );
    for (spec, seconds) in [
        (sticky(json!({})), Some(10_800)),
        (sticky(json!({"sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 1}}})), Some(1)),
        (with(cluster_ip(), json!({"sessionAffinity": "None"})), None),
    ] {
        assert_eq!(ports(spec, &[])[0].affinity, seconds);
    }
}

#[test]
fn load_balancers() {
    let spec =
        with(cluster_ip(), json!({"type": "LoadBalancer", "loadBalancerSourceRanges": ["198.51.100.0/24"]}));
    let mut lb = (*service("n", "web", spec)).clone();
    let status = json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.1"}, {"ip": "203.0.113.2", "ipMode": "Proxy"}]}});
    lb.status = Some(tree::from_value(status).unwrap());
    let ports =
        observe(&[lb.into()], &[slice("n", "web", "IPv4", tcp(), all(&["10.244.4.6@there"]))], "here");
    assert_eq!(
        particulars(&plan(&config(), &node(), &ports)),
        "\
ip cluster-ips: 10.96.0.9
ip service-ips: 10.96.0.9 . tcp . 80 goto cluster/n/web/tcp/80
ip service-ips: 203.0.113.1 . tcp . 80 goto firewall/n/web/tcp/80
ip cluster/n/web/tcp/80: meta l4proto tcp dnat to 10.244.4.6:8080
ip external/n/web/tcp/80: meta mark set meta mark | 0x4000
ip external/n/web/tcp/80: goto cluster/n/web/tcp/80
ip firewall/n/web/tcp/80: ip saddr != { 198.51.100.0/24 } drop
ip firewall/n/web/tcp/80: goto external/n/web/tcp/80
"
    );
}

#[test]
fn source_ranges_with_leading_zeros() {
    let spec = with(cluster_ip(), json!({"loadBalancerSourceRanges": [" 198.051.100.000/24"]}));
    assert_eq!(ports(spec, &[])[0].load_balancer_sources, ["198.51.100.0/24".parse::<IpNet>().unwrap()]);
}

#[test]
fn left_out() {
    let endpoints = &["10.244.4.6@there"];
    for spec in [
        with(cluster_ip(), json!({"clusterIP": "None", "clusterIPs": ["None"]})),
        with(cluster_ip(), json!({"type": "ExternalName", "externalName": "example.org"})),
        with(cluster_ip(), json!({"clusterIP": "", "clusterIPs": []})),
        with(cluster_ip(), json!({"ports": [{"port": 80, "protocol": "QUIC"}]})),
        with(cluster_ip(), json!({"ports": [{"port": 0}, {"port": 70000}]})),
    ] {
        check(spec, endpoints, "");
    }
    let mut other = (*service("n", "web", cluster_ip())).clone();
    other.metadata.labels = Some([("service.kubernetes.io/service-proxy-name".into(), String::new())].into());
    assert_eq!(observe(&[other.into()], &[], "here"), []);
    let mut headless = (*slice("n", "web", "IPv4", tcp(), all(endpoints))).clone();
    headless.metadata.labels.as_mut().unwrap().insert("service.kubernetes.io/headless".into(), String::new());
    assert_eq!(
        observe(&[service("n", "web", cluster_ip())], &[headless.into()], "here"),
        ports(cluster_ip(), &[])
    );
    // A name that could not come from an API server must not reach the ruleset's text.
    assert_eq!(observe(&[service("n", "a; flush ruleset", cluster_ip())], &[], "here"), []);
}

#[test]
fn two_families() {
    let spec = with(cluster_ip(), json!({"clusterIPs": ["10.96.0.9", "fd00:96::9"]}));
    let slices = [
        slice("n", "web", "IPv4", tcp(), all(&["10.244.4.6@there"])),
        slice("n", "web", "IPv6", tcp(), all(&["fd00:244::6@there", "fd00:244::7@there"])),
    ];
    let ports = observe(&[service("n", "web", spec)], &slices, "here");
    let config = Config { ipv6: true, ..config() };
    assert_eq!(
        particulars(&plan(&config, &node(), &ports)),
        "\
ip cluster-ips: 10.96.0.9
ip service-ips: 10.96.0.9 . tcp . 80 goto cluster/n/web/tcp/80
ip cluster/n/web/tcp/80: meta l4proto tcp dnat to 10.244.4.6:8080
ip6 cluster-ips: fd00:96::9
ip6 service-ips: fd00:96::9 . tcp . 80 goto cluster/n/web/tcp/80
ip6 cluster/n/web/tcp/80: meta l4proto tcp dnat ip6 addr . port to numgen random mod 2 map { 0 : fd00:244::6 . 8080, 1 : fd00:244::7 . 8080 }
"
    );
}

#[test]
fn node_port_addresses() {
    let find = |config: &Config| {
        let ruleset = plan(config, &node(), &[]);
        let table = ruleset.tables.values().next().unwrap();
        let rule = table.chains["services"].rules.iter().find(|r| r.contains("node-ports"));
        rule.map(|r| r.replace(" goto node-ports", "")).unwrap_or_default()
    };
    let within =
        NodePortAddresses::Within(vec!["192.0.2.0/24".parse().unwrap(), "fd00::/8".parse().unwrap()]);
    for (node_ports, loopback_node_ports, want) in [
        (NodePortAddresses::All, true, "fib daddr type local"),
        (NodePortAddresses::All, false, "fib daddr type local ip daddr != 127.0.0.0/8"),
        (NodePortAddresses::Primary, true, "fib daddr type local ip daddr { 192.0.2.2/32, 127.0.0.0/8 }"),
        (
            NodePortAddresses::Primary,
            false,
            "fib daddr type local ip daddr { 192.0.2.2/32 } ip daddr != 127.0.0.0/8",
        ),
        (within, false, "fib daddr type local ip daddr { 192.0.2.0/24 } ip daddr != 127.0.0.0/8"),
        (
            NodePortAddresses::PrimaryAnd(vec![
                "10.0.0.0/8".parse().unwrap(),
                "127.0.0.0/8".parse().unwrap(),
            ]),
            true,
            "fib daddr type local ip daddr { 192.0.2.2/32, 10.0.0.0/8, 127.0.0.0/8 }",
        ),
        (NodePortAddresses::Within(vec!["127.0.0.0/8".parse().unwrap()]), false, ""),
        (NodePortAddresses::Within(vec![]), false, ""),
    ] {
        assert_eq!(find(&Config { node_ports, loopback_node_ports, ..config() }), want);
    }
}

/// Only what changed is written, in an order that the kernel accepts.
#[test]
fn differences() {
    let plan = |spec: Option<Value>, endpoints: &[&str]| {
        plan(&config(), &node(), &spec.map(|s| ports(s, endpoints)).unwrap_or_default())
    };
    let check = |old: &Ruleset, new: &Ruleset, want: &str, retired: &[&str]| {
        let tx = diff(old, new);
        assert_eq!(tx.text, want);
        assert_eq!(tx.retired.iter().map(|(_, c)| c.as_str()).collect::<Vec<_>>(), retired);
    };
    let none = plan(None, &[]);
    let one = plan(Some(cluster_ip()), &["10.244.3.5@here"]);
    let two = plan(Some(cluster_ip()), &["10.244.3.5@here", "10.244.4.6@there"]);
    let empty = plan(Some(cluster_ip()), &[]);
    check(&one, &one, "", &[]);
    check(
        &none,
        &one,
        "\
add chain ip corten-0 cluster/n/web/tcp/80
flush chain ip corten-0 cluster/n/web/tcp/80
add rule ip corten-0 cluster/n/web/tcp/80 meta l4proto tcp dnat to 10.244.3.5:8080
add element ip corten-0 cluster-ips { 10.96.0.9 }
add element ip corten-0 hairpin { 10.244.3.5 . 10.244.3.5 }
add element ip corten-0 service-ips { 10.96.0.9 . tcp . 80 : goto cluster/n/web/tcp/80 }
",
        &[],
    );
    check(
        &one,
        &two,
        "\
flush chain ip corten-0 cluster/n/web/tcp/80
add rule ip corten-0 cluster/n/web/tcp/80 meta l4proto tcp dnat ip addr . port to numgen random mod 2 map { 0 : 10.244.3.5 . 8080, 1 : 10.244.4.6 . 8080 }
",
        &[],
    );
    check(
        &one,
        &empty,
        "\
delete element ip corten-0 hairpin { 10.244.3.5 . 10.244.3.5 }
add element ip corten-0 refused-ips { 10.96.0.9 . tcp . 80 }
delete element ip corten-0 service-ips { 10.96.0.9 . tcp . 80 }
flush chain ip corten-0 cluster/n/web/tcp/80
",
        &["cluster/n/web/tcp/80"],
    );
    // A verdict that changes is taken out and put in within the one transaction.
    let local =
        plan(Some(with(cluster_ip(), json!({"internalTrafficPolicy": "Local"}))), &["10.244.3.5@here"]);
    check(
        &one,
        &local,
        "\
add chain ip corten-0 local/n/web/tcp/80
flush chain ip corten-0 local/n/web/tcp/80
add rule ip corten-0 local/n/web/tcp/80 meta l4proto tcp dnat to 10.244.3.5:8080
delete element ip corten-0 service-ips { 10.96.0.9 . tcp . 80 }
add element ip corten-0 service-ips { 10.96.0.9 . tcp . 80 : goto local/n/web/tcp/80 }
flush chain ip corten-0 cluster/n/web/tcp/80
",
        &["cluster/n/web/tcp/80"],
    );
    assert_eq!(
        ruleset::sweep(&diff(&one, &empty).retired),
        "delete chain ip corten-0 cluster/n/web/tcp/80\n"
    );
}

/// The sample flows that are stale after a change.
fn forgotten(old: &[ServicePort], new: &[ServicePort], replaced: bool) -> String {
    let Some(stale) = StaleFlows::plan(old, new, replaced) else { return "no look".into() };
    let flows = [
        ("a", "10.96.0.9:53", "10.244.3.5:53"),
        ("lost", "10.96.0.9:53", "10.96.0.9:53"),
        ("node-a", "192.0.2.2:30053", "10.244.3.5:53"),
        ("node-lost", "192.0.2.2:30053", "192.0.2.2:30053"),
        ("outer-a", "203.0.113.7:53", "10.244.3.5:53"),
        ("outer-lost", "203.0.113.7:53", "203.0.113.7:53"),
        ("six", "[2001:db8::2]:30053", "[2001:db8::2]:30053"),
        ("next-lost", "127.0.0.1:30054", "127.0.0.1:30054"),
        ("foreign", "192.0.2.3:30053", "192.0.2.3:30053"),
        ("direct", "10.244.3.5:53", "10.244.3.5:53"),
    ];
    let is_stale = |to: &str, target: &str| {
        stale.contains(
            Flow {
                client: [192, 0, 2, 9].into(),
                destination: to.parse().unwrap(),
                target: target.parse().unwrap(),
            },
            &node().addresses,
        )
    };
    Vec::from_iter(flows.iter().filter(|(_, to, target)| is_stale(to, target)).map(|flow| flow.0)).join(" ")
}

#[test]
fn udp_flows_to_forget() {
    let udp = |endpoints: &[&str]| {
        let spec = with(
            cluster_ip(),
            json!({"ports": [{"name": "dns", "port": 53, "protocol": "UDP", "nodePort": 30053}]}),
        );
        ports(spec, endpoints)
    };
    let check = |old: &[ServicePort], new: &[ServicePort], want| assert_eq!(forgotten(old, new, false), want);
    let (a, draining, b) = ("10.244.3.5@here", "10.244.3.5@here!draining", "10.244.4.6@there");
    let (lost, all) = ("lost node-lost", "a lost node-a node-lost");
    check(&udp(&[a]), &udp(&[a]), "no look");
    check(&[], &ports(cluster_ip(), &[a]), "no look");
    check(&[], &udp(&[a]), lost);
    check(&udp(&[a]), &udp(&[a, b]), "no look");
    check(&udp(&[a, b]), &udp(&[draining, b]), "no look");
    check(&[], &udp(&[draining, b]), lost);
    check(&udp(&[]), &udp(&[a]), lost);
    check(&udp(&[draining, b]), &udp(&[b]), all);
    check(&udp(&[a, b]), &udp(&["10.244.3.5@here!ready", b]), all);
    check(&udp(&[a]), &udp(&[]), "a node-a");
    check(&udp(&[a]), &[], "a node-a");
    assert_eq!(forgotten(&udp(&[a]), &udp(&[a]), true), lost);
    assert_eq!(forgotten(&[], &udp(&[b]), true), all);
    let local = |endpoints: &[&str]| [ServicePort { internal: Policy::Local, ..udp(endpoints).remove(0) }];
    check(&local(&[draining, b]), &local(&[b]), all);
    check(&local(&[b]), &local(&[a, b]), lost);

    let changed = |change: fn(&mut ServicePort)| {
        let mut ports = udp(&[a]);
        change(&mut ports[0]);
        ports
    };
    check(&udp(&[a]), &changed(|p| p.endpoints[0].port = 54), all);
    check(&udp(&[a]), &changed(|p| p.node_port = 30054), "lost node-a next-lost");
    check(&udp(&[a]), &changed(|p| (p.internal, p.endpoints[0].local) = (Policy::Local, false)), lost);
    check(&[], &changed(|p| p.cluster_ip = "fd00::9".parse().unwrap()), "six");
    check(&[], &changed(|p| p.load_balancer_ips.push([203, 0, 113, 7].into())), "lost node-lost outer-lost");
    let outer = changed(|p| p.external_ips.push([203, 0, 113, 7].into()));
    check(&udp(&[a]), &outer, "lost node-lost outer-lost");
    check(&outer, &udp(&[a]), "lost node-lost outer-a");
    let rival = ServicePort {
        service: "x".into(),
        cluster_ip: [10, 96, 0, 8].into(),
        node_port: 0,
        endpoints: udp(&[b]).remove(0).endpoints,
        ..outer[0].clone()
    };
    check(&outer, &[outer[0].clone(), rival.clone()], "outer-lost");
    let empty = ServicePort { port: 30053, external_ips: node().addresses, endpoints: Vec::new(), ..rival };
    check(&outer, &[outer[0].clone(), empty], "");
}
