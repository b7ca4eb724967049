//! Builds the Service of `expose` and `run --expose`, and reads its defaults from the exposed object.

use apimachinery::intstr::IntOrString;
use apimachinery::labels::LabelSelector;
use go_compat::quote;
use tree::{Map, Value, json};

use crate::object::ValueExt as _;
use crate::{Result, error, fail};

/// An empty text is an option that was not given.
#[derive(Default)]
pub struct ServiceOptions<'a> {
    pub name: &'a str,
    pub labels: Map,
    pub selector: Map,
    pub ports: Vec<i32>,
    /// The ports that the exposed object declares, with their protocols.
    pub declared_ports: Vec<(i32, &'a str)>,
    pub protocol: &'a str,
    pub target_port: &'a str,
    pub service_type: &'a str,
    pub cluster_ip: &'a str,
    pub external_ip: &'a str,
    pub load_balancer_ip: &'a str,
    pub session_affinity: &'a str,
}

impl ServiceOptions<'_> {
    pub fn build(&self) -> Result<Value> {
        if self.selector.is_empty() {
            fail!("selector must be specified");
        }
        if self.name.is_empty() {
            fail!("name must be specified");
        }
        if !["", "None", "ClientIP"].contains(&self.session_affinity) {
            fail!("unknown session affinity: {}", self.session_affinity);
        }
        let external_ips: Vec<_> = [self.external_ip].into_iter().filter(|ip| !ip.is_empty()).collect();
        let load_balancer_ip = if self.service_type == "LoadBalancer" { self.load_balancer_ip } else { "" };
        crate::typed::normalize(&json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": self.name, "labels": self.labels},
            "spec": {
                "selector": self.selector,
                "ports": self.service_ports(),
                "type": self.service_type,
                "clusterIP": self.cluster_ip,
                "externalIPs": external_ips,
                "loadBalancerIP": load_balancer_ip,
                "sessionAffinity": self.session_affinity,
            },
        }))
    }

    fn protocols_of(&self, port: i32) -> Vec<&str> {
        if !self.protocol.is_empty() {
            return vec![self.protocol];
        }
        let declared: Vec<_> = self.declared_ports.iter().filter(|it| it.0 == port).map(|it| it.1).collect();
        if declared.is_empty() { vec!["TCP"] } else { declared }
    }

    fn service_ports(&self) -> Vec<Value> {
        let mut ports = Vec::new();
        for (number, &port) in (1..).zip(&self.ports) {
            let protocols = self.protocols_of(port);
            let target = match self.target_port {
                "" => IntOrString::Int(port),
                given => IntOrString::parse(given),
            };
            for protocol in &protocols {
                let name = match (self.ports.len(), protocols.len()) {
                    (1, 1) => String::new(),
                    (_, 1) => format!("port-{number}"),
                    _ => format!("port-{number}-{}", protocol.to_lowercase()),
                };
                ports.push(json!({"name": name, "port": port, "protocol": protocol, "targetPort": target}));
            }
        }
        ports
    }
}

/// Parses `KEY=VALUE,…`.
pub fn parse_labels(text: &str) -> Result<Map> {
    let parse = |pair: &str| match pair.split_once('=').filter(|(_, value)| !value.contains('=')) {
        None => Err(error!("unexpected label spec: {pair}")),
        Some(("", _)) => Err(error!("unexpected empty label key")),
        Some((key, value)) => Ok((key.to_owned(), value.into())),
    };
    text.split(',').map(parse).collect()
}

/// Parses `PORT,…`.
pub fn parse_ports(text: &str) -> Result<Vec<i32>> {
    let parse = |port: &str| {
        port.parse().map_err(|e: std::num::ParseIntError| {
            let overflow = e.kind() == &std::num::IntErrorKind::PosOverflow;
            let reason = if overflow { "value out of range" } else { "invalid syntax" };
            error!("strconv.Atoi: parsing {}: {reason}", quote(port))
        })
    };
    text.split(',').map(parse).collect()
}

