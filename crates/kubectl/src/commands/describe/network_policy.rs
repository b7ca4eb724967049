//! Describes NetworkPolicies.

use tree::Value;

use super::description::{ANNOTATIONS, Description, LABELS, NAME, NAMESPACE};
use crate::object::ValueExt as _;

struct Direction {
    policy_type: &'static str,
    field: &'static str,
    peers_field: &'static str,
    peers_title: &'static str,
    peer: &'static str,
}

const DIRECTIONS: [Direction; 2] = [
    Direction {
        policy_type: "Ingress",
        field: "ingress",
        peers_field: "from",
        peers_title: "From",
        peer: "source",
    },
    Direction {
        policy_type: "Egress",
        field: "egress",
        peers_field: "to",
        peers_title: "To",
        peer: "destination",
    },
];

pub fn describe(out: &mut Description, policy: &Value) {
    let spec = &policy["spec"];
    out.lines(
        policy,
        &[NAME, NAMESPACE, "Created on:\t{metadata.creationTimestamp:go-time}", LABELS, ANNOTATIONS, "Spec:"],
    );
    let selector = out.filled(spec, "{podSelector:selector}");
    let note = if selector == "<none>" {
        " (Allowing the specific traffic to all pods in this namespace)"
    } else {
        ""
    };
    out.push(format_args!("  PodSelector:     {selector}{note}"));
    for direction in &DIRECTIONS {
        let field = direction.field;
        if !spec["policyTypes"].items().iter().any(|policy_type| policy_type == direction.policy_type) {
            out.push(format_args!("  Not affecting {field} traffic"));
            continue;
        }
        out.push(format_args!("  Allowing {field} traffic:"));
        if spec[field].items().is_empty() {
            out.push(format_args!("    <none> (Selected pods are isolated for {field} connectivity)"));
        }
        for (index, rule) in spec[field].items().iter().enumerate() {
            if index > 0 {
                out.push("    ----------");
            }
            ports(out, rule["ports"].items());
            peers(out, direction, rule[direction.peers_field].items());
        }
    }
    out.line(spec, "  Policy Types: {policyTypes:, |<none>}");
}

fn ports(out: &mut Description, ports: &[Value]) {
    if ports.is_empty() {
        out.push("    To Port: <any> (traffic allowed to all ports)");
    }
    for port in ports {
        match port.get("endPort") {
            Some(_) => out.line(port, "    To Port Range: {port}-{endPort}/{protocol|TCP}"),
            None => out.line(port, "    To Port: {port|<nil>}/{protocol|TCP}"),
        }
    }
}

fn peers(out: &mut Description, direction: &Direction, peers: &[Value]) {
    let title = direction.peers_title;
    if peers.is_empty() {
        out.push(format_args!("    {title}: <any> (traffic not restricted by {})", direction.peer));
    }
    for peer in peers {
        out.push(format_args!("    {title}:"));
        out.lines(
            peer,
            &[
                "      NamespaceSelector: {namespaceSelector:selector?}",
                "      PodSelector: {podSelector:selector?}",
                "      IPBlock:\n        CIDR: {ipBlock.cidr?}\n        Except: {ipBlock.except:, }",
            ],
        );
    }
}
