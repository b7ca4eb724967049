//! Follows which nodes serve the Ingress, and where clients reach them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use api::core::v1::Node;
use client::{Event, Informer};
use ingress::controller::NodeAddresses;
use network::policy::CONTROL_PLANE_LABEL;
use ordered::CollectOrdered;
use tokio::sync::watch;

/// With `true`, a worker says that it has the routes, and has opened the Ingress's ports.
pub const SERVING_ANNOTATION: &str = "corten.dev/serves-ingress";
/// A Gateway's status takes no more.
const MAX_ADDRESSES: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IngressNode {
    is_ready: bool,
    /// A worker may have the label and not serve.
    is_serving: bool,
    external: Vec<IpAddr>,
    internal: Vec<IpAddr>,
}

impl IngressNode {
    pub fn addresses(&self) -> Vec<IpAddr> {
        [&self.external[..], &self.internal].concat()
    }

    /// As in k3s.
    fn public(&self) -> &[IpAddr] {
        if self.external.is_empty() { &self.internal } else { &self.external }
    }
}

/// By name.
pub type IngressNodes = BTreeMap<String, IngressNode>;

fn of_node(node: &Node) -> Option<IngressNode> {
    let labels = node.metadata.labels.as_ref().filter(|labels| network::policy::serves_ingress(labels))?;
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let of_type = |name: &str| -> Vec<IpAddr> {
        let all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
        all.filter(|it| it.type_ == name).filter_map(|it| it.address.parse().ok()).collect()
    };
    let annotation = node.metadata.annotations.as_ref().and_then(|all| all.get(SERVING_ANNOTATION));
    Some(IngressNode {
        is_serving: labels.contains_key(CONTROL_PLANE_LABEL)
            || annotation.is_some_and(|value| value == "true"),
        is_ready: conditions.into_iter().any(|it| it.type_ == "Ready" && it.status == "True"),
        external: of_type("ExternalIP"),
        internal: of_type("InternalIP"),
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

/// The public ones are those of the nodes that are Ready. If none is, an empty list would only remove the cluster's
/// names from the DNS.
pub fn addresses(nodes: &IngressNodes) -> NodeAddresses {
    let serving = || nodes.values().filter(|node| node.is_serving);
    let is_any_ready = serving().any(|node| node.is_ready);
    let listed = serving().filter(|node| node.is_ready || !is_any_ready);
    let public = ordered::btree_set(listed.flat_map(IngressNode::public).copied());
    let all = nodes.values().flat_map(IngressNode::addresses).collect_set();
    NodeAddresses { public: public.into_iter().take(MAX_ADDRESSES).collect(), all }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn statuses_list_the_ready_servers_and_labelled_workers_by_their_external_ips() {
        const SERVER: &str = CONTROL_PLANE_LABEL;
        const WORKER: &str = network::policy::INGRESS_LABEL;
        let list = |nodes: &[(&str, &str, &str, Option<&str>)]| {
            let nodes = nodes.iter().zip(1..).filter_map(|((label, value, ready, external), number)| {
                let mut addresses =
                    vec![json!({"type": "InternalIP", "address": format!("10.0.0.{number}")})];
                addresses.extend(external.map(|address| json!({"type": "ExternalIP", "address": address})));
                let status =
                    json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": ready}]});
                let annotations = json!({SERVING_ANNOTATION: external.is_some().to_string()});
                let node = json!({"metadata": {"labels": {*label: value}, "annotations": annotations}, "status": status});
                Some((format!("n{number}"), of_node(&serde_json::from_value(node).unwrap())?))
            });
            let NodeAddresses { public, all } = addresses(&nodes.collect());
            format!("{public:?} of {all:?}")
        };
        let nodes = [
            (SERVER, "", "True", None),
            (SERVER, "true", "Unknown", None),
            (WORKER, "true", "True", Some("192.0.2.3")),
            (WORKER, "false", "True", None),
            ("other", "true", "True", None),
        ];
        assert_eq!(list(&nodes), "[10.0.0.1, 192.0.2.3] of {10.0.0.1, 10.0.0.2, 10.0.0.3, 192.0.2.3}");
        assert_eq!(list(&[nodes[0], (WORKER, "true", "True", None)]), "[10.0.0.1] of {10.0.0.1, 10.0.0.2}");
        assert_eq!(list(&nodes[1..2]), "[10.0.0.1] of {10.0.0.1}");
    }
}
