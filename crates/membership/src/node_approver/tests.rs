use std::net::IpAddr;

use api::certificates::v1::CertificateSigningRequest;
use kinds::certificates::signers::{CLIENT, KUBELET_CLIENT, SERVING};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};
use settings::join_token::{K3S_GROUP, KUBEADM_GROUP, NODE_GROUP};
use tree::json;

use super::plan::{Claim, Claims, Decision, JOIN_SECONDS, Observed, Request};

const NOW: i64 = 10_000;

/// The first version of the format. Server `down` is stopped, and the Node of `gone` has been deleted.
const CLAIMS: &str = r#"{
"down":{"origin":"server","since":0,"registered":true,"names":["lb.example"],"addresses":["192.0.2.2","192.0.2.100"]},
"first":{"origin":"server","since":0,"registered":true,"names":["kubernetes","*.api.example"],"addresses":["192.0.2.1"]},
"gone":{"origin":"token","since":9999,"registered":true,"key":"gone","addresses":["192.0.2.13"]},
"invited":{"origin":"invitation","since":0,"registered":true,"addresses":["192.0.2.11"]},
"joining":{"origin":"token","since":9999,"registered":false,"key":"joining","addresses":["192.0.2.12"]},
"new":{"origin":"token","since":9999,"registered":false,"key":"new","addresses":[]},
"worker":{"origin":"token","since":0,"registered":true,"key":"worker","addresses":["192.0.2.10"]}}"#;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn cluster() -> (Claims, Observed) {
    let nodes = ["first", "down", "worker", "invited"].map(|name| (name.to_owned(), vec![]));
    let mut observed = Observed {
        now: NOW,
        this_server: "first".into(),
        cluster_domain: "c.local".into(),
        nodes: nodes.into(),
        silent_nodes: Default::default(),
        servers: vec![ip("192.0.2.3")],
        // The load balancer uses the addresses of nodes.
        services: vec![ip("192.0.2.30"), ip("192.0.2.10")],
        cidrs: vec!["10.96.0.0/16".parse().unwrap()],
    };
    observed.nodes.insert("manual".into(), vec![ip("192.0.2.20"), ip("192.0.2.10")]);
    (serde_json::from_str(CLAIMS).unwrap(), observed)
}

fn join(node: &str, key: &str) -> Request {
    Request::Join { node: node.into(), key: key.into(), is_kubeadm_token: false }
}

fn serving(node: &str, name: &str, address: &str) -> Request {
    Request::Serving { node: node.into(), names: vec![name.into()], addresses: vec![ip(address)] }
}

#[test]
fn the_format_is_stable() {
    assert_eq!(serde_json::to_string(&cluster().0).unwrap(), CLAIMS.replace('\n', ""));
}