/// The labels that select the object's pods.
pub fn pod_selector(object: &Value) -> Result<Map> {
    let selector = &object["spec"]["selector"];
    let labels = |value: &Value| value.as_object().filter(|labels| !labels.is_empty()).cloned();
    match object["kind"].as_str().unwrap_or_default() {
        "Pod" => labels(&object["metadata"]["labels"])
            .ok_or_else(|| error!("the pod has no labels and cannot be exposed")),
        "Service" => labels(selector).ok_or_else(|| error!("the service has no pod selector set")),
        "ReplicationController" => Ok(labels(selector).unwrap_or_default()),
        kind => {
            let Some(labels) = labels(&selector["matchLabels"]) else {
                fail!("invalid {}: no selectors, therefore cannot be exposed", kind.to_lowercase());
            };
            let expressions = LabelSelector::from_value(selector).and_then(|it| it.match_expressions);
            let shown: Vec<_> = expressions
                .into_iter()
                .flatten()
                .map(|it| {
                    let values = it.values.unwrap_or_default().join(" ");
                    format!("{{Key:{} Operator:{} Values:[{values}]}}", it.key, it.operator)
                })
                .collect();
            if !shown.is_empty() {
                fail!(
                    "couldn't convert expressions - \"[{}]\" to map-based selector format",
                    shown.join(" ")
                );
            }
            Ok(labels)
        }
    }
}

/// The ports of a Service, or of the containers of a pod or pod template, with their protocols.
pub fn declared_ports(object: &Value) -> Vec<(i32, &str)> {
    let spec = &object["spec"];
    let (owners, field) = match object["kind"].as_str() {
        Some("Service") => (std::slice::from_ref(spec), "port"),
        Some("Pod") => (spec["containers"].items(), "containerPort"),
        _ => (spec["template"]["spec"]["containers"].items(), "containerPort"),
    };
    let ports = owners.iter().flat_map(|owner| owner["ports"].items());
    let number = |port: &Value| port[field].as_i64().and_then(|it| it.try_into().ok()).unwrap_or(0);
    ports.map(|port| (number(port), port["protocol"].as_str().unwrap_or("TCP"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_named_only_when_there_are_several() {
        let declared = vec![(53, "TCP"), (53, "UDP"), (69, "UDP")];
        for (ports, protocol, expected) in [
            (vec![80], "", ":80/TCP"),
            (vec![69], "", ":69/UDP"),
            (vec![53], "SCTP", ":53/SCTP"),
            (vec![53], "", "port-1-tcp:53/TCP port-1-udp:53/UDP"),
            (vec![69, 53], "", "port-1:69/UDP port-2-tcp:53/TCP port-2-udp:53/UDP"),
        ] {
            let options =
                ServiceOptions { ports, protocol, declared_ports: declared.clone(), ..Default::default() };
            let show = |it: &Value| format!("{}:{}/{}", it["name"].text(), it["port"], it["protocol"].text());
            assert_eq!(options.service_ports().iter().map(show).collect::<Vec<_>>().join(" "), expected);
        }
    }

    #[test]
    fn the_selector_depends_on_the_kind() {
        let labels = json!({"app": "web"});
        let mixed = json!({"matchLabels": labels, "matchExpressions": [{"key": "a", "operator": "Exists"}]});
        for (object, expected) in [
            (json!({"kind": "Pod", "metadata": {"labels": labels}}), r#"{"app":"web"}"#),
            (
                json!({"kind": "Deployment", "spec": {"selector": {"matchLabels": labels}}}),
                r#"{"app":"web"}"#,
            ),
            (json!({"kind": "Pod"}), "the pod has no labels"),
            (json!({"kind": "Service"}), "no pod selector set"),
            (json!({"kind": "ReplicaSet"}), "invalid replicaset: no selectors"),
            (
                json!({"kind": "Deployment", "spec": {"selector": mixed}}),
                "[{Key:a Operator:Exists Values:[]}]",
            ),
        ] {
            let shown =
                pod_selector(&object).map_or_else(|e| e.to_string(), |it| Value::from(it).to_string());
            assert!(shown.contains(expected), "{shown}");
        }
    }
}
