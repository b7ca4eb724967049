//! Finds the server that an `auth-url` names.
//!
//! The proxy connects with the Ingress's identity, so a URL must reach no more than a backend may:
//!
//! - A host that Ingresses serve is reached through its routes, with their protections.
//! - A Service of another namespace must consent, or that namespace must have published the path to everyone.
//! - Any other host is treated as an ExternalName.

use std::collections::BTreeSet;

use client::Key;

use super::annotations::{AuthUrl, list};
use super::{Outdated, Planner, References, endpoints};
use crate::model::{Filter, Piece, Port, Route, ServicePort};

/// On a Service: the namespaces whose `auth-url` may name it, or `*`.
const CONSENT: &str = "corten.dev/auth-url-namespaces";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthServer {
    OwnHost,
    /// The [`target`] of the URL.
    Endpoints(ServicePort),
}

/// The Service or the external name that a URL's host would be.
pub fn target(url: &AuthUrl, cluster_domain: &str) -> Option<ServicePort> {
    let host = url.host.as_deref()?;
    let short = host.strip_suffix(cluster_domain).and_then(|it| it.strip_suffix('.')).unwrap_or(host);
    let service = match Vec::from_iter(short.split('.'))[..] {
        [name, namespace, "svc"] => Key::new(namespace, name),
        _ => Key::new("", host.trim_matches(['[', ']'])),
    };
    Some(ServicePort { service, port: Port::Number(url.port.into()) })
}

/// The name of a [`target`] that is no Service.
pub fn external_name(target: &ServicePort) -> Option<&str> {
    target.service.namespace.is_empty().then_some(target.service.name.as_str())
}

impl Planner {
    /// `namespace` is that of the Ingress. No error tells what exists in another namespace.
    pub(super) fn find_auth_server(
        &self,
        namespace: &str,
        url: &AuthUrl,
        references: &References,
    ) -> Result<AuthServer, String> {
        let is_own_port =
            [80, 443].contains(&url.port) || self.listeners.iter().any(|it| it.port() == url.port);
        let Some(target) = target(url, &self.config.cluster_domain) else {
            let error = || format!("the Ingress does not serve the port {}", url.port);
            return is_own_port.then_some(AuthServer::OwnHost).ok_or_else(error);
        };
        let Some(name) = external_name(&target) else {
            if target.service.namespace == namespace
                || has_consent(&target.service, namespace, references)
                || self.is_public(&target, url, references)
            {
                return Ok(AuthServer::Endpoints(target));
            }
            return Err(format!(
                "the Service {} is in another namespace, and no Ingress there serves this path to everyone; \
                 annotate the Service with {CONSENT}={namespace}",
                target.service
            ));
        };
        // A wildcard does not count: it would stand in for a server elsewhere, and might respond with 200.
        let owner = self.users_by_age(name).into_iter().next().filter(|_| is_own_port);
        let (addresses, problem) = self.external_names.addresses(name);
        // Any namespace can claim an unused host. So where the DNS may be followed, it decides.
        let is_served =
            owner.is_some_and(|it| it.namespace == namespace || !self.external_names.may_lead_outside(name));
        match problem {
            _ if is_served => Ok(AuthServer::OwnHost),
            Some(problem) if addresses.is_empty() => Err(format!(
                "{name}:{} is neither an Ingress's host nor NAME.NAMESPACE.svc.{}, so it is an external name, \
                 {problem}",
                url.port, self.config.cluster_domain
            )),
            _ => Ok(AuthServer::Endpoints(target)),
        }
    }

    /// The Ingresses whose `auth-url` leads elsewhere after these changes.
    pub(super) fn with_moved_auth_server(
        &self,
        outdated: &Outdated,
        services: &BTreeSet<Key>,
        ingresses: &BTreeSet<Key>,
        references: &References,
    ) -> Vec<Key> {
        let has_moved = |key: &&Key| {
            let auth_server = self.ingresses.get(*key).and_then(|(_, it)| it.auth_server.as_ref());
            auth_server
                .is_some_and(|(url, old)| self.find_auth_server(&key.namespace, url, references) != *old)
        };
        self.touched_auth_users(outdated, services, ingresses)
            .into_iter()
            .filter(has_moved)
            .cloned()
            .collect()
    }

    /// The Ingresses whose `auth-url` names something that has changed.
    pub(super) fn touched_auth_users(
        &self,
        outdated: &Outdated,
        services: &BTreeSet<Key>,
        ingresses: &BTreeSet<Key>,
    ) -> BTreeSet<&Key> {
        let mut users = BTreeSet::new();
        if self.auth_users.is_empty() {
            return users;
        }
        let from =
            |service: Key| self.auth_users.range(ServicePort { service, port: Port::Number(i32::MIN) }..);
        for service in outdated.hosts.iter().map(|host| Key::new("", host)).chain(services.iter().cloned()) {
            let found = from(service.clone()).take_while(|(target, _)| target.service == service);
            users.extend(found.flat_map(|(_, users)| users.keys()));
        }
        for namespace in ordered::btree_set(ingresses.iter().map(|key| &key.namespace)) {
            let found =
                from(Key::new(namespace, "")).take_while(|(it, _)| it.service.namespace == *namespace);
            users.extend(found.flat_map(|(_, users)| users.keys()));
        }
        let external = outdated.backends.iter().filter(|target| external_name(target).is_some());
        users
            .extend(external.filter_map(|target| self.auth_users.get(target)).flat_map(|users| users.keys()));
        users
    }

    /// Whether any client could send this request to the Service through an Ingress.
    fn is_public(&self, target: &ServicePort, url: &AuthUrl, references: &References) -> bool {
        let Some(path) = constant_path(url) else { return false };
        let is_target = |other: &ServicePort| endpoints::is_same_port(target, other, references);
        let users = self.targets_of(&target.service).flat_map(|(_, users)| users.keys());
        let owners = users.filter(|key| key.namespace == target.service.namespace);
        owners.flat_map(|key| self.hosts_of(key)).any(|name| {
            let (host, _) = self.merge_host(name);
            let route = host.routes.iter().find(|(condition, _)| condition.path.matches(path.as_bytes()));
            route.is_some_and(|(_, route)| {
                is_open(route) && route.backends.iter().filter_map(|it| it.target.as_ref()).any(is_target)
            })
        })
    }
}

fn has_consent(service: &Key, namespace: &str, references: &References) -> bool {
    let service = references.services.get_key(service);
    let value = service.as_ref().and_then(|service| service.metadata.annotations.as_ref()?.get(CONSENT));
    value.is_some_and(|value| list(value).any(|it| it == "*" || it == namespace))
}

/// `None` if it has a variable, or if a server might read it as another path.
fn constant_path(url: &AuthUrl) -> Option<&str> {
    let path = match &url.path.0[..] {
        [Piece::Text(text)] => text.split('?').next()?,
        [Piece::Text(text), ..] => text.split_once('?')?.0,
        _ => return None,
    };
    let is_plain = path.chars().all(|c| c.is_ascii_alphanumeric() || "/-_.~".contains(c));
    (is_plain && !path.contains("//") && !path.contains("/.")).then_some(path)
}

/// Whether every request reaches the backend, with its path unchanged.
fn is_open(route: &Route) -> bool {
    route.filters.iter().all(|filter| {
        matches!(
            filter,
            Filter::HttpOnly
                | Filter::RedirectToHttps(_)
                | Filter::Cors(_)
                | Filter::LimitBody(_)
                | Filter::ResponseHeaders(_)
                | Filter::Replace(_)
                | Filter::SetHeader { .. }
        )
    })
}