#[test]
fn decisions() {
    let by_kubeadm =
        |node: &str| Request::Join { node: node.into(), key: "k".into(), is_kubeadm_token: true };
    for (request, kind, why) in [
        (join("free", "k"), "Approve", ""),
        (join("gone", "k"), "Approve", ""),
        (join("worker", "worker"), "Approve", ""),
        (join("joining", "joining"), "Approve", ""),
        (join("worker", "k"), "Deny", "registered node"),
        (join("invited", "k"), "Deny", "registered node"),
        (join("manual", "k"), "Deny", "registered node"),
        (join("down", "k"), "Deny", "registered node"),
        (join("joining", "k"), "Deny", "another machine is joining"),
        (join("kubernetes", "k"), "Deny", "a server or a Service"),
        (join("lb.example", "k"), "Deny", "a server or a Service"),
        (join("a.api.example", "k"), "Deny", "a server or a Service"),
        (join("hook.default.svc", "k"), "Deny", "a server or a Service"),
        (join("hook.default.svc.c.local", "k"), "Deny", "a server or a Service"),
        (join("*.example", "k"), "Deny", "cannot be a node's name"),
        (by_kubeadm("free"), "Approve", ""),
        (by_kubeadm("worker"), "Leave", "registered node"),
        (serving("new", "new", "192.0.2.50"), "Approve", ""),
        (serving("new", "new", "192.0.2.13"), "Approve", ""),
        (serving("new", "kubernetes", "192.0.2.50"), "Deny", "not the name of"),
        (serving("new", "new", "192.0.2.1"), "Deny", "the API server"),
        (serving("new", "new", "192.0.2.2"), "Deny", "the API server"),
        (serving("new", "new", "192.0.2.3"), "Deny", "the API server"),
        (serving("new", "new", "192.0.2.100"), "Deny", "the API server"),
        (serving("new", "new", "127.0.0.2"), "Deny", "can reach"),
        (serving("new", "new", "10.96.7.7"), "Deny", "pods or Services"),
        (serving("new", "new", "192.0.2.30"), "Deny", "of a Service"),
        (serving("new", "new", "192.0.2.10"), "Deny", "node worker"),
        (serving("new", "new", "192.0.2.11"), "Deny", "node invited"),
        (serving("new", "new", "192.0.2.12"), "Deny", "node joining"),
        (serving("new", "new", "192.0.2.20"), "Deny", "node manual"),
        (serving("worker", "worker", "192.0.2.10"), "Approve", ""),
        (serving("worker", "worker", "192.0.2.50"), "Leave", "does not have the address"),
        (serving("invited", "invited", "192.0.2.11"), "Approve", ""),
        (serving("invited", "kubernetes", "192.0.2.11"), "Leave", "not the name of"),
        (serving("invited", "invited", "192.0.2.50"), "Leave", "does not have the address"),
        (serving("manual", "manual", "192.0.2.20"), "Approve", ""),
        (serving("manual", "manual", "192.0.2.10"), "Leave", "node worker"),
        (serving("down", "down", "192.0.2.100"), "Leave", "is a server"),
    ] {
        let (mut claims, observed) = cluster();
        let decision = claims.decide(&request, &observed);
        let text = format!("{decision:?}");
        assert!(text.starts_with(kind) && text.contains(why), "{request:?}: {text}");
        // Another server comes to the same result, and writes nothing.
        let after = claims.clone();
        assert_eq!((claims.decide(&request, &observed), &claims), (decision, &after), "{request:?}");
        assert!(kind == "Approve" || claims == cluster().0, "{request:?}");
    }
}

#[test]
fn what_is_given_away_is_taken_until_it_lapses() {
    let (mut claims, mut observed) = cluster();
    for (seconds, request, is_approved) in [
        (0, join("a", "one"), true),
        (0, join("a", "other"), false),
        (0, serving("a", "a", "192.0.2.13"), true),
        (0, serving("new", "new", "192.0.2.13"), false),
        (0, serving("gone", "gone", "192.0.2.13"), false),
        (JOIN_SECONDS, join("a", "other"), true),
        // A node that joins again may move.
        (0, join("worker", "worker"), true),
        (0, serving("worker", "worker", "192.0.2.50"), true),
    ] {
        observed.now += seconds;
        assert_eq!(claims.decide(&request, &observed) == Decision::Approve, is_approved, "{request:?}");
    }
}

