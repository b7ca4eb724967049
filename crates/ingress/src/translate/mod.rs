//! The pure plan: translates Ingresses into updates of the routing table, and into warnings. [`gateway`] does
//! the same for Gateway API.
//!
//! The [`Planner`] caches the translation of each Ingress. A change redoes only the Ingresses, hosts and
//! backends that it touches.

mod aliases;
mod annotations;
mod auth_servers;
mod canaries;
mod endpoints;
mod external_names;
#[cfg(test)]
mod fixture;
pub mod gateway;
mod hosts;
mod objects;
mod other_controllers;
mod policies;
#[cfg(test)]
mod policy_tests;
mod routes;
mod secrets;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use client::Key;
use ordered::{CollectOrdered, StableSort};

use crate::model::{ANY_HOST, Port, ServicePort, Source, TableUpdate, VirtualHost, compile_regex};
use external_names::ExternalNames;
pub use external_names::{ExternalNamePolicy, Lookup};
pub use objects::{Ingress, IngressClass, References, service_of};
pub use routes::config_maps_of;
use routes::{HostClaim, Translation};
pub use secrets::trim as trim_secret;

/// Whether several namespaces may use a host. `*` in `shared_hosts` stands for all.
fn is_shared(host: &str, shared_hosts: &[String]) -> bool {
    host == ANY_HOST || shared_hosts.iter().any(|shared| shared == "*" || shared == host)
}

/// The content of a Warning event.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Warning {
    pub reason: &'static str,
    pub message: String,
}

impl Warning {
    pub fn new(reason: &'static str, message: impl Into<String>) -> Warning {
        Warning { reason, message: message.into() }
    }

    /// Whether requests fail because of it.
    pub fn fails_requests(&self) -> bool {
        self.reason == "InvalidBackend" || self.message.contains(" with 503")
    }
}

/// What has changed since the last plan.
#[derive(Default)]
pub struct Changes {
    /// `None` if it is deleted, or no longer ours.
    pub ingresses: BTreeMap<Key, Option<Arc<Ingress>>>,
    pub secrets: BTreeSet<Key>,
    pub config_maps: BTreeSet<Key>,
    /// Also those whose EndpointSlices have changed.
    pub services: BTreeSet<Key>,
    /// The backends of all Gateway routes, if those were planned again.
    pub gateway_backends: Option<BTreeSet<ServicePort>>,
    /// Of [`Planner::external_names`].
    pub lookups: Vec<(String, Lookup)>,
    /// Those of the nodes that serve, to which no external name may lead.
    pub node_addresses: Option<BTreeSet<IpAddr>>,
}

#[derive(Default)]
pub struct Plan {
    pub update: TableUpdate,
    /// The Ingresses whose [`Planner::warnings`] may have changed.
    pub affected: BTreeSet<Key>,
    /// Whether [`Planner::gateway_warnings`] may have changed, other than by new `gateway_backends`.
    pub has_other_gateway_warnings: bool,
    /// Whether [`Planner::external_names`] may have changed.
    pub has_other_external_names: bool,
}

/// What the administrator has set.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The hosts that several namespaces may use; `*` stands for all.
    pub shared_hosts: Vec<String>,
    /// The Secret for the hosts that have no certificate of their own.
    pub default_certificate: Option<Key>,
    pub external_names: ExternalNamePolicy,
    /// For the names of Services in `auth-url`.
    pub cluster_domain: String,
}

#[derive(Default)]
pub struct Planner {
    config: Config,
    listeners: Vec<SocketAddr>,
    external_names: ExternalNames,
    /// Whether the default certificate is usable. `None` until its Secret was looked for.
    default_certificate: Option<Result<(), Warning>>,
    ingresses: BTreeMap<Key, (Arc<Ingress>, Translation)>,
    hosts: BTreeMap<String, Users>,
    backends: BTreeMap<ServicePort, Users>,
    secrets: BTreeMap<Key, Users>,
    config_maps: BTreeMap<Key, Users>,
    /// By host.
    canaries: BTreeMap<String, Users>,
    /// The Ingresses that have an `auth-url`, by its target.
    auth_users: BTreeMap<ServicePort, Users>,
    /// In `backends`, their user is the empty key.
    gateway_backends: BTreeSet<ServicePort>,
    /// The number of Ingresses that need the HTTPS port.
    tls_users: usize,
}

