//! A connection from a pod to a Service: the policies at both ends, the DNS, and the Service's endpoints.

use std::collections::BTreeMap;
use std::net::IpAddr;

use apimachinery::labels::Selector;
use ipnet::IpNet;
use ordered::StableSort;
use tree::{Value, json};

use super::policies::{self, Direction, End, Flow, NAME_LABEL};
use super::services;
use crate::fields::Fields;
use crate::report::{Cause, Problem};
use crate::resource::{NODES, PODS};
use crate::text::{count, some_of};
use crate::view::View;

/// The labels that name an application, best first.
const APP_LABELS: [&str; 4] = ["app.kubernetes.io/name", "app", "k8s-app", "run"];

pub fn examine(view: &View, pod: &Value, service: &Value, port: &str) -> Vec<Problem> {
    let from = End::of_pod(pod);
    let (mut blocks, mut problems) = (Vec::new(), Vec::new());
    let mut ports = services::find_ports(service, port);
    ports.stable_sort_by_key(|port| port.text("protocol") != "TCP");
    match ports.first() {
        _ if service.text("spec.type") == "ExternalName" => {
            view.note_unknown(
                "the Service is an ExternalName, so the address that policies would see is not known",
            );
        }
        Some(service_port) => {
            blocks = blocked(view, pod, service, &flows(view, pod, &from, service, service_port));
            problems.extend(services::backends(view, service, Some(port)));
        }
        None => problems.push(services::no_such_port(service, port)),
    }
    let finding = format!("connects to {}:{port}", service.name());
    blocks.extend(dns(view, pod, &from));
    let problems = blocks.iter().map(|block| block.with_command(&blocks)).chain(problems);
    let start = |problem: Problem| match problem.cause {
        Cause::DnsBlocked => problem.via(pod, "looks up names"),
        _ => problem.via(pod, &finding),
    };
    problems.map(start).collect()
}

/// One flow for each endpoint. Policies see its address and port, not the Service's.
fn flows<'a>(view: &View, client: &Value, from: &'a End, service: &Value, port: &'a Value) -> Vec<Flow<'a>> {
    let protocol = port.text("protocol");
    if service.pairs("spec.selector").is_empty() {
        let mut flows = Vec::new();
        for slice in services::slices(view, service).unwrap_or_default() {
            let Some(target) = slice.items("ports").iter().find(|it| it.text("name") == port.text("name"))
            else {
                continue;
            };
            for address in slice.items("endpoints").iter().flat_map(|endpoint| endpoint.items("addresses")) {
                let to = End { pod: None, ip: address.as_str().and_then(|address| address.parse().ok()) };
                flows.push(Flow { from, to, protocol, port: target.int("port") });
            }
        }
        // The DNS has a check of its own.
        flows.retain(|_| (service.namespace(), service.name()) != ("kube-system", "kube-dns"));
        return flows;
    }
    let flow = |pod: &Value| {
        let named =
            || Some(services::declared_port(pod, port.text("targetPort"), protocol)?.int("containerPort"));
        Some(Flow {
            from,
            to: End::of_pod(pod),
            protocol,
            port: port.at("targetPort").as_i64().or_else(named)?,
        })
    };
    // A pod always reaches itself, and a node its own pods.
    let is_exempt = |pod: &Value| {
        pod.uid() == client.uid()
            || from.pod.is_none() && pod.text("spec.nodeName") == client.text("spec.nodeName")
    };
    let mut pods = services::selected_pods(view, service).unwrap_or_default();
    pods.retain(|pod| !is_exempt(pod));
    pods.into_iter().filter_map(flow).collect()
}

fn blocked<'a>(view: &View<'a>, client: &Value, service: &Value, flows: &[Flow]) -> Vec<Block<'a>> {
    let mut groups = BTreeMap::<(Direction, Vec<&str>), (Vec<&Value>, Vec<&Flow>)>::new();
    for flow in flows {
        for direction in [Direction::Egress, Direction::Ingress] {
            let policies = policies::blocking(view, flow, direction);
            if !policies.is_empty() {
                let names = policies.iter().map(|policy| policy.name()).collect();
                groups.entry((direction, names)).or_insert((policies, Vec::new())).1.push(flow);
            }
        }
    }
    let mut blocks = Vec::new();
    for ((direction, names), (policies, own)) in groups {
        let (flow, rules) = (own[0], direction.fields().0);
        let side = if direction == Direction::Egress { client.name() } else { "the Service's pods" };
        let summary = match names.as_slice() {
            [name] => format!("the NetworkPolicy {name} blocks the connection"),
            _ => format!("the NetworkPolicies {} block the connection", some_of(names)),
        };
        let finding = format!("limits the {rules} of {side}, and no rule allows this");
        let problem = Problem::new(Cause::NetworkPolicy, policies[0], finding, summary);
        let ports = json!([{"protocol": flow.protocol, "port": flow.port}]);
        let endpoints = format!("{} of {} blocked", own.len(), count(flows.len(), "endpoint"));
        let finding = format!("{endpoints}, at port {}/{}", flow.port, flow.protocol);
        blocks.push(Block::new(problem.via(service, finding), policies[0], flow, direction, ports));
    }
    blocks
}

