use super::conditions::items;
use super::*;
use crate::translate::Changes;
use crate::translate::fixture::Cluster;

const HTTP: &str = "name: http, port: 80, protocol: HTTP";
const FROM_ALL: &str = "allowedRoutes: {namespaces: {from: All}}";

/// With our class, and the Services `a`, `b` and `c` in the namespaces `n` and `other`.
pub(super) fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.add("GatewayClass", "corten", &format!("spec: {{controllerName: {CONTROLLER}}}"));
    for key in ["n/a", "n/b", "n/c", "other/a"] {
        cluster.add("Service", key, "spec: {ports: [{port: 80}]}");
    }
    cluster
}

pub(super) fn gateway(cluster: &mut Cluster, key: &str, listeners: &[&str]) {
    let listeners = Vec::from_iter(listeners.iter().map(|listener| format!("{{{listener}}}"))).join(", ");
    cluster.add("Gateway", key, &format!("spec: {{gatewayClassName: corten, listeners: [{listeners}]}}"));
}

/// A rule with these further fields that leads to one Service.
fn to(name: &str, fields: &str) -> String {
    format!("{{backendRefs: [{{name: {name}, port: 80}}], {fields}}}")
}

fn route(cluster: &mut Cluster, key: &str, parent: &str, hostnames: &str, rules: &[String]) {
    let spec = format!(
        "spec: {{parentRefs: [{{{parent}}}], hostnames: [{hostnames}], rules: [{}]}}",
        rules.join(", ")
    );
    cluster.add("HTTPRoute", key, &spec);
}

pub(super) fn status<'a>(cluster: &'a Cluster, name: &str) -> &'a Value {
    &cluster.gateways.statuses.iter().find(|change| change.key.name == name).unwrap().status
}

/// The reasons of the conditions that differ from a healthy object's.
pub(super) fn problems(holder: &Value) -> String {
    let unusual = items(&holder["conditions"]).filter(|it| it["type"] != it["reason"]);
    Vec::from_iter(unusual.map(|it| it["reason"].as_str().unwrap())).join(" ")
}

pub(super) fn route_problems(cluster: &Cluster, name: &str) -> String {
    problems(&status(cluster, name)["parents"][0])
}

#[test]
fn a_gateway_may_ask_for_a_node_that_statuses_do_not_list() {
    for (address, is_served) in
        [("192.0.2.2", true), ("2001:DB8:0::2", true), ("192.0.2.3", false), ("a.test", false)]
    {
        let mut cluster = cluster();
        cluster.objects.node_addresses = ["192.0.2.2", "2001:db8::2"].map(|it| it.parse().unwrap()).into();
        let addresses = format!("[{{value: 192.0.2.1}}, {{value: '{address}'}}]");
        let spec =
            format!("spec: {{gatewayClassName: corten, addresses: {addresses}, listeners: [{{{HTTP}}}]}}");
        cluster.add("Gateway", "n/g", &spec);
        assert_eq!(
            problems(status(&cluster, "g")),
            if is_served { "" } else { "AddressNotUsable" },
            "{address}"
        );
        assert_eq!(cluster.gateways.ports.len(), usize::from(is_served), "{address}");
    }
}

#[test]
fn the_class_lists_empty_addresses_named_rules_and_parent_ports_and_they_work() {
    let mut cluster = cluster();
    let listed = Vec::from_iter(items(&status(&cluster, "corten")["supportedFeatures"]).cloned());
    for name in ["GatewayAddressEmpty", "HTTPRouteNamedRouteRule", "HTTPRouteDestinationPortMatching"] {
        assert!(listed.contains(&json!({"name": name})), "{name}");
    }
    let listeners = format!("[{{{HTTP}}}, {{name: more, port: 81, protocol: HTTP}}]");
    let spec = format!(
        "spec: {{gatewayClassName: corten, addresses: [{{type: IPAddress}}], listeners: {listeners}}}"
    );
    cluster.add("Gateway", "n/g", &spec);
    route(&mut cluster, "n/named", "name: g, port: 81", "", &[to("a", "name: first")]);
    route(&mut cluster, "n/lost", "name: g, port: 82", "", &[to("b", "")]);
    assert_eq!(status(&cluster, "g")["addresses"][0]["value"], "192.0.2.1");
    cluster.check(&[("x.test:81/", "a"), ("x.test/", "404")]);
    assert_eq!(["named", "lost"].map(|name| route_problems(&cluster, name)), ["", "NoMatchingParent"]);
}