/// The Ingresses that use a host, backend or Secret, each with its warnings about that.
type Users = BTreeMap<Key, Vec<Warning>>;

/// The entries of the table that a plan must make again.
#[derive(Default)]
struct Outdated {
    hosts: BTreeSet<String>,
    backends: BTreeSet<ServicePort>,
}

/// Adds or removes one user of several things.
fn set_user<'a, T: Ord + Clone + 'a>(
    index: &mut BTreeMap<T, Users>,
    things: impl IntoIterator<Item = &'a T>,
    user: &Key,
    is_user: bool,
) {
    for thing in things {
        let users = index.entry(thing.clone()).or_default();
        if is_user {
            users.insert(user.clone(), Vec::new());
        } else if users.remove(user).is_some() && users.is_empty() {
            index.remove(thing);
        }
    }
}

impl Planner {
    /// `listeners` are the addresses of the data plane, which must not be its own backend.
    pub fn new(config: Config, listeners: Vec<SocketAddr>) -> Planner {
        let external_names = ExternalNames::new(config.external_names.clone());
        Planner { config, listeners, external_names, ..Planner::default() }
    }

    pub fn plan(&mut self, changes: Changes, references: &References) -> Plan {
        let Changes {
            mut ingresses,
            secrets,
            config_maps,
            services,
            gateway_backends,
            lookups,
            node_addresses,
        } = changes;
        let of_secrets = secrets.iter().filter_map(|secret| self.secrets.get(secret));
        let of_maps = config_maps.iter().filter_map(|map| self.config_maps.get(map));
        for user in of_secrets.chain(of_maps).flat_map(Users::keys) {
            ingresses.entry(user.clone()).or_insert_with(|| self.ingress(user).cloned());
        }
        let mut plan = Plan::default();
        let mut outdated = Outdated::default();
        if let Some(addresses) = node_addresses {
            outdated.backends.extend(self.external_names.set_node_addresses(addresses));
        }
        for (name, lookup) in lookups {
            outdated.backends.extend(self.external_names.record(name, lookup));
        }
        for service in &services {
            outdated.backends.extend(self.targets_of(service).map(|(target, _)| target.clone()));
        }
        for (key, ingress) in ingresses {
            self.plan_ingress(key, ingress, references, &mut outdated, &mut plan);
        }
        for key in self.with_moved_auth_server(&outdated, &services, &plan.affected, references) {
            let ingress = self.ingress(&key).cloned();
            self.plan_ingress(key, ingress, references, &mut outdated, &mut plan);
        }
        let Outdated { mut hosts, mut backends } = outdated;
        if let Some(new) = gateway_backends {
            let old = std::mem::replace(&mut self.gateway_backends, new.clone());
            set_user(&mut self.backends, old.difference(&new), &Key::default(), false);
            set_user(&mut self.backends, new.difference(&old), &Key::default(), true);
            backends.extend(old.symmetric_difference(&new).cloned());
        }
        let aliases = Vec::from_iter(hosts.iter().flat_map(|host| self.aliases_of(host)).cloned());
        hosts.extend(aliases);
        for host in hosts {
            self.plan_host(host, &mut plan);
        }
        for target in backends {
            self.plan_backend(target, references, &mut plan);
        }
        plan.has_other_external_names = self.external_names.remove_unused();
        self.plan_default_certificate(&secrets, references, &mut plan);
        plan.has_other_gateway_warnings = plan.affected.remove(&Key::default());
        plan
    }

