//! Lets a Service select the components of `corten up`, which have no pods (docs/decisions/0044-monitoring.md).
//!
//! A Node lists its components' metrics endpoints in an annotation. A headless Service in kube-system gets them as
//! endpoints, if it has the label and the port that the component's pod has in a cluster of kubeadm.
//!
//! A machine without a Node is listed in the same annotation of the Service [`NODELESS`], which only those can write
//! who could also write the endpoints.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use api::core::v1::{Node, Service};
use api::intstr::IntOrString;
use client::{Event, Informer, Key, Store, key_of};
use ordered::CollectOrdered;

use crate::cached_pod::{Condition, Pod, Status};
use crate::context::{name, namespace};
use crate::nodes::{is_ready, zone};
use crate::pacing::Pacer;
use crate::service_pods::has_cluster_ip;

pub const NAMESPACE: &str = "kube-system";
/// On a Node: `IP:PORT` of each of its components, with commas between them.
pub const ANNOTATION: &str = "corten.dev/metrics-endpoints";
/// The Service whose [`ANNOTATION`] has `MACHINE=IP:PORT` for each component of a machine without a Node.
pub const NODELESS: &str = "corten-metrics-endpoints";

/// The index of the Services that select a component, all under this one value.
const SELECTS_COMPONENT: &str = "selects-component";

/// Machines' names, each with one endpoint.
pub type MachineEndpoints = BTreeSet<(String, SocketAddr)>;

/// What the Service [`NODELESS`] lists.
pub fn nodeless_endpoints(service: &Service) -> MachineEndpoints {
    let entry = |text: &str| {
        let (machine, endpoint) = text.split_once('=')?;
        Some((machine.to_owned(), endpoint.parse().ok()?))
    };
    let value = service.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION));
    value.into_iter().flat_map(|value| value.split(',')).filter_map(entry).collect_set()
}

/// The inverse of [`nodeless_endpoints`].
pub fn nodeless_annotation(endpoints: &MachineEndpoints) -> String {
    Vec::from_iter(endpoints.iter().map(|(machine, endpoint)| format!("{machine}={endpoint}"))).join(",")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Component {
    Etcd,
    Dns,
    Proxy,
    ControllerManager,
    Scheduler,
}

impl Component {
    pub const ALL: [Component; 5] =
        [Self::Etcd, Self::Dns, Self::Proxy, Self::ControllerManager, Self::Scheduler];

    /// The port of upstream's metrics.
    pub fn port(self) -> u16 {
        match self {
            Self::Etcd => 2381,
            Self::Dns => 9153,
            Self::Proxy => 10249,
            Self::ControllerManager => 10257,
            Self::Scheduler => 10259,
        }
    }

    /// Whether upstream's has no authentication, so that its usual scrapers send no token.
    pub fn is_scraped_without_token(self) -> bool {
        !matches!(self, Self::ControllerManager | Self::Scheduler)
    }

    /// The label that names upstream's pod.
    pub fn label(self) -> (&'static str, &'static str) {
        match self {
            Self::Etcd => ("component", "etcd"),
            Self::Dns => ("k8s-app", "kube-dns"),
            Self::Proxy => ("k8s-app", "kube-proxy"),
            Self::ControllerManager => ("component", "kube-controller-manager"),
            Self::Scheduler => ("component", "kube-scheduler"),
        }
    }

    /// The component whose metrics a Service selects. It has no other port, so that the endpoints of a Service such
    /// as CoreDNS's own stay as they are.
    fn of(service: &Service) -> Option<Component> {
        let spec =
            service.spec.as_ref().filter(|_| namespace(service) == NAMESPACE && !has_cluster_ip(service))?;
        let (selector, [port]) = (spec.selector.as_ref()?, spec.ports.as_deref()?) else { return None };
        let target = port.target_port.clone().unwrap_or(IntOrString::Int(port.port));
        Self::ALL.into_iter().find(|component| {
            let (key, value) = component.label();
            let is_its_label = |label: (&str, &str)| {
                label == (key, value) || (key == "component" && label == ("tier", "control-plane"))
            };
            target == IntOrString::Int(component.port().into())
                && selector.contains_key(key)
                && selector.iter().all(|(key, value)| is_its_label((key, value)))
        })
    }
}

fn annotation(node: &Node) -> Option<&String> {
    node.metadata.annotations.as_ref()?.get(ANNOTATION)
}

/// One wrong annotation must not make the API server refuse the endpoints of all nodes.
fn is_valid_endpoint(ip: IpAddr) -> bool {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.to_ipv4_mapped().is_some(),
    };
    !(is_link_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast())
}

