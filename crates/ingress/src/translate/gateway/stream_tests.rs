//! Listeners with the protocols TLS, TCP and UDP, and their routes.

use super::conditions::items;
use super::objects::GROUP;
use super::tests::{cluster, gateway, problems, route_problems, status};
use crate::model::{Port, Route, ServicePort, TlsAction, TransportPort};
use crate::translate::Changes;
use crate::translate::fixture::{Cluster, port};

const TCP: &str = "name: tcp, port: 5000, protocol: TCP";
const UDP: &str = "name: udp, port: 5000, protocol: UDP";
const PASSTHROUGH: &str = "port: 443, protocol: TLS, tls: {mode: Passthrough}";
const TERMINATE: &str = "port: 443, protocol: TLS, tls: {mode: Terminate, certificateRefs: [{name: tls}]}";
const HTTPS: &str = "port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}";

fn route(cluster: &mut Cluster, kind: &str, key: &str, parent: &str, hostnames: &str, backend: &str) {
    let rules = format!("[{{backendRefs: [{{port: 80, name: {backend}}}]}}]");
    cluster.add(
        kind,
        key,
        &format!("spec: {{parentRefs: [{{name: {parent}}}], hostnames: [{hostnames}], rules: {rules}}}"),
    );
}

fn backend(route: &Route) -> &str {
    route.backends[0].target.as_ref().map_or("invalid", |target| &target.service.name)
}

fn of_listeners(cluster: &Cluster, name: &str, show: impl Fn(&tree::Value) -> String) -> Vec<String> {
    items(&status(cluster, name)["listeners"]).map(show).collect()
}

#[track_caller]
fn check_names(cluster: &Cluster, table: &[(&str, &str)]) {
    for (name, expect) in table {
        let found = match cluster.table.tls_action(port(443), name) {
            TlsAction::ServeHttps => "https".to_owned(),
            TlsAction::PassThrough(route) => format!("pass {}", backend(&route)),
            TlsAction::Terminate(route) => format!("terminate {}", backend(&route)),
            TlsAction::Close => "close".to_owned(),
        };
        assert_eq!(found, *expect, "{name}");
    }
}

#[test]
fn tcp_and_udp_share_a_number_and_each_has_the_services_port_of_its_protocol() {
    let mut cluster = cluster();
    cluster.add(
        "Service",
        "n/dns",
        "spec: {ports: [{name: t, port: 80}, {name: u, port: 80, protocol: UDP}]}",
    );
    let slice = "metadata: {labels: {kubernetes.io/service-name: dns}}, addressType: IPv4, \
        ports: [{name: t, port: 1}, {name: u, port: 2, protocol: UDP}], endpoints: [{addresses: [10.0.0.1]}]";
    cluster.add("EndpointSlice", "n/dns", slice);
    gateway(&mut cluster, "n/g", &[TCP, UDP, "name: second, port: 443, protocol: UDP"]);
    route(&mut cluster, "TCPRoute", "n/tcp", "g", "", "dns");
    route(&mut cluster, "UDPRoute", "n/udp", "g, port: 5000", "", "dns");
    route(&mut cluster, "UDPRoute", "n/tcp-only", "g, sectionName: second", "", "a");
    route(&mut cluster, "UDPRoute", "n/astray", "g, sectionName: tcp", "", "dns");
    let endpoint = |route: Option<std::sync::Arc<Route>>| {
        cluster.table.endpoints(route.unwrap().backends[0].target.as_ref().unwrap()).unwrap()[0]
            .address
            .port()
    };
    assert_eq!([cluster.table.tcp_route(5000), cluster.table.udp_route(5000)].map(endpoint), [1, 2]);
    let found = ["tcp", "udp", "tcp-only", "astray"].map(|name| route_problems(&cluster, name));
    assert_eq!(found, ["", "", "BackendNotFound", "NotAllowedByListeners"]);
    let kinds = of_listeners(&cluster, "g", |it| {
        format!("{} {}", it["supportedKinds"][0]["kind"].as_str().unwrap(), it["attachedRoutes"])
    });
    assert_eq!(kinds, ["TCPRoute 1", "UDPRoute 1", "UDPRoute 1"]);
    let written = cluster.gateways.statuses.iter().find(|change| change.key.name == "udp").unwrap();
    assert_eq!(written.kind.version, "v1alpha2");

    cluster.port_failures.insert(TransportPort::Udp(5000), "taken".into());
    cluster.apply(Changes::default());
    assert_eq!(of_listeners(&cluster, "g", problems), ["", "PortUnavailable Invalid", ""]);
    assert!(cluster.table.udp_route(5000).is_none() && cluster.table.tcp_route(5000).is_some());
    assert!(
        cluster
            .table
            .endpoints(&ServicePort { service: client::Key::new("n", "dns"), port: Port::Udp(80) })
            .is_none()
    );
}

