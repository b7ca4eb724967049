//! Applies entries and listeners to the DNS server and the Ingress's proxy.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use ingress::controller::PORTS_KEY;
use ingress::data_plane::{self, DataPlane, Limits, Routing};
use ingress::model::TableUpdate;
use linux::time::{SystemClock, SystemEntropy};
use network::dns;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tasks::Tasks;
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use super::access_log::PendingLines;
use crate::protocol::{
    Changes, INGRESS_SETTINGS, IngressSettings, Listener, SOURCE_ADDRESSES, Section, Serving,
};

/// What the process has found out about the machine while it could.
#[derive(Clone, Copy)]
pub struct Resources {
    pub proxy_threads: usize,
    pub open_files: u64,
}

pub struct Services {
    resources: Resources,
    dns: dns::Server,
    routing: Arc<Routing>,
    settings: Option<IngressSettings>,
    source_addresses: watch::Sender<Vec<IpAddr>>,
    /// It starts with its first port.
    proxy: Option<DataPlane>,
    /// Each with what stops it, and a copy of its sockets to hand over.
    listeners: BTreeMap<Listener, (DropGuard, Vec<Arc<OwnedFd>>)>,
    is_draining: bool,
    access_log: Arc<PendingLines>,
    tasks: Tasks,
    dns_tasks: Tasks,
}

/// A value that cannot be read counts as removed.
fn decode<T: DeserializeOwned>(key: &str, value: Option<&RawValue>) -> Option<T> {
    let result = serde_json::from_str(value?.get());
    result.inspect_err(|error| tracing::warn!(%error, "the entry {key} cannot be read")).ok()
}

impl Services {
    pub fn new(resources: Resources, access_log: Arc<PendingLines>, tasks: &Tasks) -> Services {
        Services {
            resources,
            dns: dns::Server::new(Arc::new(SystemEntropy::new())),
            routing: Arc::default(),
            settings: None,
            source_addresses: watch::Sender::default(),
            proxy: None,
            listeners: BTreeMap::new(),
            is_draining: false,
            access_log,
            tasks: tasks.clone(),
            dns_tasks: tasks.named("dns").independent(),
        }
    }

    pub fn apply(&mut self, section: Section, changes: &Changes) {
        let changes = changes.iter().map(|(key, value)| (key.as_str(), value.as_deref()));
        let find = |name| changes.clone().find(|(key, _)| *key == name);
        match section {
            Section::Dns => {
                self.dns.apply(changes.map(|(key, value)| (key.into(), decode(key, value))).collect())
            }
            Section::Ingress => {
                if let Some((key, value)) = find(INGRESS_SETTINGS) {
                    self.settings = decode(key, value);
                }
                let routes = changes.filter(|(key, _)| ![INGRESS_SETTINGS, PORTS_KEY].contains(key));
                let (update, errors) = TableUpdate::decode(routes);
                errors.iter().for_each(|error| tracing::warn!("{error}; upgrade this node"));
                self.routing.apply(update);
            }
            Section::Node => {
                if let Some((key, value)) = find(SOURCE_ADDRESSES) {
                    self.source_addresses.send_replace(decode(key, value).unwrap_or_default());
                }
            }
        }
    }

    /// Serves these listeners and no others.
    pub fn listen(&mut self, listeners: Vec<Listener>, sockets: Vec<OwnedFd>) -> io::Result<()> {
        // A process that has hung can get the signal to drain before it reads an older command.
        if self.is_draining {
            return Ok(());
        }
        self.listeners.retain(|old, _| listeners.contains(old));
        let mut sockets = sockets.into_iter().map(Arc::new);
        for listener in listeners {
            let own = Vec::from_iter(sockets.by_ref().take(listener.sockets().len()));
            if !self.listeners.contains_key(&listener)
                && let Some(running) = self.start(listener, &own)?
            {
                self.listeners.insert(listener, (running, own));
            }
        }
        Ok(())
    }

