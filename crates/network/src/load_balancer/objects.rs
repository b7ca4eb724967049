//! Finds the objects that a plan depends on, so that other Services and their endpoints cost it nothing.

use std::sync::Arc;

use api::core::v1::Service;
use api::discovery::v1::EndpointSlice;
use client::{Object as _, Store};

use super::{own_condition, plan};
use crate::{BY_SERVICE, service_of};

/// Has each Service under its node ports, and under [`RELEVANT`] if it is.
const SERVICE_INDEX: &str = "load-balancer";
const RELEVANT: &str = "";

fn index_value((protocol, number): plan::Port) -> String {
    format!("{protocol}/{number}")
}

/// Whether it is or was a load balancer's.
pub fn is_relevant(service: &Service) -> bool {
    plan::is_load_balancer(service) || own_condition(service).is_some() || !plan::ingress(service).is_empty()
}

pub fn index_services(services: &Store<Service>) {
    services.add_index(SERVICE_INDEX, |service| {
        let node_ports = plan::ports(service, |port| port.node_port).into_iter().map(index_value);
        node_ports.chain(is_relevant(service).then(|| RELEVANT.to_owned())).collect()
    });
}

/// The relevant ones, and those whose node port is a port of theirs.
pub fn services(all: &Store<Service>) -> Vec<Arc<Service>> {
    let relevant = all.by_index(SERVICE_INDEX, RELEVANT);
    let ports = relevant.iter().flat_map(|service| plan::ports(service, |port| Some(port.port)));
    all.by_index_any(SERVICE_INDEX, ports.map(index_value).chain([RELEVANT.to_owned()]))
}

/// Those of the `services` whose nodes depend on their endpoints.
pub fn slices(all: &Store<EndpointSlice>, services: &[Arc<Service>]) -> Vec<Arc<EndpointSlice>> {
    let mut local = services.iter().filter(|it| plan::is_load_balancer(it) && plan::is_local(it)).peekable();
    if local.peek().is_none() {
        return Vec::new();
    }
    all.add_index(BY_SERVICE, |slice| Vec::from_iter(service_of(slice)));
    all.by_index_any(BY_SERVICE, local.map(|service| format!("{}/{}", service.namespace(), service.name())))
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;
    use crate::load_balancer::Pool;
    use crate::load_balancer::plan::Snapshot;

    fn node(name: &str, address: &str) -> Arc<api::core::v1::Node> {
        let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
        Arc::new(tree::from_value(json!({"metadata": {"name": name}, "status": status})).unwrap())
    }

    /// The objects that a plan reads among this many other Services.
    fn reads(others: i32) -> u64 {
        let (all_services, all_slices) = (Store::<Service>::new(), Store::<EndpointSlice>::new());
        index_services(&all_services);
        let add = |name: &str, spec: Value| {
            let metadata =
                json!({"namespace": "n", "name": name, "labels": {"kubernetes.io/service-name": name}});
            let slice = json!({"metadata": metadata, "addressType": "IPv4",
                "endpoints": [{"addresses": ["10.244.1.2"], "nodeName": "b"}]});
            all_slices.put(Arc::new(tree::from_value(slice).unwrap()));
            all_services
                .put(Arc::new(tree::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()));
        };
        add(
            "local",
            json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 80}]}),
        );
        add("taken", json!({"type": "LoadBalancer", "ports": [{"port": 30001}]}));
        for number in 0..others {
            add(&format!("s{number}"), json!({"ports": [{"port": 80, "nodePort": 30000 + number}]}));
        }
        let decisions = |services, slices| {
            let nodes = vec![node("a", "192.0.2.1"), node("b", "192.0.2.2")];
            plan::plan(Some(&Pool::default()), &Snapshot { services, slices, nodes, ..Snapshot::default() })
        };
        let expect = decisions(all_services.list(), all_slices.list());
        assert_eq!(expect[0].1, plan::Decision::NodeAddresses(vec![[192, 0, 2, 2].into()]));
        assert!(matches!(expect[1].1, plan::Decision::Pending { reason: "PortConflict", .. }));
        // The first use builds an index.
        slices(&all_slices, &services(&all_services));
        let (before, found) = (client::objects_read(), services(&all_services));
        assert_eq!(decisions(found.clone(), slices(&all_slices, &found)), expect);
        client::objects_read() - before
    }

    #[test]
    fn other_services_are_not_read_and_change_no_decision() {
        assert_eq!(reads(20), reads(200));
    }
}
