//! The pure plan: translates Ingresses into updates of the routing table, and into warnings. [`gateway`] does
//! the same for Gateway API.
//!
//! The [`Planner`] caches the translation of each Ingress. A change redoes only the Ingresses, hosts and
//! backends that it touches.

mod annotations;
mod endpoints;
mod external_names;
#[cfg(test)]
mod fixture;
pub mod gateway;
mod hosts;
mod objects;
mod other_controllers;
mod routes;
mod secrets;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use client::Key;

use crate::model::{ANY_HOST, Port, ServicePort, Source, TableUpdate, compile_regex};
use external_names::ExternalNames;
pub use external_names::{ExternalNamePolicy, Lookup};
pub use objects::{Ingress, IngressClass, References, service_of};
use routes::Translation;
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
}

/// What has changed since the last plan.
#[derive(Default)]
pub struct Changes {
    /// `None` if it is deleted, or no longer ours.
    pub ingresses: BTreeMap<Key, Option<Arc<Ingress>>>,
    pub secrets: BTreeSet<Key>,
    /// Also those whose EndpointSlices have changed.
    pub services: BTreeSet<Key>,
    /// The backends of all Gateway routes, if those were planned again.
    pub gateway_backends: Option<BTreeSet<ServicePort>>,
    /// Of [`Planner::external_names`].
    pub lookups: Vec<(String, Lookup)>,
}

pub struct Plan {
    pub update: TableUpdate,
    /// The Ingresses whose [`Planner::warnings`] may have changed.
    pub affected: BTreeSet<Key>,
}

/// What the administrator has set.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The hosts that several namespaces may use; `*` stands for all.
    pub shared_hosts: Vec<String>,
    /// The Secret for the hosts that have no certificate of their own.
    pub default_certificate: Option<Key>,
    pub external_names: ExternalNamePolicy,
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
    /// In `backends`, their user is the empty key.
    gateway_backends: BTreeSet<ServicePort>,
    /// The number of Ingresses that need the HTTPS port.
    tls_users: usize,
}

/// The Ingresses that use a host, backend or Secret, each with its warnings about that.
type Users = BTreeMap<Key, Vec<Warning>>;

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
        let Changes { mut ingresses, secrets, services, gateway_backends, lookups } = changes;
        for user in secrets.iter().filter_map(|secret| self.secrets.get(secret)).flat_map(Users::keys) {
            ingresses
                .entry(user.clone())
                .or_insert_with(|| self.ingresses.get(user).map(|(it, _)| it.clone()));
        }
        let mut plan = Plan { update: TableUpdate::default(), affected: ingresses.keys().cloned().collect() };
        let (mut hosts, mut backends) = (BTreeSet::new(), BTreeSet::new());
        for (key, ingress) in ingresses {
            let old = self.ingresses.remove(&key);
            let new =
                ingress.map(|ingress| (ingress.clone(), routes::translate(&ingress, &references.secrets)));
            for (entry, is_user) in [(&old, false), (&new, true)] {
                let Some((_, translation)) = entry else { continue };
                set_user(&mut self.hosts, translation.hosts.keys(), &key, is_user);
                set_user(&mut self.backends, &translation.backends, &key, is_user);
                set_user(&mut self.secrets, &translation.secrets, &key, is_user);
                if translation.needs_tls {
                    self.tls_users = if is_user { self.tls_users + 1 } else { self.tls_users - 1 };
                }
                hosts.extend(translation.hosts.keys().cloned());
                backends.extend(translation.backends.iter().cloned());
            }
            plan.update.sources.push((Source::ingress(key.clone()), new.is_some()));
            self.ingresses.extend(new.map(|new| (key, new)));
        }
        if let Some(new) = gateway_backends {
            let old = std::mem::replace(&mut self.gateway_backends, new.clone());
            set_user(&mut self.backends, old.difference(&new), &Key::default(), false);
            set_user(&mut self.backends, new.difference(&old), &Key::default(), true);
            backends.extend(old.symmetric_difference(&new).cloned());
        }
        for service in services {
            let first = ServicePort { service: service.clone(), port: Port::Number(i32::MIN) };
            let targets = self.backends.range(first..).map(|(target, _)| target);
            backends.extend(targets.take_while(|target| target.service == service).cloned());
        }
        for (name, lookup) in lookups {
            backends.extend(self.external_names.record(name, lookup));
        }
        for host in hosts {
            self.plan_host(host, &mut plan);
        }
        for target in backends {
            self.plan_backend(target, references, &mut plan);
        }
        self.external_names.remove_unused();
        self.plan_default_certificate(&secrets, references, &mut plan);
        plan.affected.remove(&Key::default());
        plan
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
        users.sort_by_cached_key(|key| self.created(key));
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

    fn plan_host(&mut self, host: String, plan: &mut Plan) {
        let by_age = self.users_by_age(&host);
        let claims =
            by_age.iter().filter_map(|key| Some((key, self.ingresses.get(key)?.1.hosts.get(&host)?)));
        let (mut merged, warnings) =
            hosts::merge(&host, &Vec::from_iter(claims), is_shared(&host, &self.config.shared_hosts));
        merged.created = by_age.first().map_or(0, |key| self.created(key));
        let Some(users) = self.hosts.get_mut(&host) else { return plan.update.hosts.push((host, None)) };
        for (key, old) in users.iter_mut().filter(|(_, old)| !old.is_empty()) {
            old.clear();
            plan.affected.insert(key.clone());
        }
        for (key, warning) in warnings {
            users.entry(key.clone()).or_default().push(warning);
            plan.affected.insert(key);
        }
        plan.update.hosts.push((host, Some(Arc::new(merged))));
    }

    fn plan_backend(&mut self, target: ServicePort, references: &References, plan: &mut Plan) {
        let service =
            references.services.get_key(&target.service).filter(|_| self.backends.contains_key(&target));
        self.external_names.set_name(&target, service.as_deref().and_then(endpoints::external_name));
        let Some(users) = self.backends.get_mut(&target) else {
            return plan.update.endpoints.push((target, None));
        };
        let (endpoints, warnings) =
            endpoints::resolve(&target, references, &self.listeners, &self.external_names);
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
        let in_context = hosts.chain(backends).filter_map(|users| users.get(key)).flatten();
        let needs_default =
            translation.hosts.values().any(|claim| claim.has_tls && claim.certificates.is_empty());
        let of_default =
            self.default_certificate.iter().filter_map(|it| it.as_ref().err().filter(|_| needs_default));
        translation.warnings.iter().chain(in_context).chain(of_default).cloned().collect()
    }
}