#[test]
fn matches_have_the_specified_precedence() {
    let mut cluster = cluster();
    gateway(&mut cluster, "n/g", &[HTTP]);
    let rules = [
        to("a", ""),
        to("b", "matches: [{path: {value: /v2}}, {headers: [{name: Version, value: two}]}]"),
        to(
            "c",
            "matches: [{path: {type: Exact, value: /v2}}, {method: POST}, {queryParams: [{name: q, value: a b}]}]",
        ),
    ];
    route(&mut cluster, "n/r", "name: g", "", &rules);
    route(
        &mut cluster,
        "n/late",
        "name: g",
        "",
        &[to("c", ""), to("c", "matches: [{path: {type: RegularExpression, value: '/n[0-9]+'}}]")],
    );
    cluster.check(&[
        ("x.test/", "a"),
        ("x.test/v2/", "b"),
        ("x.test/v2", "c"),
        ("x.test/v2x", "a"),
        ("x.test/ version=two", "b"),
        ("x.test/ version=Two", "a"),
        ("POST x.test/ version=two", "c"),
        ("x.test/?x&q=a+b", "c"),
        ("x.test/?q=a%20b version=two", "b"),
        ("x.test/n12", "c"),
        ("x.test/n12x", "a"),
        ("x.test:8080/", "404"),
    ]);
    assert_eq!(cluster.gateways.ports, [(TransportPort::Tcp(80), PortProtocol::Http)].into());
}

#[test]
fn grpc_routes_match_services_and_methods() {
    let mut cluster = cluster();
    gateway(&mut cluster, "n/g", &[HTTP]);
    let rules = [
        to("a", "matches: [{method: {method: Get}}]"),
        to("b", "matches: [{method: {service: shop.Cart}}]"),
        to("c", "matches: [{method: {service: shop.Cart, method: Add}}]"),
        to("missing", "matches: [{headers: [{name: broken, value: 'yes'}]}]"),
    ];
    cluster.add(
        "GRPCRoute",
        "n/r",
        &format!("spec: {{parentRefs: [{{name: g}}], rules: [{}]}}", rules.join(", ")),
    );
    cluster.check(&[
        ("x.test/shop.Cart/Add", "c"),
        ("x.test/shop.Cart/Get", "b"),
        ("x.test/shop.Stock/Get", "a"),
        ("x.test/shop.Stock/Add", "404"),
        ("x.test/shop.Stock/Add broken=yes", "503"),
    ]);
    assert!(cluster.route("x.test/shop.Cart/Add").unwrap().backends[0].protocol.unwrap().http2);
}

#[test]
fn a_request_stays_with_its_most_specific_listener() {
    let mut cluster = cluster();
    let wild = "name: wild, port: 80, protocol: HTTP, hostname: '*.x.test'";
    gateway(&mut cluster, "n/g", &[HTTP, wild, "name: own, port: 80, protocol: HTTP, hostname: own.x.test"]);
    route(&mut cluster, "n/any", "name: g, sectionName: http", "", &[to("a", "")]);
    route(
        &mut cluster,
        "n/wild",
        "name: g, sectionName: wild",
        "'*.test'",
        &[to("b", "matches: [{path: {value: /b}}]")],
    );
    route(
        &mut cluster,
        "n/one",
        "name: g, sectionName: wild",
        "one.x.test",
        &[to("c", "matches: [{path: {value: /c}}]")],
    );
    route(&mut cluster, "n/apart", "name: g, sectionName: own", "y.test", &[to("c", "")]);
    route(&mut cluster, "n/nowhere", "name: g, port: 81", "", &[to("c", "")]);
    cluster.check(&[
        ("x.test/b", "a"),
        ("deep.er.x.test/b", "b"),
        ("deep.er.x.test/", "404"),
        ("one.x.test/c", "c"),
        ("one.x.test/b", "b"),
        ("own.x.test/b", "404"),
    ]);
    let found = ["wild", "apart", "nowhere"].map(|name| route_problems(&cluster, name));
    assert_eq!(found, ["", "NoMatchingListenerHostname", "NoMatchingParent"]);
    let attached = items(&status(&cluster, "g")["listeners"])
        .map(|listener| listener["attachedRoutes"].as_u64().unwrap());
    assert_eq!(Vec::from_iter(attached), [1, 2, 0]);
}

