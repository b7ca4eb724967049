//! Opens and closes the proxy's ports. The proxy runs only while one is needed.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tasks::Tasks;

use crate::data_plane::{Config, DataPlane, Listener, Routing};
use crate::model::{ListenPort, PortProtocol, TransportPort};

pub struct Ports {
    config: Config,
    bind_address: IpAddr,
    routing: Arc<Routing>,
    tasks: Tasks,
    proxy: Option<DataPlane>,
    open: Vec<(ListenPort, Listener)>,
    failures: BTreeMap<TransportPort, String>,
}

impl Ports {
    pub fn new(config: Config, bind_address: IpAddr, routing: Arc<Routing>, tasks: Tasks) -> Ports {
        Ports {
            config,
            bind_address,
            routing,
            tasks,
            proxy: None,
            open: Vec::new(),
            failures: BTreeMap::new(),
        }
    }

    /// Why desired ports are not open.
    pub fn failures(&self) -> &BTreeMap<TransportPort, String> {
        &self.failures
    }

    /// `diverted` are taken, each by what it says, although they can be bound. Returns whether the failures have changed.
    pub async fn reconcile(
        &mut self,
        desired: Vec<ListenPort>,
        diverted: BTreeMap<TransportPort, &str>,
    ) -> bool {
        let is_obsolete = |(port, _): &mut (ListenPort, Listener)| {
            !desired.contains(port) || diverted.contains_key(&port.transport_port())
        };
        for (_, listener) in Vec::from_iter(self.open.extract_if(.., is_obsolete)) {
            listener.close().await;
        }
        if desired.is_empty() {
            self.stop().await;
        }
        let mut failures = BTreeMap::new();
        for port in desired {
            let result = if let Some(owner) = diverted.get(&port.transport_port()) {
                Err(format!("{owner} has it"))
            } else {
                self.listen(port)
            };
            if let Err(cause) = result {
                let remedy = match (port.has_ingresses, port.is_tls()) {
                    (false, _) => "give the listener another port",
                    (true, false) => "set --ingress-http-port",
                    (true, true) => "set --ingress-https-port",
                };
                let message = format!(
                    "port {} of the server cannot be opened: {cause}; free it, or {remedy}",
                    port.transport_port()
                );
                failures.insert(port.transport_port(), message);
            }
        }
        std::mem::replace(&mut self.failures, failures) != self.failures
    }

    fn listen(&mut self, port: ListenPort) -> Result<(), String> {
        if self.open.iter().any(|(open, _)| *open == port) {
            return Ok(());
        }
        let proxy = match &mut self.proxy {
            Some(proxy) => proxy,
            none => none.insert(
                DataPlane::start(self.config.clone(), self.routing.clone(), &self.tasks)
                    .map_err(|e| e.to_string())?,
            ),
        };
        let address = SocketAddr::new(self.bind_address, port.number);
        let socket = match port.protocol {
            // Without SO_REUSEADDR, with which it would share the port with another program.
            PortProtocol::Udp => std::net::UdpSocket::bind(address).map(Into::into),
            _ => std::net::TcpListener::bind(address).map(Into::into),
        };
        let listener = socket.and_then(|socket| proxy.listen(port, socket)).map_err(|e| e.to_string())?;
        self.open.push((port, listener));
        Ok(())
    }

    pub async fn stop(&mut self) {
        if let Some(proxy) = self.proxy.take() {
            proxy.stop().await;
        }
    }
}
