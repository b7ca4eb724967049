//! Merges the claims of all Ingresses on one host.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use client::Key;

use super::Warning;
use super::routes::{HostClaim, regex};
use crate::model::{ACME_CHALLENGES, ANY_HOST, Certificate, Filter, PathMatch, Route, VirtualHost};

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
    // An alias stays while its certificate is ordered.
    let is_solver =
        |claim: &HostClaim| !claim.routes.is_empty() && claim.routes.iter().all(|it| is_challenge(it));
    let has_rules =
        claims.iter().any(|(key, claim)| !claim.is_alias && !is_solver(claim) && is_admitted(key));
    let mut first_alias = None;
    let has_tls = claims
        .iter()
        .any(|(key, claim)| claim.has_tls && is_admitted(key) && !(has_rules && claim.alias_of.is_some()));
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
        let annotation = if claim.alias_of.is_some() { "server-alias" } else { "from-to-www-redirect" };
        if claim.is_alias && has_rules {
            warn(key, "HostConflict", format!("{annotation} has no effect: {host} has rules of its own"));
            continue;
        }
        if claim.is_alias {
            let (first, target) = *first_alias.get_or_insert((key, &claim.alias_of));
            if first != key {
                if first.namespace != key.namespace || *target != claim.alias_of {
                    warn(
                        key,
                        "HostConflict",
                        format!("{annotation} has no effect: an older Ingress has {host}"),
                    );
                }
                continue;
            }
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
    let with_regex = claims.iter().filter(|(_, claim)| claim.uses_regex).map(|(key, _)| &key.namespace);
    let with_regex = HashSet::<&String>::from_iter(with_regex);
    let affected = routes.iter().filter(|route| with_regex.contains(&route.source.key.namespace));
    let widened = Vec::from_iter(affected.filter_map(|route| widen(route)));
    routes.extend(widened);
    certificates.append(&mut unrequested);
    let asks_for_client_certificates =
        routes.iter().flat_map(|route| &route.filters).any(|it| matches!(it, Filter::ClientCertificate(_)));
    let host = VirtualHost::new(&routes);
    (VirtualHost { has_tls, certificates, passthrough, asks_for_client_certificates, ..host }, warnings)
}

fn is_challenge(route: &Route) -> bool {
    route.matches.iter().all(|it| format!("{}/", it.path.identity().1).starts_with(ACME_CHALLENGES))
}

/// In ingress-nginx, one Ingress with regular expressions makes all paths of its host such, and case-insensitive. A
/// route that keeps clients out gets a copy that matches so, or a shorter path would let them in.
fn widen(route: &Route) -> Option<Arc<Route>> {
    use Filter::{AllowSources, AnyOf, BasicAuth, DenySources, ExternalAuth, Unavailable};
    let keeps_out = |it: &Filter| {
        matches!(
            it,
            Unavailable | AllowSources(_) | DenySources(_) | BasicAuth { .. } | ExternalAuth(_) | AnyOf(_)
        )
    };
    let (path, end) = match &route.matches.first().filter(|_| route.filters.iter().any(keeps_out))?.path {
        PathMatch::Exact(path) => (path, "$"),
        PathMatch::SegmentPrefix(path) => (path, "(?:/|$)"),
        PathMatch::StringPrefix(path) => (path, ""),
        PathMatch::Regex { .. } | PathMatch::Fallback => return None,
    };
    let compile = |text: &str| regex(&format!("^(?:{text}){end}"));
    let pattern = compile(path).or_else(|_| compile(&regex::escape(path))).ok().filter(|_| path.len() > 1)?;
    let matches = vec![PathMatch::Regex { pattern, length: path.len() }.into()];
    Some(Arc::new(Route { matches, ..route.clone() }))
}

/// Puts `filter` before all but those that choose between HTTP and HTTPS, or add headers. An ACME server has no
/// certificate, so a rule for its challenges is left as it is.
fn protect(route: &Arc<Route>, filter: &Filter) -> Arc<Route> {
    if is_challenge(route) {
        return route.clone();
    }
    let mut route = Route::clone(route);
    let first = route.filters.iter().take_while(|it| {
        matches!(it, Filter::HttpOnly | Filter::ResponseHeaders(_) | Filter::RedirectToHttps(_))
    });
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