#[test]
fn a_node_moves_to_an_address_that_no_running_machine_has() {
    // What the Node `worker` and another Node report, whether that one is silent, and the refusal.
    for (address, (other, of_other), is_silent, refusal) in [
        ("192.0.2.50", ("invited", "192.0.2.11"), false, ""),
        ("192.0.2.11", ("invited", "192.0.2.11"), false, "node invited"),
        ("192.0.2.11", ("invited", "192.0.2.11"), true, ""),
        ("192.0.2.11", ("invited", "192.0.2.10"), false, ""),
        ("192.0.2.2", ("down", "192.0.2.2"), true, "the API server"),
        ("192.0.2.30", ("invited", "192.0.2.11"), false, "a Service"),
        ("10.96.0.9", ("invited", "192.0.2.11"), false, "pods or Services"),
    ] {
        let (mut claims, mut observed) = cluster();
        observed.nodes.extend([("worker".into(), vec![ip(address)]), (other.into(), vec![ip(of_other)])]);
        // As shortly after its join.
        claims.0.get_mut("worker").unwrap().since = if is_silent { NOW } else { 0 };
        observed.silent_nodes.extend(is_silent.then(|| other.to_owned()));
        match claims.decide(&serving("worker", "worker", address), &observed) {
            Decision::Approve if refusal.is_empty() => {
                assert_eq!(claims.0["worker"].addresses, [ip(address)]);
                assert!(!claims.0[other].addresses.contains(&ip(address)));
            }
            Decision::Leave(why) if !refusal.is_empty() && why.contains(refusal) => {}
            decision => panic!("{address} {other} {of_other}: {decision:?}"),
        }
    }
}

#[test]
fn only_news_from_a_data_directory_change_the_claims() {
    let (mut claims, _) = cluster();
    let first = Claim { since: NOW, registered: false, ..claims.0["first"].clone() };
    claims.set_server("first", first);
    assert_eq!(claims, cluster().0);
}

#[test]
fn requests() {
    let pem = |organization: &str, address: Option<&str>| {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, organization);
        params.distinguished_name.push(DnType::CommonName, "system:node:b");
        params.subject_alt_names = address.iter().map(|address| SanType::IpAddress(ip(address))).collect();
        params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap()
    };
    let (client, server) = (pem("system:nodes", None), pem("system:nodes", Some("::ffff:192.0.2.1")));
    // The signer skips a PEM block whose end label differs.
    let hidden = server.replace("END CERTIFICATE REQUEST", "END X") + &pem("system:nodes", Some("10.96.0.1"));
    let (token, node) = (("system:bootstrap:abcdef", NODE_GROUP), ("system:node:b", "system:nodes"));
    for ((user, group), signer, text, condition, expect) in [
        (token, KUBELET_CLIENT, &client, None, "is_kubeadm_token: false"),
        ((token.0, KUBEADM_GROUP), KUBELET_CLIENT, &client, None, "is_kubeadm_token: true"),
        ((token.0, K3S_GROUP), KUBELET_CLIENT, &client, None, "is_kubeadm_token: false"),
        ((token.0, "system:bootstrappers"), KUBELET_CLIENT, &client, None, "None"),
        (token, KUBELET_CLIENT, &pem("system:masters", None), None, "None"),
        (token, KUBELET_CLIENT, &server, None, "None"),
        (token, CLIENT, &client, None, "None"),
        (token, SERVING, &server, None, "None"),
        (node, SERVING, &server, None, "addresses: [192.0.2.1]"),
        (node, SERVING, &hidden, None, "addresses: [10.96.0.1]"),
        (node, SERVING, &server, Some("Approved"), "None"),
        (node, SERVING, &server, Some("Denied"), "None"),
        (node, SERVING, &"junk".to_owned(), None, "None"),
        (node, KUBELET_CLIENT, &client, None, "None"),
        (("system:node:a", "system:nodes"), SERVING, &server, None, "None"),
    ] {
        let conditions: tree::List =
            condition.iter().map(|kind: &&str| json!({"type": kind, "status": "True"})).collect();
        let usage = if signer == SERVING { "server auth" } else { "client auth" };
        let mut csr: CertificateSigningRequest = tree::from_value(json!({"metadata": {},
            "spec": {"request": "", "signerName": signer, "username": user, "groups": [group],
                "usages": ["digital signature", usage]},
            "status": {"conditions": conditions}}))
        .unwrap();
        csr.spec.request = api::ByteString(text.clone().into_bytes());
        let parsed = format!("{:?}", Request::pending(&csr));
        assert!(parsed.contains(expect), "{user} {group} {signer} {condition:?}: {parsed}");
    }
}
