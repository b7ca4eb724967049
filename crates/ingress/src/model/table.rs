//! The routing table. An update replaces single hosts and endpoint sets, so its cost does not grow with the
//! table. A request keeps the entries that it began with.
//!
//! Ingresses and Gateways can both have a host. The one that names it more specifically gets all its requests,
//! or else the older one. Only rules without any host are tried one after the other.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;
use serde::{Deserialize, Serialize};
use serde_with::As;

use super::{Certificate, Endpoint, Match, RequestView, Route, ServicePort, Source, wire};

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
    /// When its oldest object was created, in seconds since the epoch.
    pub created: i64,
}

impl VirtualHost {
    /// Of two matches with equal precedence, the earlier one wins.
    pub fn new(routes: &[Arc<Route>]) -> VirtualHost {
        let each = routes.iter().flat_map(|route| route.matches.iter().map(|it| (it.clone(), route.clone())));
        let mut routes = Vec::from_iter(each);
        routes.sort_by_key(|(condition, _)| Reverse(condition.precedence()));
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

/// By port, and then by host name.
pub type GatewayPorts = HashMap<u16, HashMap<String, GatewayListener>>;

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
    host.split_once('.').filter(|(label, _)| !label.is_empty()).map(|(_, domain)| format!("*.{domain}"))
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
        let listener = self.gateways.get(&port.number).and_then(|listeners| covering(listeners, name).next());
        let gateway = listener.map(|(own, listener)| {
            let of_route =
                covering(&listener.hosts, name).next().map(|(name, host)| claim(name, host.created));
            let of_listener = claim(own, listener.created);
            (of_route.map_or(of_listener, |it| it.max(of_listener)), Owner::Gateway(listener))
        });
        let mut both = [ingress, gateway];
        both.sort_by_key(|owner| Reverse(owner.as_ref().map(|(claim, _)| *claim)));
        let is_named = both[0].as_ref().is_some_and(|((specificity, _), _)| *specificity > 0);
        both.into_iter().flatten().take(if is_named { 1 } else { 2 }).map(|(_, owner)| owner)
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
        })
    }

    pub fn passthrough(&self, port: ListenPort, name: &str) -> Option<Arc<Route>> {
        match self.owners(port, name).next()? {
            Owner::Ingress(host) => host.passthrough.clone(),
            Owner::Gateway(_) => None,
        }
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
        });
        of_owner.or_else(|| default.cloned())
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
