//! Follows the ports of a node that can be bound but get no connection, because they lead to a pod or a Service.

use std::net::IpAddr;
use std::sync::Arc;

use api::core::v1::Service;
use apimachinery::clock::Entropy;
use client::{Client, Event, Informer, Kind as _, ListParams, Store};
use ordered::CollectOrdered;
use tasks::Tasks;
use tokio::sync::Notify;

use super::host_ports::Pod;
use super::proxy::TakenPorts;
use crate::model::{ListenPort, TransportPort};

/// An index of pods, whose only value is empty.
const WITH_HOST_PORTS: &str = "host-ports";
/// An index of Services, by their [`ServicePorts`].
const BY_PORT: &str = "diverted-port";

/// The addresses and ports that a Service has as a load balancer. A node port has every address.
type ServicePorts = Vec<(Option<IpAddr>, TransportPort)>;

pub struct DivertedPorts {
    pods: Informer<Pod>,
    services: Store<Service>,
}

impl DivertedPorts {
    /// Follows the pods of `node` until the shutdown of `tasks`, and notifies `wake` of changes. The caller starts
    /// `services`.
    pub fn start(
        client: Client,
        node: &str,
        services: &Informer<Service>,
        entropy: Arc<dyn Entropy>,
        wake: Arc<Notify>,
        tasks: &Tasks,
    ) -> DivertedPorts {
        let pods = Informer::compact(
            client,
            Pod::gvr(),
            ListParams::fields(Pod::selector(node)),
            Pod::trim,
            entropy,
        );
        pods.store().add_index(WITH_HOST_PORTS, |pod| Vec::from_iter(pod.has_host_ports().then(String::new)));
        let wake_for_pods = wake.clone();
        pods.add_handler(move |event| {
            if event.object().has_host_ports() {
                wake_for_pods.notify_one();
            }
        });
        pods.start(tasks);
        index(services.store());
        services.add_handler(move |event| {
            let has_changed = match event {
                Event::Updated { old, new } => of_service(old) != of_service(new),
                _ => !of_service(event.object()).is_empty(),
            };
            if has_changed {
                wake.notify_one();
            }
        });
        DivertedPorts { pods, services: services.store().clone() }
    }

    /// Those of these addresses, each with what takes its connections. Ports that are not `desired` may be missing.
    pub fn of(&self, addresses: &[IpAddr], desired: &[ListenPort]) -> TakenPorts {
        let mut ports = of_services(&self.services, addresses, desired);
        for pod in self.pods.store().by_index(WITH_HOST_PORTS, "") {
            ports.extend(pod.host_ports(addresses).map(|port| (port, "a pod's hostPort")));
        }
        ports
    }
}

fn index(services: &Store<Service>) {
    services.add_index(BY_PORT, |service| {
        let ports = ordered::btree_set(of_service(service).into_iter().map(|(_, port)| port));
        ports.iter().map(TransportPort::to_string).collect()
    });
}

fn of_services(services: &Store<Service>, addresses: &[IpAddr], desired: &[ListenPort]) -> TakenPorts {
    let with_owner = |(address, port): (Option<IpAddr>, TransportPort)| match address {
        Some(address) => addresses.contains(&address).then_some((port, "a Service of type LoadBalancer")),
        None => Some((port, "a Service's nodePort")),
    };
    let found = services.by_index_any(BY_PORT, desired.iter().map(|port| port.transport_port().to_string()));
    found.iter().flat_map(|service| of_service(service)).filter_map(with_owner).collect_map()
}

fn of_service(service: &Service) -> ServicePorts {
    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let entries = status.into_iter().flat_map(|status| status.ingress.iter().flatten());
    let addresses = Vec::from_iter(entries.filter_map(|entry| entry.ip.as_deref()?.parse().ok()));
    let mut taken = Vec::new();
    for port in service.spec.iter().flat_map(|spec| spec.ports.iter().flatten()) {
        let with_number = |number| TransportPort::of_api(port.protocol.as_deref(), number);
        taken.extend(addresses.iter().filter_map(|address| Some((Some(*address), with_number(port.port)?))));
        taken.extend(port.node_port.and_then(with_number).map(|port| (None, port)));
    }
    taken
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;
    use crate::model::PortProtocol;

    #[test]
    fn only_the_services_on_a_desired_port_are_read() {
        let reads = |count: u16| {
            let services = Store::<Service>::new();
            index(&services);
            for number in 0..count {
                let service = json!({"metadata": {"name": format!("s{number}")},
                    "spec": {"ports": [{"port": 80 + number, "nodePort": 30000 + number}]},
                    "status": {"loadBalancer": {"ingress": [{"ip": format!("192.0.2.{}", 1 + number % 2)}]}}});
                services.put(Arc::new(tree::from_value(service).unwrap()));
            }
            let port = |number| ListenPort { number, protocol: PortProtocol::Http, has_ingresses: true };
            let (before, desired) = (client::objects_read(), [80, 81, 30003, 20000].map(port));
            let taken = of_services(&services, &[[192, 0, 2, 1].into()], &desired);
            assert_eq!(
                desired.map(|port| taken.contains_key(&port.transport_port())),
                [true, false, true, false]
            );
            client::objects_read() - before
        };
        assert_eq!([reads(20), reads(200)], [3, 3]);
    }
}
