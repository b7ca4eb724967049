//! Evaluates NetworkPolicies for one connection, as the API defines them.

use std::net::IpAddr;

use ipnet::IpNet;
use tree::Value;

use super::services::declared_port;
use crate::fields::Fields;
use crate::resource::{NAMESPACES, NETWORK_POLICIES};
use crate::view::View;

/// The label with which every namespace carries its name.
pub const NAME_LABEL: &str = "kubernetes.io/metadata.name";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Egress,
    Ingress,
}

impl Direction {
    /// The fields for the rules, and for a rule's peers.
    pub fn fields(self) -> (&'static str, &'static str) {
        if self == Direction::Egress { ("egress", "to") } else { ("ingress", "from") }
    }
}

/// One end of a connection.
#[derive(Clone)]
pub struct End {
    /// `None` for an address outside the pod network, which no selector matches and no policy isolates.
    pub pod: Option<Value>,
    pub ip: Option<IpAddr>,
}

impl End {
    pub fn of_pod(pod: &Value) -> End {
        End {
            pod: (!pod.flag("spec.hostNetwork")).then(|| pod.clone()),
            ip: pod.text("status.podIP").parse().ok(),
        }
    }
}

pub struct Flow<'a> {
    pub from: &'a End,
    pub to: End,
    pub protocol: &'a str,
    pub port: i64,
}

/// Ordered so that the maximum is "any" and the minimum is "all".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    No,
    Unknown,
    Yes,
}

impl From<bool> for Match {
    fn from(matches: bool) -> Match {
        if matches { Match::Yes } else { Match::No }
    }
}

/// An empty list of peers or ports matches everything.
fn any(entries: &[Value], matches: impl Fn(&Value) -> Match) -> Match {
    entries.iter().map(matches).max().unwrap_or(Match::Yes)
}

/// The policies that isolate one end of the flow, if none of them allows it. Otherwise empty.
pub fn blocking<'a>(view: &View<'a>, flow: &Flow, direction: Direction) -> Vec<&'a Value> {
    let (own, peer) =
        if direction == Direction::Egress { (flow.from, &flow.to) } else { (&flow.to, flow.from) };
    let Some(pod) = &own.pod else { return Vec::new() };
    let (rules, peers) = direction.fields();
    let isolates = |policy: &&Value| {
        let mut types = policy.items("spec.policyTypes").iter().filter_map(Value::as_str);
        let selector = policy.at("spec.podSelector");
        types.any(|name| name.eq_ignore_ascii_case(rules))
            && (selector.is_null() || policy.selector("spec.podSelector").matches_object(pod))
    };
    let policies: Vec<&Value> =
        view.list(&NETWORK_POLICIES, pod.namespace()).into_iter().flatten().filter(isolates).collect();
    let allows = |rule: &Value| match any(rule.items("ports"), |port| matches_port(port, flow).into()) {
        Match::No => Match::No,
        _ => any(rule.items(peers), |entry| matches_peer(view, entry, pod.namespace(), peer)),
    };
    match policies.iter().flat_map(|policy| policy.at("spec").items(rules)).map(allows).max() {
        None | Some(Match::No) => policies,
        Some(Match::Yes) => Vec::new(),
        Some(Match::Unknown) => {
            view.note_unknown(format!(
                "cannot tell whether the {rules} policies in {} allow port {}: an address or a namespace's labels are not known",
                pod.namespace(),
                flow.port
            ));
            Vec::new()
        }
    }
}

fn matches_port(entry: &Value, flow: &Flow) -> bool {
    let matches_number = match entry.at("port") {
        Value::Null => true,
        name if name.is_string() => {
            let declared =
                flow.to.pod.as_ref().and_then(|pod| declared_port(pod, entry.text("port"), flow.protocol));
            declared.is_some_and(|port| port.int("containerPort") == flow.port)
        }
        _ => (entry.int("port")..=entry.int("endPort").max(entry.int("port"))).contains(&flow.port),
    };
    matches_number && entry.at("protocol").as_str().unwrap_or("TCP") == flow.protocol
}

fn matches_peer(view: &View, entry: &Value, policy_namespace: &str, peer: &End) -> Match {
    let block = entry.at("ipBlock");
    if !block.is_null() {
        let Some(ip) = peer.ip else { return Match::Unknown };
        let contains = |cidr: &Value| {
            cidr.as_str().and_then(|it| it.parse::<IpNet>().ok()).is_some_and(|it| it.contains(&ip))
        };
        return (contains(block.at("cidr")) && !block.items("except").iter().any(contains)).into();
    }
    let Some(pod) = &peer.pod else { return Match::No };
    if !entry.at("podSelector").is_null() && !entry.selector("podSelector").matches_object(pod) {
        return Match::No;
    }
    if entry.at("namespaceSelector").is_null() {
        return (pod.namespace() == policy_namespace).into();
    }
    let selector = entry.selector("namespaceSelector");
    if selector.requirements().iter().all(|requirement| requirement.key() == NAME_LABEL) {
        return selector.matches(|_| Some(pod.namespace())).into();
    }
    view.get(&NAMESPACES, "", pod.namespace())
        .found()
        .map_or(Match::Unknown, |it| selector.matches_object(it).into())
}