    fn plan_ingress(
        &mut self,
        key: Key,
        ingress: Option<Arc<Ingress>>,
        references: &References,
        outdated: &mut Outdated,
        plan: &mut Plan,
    ) {
        let new = ingress.map(|ingress| {
            let context = routes::Context {
                references,
                cluster_domain: &self.config.cluster_domain,
                find_auth_server: &|url| self.find_auth_server(&key.namespace, url, references),
            };
            (ingress.clone(), routes::translate(&ingress, context))
        });
        let old = self.ingresses.remove(&key);
        for (entry, is_user) in [(&old, false), (&new, true)] {
            let Some((_, translation)) = entry else { continue };
            set_user(&mut self.hosts, translation.hosts.keys(), &key, is_user);
            set_user(&mut self.canaries, translation.canaries.keys(), &key, is_user);
            set_user(&mut self.backends, &translation.backends, &key, is_user);
            set_user(&mut self.secrets, &translation.secrets, &key, is_user);
            set_user(&mut self.config_maps, &translation.config_maps, &key, is_user);
            let auth_url = translation.auth_server.as_ref().map(|(url, _)| url);
            let auth_target = auth_url.and_then(|url| auth_servers::target(url, &self.config.cluster_domain));
            set_user(&mut self.auth_users, &auth_target, &key, is_user);
            if translation.needs_tls {
                self.tls_users = if is_user { self.tls_users + 1 } else { self.tls_users - 1 };
            }
            outdated.hosts.extend(translation.hosts.keys().chain(translation.canaries.keys()).cloned());
            outdated.backends.extend(translation.backends.iter().cloned());
        }
        plan.affected.insert(key.clone());
        plan.update.sources.push((Source::ingress(key.clone()), new.is_some()));
        self.ingresses.extend(new.map(|new| (key, new)));
    }

