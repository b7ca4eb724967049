//! Follows which nodes serve the Ingress, and where clients reach them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use api::core::v1::Node;
use client::{Event, Informer};
use tokio::sync::watch;

/// A Gateway's status takes no more.
const MAX_ADDRESSES: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IngressNode {
    is_ready: bool,
    /// Its external IPs, or else its internal ones, as in k3s.
    addresses: Vec<IpAddr>,
}

/// By name.
pub type IngressNodes = BTreeMap<String, IngressNode>;

fn of_node(node: &Node) -> Option<IngressNode> {
    node.metadata.labels.as_ref().filter(|labels| network::policy::serves_ingress(labels))?;
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let of_type = |name: &str| -> Vec<IpAddr> {
        let all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
        all.filter(|it| it.type_ == name).filter_map(|it| it.address.parse().ok()).collect()
    };
    Some(IngressNode {
        is_ready: conditions.into_iter().any(|it| it.type_ == "Ready" && it.status == "True"),
        addresses: Some(of_type("ExternalIP"))
            .filter(|it| !it.is_empty())
            .unwrap_or_else(|| of_type("InternalIP")),
    })
}

pub fn follow(nodes: &Informer<Node>, sender: Arc<watch::Sender<IngressNodes>>) {
    nodes.add_handler(move |event| {
        let name = event.object().metadata.name.clone().unwrap_or_default();
        let new = of_node(event.object()).filter(|_| !matches!(event, Event::Deleted(_)));
        sender.send_if_modified(|all| match new {
            Some(new) => all.insert(name, new.clone()) != Some(new),
            None => all.remove(&name).is_some(),
        });
    });
}

/// Those of the nodes that are Ready. If none is, an empty list would only remove the cluster's names from the DNS.
pub fn addresses(nodes: &IngressNodes) -> Vec<IpAddr> {
    let is_any_ready = nodes.values().any(|node| node.is_ready);
    let listed = nodes.values().filter(|node| node.is_ready || !is_any_ready);
    let mut all = Vec::from_iter(listed.flat_map(|node| node.addresses.iter().copied()));
    all.sort();
    all.dedup();
    all.truncate(MAX_ADDRESSES);
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn statuses_list_the_ready_servers_and_labelled_workers_by_their_external_ips() {
        const SERVER: &str = "node-role.kubernetes.io/control-plane";
        const WORKER: &str = network::policy::INGRESS_LABEL;
        let list = |nodes: &[(&str, &str, &str, Option<&str>)]| {
            let nodes = nodes.iter().zip(1..).filter_map(|((label, value, ready, external), number)| {
                let mut addresses =
                    vec![json!({"type": "InternalIP", "address": format!("10.0.0.{number}")})];
                addresses.extend(external.map(|address| json!({"type": "ExternalIP", "address": address})));
                let status =
                    json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": ready}]});
                let node = json!({"metadata": {"labels": {*label: value}}, "status": status});
                Some((format!("n{number}"), of_node(&serde_json::from_value(node).unwrap())?))
            });
            format!("{:?}", addresses(&nodes.collect()))
        };
        let nodes = [
            (SERVER, "", "True", None),
            (SERVER, "true", "Unknown", None),
            (WORKER, "true", "True", Some("192.0.2.3")),
            (WORKER, "false", "True", None),
            ("other", "true", "True", None),
        ];
        assert_eq!(list(&nodes), "[10.0.0.1, 192.0.2.3]");
        assert_eq!(list(&nodes[1..2]), "[10.0.0.1]");
    }
}
