//! Follows the ports of a node that can be bound but get no connection, because they lead to a pod or a Service.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use api::core::v1::Service;
use apimachinery::clock::Entropy;
use client::{Client, Event, Informer, Key, Kind as _, ListParams, key_of};
use tasks::Tasks;
use tokio::sync::Notify;

use super::host_ports::Pod;
use super::proxy::TakenPorts;
use crate::lock;
use crate::model::TransportPort;

/// An index of pods, whose only value is empty.
const WITH_HOST_PORTS: &str = "host-ports";

/// The addresses and ports that a Service has as a load balancer. A node port has every address.
type ServicePorts = Vec<(Option<IpAddr>, TransportPort)>;

pub struct DivertedPorts {
    pods: Informer<Pod>,
    services: Arc<Mutex<BTreeMap<Key, ServicePorts>>>,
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
        let ports = DivertedPorts { pods, services: Arc::default() };
        // A shared informer keeps its handlers for good.
        let all = Arc::downgrade(&ports.services);
        services.add_handler(move |event| {
            let Some(all) = all.upgrade() else { return };
            let new =
                if matches!(event, Event::Deleted(_)) { Vec::new() } else { of_service(event.object()) };
            let (mut all, key) = (lock(&all), key_of::<Service>(event.object()));
            let old = if new.is_empty() { all.remove(&key) } else { all.insert(key, new.clone()) };
            if old.unwrap_or_default() != new {
                wake.notify_one();
            }
        });
        ports
    }

    /// Those of these addresses, each with what takes its connections.
    pub fn of(&self, addresses: &[IpAddr]) -> TakenPorts {
        let with_owner = |(address, port): &(Option<IpAddr>, TransportPort)| match address {
            Some(address) => addresses.contains(address).then_some((*port, "a Service of type LoadBalancer")),
            None => Some((*port, "a Service's nodePort")),
        };
        let mut ports = TakenPorts::from_iter(lock(&self.services).values().flatten().filter_map(with_owner));
        for pod in self.pods.store().by_index(WITH_HOST_PORTS, "") {
            ports.extend(pod.host_ports(addresses).map(|port| (port, "a pod's hostPort")));
        }
        ports
    }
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