    /// The ports of a Service that are in use.
    fn targets_of<'a>(&'a self, service: &'a Key) -> impl Iterator<Item = (&'a ServicePort, &'a Users)> {
        let first = ServicePort { service: service.clone(), port: Port::Number(i32::MIN) };
        self.backends.range(first..).take_while(move |(target, _)| target.service == *service)
    }

    fn plan_default_certificate(
        &mut self,
        changed: &BTreeSet<Key>,
        references: &References,
        plan: &mut Plan,
    ) {
        let Some(key) = &self.config.default_certificate else { return };
        if self.default_certificate == Some(Ok(())) && !changed.contains(key) {
            return;
        }
        let secret = references.secrets.get_key(key).ok_or_else(|| "it is missing".to_owned());
        let certificate = secret.and_then(|secret| secrets::certificate(&secret));
        let state = Some(certificate.as_ref().map(|_| ()).map_err(|error| {
            Warning::new(
                "InvalidSecret",
                format!("the Secret {key} of --ingress-default-certificate: {error}"),
            )
        }));
        if self.default_certificate != state {
            self.default_certificate = state;
            plan.affected.extend(self.ingresses.keys().cloned());
        }
        plan.update.default_certificate = Some(certificate.ok());
    }

    /// In seconds since the epoch.
    fn created(&self, key: &Key) -> i64 {
        let time = self.ingress(key).and_then(|ingress| ingress.metadata.creation_timestamp.as_ref());
        time.map_or(0, |time| time.0.as_second())
    }

    /// The Ingresses that name a host, oldest first. Among those of one second, the key decides.
    pub fn users_by_age(&self, host: &str) -> Vec<Key> {
        let mut users = Vec::from_iter(self.hosts.get(host).into_iter().flat_map(Users::keys).cloned());
        users.stable_sort_by_cached_key(|key| self.created(key));
        users
    }

    /// Whether an Ingress has a rule for a host, and its namespace may use that host.
    pub fn serves(&self, key: &Key, host: &str) -> bool {
        let users = self.users_by_age(host);
        users.contains(key)
            && (is_shared(host, &self.config.shared_hosts) || users[0].namespace == key.namespace)
    }

    pub fn ingress(&self, key: &Key) -> Option<&Arc<Ingress>> {
        self.ingresses.get(key).map(|(ingress, _)| ingress)
    }

    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.ingresses.keys()
    }

    pub fn hosts_of(&self, key: &Key) -> impl Iterator<Item = &String> {
        self.ingresses.get(key).into_iter().flat_map(|(_, translation)| translation.hosts.keys())
    }

    pub fn uses_https(&self, key: &Key) -> bool {
        self.ingresses.get(key).is_some_and(|(_, translation)| translation.needs_tls)
    }

    /// The names that the caller must resolve, and keep resolving.
    pub fn external_names(&self) -> BTreeSet<&str> {
        self.external_names.names()
    }

    pub fn uses_config_map(&self, key: &Key) -> bool {
        self.config_maps.contains_key(key)
    }

    pub fn needs_http(&self) -> bool {
        !self.ingresses.is_empty()
    }

    pub fn needs_https(&self) -> bool {
        self.tls_users > 0 || (self.needs_http() && self.config.default_certificate.is_some())
    }

    /// What is wrong with the endpoints of Gateway routes, by Service.
    pub fn gateway_warnings(&self) -> impl Iterator<Item = (&Key, &Warning)> {
        self.gateway_backends.iter().flat_map(|target| {
            let warnings = self.backends.get(target).and_then(|users| users.get(&Key::default()));
            warnings.into_iter().flatten().map(|warning| (&target.service, warning))
        })
    }

    fn claim(&self, key: &Key, host: &str) -> Option<&HostClaim> {
        self.ingresses.get(key)?.1.hosts.get(host)
    }

    fn merge_host(&self, host: &str) -> (VirtualHost, Vec<(Key, Warning)>) {
        let by_age = self.users_by_age(host);
        let claims = Vec::from_iter(by_age.iter().filter_map(|key| Some((key, self.claim(key, host)?))));
        let aliases = Vec::from_iter(claims.iter().map(|(key, claim)| self.resolve_alias(key, host, claim)));
        let claims =
            claims.iter().zip(&aliases).map(|(&(key, own), alias)| (key, alias.as_ref().unwrap_or(own)));
        let (merged, warnings) =
            hosts::merge(host, &Vec::from_iter(claims), is_shared(host, &self.config.shared_hosts));
        (VirtualHost { created: by_age.first().map_or(0, |key| self.created(key)), ..merged }, warnings)
    }

    fn plan_host(&mut self, host: String, plan: &mut Plan) {
        let (mut merged, of_rules) = self.merge_host(&host);
        let of_canaries = self.attach_canaries(&host, &mut merged);
        for (index, warnings) in [(&mut self.hosts, of_rules), (&mut self.canaries, of_canaries)] {
            let Some(users) = index.get_mut(&host) else { continue };
            for (key, old) in users.iter_mut().filter(|(_, old)| !old.is_empty()) {
                old.clear();
                plan.affected.insert(key.clone());
            }
            for (key, warning) in warnings {
                users.entry(key.clone()).or_default().push(warning);
                plan.affected.insert(key);
            }
        }
        let merged = self.hosts.contains_key(&host).then(|| Arc::new(merged));
        plan.update.hosts.push((host, merged));
    }

    fn plan_backend(&mut self, target: ServicePort, references: &References, plan: &mut Plan) {
        let service =
            references.services.get_key(&target.service).filter(|_| self.backends.contains_key(&target));
        let auth_host = auth_servers::external_name(&target).filter(|_| self.backends.contains_key(&target));
        self.external_names
            .set_name(&target, service.as_deref().and_then(endpoints::external_name).or(auth_host));
        let Some(users) = self.backends.get_mut(&target) else {
            return plan.update.endpoints.push((target, None));
        };
        let (endpoints, warnings) = match auth_host {
            Some(name) => (endpoints::of_external_name(name, &target.port, &self.external_names), Vec::new()),
            None => endpoints::resolve(&target, references, &self.listeners, &self.external_names),
        };
        for (key, old) in users.iter_mut().filter(|(_, old)| **old != warnings) {
            old.clone_from(&warnings);
            plan.affected.insert(key.clone());
        }
        plan.update.endpoints.push((target, Some(endpoints.into())));
    }

    /// All that is wrong with an Ingress at present.
    pub fn warnings(&self, key: &Key) -> BTreeSet<Warning> {
        let Some((_, translation)) = self.ingresses.get(key) else { return BTreeSet::new() };
        let hosts = translation.hosts.keys().filter_map(|host| self.hosts.get(host));
        let backends = translation.backends.iter().filter_map(|target| self.backends.get(target));
        let canaries = translation.canaries.keys().filter_map(|host| self.canaries.get(host));
        let in_context = hosts.chain(canaries).chain(backends).filter_map(|users| users.get(key)).flatten();
        let needs_default =
            translation.hosts.values().any(|claim| claim.has_tls && claim.certificates.is_empty());
        let of_default =
            self.default_certificate.iter().filter_map(|it| it.as_ref().err().filter(|_| needs_default));
        translation.warnings.iter().chain(in_context).chain(of_default).cloned().collect_set()
    }
}
