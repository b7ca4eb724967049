//! Merges the claims of all Ingresses on one host.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use client::Key;

use super::Warning;
use super::routes::HostClaim;
use crate::model::{ACME_CHALLENGES, ANY_HOST, Certificate, Filter, Route, VirtualHost};

/// `claims` are ordered from the oldest Ingress, which wins every conflict. A warning never names an object
/// of another namespace.
pub fn merge(
    host: &str,
    claims: &[(&Key, &HostClaim)],
    is_shared: bool,
) -> (VirtualHost, Vec<(Key, Warning)>) {
    let mut warnings = Vec::new();
    let mut warn =
        |key: &Key, reason, message: String| warnings.push((key.clone(), Warning::new(reason, message)));
    let name = if host == ANY_HOST { "any host" } else { host };
    let (mut routes, mut passthrough) = (Vec::<Arc<Route>>::new(), None::<Arc<Route>>);
    let (mut certificates, mut unrequested) = (Vec::<Arc<Certificate>>::new(), Vec::new());
    let mut paths = HashMap::new();
    let owner = claims.first().map(|(key, _)| &key.namespace);
    let is_admitted = |key: &Key| is_shared || Some(&key.namespace) == owner;
    let has_rules = claims.iter().any(|(key, claim)| !claim.is_alias && is_admitted(key));
    let has_tls = claims.iter().any(|(key, claim)| claim.has_tls && is_admitted(key));
    let https_paths = https_paths(claims);
    // As in ingress-nginx, client certificates protect the whole host. But no namespace imposes them on another.
    let mut client_certificates = HashMap::new();
    for (key, claim) in claims.iter().rev() {
        client_certificates.extend(claim.client_certificate.as_ref().map(|filter| (&key.namespace, filter)));
    }
    for &(key, claim) in claims {
        if !is_admitted(key) {
            let remedy = "an administrator can share it with --ingress-shared-hosts";
            warn(
                key,
                "HostConflict",
                format!("{host} belongs to an older Ingress in another namespace; {remedy}"),
            );
            continue;
        }
        if claim.is_alias && has_rules {
            warn(
                key,
                "HostConflict",
                format!("from-to-www-redirect has no effect: {host} has rules of its own"),
            );
            continue;
        }
        if claim.passthrough.is_some() && !routes.is_empty() {
            warn(
                key,
                "HostConflict",
                format!("ssl-passthrough has no effect: an older Ingress serves {host}"),
            );
            continue;
        }
        if passthrough.is_some() {
            warn(key, "HostConflict", format!("an older Ingress takes TLS for {host} with ssl-passthrough"));
        }
        passthrough = passthrough.or(claim.passthrough.clone());
        let is_served = |own: &Arc<Certificate>| certificates.iter().any(|older| older.cert == own.cert);
        if !claim.has_tls {
            unrequested.extend(claim.certificates.iter().cloned());
        } else if certificates.is_empty() {
            certificates.clone_from(&claim.certificates);
        } else if !claim.certificates.is_empty() && !claim.certificates.iter().any(is_served) {
            warn(key, "HostConflict", format!("the certificate of an older Ingress is served for {name}"));
        }
        // Traefik's users pair an Ingress for each port. The one for HTTPS does the work of both.
        let is_replaced = |route: &Route| {
            route.filters.iter().any(|filter| matches!(filter, Filter::HttpOnly))
                && route.matches.iter().all(|it| https_paths.contains(&(&*key.namespace, it.path.identity())))
        };
        let client_certificate =
            claim.client_certificate.as_ref().or(client_certificates.get(&key.namespace).copied());
        if claim.client_certificate.is_none() && matches!(client_certificate, Some(Filter::Unavailable)) {
            let cause = format!("another Ingress asks for client certificates for {name}, and has an error");
            warn(key, "HostConflict", format!("{cause}; the host responds with 503 until that is fixed"));
        }
        for route in claim.routes.iter().filter(|route| !is_replaced(route)) {
            for condition in &route.matches {
                if *paths.entry(condition.path.identity()).or_insert(key) != key {
                    let path =
                        Some(condition.path.identity().1).filter(|path| !path.is_empty()).unwrap_or("/");
                    warn(key, "PathConflict", format!("an older Ingress serves the path {path:?} of {name}"));
                }
            }
            routes.push(client_certificate.map_or_else(|| route.clone(), |filter| protect(route, filter)));
        }
    }
    certificates.append(&mut unrequested);
    let asks_for_client_certificates =
        routes.iter().flat_map(|route| &route.filters).any(|it| matches!(it, Filter::ClientCertificate(_)));
    let host = VirtualHost::new(&routes);
    (VirtualHost { has_tls, certificates, passthrough, asks_for_client_certificates, ..host }, warnings)
}

/// Puts `filter` before all but those that choose between HTTP and HTTPS. An ACME server has no certificate, so a
/// rule for its challenges is left as it is.
fn protect(route: &Arc<Route>, filter: &Filter) -> Arc<Route> {
    let is_challenge = |path: &str| format!("{path}/").starts_with(ACME_CHALLENGES);
    if route.matches.iter().all(|it| is_challenge(it.path.identity().1)) {
        return route.clone();
    }
    let mut route = Route::clone(route);
    let first =
        route.filters.iter().take_while(|it| matches!(it, Filter::HttpOnly | Filter::RedirectToHttps(_)));
    route.filters.insert(first.count(), filter.clone());
    Arc::new(route)
}

/// The namespaces and paths of the routes that are served on the HTTPS port.
fn https_paths<'a>(claims: &[(&'a Key, &'a HostClaim)]) -> HashSet<(&'a str, (u8, &'a str))> {
    let mut paths = HashSet::new();
    for &(key, claim) in claims {
        for route in &claim.routes {
            if !route.filters.iter().any(|filter| matches!(filter, Filter::HttpOnly)) {
                paths.extend(route.matches.iter().map(|it| (&*key.namespace, it.path.identity())));
            }
        }
    }
    paths
}