    /// `None` for a port of the Ingress if its settings cannot be read. The DNS must not fail for that.
    fn start(&mut self, listener: Listener, sockets: &[Arc<OwnedFd>]) -> io::Result<Option<DropGuard>> {
        match (listener, sockets) {
            (Listener::Dns(_), [udp, tcp]) => {
                let (tasks, stop) = self.dns_tasks.scoped();
                let serve = self.dns.serve(udp.try_clone()?.into(), tcp.try_clone()?.into(), &tasks);
                tasks.graceful().vital("listener", serve);
                Ok(Some(stop))
            }
            (Listener::Ingress(_, port), [socket]) => {
                if let (None, Some(settings)) = (&self.proxy, &self.settings) {
                    let proxy =
                        DataPlane::start(self.proxy_config(settings), self.routing.clone(), &self.tasks);
                    self.proxy = Some(proxy.map_err(io::Error::other)?);
                }
                let Some(proxy) = &self.proxy else { return Ok(None) };
                Ok(Some(proxy.listen(port, socket.try_clone()?)?))
            }
            _ => Err(io::Error::other(format!("{listener:?} has come without its sockets"))),
        }
    }

    fn proxy_config(&self, settings: &IngressSettings) -> data_plane::Config {
        let lines = self.access_log.clone();
        let access_log: data_plane::AccessLog = Arc::new(move |line| lines.push(line));
        data_plane::Config {
            threads: self.resources.proxy_threads,
            limits: Limits::for_open_files(self.resources.open_files),
            https_port: settings.https_port,
            front_proxies: settings.front_proxies.clone(),
            hsts: settings.hsts,
            priority: Some(network::policy::INGRESS_PRIORITY),
            source_addresses: self.source_addresses.subscribe(),
            access_log: settings.has_access_log.then_some(access_log),
            clock: Arc::new(SystemClock),
        }
    }

    pub fn sockets(&self) -> Vec<Arc<OwnedFd>> {
        self.listeners.values().flat_map(|(_, sockets)| sockets.iter().cloned()).collect()
    }

    pub fn serving(&self) -> Serving {
        Serving {
            dns: self.listeners.keys().any(|it| matches!(it, Listener::Dns(_))),
            ingress: self.listeners.keys().any(|it| matches!(it, Listener::Ingress(..))),
        }
    }

    pub fn metrics(&self) -> String {
        self.dns.metrics() + &self.routing.metrics()
    }

    /// Returns when the threads of the DNS and of the proxy have each run a task.
    pub fn ping(&self) -> impl Future<Output = ()> + use<> {
        let (dns, proxy) = (self.tasks.job("ping", async {}), self.proxy.as_ref().map(DataPlane::ping));
        async move {
            let _ = dns.await;
            if let Some(proxy) = proxy {
                proxy.await;
            }
        }
    }

    /// Closes the ports. The future ends when the queries and the connections have.
    pub fn drain(&mut self) -> impl Future<Output = ()> + use<> {
        self.listeners.clear();
        self.is_draining = true;
        let (dns, proxy) = (self.dns_tasks.clone(), self.proxy.take().map(DataPlane::drain));
        async move {
            dns.wait().await;
            if let Some(proxy) = proxy {
                proxy.await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_drains_opens_no_port_again() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _context = runtime.enter();
        let resources = Resources { proxy_threads: 1, open_files: 64 };
        let mut services = Services::new(resources, Arc::default(), &Tasks::default());
        let listen = |services: &mut Services| {
            let (udp, tcp) = dns::bind(([127, 0, 0, 1], 0).into()).unwrap();
            let listener = Listener::Dns(tcp.local_addr().unwrap());
            services.listen(vec![listener], vec![udp.into(), tcp.into()]).unwrap();
            services.sockets().len()
        };
        assert_eq!(listen(&mut services), 2);
        let _drained = services.drain();
        assert_eq!(listen(&mut services), 0);
    }
}