#[test]
fn references_across_namespaces_need_consent() {
    let mut cluster = cluster();
    let selected = "allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {team: web}}}}";
    gateway(&mut cluster, "n/same", &[HTTP]);
    gateway(&mut cluster, "n/some", &[&format!("name: l, port: 81, protocol: HTTP, {selected}")]);
    route(&mut cluster, "other/in", "name: same, namespace: 'n'", "", &[to("a", "")]);
    route(&mut cluster, "other/selected", "name: some, namespace: 'n'", "", &[to("a", "")]);
    route(
        &mut cluster,
        "n/out",
        "name: same",
        "out.test",
        &["{backendRefs: [{name: a, namespace: other, port: 80}]}".into()],
    );
    cluster.check(&[("x.test/", "404"), ("x.test:81/", "404"), ("out.test/", "500")]);
    let all = |cluster: &Cluster| ["in", "selected", "out"].map(|name| route_problems(cluster, name));
    assert_eq!(all(&cluster), ["NotAllowedByListeners", "NotAllowedByListeners", "RefNotPermitted"]);

    let grant = |kind: &str, name: &str| {
        format!(
            "spec: {{from: [{{group: {}, kind: {kind}, namespace: 'n'}}], to: [{{group: '', kind: Service, name: {name}}}]}}",
            objects::GROUP
        )
    };
    cluster.add("ReferenceGrant", "other/kind", &grant("GRPCRoute", "a"));
    cluster.add("ReferenceGrant", "other/name", &grant("HTTPRoute", "b"));
    cluster.add("ReferenceGrant", "n/namespace", &grant("HTTPRoute", "a"));
    cluster.check(&[("out.test/", "500")]);
    cluster.add("ReferenceGrant", "other/right", &grant("HTTPRoute", "a"));
    cluster.add("Namespace", "other", "metadata: {labels: {team: web}}");
    cluster.check(&[("x.test/", "404"), ("x.test:81/", "a"), ("out.test/", "a")]);
    assert_eq!(all(&cluster), ["NotAllowedByListeners", "", ""]);
}

#[test]
fn a_listener_says_why_it_is_not_served() {
    let https = |reference: &str| {
        format!("name: l, port: 443, protocol: HTTPS, tls: {{certificateRefs: [{{{reference}}}]}}")
    };
    for (listener, of_listener, of_gateway) in [
        (https("name: tls"), "", ""),
        (https("name: missing"), "InvalidCertificateRef Invalid", "Invalid"),
        (https("name: tls, kind: ConfigMap"), "InvalidCertificateRef Invalid", "Invalid"),
        (https("name: tls, namespace: other"), "RefNotPermitted Invalid", "Invalid"),
        (
            "name: l, port: 443, protocol: HTTP".into(),
            "ProtocolConflict Invalid ProtocolConflict",
            "ListenersNotValid Invalid",
        ),
        (
            "name: l, port: 53, protocol: SCTP".into(),
            "UnsupportedProtocol Invalid",
            "ListenersNotValid Invalid",
        ),
        ("name: l, port: 22, protocol: HTTP".into(), "PortUnavailable Invalid", "ListenersNotValid Invalid"),
        (format!("{HTTP}, allowedRoutes: {{kinds: [{{kind: TCPRoute}}]}}"), "InvalidRouteKinds", ""),
    ] {
        let mut cluster = cluster();
        cluster.port_failures.insert(TransportPort::Tcp(22), "taken".into());
        let certificate = cluster.add_certificate("n/tls", "x.test");
        cluster.add_certificate("other/tls", "x.test");
        gateway(&mut cluster, "n/g", &[&listener]);
        let status = status(&cluster, "g");
        assert_eq!(
            [problems(&status["listeners"][0]), problems(status)],
            [of_listener, of_gateway],
            "{listener}"
        );
        assert_eq!(status["addresses"][0]["value"] == "192.0.2.1", of_gateway.is_empty());
        assert_eq!(cluster.certificate("x.test"), of_listener.is_empty().then_some(certificate));
    }
}

