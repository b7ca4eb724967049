//! Sends the routing table to the proxy, and has its ports opened.
//!
//! The proxy may be serving the table of an earlier run. Nothing is sent until the whole table is known, because
//! the first batch replaces that one.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use ordered::CollectOrdered;

use crate::lock;
use crate::model::{EncodedChanges, ListenPort, TableUpdate, TransportPort, UpdateSink};

/// The key of the list of [`ListenPort`]s, for the nodes that copy the table.
pub const PORTS_KEY: &str = "ports";

pub type TakenPorts = BTreeMap<TransportPort, &'static str>;
pub type Report = Arc<dyn Fn(Option<&str>) + Send + Sync>;
pub type Publish = Arc<dyn Fn(bool, EncodedChanges) + Send + Sync>;
pub type OpenPorts = Arc<dyn Fn(&[ListenPort]) -> Vec<(ListenPort, io::Error)> + Send + Sync>;

/// The way to the process that serves.
#[derive(Clone)]
pub struct ProxyLink {
    /// Takes changes, after a flag that says whether they are the whole table.
    pub publish: Publish,
    /// Opens these ports and closes all others. Returns those that cannot be opened.
    pub open_ports: OpenPorts,
    /// Gets the reason while the HTTP or the HTTPS port cannot be opened, which only an administrator can fix.
    pub report: Report,
}

pub struct Proxy {
    link: ProxyLink,
    /// `None` once the first batch has been sent.
    held: Arc<Mutex<Option<EncodedChanges>>>,
    failures: BTreeMap<TransportPort, String>,
}

impl Proxy {
    pub fn new(link: ProxyLink) -> Proxy {
        Proxy { link, held: Arc::new(Mutex::new(Some(Vec::new()))), failures: BTreeMap::new() }
    }

    pub fn sink(&self) -> UpdateSink {
        let (held, publish) = (self.held.clone(), self.link.publish.clone());
        Arc::new(move |update: TableUpdate| match &mut *lock(&held) {
            Some(held) => held.extend(update.encode()),
            None => publish(false, update.encode()),
        })
    }

    pub fn has_table(&self) -> bool {
        lock(&self.held).is_none()
    }

    /// Why desired ports are not open.
    pub fn failures(&self) -> &BTreeMap<TransportPort, String> {
        &self.failures
    }

    /// Call it only when the table is whole. The ports in `reserved` are taken on every node, and those in `diverted` on
    /// this one, each by what it says, although they can be bound. Returns whether the failures have changed.
    pub fn set_ports(&mut self, desired: &[ListenPort], [reserved, diverted]: [&TakenPorts; 2]) -> bool {
        let allowed =
            Vec::from_iter(desired.iter().filter(|port| !reserved.contains_key(&port.transport_port())));
        let is_first = !self.has_table();
        {
            let mut held = lock(&self.held);
            let mut changes = held.take().unwrap_or_default();
            changes.push((PORTS_KEY.to_owned(), serde_json::value::to_raw_value(&allowed).ok()));
            (self.link.publish)(is_first, changes);
        }
        let failures = open_free_ports(desired, [reserved, diverted], &*self.link.open_ports);
        let failures =
            failures.into_iter().map(|(port, cause)| (port.transport_port(), port_failure(port, &cause)));
        let has_changed = std::mem::replace(&mut self.failures, failures.collect_map()) != self.failures;
        if has_changed || is_first {
            let mut of_ingresses = desired.iter().filter(|port| port.has_ingresses);
            (self.link.report)(
                of_ingresses.find_map(|port| self.failures.get(&port.transport_port())).map(|it| &**it),
            );
        }
        has_changed
    }
}

/// Calls `open` with those of the `desired` ports that are not `taken`. Returns the ports that stay closed, each with
/// the cause.
pub fn open_free_ports(
    desired: &[ListenPort],
    taken: [&TakenPorts; 2],
    open: impl FnOnce(&[ListenPort]) -> Vec<(ListenPort, io::Error)>,
) -> Vec<(ListenPort, String)> {
    let owner = |port: &ListenPort| taken.into_iter().find_map(|it| it.get(&port.transport_port()));
    let free = Vec::from_iter(desired.iter().copied().filter(|port| owner(port).is_none()));
    let refused = desired.iter().filter_map(|port| Some((*port, format!("{} has it", owner(port)?))));
    refused.chain(open(&free).into_iter().map(|(port, error)| (port, error.to_string()))).collect()
}

fn port_failure(port: ListenPort, cause: &str) -> String {
    let remedy = match (port.has_ingresses, port.is_tls()) {
        (false, _) => "give the listener another port",
        (true, false) => "set --ingress-http-port",
        (true, true) => "set --ingress-https-port",
    };
    format!("port {} of the server cannot be opened: {cause}; free it, or {remedy}", port.transport_port())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::PortProtocol;

    #[test]
    fn only_free_ports_are_opened() {
        let port = |number, protocol| ListenPort { number, protocol, has_ingresses: false };
        let [tcp, udp, http] =
            [port(53, PortProtocol::Tcp), port(53, PortProtocol::Udp), port(80, PortProtocol::Http)];
        let reserved = [(TransportPort::Udp(53), "the resolver")].into();
        let diverted = [(TransportPort::Tcp(80), "a pod")].into();
        let refuse = |free: &[ListenPort]| free.iter().map(|it| (*it, io::Error::other("in use"))).collect();
        assert_eq!(
            open_free_ports(&[tcp, udp, http], [&reserved, &diverted], refuse),
            [(udp, "the resolver has it".into()), (http, "a pod has it".into()), (tcp, "in use".into())]
        );
    }

    #[test]
    fn updates_wait_for_the_whole_table_and_a_taken_port_is_reported() {
        let calls = Arc::<Mutex<Vec<String>>>::default();
        let (batches, reports) = (calls.clone(), calls.clone());
        let mut proxy = Proxy::new(ProxyLink {
            publish: Arc::new(move |is_whole, changes| {
                lock(&batches).push(format!("{is_whole} {}", changes.len()))
            }),
            open_ports: Arc::new(|_| Vec::new()),
            report: Arc::new(move |reason| lock(&reports).push(reason.unwrap_or("fine").to_owned())),
        });
        proxy.sink()(TableUpdate { challenges: vec![("token".into(), None)], ..TableUpdate::default() });
        assert!(lock(&calls).is_empty());
        let http = [ListenPort { number: 80, protocol: PortProtocol::Http, has_ingresses: true }];
        let (none, taken) = (TakenPorts::new(), [(TransportPort::Tcp(80), "a pod")].into());
        assert!(proxy.set_ports(&http, [&none, &taken]) && proxy.set_ports(&http, [&none, &none]));
        let reason =
            "port 80 of the server cannot be opened: a pod has it; free it, or set --ingress-http-port";
        assert_eq!(*lock(&calls), ["true 2", reason, "false 1", "fine"]);
    }
}