#[test]
fn all_routes_of_a_listener_are_accepted_and_the_oldest_gets_the_traffic() {
    let mut cluster = cluster();
    gateway(&mut cluster, "n/g", &[TCP]);
    let rules = "[{backendRefs: [{name: a, port: 80}]}, {backendRefs: [{name: c, port: 80}]}]";
    cluster.add("TCPRoute", "n/older", &format!("spec: {{parentRefs: [{{name: g}}], rules: {rules}}}"));
    route(&mut cluster, "TCPRoute", "n/newer", "g", "", "b");
    assert_eq!(backend(&cluster.table.tcp_route(5000).unwrap()), "a");
    assert_eq!(["older", "newer"].map(|name| route_problems(&cluster, name)), ["UnsupportedValue", ""]);
    assert_eq!(status(&cluster, "older")["parents"][0]["conditions"][2]["type"], "PartiallyInvalid");
    assert_eq!(status(&cluster, "g")["listeners"][0]["attachedRoutes"].as_u64(), Some(2));
    let warnings = cluster.gateways.warnings.iter().map(|(object, it)| (object.name.as_deref(), it.reason));
    assert_eq!(Vec::from_iter(warnings), [(Some("newer"), "RouteConflict")]);
}

#[test]
fn a_backend_in_another_namespace_needs_a_grant_for_the_routes_kind() {
    let mut cluster = cluster();
    gateway(&mut cluster, "n/g", &[TCP]);
    route(&mut cluster, "TCPRoute", "n/r", "g", "", "a, namespace: other");
    for (kind, expect) in [("TLSRoute", ["RefNotPermitted", "invalid"]), ("TCPRoute", ["", "a"])] {
        let from = format!("[{{group: {GROUP}, kind: {kind}, namespace: 'n'}}]");
        cluster.add(
            "ReferenceGrant",
            "other/g",
            &format!("spec: {{from: {from}, to: [{{group: '', kind: Service}}]}}"),
        );
        assert_eq!(
            [&*route_problems(&cluster, "r"), backend(&cluster.table.tcp_route(5000).unwrap())],
            expect
        );
    }
}