#[test]
fn a_rule_that_cannot_be_served_fails_its_requests() {
    let mut cluster = cluster();
    gateway(&mut cluster, "n/g", &[HTTP]);
    let under =
        |path: &str, fields: &str| to("a", &format!("matches: [{{path: {{value: {path}}}}}], {fields}"));
    let framing =
        "filters: [{type: RequestHeaderModifier, requestHeaderModifier: {remove: [Content-Length]}}]";
    route(
        &mut cluster,
        "n/partly",
        "name: g",
        "",
        &[to("a", ""), under("/auth", "filters: [{type: ExternalAuth}]")],
    );
    route(&mut cluster, "n/whole", "name: g", "", &[under("/framing", framing)]);
    route(&mut cluster, "n/empty", "name: g", "", &["{matches: [{path: {value: /empty}}]}".into()]);
    let backends = "backendRefs: [{name: b, port: 80}, {name: b, port: 81}, {name: b, kind: Bucket}]";
    route(
        &mut cluster,
        "n/some",
        "name: g",
        "",
        &[format!("{{matches: [{{path: {{value: /some}}}}], {backends}}}")],
    );
    cluster.check(&[
        ("x.test/", "a"),
        ("x.test/auth", "500"),
        ("x.test/framing", "500"),
        ("x.test/empty", "500"),
        ("x.test/some", "b 500 500"),
    ]);
    let found = ["partly", "whole", "empty", "some"].map(|name| route_problems(&cluster, name));
    assert_eq!(found, ["UnsupportedValue", "UnsupportedValue", "", "BackendNotFound"]);
    assert_eq!(status(&cluster, "partly")["parents"][0]["conditions"][2]["type"], "PartiallyInvalid");
}

#[test]
fn a_host_stays_with_the_older_gateway_or_ingress() {
    let ingress = |host: &str| {
        let paths = "[{path: /i, pathType: Prefix, backend: {service: {name: ingress, port: {number: 80}}}}]";
        format!("spec: {{rules: [{{host: {host}, http: {{paths: {paths}}}}}]}}")
    };
    let mut cluster = cluster();
    cluster.add("Ingress", "i/early", &ingress("early.test"));
    gateway(&mut cluster, "n/g", &[&format!("{HTTP}, {FROM_ALL}")]);
    gateway(&mut cluster, "other/h", &[HTTP]);
    route(&mut cluster, "n/named", "name: g", "early.test, late.test", &[to("b", "")]);
    route(&mut cluster, "n/any", "name: g", "", &[to("c", "matches: [{path: {value: /g}}]")]);
    route(
        &mut cluster,
        "other/thief",
        "name: h",
        "late.test",
        &[to("a", "matches: [{path: {value: /login}}]")],
    );
    cluster.add("Ingress", "i/late", &ingress("late.test"));
    cluster.add("Ingress", "i/any", &ingress("null"));
    cluster.check(&[
        ("early.test/i", "ingress"),
        ("early.test/g", "404"),
        ("late.test/i", "b"),
        ("late.test/login", "b"),
        ("x.test/i", "ingress"),
        ("x.test/g", "c"),
    ]);
    assert_eq!(route_problems(&cluster, "thief"), "HostnameConflict");
}

#[test]
fn statuses_keep_other_controllers_entries_and_are_written_once() {
    let mut cluster = cluster();
    gateway(&mut cluster, "n/g", &[HTTP]);
    cluster.add(
        "Gateway",
        "n/foreign",
        &format!("spec: {{gatewayClassName: other, listeners: [{{{HTTP}}}]}}"),
    );
    let old = format!(
        "[{{controllerName: other, parentRef: {{name: foreign}}}}, {{controllerName: {CONTROLLER}, parentRef: {{name: gone}}}}]"
    );
    cluster.add(
        "HTTPRoute",
        "n/r",
        &format!("spec: {{parentRefs: [{{name: foreign}}, {{name: g}}]}}, status: {{parents: {old}}}"),
    );
    assert_eq!(
        Vec::from_iter(cluster.gateways.statuses.iter().map(|change| &*change.key.name)),
        ["corten", "r", "g"]
    );
    let parents =
        items(&status(&cluster, "r")["parents"]).map(|entry| entry["parentRef"]["name"].as_str().unwrap());
    assert_eq!(Vec::from_iter(parents), ["foreign", "g"]);

    let [class, route, gateway] = ["corten", "r", "g"].map(|name| {
        // As if written earlier.
        serde_json::from_str(&status(&cluster, name).to_string().replace("2020-01-02", "2020-01-01")).unwrap()
    });
    Arc::get_mut(&mut cluster.objects.classes[0]).unwrap().status = class;
    Arc::get_mut(&mut cluster.objects.routes[0].1).unwrap().status = route;
    Arc::get_mut(&mut cluster.objects.gateways[0]).unwrap().status = gateway;
    cluster.apply(Changes::default());
    assert!(cluster.gateways.statuses.is_empty(), "{:?}", cluster.gateways.statuses);
    assert!(FEATURES.is_sorted());
}

