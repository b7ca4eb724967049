//! NetworkPolicies added to the recorded state, for connections to the Service `web`: port 80 to `http`, 8080.

use tree::{Value, json};

use super::check;
use super::server::Recorded;
use crate::Cause::{self, *};
use crate::Scope;

pub fn scope(pod: &str, service: &str, port: &str) -> Scope {
    let [from_namespace, pod, to_namespace, service, port] =
        ["shop", pod, "shop", service, port].map(str::to_owned);
    Scope::Connection { from_namespace, pod, to_namespace, service, port }
}

fn policy(namespace: &str, name: &str, direction: &str, rules: Value) -> Value {
    let mut policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"namespace": namespace, "name": name}, "spec": {"podSelector": {}, "policyTypes": [direction]}});
    policy["spec"][direction.to_lowercase().as_str()] = rules;
    policy
}

#[test]
fn rules_are_evaluated() {
    let from = |peer: Value| json!([{"from": [peer]}]);
    let port = |port: Value| json!([{"ports": [port]}]);
    let labels = |key: &str, value: &str| json!({"matchLabels": Value::from_iter([(key, value)])});
    let dns = json!([{"to": [{"namespaceSelector": {}, "podSelector": labels("k8s-app", "kube-dns")}]}]);
    let rows: Vec<(&str, Value, &[Cause])> = vec![
        ("Ingress", Value::Null, &[NetworkPolicy]),
        ("Ingress", json!([{}]), &[]),
        ("Ingress", from(json!({"podSelector": labels("app", "keep")})), &[]),
        ("Ingress", from(json!({"podSelector": labels("app", "other")})), &[NetworkPolicy]),
        ("Ingress", from(json!({"namespaceSelector": labels("kubernetes.io/metadata.name", "shop")})), &[]),
        (
            "Ingress",
            from(json!({"namespaceSelector": labels("team", "a"), "podSelector": {}})),
            &[NetworkPolicy],
        ),
        ("Ingress", from(json!({"ipBlock": {"cidr": "10.244.0.0/16"}})), &[]),
        (
            "Ingress",
            from(json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}})),
            &[NetworkPolicy],
        ),
        ("Ingress", port(json!({"port": 8080})), &[]),
        ("Ingress", port(json!({"port": 80})), &[NetworkPolicy]),
        ("Ingress", port(json!({"port": "http"})), &[]),
        ("Ingress", port(json!({"port": 8000, "endPort": 8100})), &[]),
        ("Ingress", port(json!({"port": 8080, "protocol": "UDP"})), &[NetworkPolicy]),
        ("Egress", Value::Null, &[NetworkPolicy, DnsBlocked]),
        ("Egress", json!([{"to": [{"podSelector": {}}]}]), &[DnsBlocked]),
        ("Egress", dns, &[NetworkPolicy]),
        ("Egress", json!([{"to": [{"ipBlock": {"cidr": "10.244.0.0/24"}}]}]), &[]),
    ];
    let state = Recorded::broken();
    for (direction, rules, causes) in rows {
        eprintln!("{direction} {rules}");
        let report = state
            .clone()
            .with(policy("shop", "p", direction, rules))
            .diagnose(scope("keep-0", "web", "80"))
            .unwrap();
        check(&report, causes, &[]);
        assert!(report.unknown.is_empty(), "{report}");
    }
}

#[test]
fn policies_add_up_and_are_named() {
    let connect = |state: &Recorded| state.diagnose(scope("keep-0", "web", "80")).unwrap();
    let state = Recorded::broken().with(policy("shop", "shut", "Ingress", Value::Null));
    let rule = r#""value":[{"from":[{"podSelector":{"matchLabels":{"app":"keep"}}}],"ports":[{"#;
    check(&connect(&state), &[NetworkPolicy], &["the NetworkPolicy shut blocks", "at port 8080/TCP", rule]);
    check(&state.diagnose(scope("keep-0", "web", "81")).unwrap(), &[PortMismatch], &["its ports: 80"]);
    let team = json!([{"from": [{"namespaceSelector": {"matchLabels": {"team": "a"}}}]}]);
    let mut state = state.with(policy("shop", "team", "Ingress", team));
    check(&connect(&state), &[NetworkPolicy], &["NetworkPolicies shut, team"]);
    state.object("namespace/shop")["metadata"]["labels"]["team"] = "a".into();
    check(&connect(&state), &[], &[]);
    state.forbidden = vec!["namespaces"];
    check(&connect(&state), &[], &["unknown: cannot tell whether the ingress policies in shop allow"]);
    let state = Recorded::broken().with(policy("kube-system", "shut", "Ingress", Value::Null));
    check(&connect(&state), &[DnsBlocked], &["networkpolicy/shut in kube-system"]);
    let error = state.diagnose(scope("keep-0", "absent", "80")).unwrap_err();
    assert_eq!(error.to_string(), "there is no service/absent in the namespace shop");
}