#[test]
fn listeners_that_conflict_lose_together_in_one_gateway_and_by_age_in_two() {
    let [protocol, hostname] =
        ["ProtocolConflict", "HostnameConflict"].map(|it| format!("{it} Invalid {it}"));
    let named = |listener: &str| format!("{listener}, hostname: x.test");
    for (first, second, expect) in [
        ("port: 81, protocol: TCP", "port: 81, protocol: TCP", &*protocol),
        ("port: 81, protocol: UDP", "port: 81, protocol: UDP", &protocol),
        ("port: 81, protocol: HTTP", "port: 81, protocol: TCP", &protocol),
        ("port: 81, protocol: TCP", &PASSTHROUGH.replace("443", "81"), &protocol),
        (&named(HTTPS), &named(PASSTHROUGH), &hostname),
        (&named(TERMINATE), &named(HTTPS), &hostname),
        (HTTPS, &named(PASSTHROUGH), ""),
        ("port: 80, protocol: HTTP", "port: 80, protocol: UDP", ""),
    ] {
        let (first, second) = (format!("name: first, {first}"), format!("name: second, {second}"));
        let (mut one, mut two) = (cluster(), cluster());
        one.add_certificate("n/tls", "x.test");
        gateway(&mut one, "n/g", &[&first, &second]);
        assert_eq!(of_listeners(&one, "g", problems), [expect, expect], "{first}; {second}");
        assert_eq!(one.gateways.ports.is_empty(), !expect.is_empty());
        two.add_certificate("n/tls", "x.test");
        gateway(&mut two, "n/older", &[&first]);
        gateway(&mut two, "n/newer", &[&second]);
        let found = ["older", "newer"].map(|name| of_listeners(&two, name, problems).concat());
        assert_eq!(found, ["", expect], "{first}; {second}");
    }
    let mut cluster = cluster();
    let kinds = format!(
        "name: b, {}, allowedRoutes: {{kinds: [{{kind: TCPRoute}}]}}",
        PASSTHROUGH.replace("443", "81")
    );
    gateway(&mut cluster, "n/g", &["name: a, port: 443, protocol: TCP", &kinds]);
    assert_eq!(of_listeners(&cluster, "g", problems), [&*protocol, "InvalidRouteKinds"]);
}

#[test]
fn a_connection_stays_with_the_most_specific_listener_of_any_mode() {
    let mut cluster = cluster();
    let certificate = cluster.add_certificate("n/tls", "db.x.test");
    let listeners = [
        format!("name: wide, hostname: '*.test', {PASSTHROUGH}"),
        format!("name: web, hostname: '*.x.test', {HTTPS}"),
        format!("name: db, hostname: db.x.test, {TERMINATE}"),
        format!("name: idle, hostname: idle.x.test, {PASSTHROUGH}"),
    ];
    gateway(&mut cluster, "n/g", &listeners.each_ref().map(String::as_str));
    route(&mut cluster, "TLSRoute", "n/any", "g, sectionName: wide", "'*.y.test', shop.x.test", "a");
    route(&mut cluster, "TLSRoute", "n/one", "g, sectionName: wide", "one.y.test, one.example", "b");
    route(&mut cluster, "TLSRoute", "n/db", "g, sectionName: db", "'*.test'", "c");
    route(&mut cluster, "TLSRoute", "n/apart", "g", "x.example", "c");
    route(&mut cluster, "TLSRoute", "n/web", "g, sectionName: web", "web.x.test", "c");
    check_names(
        &cluster,
        &[
            ("deep.er.y.test", "pass a"),
            ("one.y.test", "pass b"),
            ("db.x.test", "terminate c"),
            ("shop.x.test", "https"),
            ("idle.x.test", "close"),
            ("z.test", "close"),
        ],
    );
    assert_eq!(cluster.certificate("db.x.test"), Some(certificate));
    let found = ["db", "apart", "web"].map(|name| route_problems(&cluster, name));
    assert_eq!(found, ["", "NoMatchingListenerHostname", "NotAllowedByListeners"]);
}

#[test]
fn a_tls_listener_without_a_host_name_takes_only_the_free_names_of_its_routes() {
    let mut cluster = cluster();
    cluster.add_certificate("n/tls", "x.test");
    cluster.add("Ingress", "i/early", "spec: {rules: [{host: early.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: i, port: {number: 80}}}}]}}]}");
    gateway(&mut cluster, "other/tls", &[&format!("name: l, {PASSTHROUGH}")]);
    gateway(&mut cluster, "n/https", &[&format!("name: l, {HTTPS}")]);
    route(&mut cluster, "HTTPRoute", "n/web", "https", "web.test", "b");
    route(&mut cluster, "HTTPRoute", "n/rest", "https", "", "c");
    route(&mut cluster, "TLSRoute", "other/r", "tls", "early.test, web.test, own.test", "a");
    check_names(
        &cluster,
        &[("own.test", "pass a"), ("early.test", "https"), ("web.test", "https"), ("", "https")],
    );
    cluster.check(&[("web.test:443/", "b"), ("x.test:443/", "c"), ("own.test:443/", "404")]);
}