/// A stand-in for the component's pod, if one of the endpoints is the component's. It has no name, and so its
/// endpoint has no `targetRef`. With one to the Node, Prometheus would add a label by which etcd's alerts take each
/// member for a cluster of its own.
fn stand_in(
    component: Component,
    endpoints: impl IntoIterator<Item = SocketAddr>,
    node: Option<&Node>,
) -> Option<Pod> {
    let is_its = |it: &SocketAddr| it.port() == component.port() && is_valid_endpoint(it.ip());
    let address = endpoints.into_iter().find(is_its)?;
    let status = if node.is_none_or(is_ready) { "True" } else { "False" };
    let ready = Condition { type_: "Ready".into(), status: status.into(), ..Condition::default() };
    let mut pod = Pod::default();
    pod.node_name = node.map_or("", name).into();
    pod.status = Some(Status {
        pod_ip: Some(address.ip().to_string().into()),
        conditions: Some([ready].into()),
        ..Status::default()
    });
    Some(pod)
}

fn on_node(component: Component, node: &Node) -> Option<Pod> {
    stand_in(component, annotation(node)?.split(',').filter_map(|it| it.parse().ok()), Some(node))
}

/// The stand-ins for the components that a Service selects.
pub(crate) fn selected(service: &Service, nodes: &Store<Node>, services: &Store<Service>) -> Vec<Arc<Pod>> {
    let Some(component) = Component::of(service) else { return Vec::new() };
    let nodeless = services.get(NAMESPACE, NODELESS).map(|it| nodeless_endpoints(&it)).unwrap_or_default();
    let nodeless = nodeless.into_iter().filter_map(|(_, endpoint)| stand_in(component, [endpoint], None));
    nodes.list().iter().filter_map(|node| on_node(component, node)).chain(nodeless).map(Arc::new).collect()
}

/// Queues the Services that select components when a machine's endpoints change.
pub(crate) fn follow(services: &Informer<Service>, nodes: &Informer<Node>, pacer: &Pacer<Key>) {
    let (store, pacer) = (services.store().clone(), pacer.clone());
    store.add_index(SELECTS_COMPONENT, |it| {
        Vec::from_iter(Component::of(it).map(|_| SELECTS_COMPONENT.into()))
    });
    let queue_all = move || {
        store.by_index(SELECTS_COMPONENT, SELECTS_COMPONENT).iter().for_each(|it| pacer.add(key_of(&**it)));
    };
    let for_services = queue_all.clone();
    services.add_handler(move |event| {
        let service: &Service = event.object();
        if namespace(service) == NAMESPACE && name(service) == NODELESS {
            for_services();
        }
    });
    nodes.add_handler(move |event| {
        let has_changed = match event {
            Event::Updated { old, new } => {
                annotation(old) != annotation(new) || is_ready(old) != is_ready(new) || zone(old) != zone(new)
            }
            Event::Added(node) | Event::Deleted(node) => annotation(node).is_some(),
        };
        if has_changed {
            queue_all();
        }
    });
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    #[test]
    fn only_a_headless_service_for_the_metrics_port_selects_a_component() {
        let of = |namespace: &str, cluster_ip: &str, selector: Value, ports: Value| {
            let spec = json!({"clusterIP": cluster_ip, "selector": selector, "ports": ports});
            Component::of(
                &tree::from_value(json!({"metadata": {"namespace": namespace}, "spec": spec})).unwrap(),
            )
        };
        let (dns, metrics) =
            (|| json!({"k8s-app": "kube-dns"}), || json!([{"port": 80, "targetPort": 9153}]));
        assert_eq!(of(NAMESPACE, "None", dns(), metrics()), Some(Component::Dns));
        let etcd = json!({"component": "etcd", "tier": "control-plane"});
        assert_eq!(of(NAMESPACE, "None", etcd, json!([{"port": 2381}])), Some(Component::Etcd));
        for refused in [
            of("default", "None", dns(), metrics()),
            of(NAMESPACE, "10.96.0.10", dns(), metrics()),
            of(NAMESPACE, "None", dns(), json!([{"port": 53}])),
            of(NAMESPACE, "None", dns(), json!([{"port": 9153}, {"port": 53}])),
            of(NAMESPACE, "None", json!({"k8s-app": "kube-dns", "app": "mine"}), metrics()),
            of(NAMESPACE, "None", json!({"tier": "control-plane"}), json!([{"port": 2381}])),
            of(NAMESPACE, "None", json!({}), metrics()),
        ] {
            assert_eq!(refused, None);
        }
    }

    #[test]
    fn a_node_has_the_endpoints_that_it_lists_validly() {
        for (listed, expect) in [
            ("10.244.0.1:9153,10.244.0.1:2381", Some("10.244.0.1")),
            ("junk,[fd00::1]:2381", Some("fd00::1")),
            ("10.244.0.1:9153", None),
            ("127.0.0.1:2381,169.254.0.1:2381,0.0.0.0:2381", None),
            ("", None),
        ] {
            let node = json!({"metadata": {"name": "a", "annotations": {ANNOTATION: listed}}});
            let pod = on_node(Component::Etcd, &tree::from_value(node).unwrap());
            assert_eq!(pod.and_then(|pod| pod.status?.pod_ip).as_deref(), expect, "{listed}");
        }
    }
}