/// With a route to the Service `n/web`, whose port 80 is named `main`, and a CA in the ConfigMap `n/ca`.
fn cluster_with_ca() -> Cluster {
    let mut cluster = cluster();
    let pem = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap().cert.pem();
    cluster.add("ConfigMap", "n/ca", &format!("data: {{ca.crt: {pem:?}}}"));
    cluster.add("ConfigMap", "n/broken", "data: {ca.crt: text}");
    cluster.add("Service", "n/web", "spec: {ports: [{name: main, port: 80}, {name: other, port: 81}]}");
    gateway(&mut cluster, "n/g", &[HTTP]);
    route(&mut cluster, "n/r", "name: g", "", &[to("web", "")]);
    cluster
}

/// `fields` are further ones of the spec.
fn tls_policy(cluster: &mut Cluster, name: &str, port: &str, validation: &str, fields: &str) {
    let target = format!("{{group: '', kind: Service, name: web, sectionName: '{port}'}}");
    let validation = format!("{{hostname: {name}.test, {validation}}}");
    let spec = format!("spec: {{targetRefs: [{target}], validation: {validation}, {fields}}}");
    cluster.add("BackendTLSPolicy", &format!("n/{name}"), &spec);
}

fn policy_problems(cluster: &Cluster, name: &str) -> String {
    let entry = &status(cluster, name)["ancestors"][0];
    assert_eq!(entry["ancestorRef"]["name"], "g");
    problems(entry)
}

#[test]
fn a_backend_with_a_policy_gets_tls_or_no_request() {
    let (ca, system) =
        ("caCertificateRefs: [{kind: ConfigMap, name: ca}]", "wellKnownCACertificates: System");
    let invalid_ca = "NoValidCACertificate InvalidCACertificateRef";
    for (port, validation, fields, expect, reasons) in [
        ("", ca, "", "web", ""),
        ("main", system, "", "web", ""),
        ("mian", system, "", "500", "TargetNotFound"),
        ("", "caCertificateRefs: [{name: missing}]", "", "500", invalid_ca),
        ("", "caCertificateRefs: [{name: broken}]", "", "500", invalid_ca),
        ("", "caCertificateRefs: [{name: ca}, {name: missing}]", "", "500", "InvalidCACertificateRef"),
        ("", "caCertificateRefs: [{kind: Secret, name: ca}]", "", "500", "NoValidCACertificate InvalidKind"),
        ("", "wellKnownCACertificates: example.com/own", "", "500", "Invalid"),
        ("", system, "options: {example.com/version: '1.3'}", "500", "Invalid"),
    ] {
        let mut cluster = cluster_with_ca();
        tls_policy(&mut cluster, "p", port, validation, fields);
        cluster.check(&[("x.test/", expect)]);
        assert_eq!(policy_problems(&cluster, "p"), reasons, "{port} {validation}");
        let backend = cluster.route("x.test/").unwrap().backends[0].clone();
        assert_eq!(backend.protocol.is_some_and(|it| it.tls) && backend.tls.is_some(), expect == "web");
    }
}

#[test]
fn the_policy_for_a_port_has_precedence_and_then_the_oldest() {
    let mut cluster = cluster_with_ca();
    for (name, port, expect, reasons) in [
        ("other", "other", None, ""),
        ("whole", "", Some("whole.test"), ""),
        ("late", "", Some("whole.test"), "Conflicted"),
        ("port", "main", Some("port.test"), ""),
    ] {
        tls_policy(&mut cluster, name, port, "wellKnownCACertificates: System", "");
        let tls = cluster.route("x.test/").unwrap().backends[0].tls.clone();
        assert_eq!(tls.as_ref().map(|tls| tls.server_name.to_str()).as_deref(), expect);
        assert_eq!(policy_problems(&cluster, name), reasons);
    }
}

#[test]
fn a_listener_that_would_not_verify_its_clients_is_not_served() {
    let mut cluster = cluster();
    cluster.add_certificate("n/tls", "x.test");
    let tls = "tls: {certificateRefs: [{name: tls}], frontendValidation: {caCertificateRefs: [{name: ca}]}}";
    gateway(&mut cluster, "n/g", &[&format!("name: https, port: 443, protocol: HTTPS, {tls}")]);
    route(&mut cluster, "n/r", "name: g", "", &[to("a", "")]);
    cluster.check(&[("x.test:443/", "404")]);
}
