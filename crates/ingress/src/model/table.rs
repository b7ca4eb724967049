//! The routing table. An update replaces single hosts and endpoint sets, so its cost does not grow with the
//! table. A request keeps the entries that it began with.
//!
//! Ingresses and Gateways can both have a host. The one that names it more specifically gets all its requests,
//! or else the older one. Only rules without any host are tried one after the other.
//!
//! Listeners for HTTPS and for TLS can share a port. The one with the more specific host name gets a connection.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use ordered::StableSort;
use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;
use serde::{Deserialize, Serialize};
use serde_with::As;

use super::{
    Certificate, Endpoint, GatewayPorts, Match, RequestView, Route, ServicePort, Source, TlsAction, TlsRoute,
    TransportPort, wire,
};

/// The name of the host that takes the requests for all hosts that are not in the table.
pub const ANY_HOST: &str = "";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListenPort {
    pub number: u16,
    pub protocol: PortProtocol,
    /// Whether Ingresses are served on it, beside any Gateways.
    pub has_ingresses: bool,
}

impl ListenPort {
    pub fn is_tls(self) -> bool {
        self.protocol == PortProtocol::Tls
    }

    pub fn transport_port(self) -> TransportPort {
        match self.protocol {
            PortProtocol::Udp => TransportPort::Udp(self.number),
            _ => TransportPort::Tcp(self.number),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PortProtocol {
    Http,
    /// HTTPS, or any other protocol in TLS.
    Tls,
    Tcp,
    Udp,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VirtualHost {
    /// In the order in which they are tried.
    #[serde(with = "As::<wire::SharedRoutes>")]
    pub routes: Vec<(Match, Arc<Route>)>,
    /// An Ingress asks for TLS for the host, even if its certificate is missing.
    pub has_tls: bool,
    /// The first that is valid for the name is served.
    pub certificates: Vec<Arc<Certificate>>,
    /// Takes the host's TLS connections undecrypted.
    pub passthrough: Option<Arc<Route>>,
    /// A route has [`super::Filter::ClientCertificate`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub asks_for_client_certificates: bool,
    /// When its oldest object was created, in seconds since the epoch.
    pub created: i64,
}

impl VirtualHost {
    /// Of two matches with equal precedence, the earlier one wins.
    pub fn new(routes: &[Arc<Route>]) -> VirtualHost {
        let each = routes.iter().flat_map(|route| route.matches.iter().map(|it| (it.clone(), route.clone())));
        let mut routes = Vec::from_iter(each);
        routes.stable_sort_by_key(|(condition, _)| Reverse(condition.precedence()));
        VirtualHost { routes, ..VirtualHost::default() }
    }
}

/// The listeners of all Gateways that have one port and host name.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GatewayListener {
    pub certificates: Vec<Arc<Certificate>>,
    /// By the host names of its routes.
    pub hosts: HashMap<String, Arc<VirtualHost>>,
    pub created: i64,
}

/// Takes effect as a whole. `None` in a list removes an entry.
#[derive(Debug, Default)]
pub struct TableUpdate {
    pub hosts: Vec<(String, Option<Arc<VirtualHost>>)>,
    pub gateways: Option<GatewayPorts>,
    pub default_certificate: Option<Option<Arc<Certificate>>>,
    pub endpoints: Vec<(ServicePort, Option<Arc<[Endpoint]>>)>,
    /// The sources of routes that have changed, and whether each still exists.
    pub sources: Vec<(Source, bool)>,
    /// The responses to ACME's HTTP-01 challenges, by token.
    pub challenges: Vec<(String, Option<String>)>,
}

#[derive(Debug, Default)]
pub struct Table {
    /// Those of Ingresses.
    hosts: HashMap<String, Arc<VirtualHost>>,
    gateways: GatewayPorts,
    /// For Ingresses.
    default_certificate: Option<Arc<Certificate>>,
    endpoints: HashMap<ServicePort, Arc<[Endpoint]>>,
}

/// The wildcard that covers a host in an Ingress, where `*` stands for exactly one label.
pub fn wildcard_of(host: &str) -> Option<String> {
    host.split_once('.').filter(|(label, _)| !label.is_empty()).map(|(_, domain)| ["*.", domain].concat())
}

/// Whether a host name of Gateway API covers another. There `*` stands for one or more labels.
pub fn covers(general: &str, specific: &str) -> bool {
    general == ANY_HOST
        || general == specific
        || general.strip_prefix('*').is_some_and(|end| specific.ends_with(end))
}

/// The entries that cover a host in that way, most specific first.
fn covering<'a, T>(entries: &'a HashMap<String, T>, name: &str) -> impl Iterator<Item = (&'a String, &'a T)> {
    // No name in DNS is longer, and the work grows with the square of the length.
    let dots = name.match_indices('.').filter(|_| name.len() <= 253);
    let wildcards = dots.filter_map(|(at, _)| entries.get_key_value(&format!("*{}", &name[at..])));
    entries.get_key_value(name).into_iter().chain(wildcards).chain(entries.get_key_value(ANY_HOST))
}

/// The greater claim on a host wins.
type Claim = (u8, Reverse<i64>);

fn claim(name: &str, created: i64) -> Claim {
    let specificity = if name == ANY_HOST { 0 } else { 1 + u8::from(!name.starts_with('*')) };
    (specificity, Reverse(created))
}

enum Owner<'a> {
    Ingress(&'a Arc<VirtualHost>),
    Gateway(&'a GatewayListener),
    /// A listener with the protocol TLS, and its route for the name.
    Tls(Option<&'a TlsRoute>),
}

impl Table {
    pub fn apply(&mut self, update: TableUpdate) {
        for (name, host) in update.hosts {
            match host {
                Some(host) => self.hosts.insert(name, host),
                None => self.hosts.remove(&name),
            };
        }
        if let Some(gateways) = update.gateways {
            self.gateways = gateways;
        }
        if let Some(certificate) = update.default_certificate {
            self.default_certificate = certificate;
        }
        for (target, endpoints) in update.endpoints {
            match endpoints {
                Some(endpoints) => self.endpoints.insert(target, endpoints),
                None => self.endpoints.remove(&target),
            };
        }
    }

    /// The Ingresses' entries for a lower-case host name, most specific first.
    fn ingress_hosts(&self, name: &str) -> impl Iterator<Item = (&String, &Arc<VirtualHost>)> {
        let wildcard = std::iter::once_with(move || self.hosts.get_key_value(&wildcard_of(name)?));
        let any = std::iter::once_with(move || self.hosts.get_key_value(ANY_HOST));
        std::iter::once(self.hosts.get_key_value(name)).chain(wildcard).chain(any).flatten()
    }

    /// Of the Ingresses' entries only the most specific counts. Otherwise a rule without a host, from any
    /// namespace, would receive requests for another namespace's host.
    fn owners(&self, port: ListenPort, name: &str) -> impl Iterator<Item = Owner<'_>> {
        let ingress = port.has_ingresses.then(|| self.ingress_hosts(name).next()).flatten();
        let ingress = ingress.map(|(name, host)| (claim(name, host.created), Owner::Ingress(host)));
        let mut both = [ingress, self.gateway_owner(port.number, name)];
        both.sort_by_key(|owner| Reverse(owner.as_ref().map(|(claim, _)| *claim)));
        let is_named = both[0].as_ref().is_some_and(|((specificity, _), _)| *specificity > 0);
        both.into_iter().flatten().take(if is_named { 1 } else { 2 }).map(|(_, owner)| owner)
    }

    /// Of an HTTPS and a TLS listener with the same host name, the one that has a route for `name` counts.
    fn gateway_owner(&self, port: u16, name: &str) -> Option<(Claim, Owner<'_>)> {
        let rank = |own: &str, created: i64, of_route: Option<Claim>| {
            let of_listener = claim(own, created);
            let best = of_route.map_or(of_listener, |it| it.max(of_listener));
            (of_listener.0, own.len(), of_route.is_some(), best)
        };
        let http = self.gateways.http.get(&port).and_then(|listeners| covering(listeners, name).next());
        let http = http.map(|(own, listener)| {
            let of_route = covering(&listener.hosts, name).next().map(|(name, it)| claim(name, it.created));
            (rank(own, listener.created, of_route), Owner::Gateway(listener))
        });
        let tls = self.gateways.tls.get(&port).and_then(|listeners| covering(listeners, name).next());
        let tls = tls.map(|(own, listener)| {
            let found = covering(&listener.hosts, name).next();
            let rank = match found {
                // It has no use for the connection, so it yields to any other owner.
                None if own == ANY_HOST => rank(own, i64::MAX, None),
                _ => rank(own, listener.created, found.map(|(name, it)| claim(name, it.created))),
            };
            (rank, Owner::Tls(found.map(|(_, route)| route)))
        });
        tls.into_iter().chain(http).max_by_key(|(rank, _)| *rank).map(|((.., claim), owner)| (claim, owner))
    }

    /// `name` is the lower-case host name.
    pub fn route(
        &self,
        port: ListenPort,
        name: &str,
        request: &RequestView<'_>,
    ) -> Option<(Arc<VirtualHost>, Arc<Route>)> {
        let of_host = |host: &Arc<VirtualHost>| {
            let (_, route) = host.routes.iter().find(|(condition, _)| condition.matches(request))?;
            Some((host.clone(), route.clone()))
        };
        self.owners(port, name).find_map(|owner| match owner {
            Owner::Ingress(host) => of_host(host),
            Owner::Gateway(listener) => covering(&listener.hosts, name).find_map(|(_, host)| of_host(host)),
            Owner::Tls(_) => None,
        })
    }

    /// `name` is the lower-case server name.
    pub fn tls_action(&self, port: ListenPort, name: &str) -> TlsAction {
        match self.owners(port, name).next() {
            Some(Owner::Ingress(host)) => {
                host.passthrough.clone().map_or(TlsAction::ServeHttps, TlsAction::PassThrough)
            }
            Some(Owner::Tls(Some(it))) if it.certificates.is_empty() => {
                TlsAction::PassThrough(it.route.clone())
            }
            Some(Owner::Tls(Some(it))) => TlsAction::Terminate(it.route.clone()),
            Some(Owner::Tls(None)) => TlsAction::Close,
            None if !self.serves_https(port) => TlsAction::Close,
            Some(Owner::Gateway(_)) | None => TlsAction::ServeHttps,
        }
    }

    fn serves_https(&self, port: ListenPort) -> bool {
        !self.gateways.tls.contains_key(&port.number)
            || self.gateways.http.contains_key(&port.number)
            || (port.has_ingresses && !self.hosts.is_empty())
    }

    pub fn tcp_route(&self, port: u16) -> Option<Arc<Route>> {
        self.gateways.tcp.get(&port).cloned()
    }

    pub fn udp_route(&self, port: u16) -> Option<Arc<Route>> {
        self.gateways.udp.get(&port).cloned()
    }

    pub fn certificate(&self, port: ListenPort, name: &str) -> Option<Arc<Certificate>> {
        let default = self.default_certificate.as_ref().filter(|_| port.has_ingresses);
        let of_owner = self.owners(port, name).find_map(|owner| match owner {
            Owner::Ingress(own) => {
                // These may belong to another namespace, so they come after the default.
                let wider = self.ingress_hosts(name).skip(1).flat_map(|(_, host)| &host.certificates);
                choose(own.certificates.iter().chain(default).chain(wider), name)
            }
            Owner::Gateway(listener) => choose(&listener.certificates, name),
            Owner::Tls(route) => choose(&route?.certificates, name),
        });
        of_owner.or_else(|| default.cloned())
    }

    /// The host, if a handshake for it must ask for the client's certificate.
    pub fn host_with_client_certificates(&self, port: ListenPort, name: &str) -> Option<Arc<VirtualHost>> {
        self.owners(port, name).find_map(|owner| match owner {
            Owner::Ingress(host) if host.asks_for_client_certificates => Some(host.clone()),
            _ => None,
        })
    }

    pub fn endpoints(&self, target: &ServicePort) -> Option<Arc<[Endpoint]>> {
        self.endpoints.get(target).cloned()
    }
}

/// The first that is valid for the name, or else the first.
fn choose<'a>(
    certificates: impl IntoIterator<Item = &'a Arc<Certificate>>,
    name: &str,
) -> Option<Arc<Certificate>> {
    let all = Vec::from_iter(certificates);
    let valid = all.iter().find(|it| all.len() == 1 || is_valid_for(it, name));
    valid.or(all.first()).copied().cloned()
}

pub fn is_valid_for(certificate: &Certificate, name: &str) -> bool {
    let parsed = certificate.cert.first().and_then(|der| ParsedCertificate::try_from(der).ok());
    let pair = parsed.zip(ServerName::try_from(name).ok());
    pair.is_some_and(|(parsed, name)| rustls::client::verify_server_name(&parsed, &name).is_ok())
}