fn dns<'a>(view: &View<'a>, client: &Value, from: &End) -> Vec<Block<'a>> {
    if from.pod.is_none() || matches!(client.text("spec.dnsPolicy"), "Default" | "None") {
        return Vec::new();
    }
    // Most users may not read kube-system, and it seldom has a policy.
    let servers =
        view.optional(|| view.selected(&PODS, "kube-system", &Selector::from_set([("k8s-app", "kube-dns")])));
    let to = match servers.as_deref() {
        Some([server, ..]) => End::of_pod(server),
        // Corten's DNS is not a pod, but policies select it as this one.
        _ => End {
            pod: Some(json!({"metadata": {"namespace": "kube-system", "labels": {"k8s-app": "kube-dns"}},
                "spec": {"containers": [{"ports": [{"name": "dns", "containerPort": 53, "protocol": "UDP"}]}]}})),
            ip: servers.as_ref().and_then(|_| first_address_of_node(view, client)),
        },
    };
    let flow = Flow { from, to, protocol: "UDP", port: 53 };
    let egress = policies::blocking(view, &flow, Direction::Egress);
    let ingress = view.optional(|| policies::blocking(view, &flow, Direction::Ingress));
    let problem = |(direction, policies): (Direction, Vec<&'a Value>)| {
        let policy = *policies.first()?;
        let names = some_of(policies.iter().map(|policy| policy.name()));
        let summary =
            format!("the NetworkPolicy {names} blocks DNS, so the pod cannot look up the Service's name");
        let finding = format!("no {} rule allows port 53/UDP of the cluster DNS", direction.fields().0);
        let ports = json!([{"protocol": "UDP", "port": 53}, {"protocol": "TCP", "port": 53}]);
        Some(Block::new(
            Problem::new(Cause::DnsBlocked, policy, finding, summary),
            policy,
            &flow,
            direction,
            ports,
        ))
    };
    [(Direction::Egress, egress), (Direction::Ingress, ingress)].into_iter().filter_map(problem).collect()
}

fn first_address_of_node(view: &View, pod: &Value) -> Option<IpAddr> {
    let name = Some(pod.text("spec.nodeName")).filter(|name| !name.is_empty())?;
    let node = view.optional(|| view.get(&NODES, "", name)).found()?;
    node.text("spec.podCIDR").parse::<IpNet>().ok()?.hosts().next()
}

/// A problem, with the policy that causes it and the rule that would solve it.
struct Block<'a> {
    problem: Problem,
    policy: &'a Value,
    direction: Direction,
    rule: Option<Value>,
}

impl<'a> Block<'a> {
    fn new(
        problem: Problem,
        policy: &'a Value,
        flow: &Flow,
        direction: Direction,
        ports: Value,
    ) -> Block<'a> {
        let (rules, peers) = direction.fields();
        let end = if direction == Direction::Egress { &flow.to } else { flow.from };
        let (rule, fix) = match peer(end, policy.namespace()) {
            Some((peer, name)) => (
                Some(Value::from_iter([(peers, json!([peer])), ("ports", ports)])),
                format!(
                    "allow {rules} {peers} {name}; the rule applies to every pod that the policy selects"
                ),
            ),
            None => {
                (None, format!("the pod to allow has no label: give it one, and add an {rules} rule for it"))
            }
        };
        Block { problem: problem.fix(fix), policy, direction, rule }
    }

    /// The problem with its command. `all` are the blocks of the same report.
    fn with_command(&self, all: &[Block]) -> Problem {
        let (problem, policy, rules) = (self.problem.clone(), self.policy, self.direction.fields().0);
        let Some(rule) = &self.rule else { return problem.command_on("edit", policy) };
        let patch = if policy.at("spec").items(rules).is_empty() {
            // A patch cannot append to a list that is absent, and one that sets it would undo the others.
            let same =
                all.iter().filter(|other| other.direction == self.direction && other.policy.is(policy));
            let value: Value = same.filter_map(|other| other.rule.clone()).collect();
            json!([{"op": "add", "path": format!("/spec/{rules}"), "value": value}])
        } else {
            json!([{"op": "add", "path": format!("/spec/{rules}/-"), "value": rule}])
        };
        problem.command(
            policy.namespace(),
            "patch networkpolicy/{} --type=json -p {}",
            &[policy.name(), &patch.to_string()],
        )
    }
}

/// The entry of a rule that selects this end, and its description.
fn peer(end: &End, policy_namespace: &str) -> Option<(Value, String)> {
    let Some(pod) = &end.pod else {
        let cidr = IpNet::from(end.ip?).to_string();
        return Some((json!({"ipBlock": {"cidr": cidr}}), cidr));
    };
    let mut labels = pod.pairs("metadata.labels");
    labels.retain(|(key, _)| {
        !key.ends_with("-hash") && !key.ends_with("-generation") && !key.ends_with("controller-uid")
    });
    if let Some(best) = APP_LABELS.iter().find(|key| !pod.label(key).is_empty()) {
        labels.retain(|(key, _)| {
            key == best || matches!(*key, "app.kubernetes.io/instance" | "app.kubernetes.io/component")
        });
    }
    if labels.is_empty() {
        return None;
    }
    let name = format!("pods with {} in {}", Selector::from_set(labels.iter().copied()), pod.namespace());
    let mut peer = json!({"podSelector": {"matchLabels": Value::from_iter(labels)}});
    if pod.namespace() != policy_namespace {
        peer["namespaceSelector"] = json!({"matchLabels": Value::from_iter([(NAME_LABEL, pod.namespace())])});
    }
    Some((peer, name))
}
