//! Translates one Ingress, with what it refers to, into what it claims of each host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::core::v1::Secret;
use api::networking::v1::{HTTPIngressPath, IngressBackend, IngressTLS};
use client::{Key, key_of};
use regex::bytes::Regex;

use super::annotations::{AuthUrl, Options};
use super::auth_servers::AuthServer;
use super::canaries::CanaryRule;
use super::secrets::certificate;
use super::{Ingress, References, Warning};
use crate::model::{
    ACME_CHALLENGES, ANY_HOST, Backend, Canary, Certificate, Filter, HttpsRedirect, PathMatch, Port, Route,
    ServicePort, Source, is_valid_for, wildcard_of,
};

#[derive(Default)]
pub struct Translation {
    pub hosts: BTreeMap<String, HostClaim>,
    /// The Secrets that it has looked for, found or not.
    pub secrets: BTreeSet<Key>,
    pub config_maps: BTreeSet<Key>,
    pub backends: BTreeSet<ServicePort>,
    /// By host. A canary has these in place of `hosts`.
    pub canaries: BTreeMap<String, Vec<CanaryRule>>,
    /// Where its `auth-url` was found to lead. That depends on other Ingresses.
    pub auth_server: Option<(AuthUrl, Result<AuthServer, String>)>,
    pub warnings: Vec<Warning>,
    /// Whether it has any use for the HTTPS port.
    pub needs_tls: bool,
}

/// What one Ingress contributes to a host.
#[derive(Clone, Default)]
pub struct HostClaim {
    pub routes: Vec<Arc<Route>>,
    /// A `tls` entry has the host, even if its certificate is missing.
    pub has_tls: bool,
    /// In the order of preference.
    pub certificates: Vec<Arc<Certificate>>,
    pub passthrough: Option<Arc<Route>>,
    /// The filter for client certificates, which the routes do not have yet.
    pub client_certificate: Option<Filter>,
    /// It is only another name, from `from-to-www-redirect` or `server-alias`, and yields to any rule for that host.
    pub is_alias: bool,
    /// With `server-alias`, the host whose routes it gets.
    pub alias_of: Option<String>,
    /// The names whose `alias_of` is this host.
    pub aliases: Vec<String>,
    pub uses_regex: bool,
}

/// What a translation needs beside the Ingress.
pub struct Context<'a> {
    pub references: &'a References,
    pub cluster_domain: &'a str,
    pub find_auth_server: &'a dyn Fn(&AuthUrl) -> Result<AuthServer, String>,
}

pub struct Translator<'a> {
    pub key: Key,
    pub options: Options,
    pub context: Context<'a>,
    pub client_certificate: Option<Filter>,
    pub authentication: Vec<Filter>,
    pub response_headers: Option<Filter>,
    pub result: Translation,
}

fn options(ingress: &Ingress) -> Options {
    let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
    Options::parse(namespace, ingress.metadata.annotations.as_ref().unwrap_or(&BTreeMap::new()))
}

/// The ConfigMaps that must be in the [`References`] before the Ingress is planned.
pub fn config_maps_of(ingress: &Ingress) -> Vec<Key> {
    let namespace = key_of(ingress).namespace;
    options(ingress).config_maps().map(|name| Key::new(&namespace, name)).collect()
}

pub fn translate(ingress: &Ingress, context: Context<'_>) -> Translation {
    let mut translator = Translator {
        key: key_of(ingress),
        options: options(ingress),
        context,
        client_certificate: None,
        authentication: Vec::new(),
        response_headers: None,
        result: Translation::default(),
    };
    if let Some(canary) = translator.options.canary.take() {
        translator.add_canaries(ingress, &canary);
        translator.result.warnings.append(&mut translator.options.warnings);
        return translator.result;
    }
    translator.read_policies();
    translator.add_hosts(ingress);
    translator.add_certificates(ingress.spec.tls.as_deref().unwrap_or_default());
    let Translator { options, mut result, .. } = translator;
    let has_tls = ingress.spec.tls.as_ref().is_some_and(|entries| !entries.is_empty());
    result.needs_tls = has_tls
        || options.passthrough
        || options.https_only
        || options.https_unless_forwarded
        || options.asks_for_client_certificates
        || options.names_https;
    result.warnings.extend(options.warnings);
    result
}

/// It has the host without a name if there is no rule.
fn paths_by_host(ingress: &Ingress) -> BTreeMap<&str, Vec<&HTTPIngressPath>> {
    let mut paths: BTreeMap<&str, Vec<&HTTPIngressPath>> = BTreeMap::new();
    for rule in ingress.spec.rules.iter().flatten() {
        let host = paths.entry(rule.host.as_deref().unwrap_or(ANY_HOST)).or_default();
        host.extend(rule.http.iter().flat_map(|http| &http.paths));
    }
    if paths.is_empty() {
        paths.insert(ANY_HOST, Vec::new());
    }
    paths
}

fn path_text(path: &HTTPIngressPath) -> &str {
    path.path.as_deref().filter(|path| !path.is_empty()).unwrap_or("/")
}

fn path_match(path: &str, path_type: &str, uses_regex: bool) -> Result<PathMatch, regex::Error> {
    Ok(match path_type {
        "Exact" => PathMatch::Exact(path.to_owned()),
        _ if uses_regex => PathMatch::Regex { pattern: regex(&format!("^(?:{path})"))?, length: path.len() },
        "Prefix" => PathMatch::SegmentPrefix(path.trim_end_matches('/').to_owned()),
        _ => PathMatch::StringPrefix(path.to_owned()),
    })
}

fn tls_hosts(entry: &IngressTLS) -> &[String] {
    entry.hosts.as_deref().unwrap_or_default()
}

fn covers(entry: &IngressTLS, host: &str) -> bool {
    let wildcard = wildcard_of(host);
    tls_hosts(entry).iter().any(|name| name == host || Some(name) == wildcard.as_ref())
}

/// cert-manager can add its rule to the application's own Ingress, whose annotations would keep the CA out.
fn is_cert_manager_solver(path: &HTTPIngressPath) -> bool {
    path.path.as_ref().is_some_and(|path| path.starts_with(ACME_CHALLENGES))
        && path.backend.service.as_ref().is_some_and(|it| it.name.starts_with("cm-acme-http-solver-"))
}

impl Translator<'_> {
    fn warn(&mut self, reason: &'static str, message: String) {
        self.result.warnings.push(Warning::new(reason, message));
    }

    /// The only place that reads Secrets, and only those of the Ingress's namespace.
    pub fn secret(&mut self, name: &str) -> Result<Arc<Secret>, String> {
        let key = Key::new(&self.key.namespace, name);
        let secret = self.context.references.secrets.get_key(&key);
        self.result.secrets.insert(key);
        secret.ok_or_else(|| "it does not exist in this namespace".to_owned())
    }

    fn add_canaries(&mut self, ingress: &Ingress, canary: &Canary) {
        if self.options.unavailable {
            return;
        }
        for (host, paths) in paths_by_host(ingress) {
            let of_paths = paths.into_iter().map(|path| {
                let both =
                    [false, true].map(|uses_regex| path_match(path_text(path), &path.path_type, uses_regex));
                (both.into_iter().flatten().collect(), &path.backend)
            });
            let default = ingress.spec.default_backend.iter().map(|it| (vec![PathMatch::Fallback], it));
            for (conditions, backend) in of_paths.chain(default) {
                let Some(backend) = self.backend(backend) else { continue };
                let rule = CanaryRule { conditions, canary: Canary { backend, ..canary.clone() } };
                self.result.canaries.entry(host.to_owned()).or_default().push(rule);
            }
        }
    }

    fn add_hosts(&mut self, ingress: &Ingress) {
        let spec = &ingress.spec;
        let tls = spec.tls.as_deref().unwrap_or_default();
        let paths = paths_by_host(ingress);
        for (host, paths) in &paths {
            // All namespaces share the rules without a host, so one's certificate must not redirect another's.
            let may_redirect = *host != ANY_HOST || !tls.is_empty();
            let claim = self.claim(host, paths, spec.default_backend.as_ref(), may_redirect);
            self.result.hosts.insert((*host).to_owned(), claim);
        }
        self.add_aliases();
        // A host that only `tls` names is served by the rules without a host.
        if let Some(any) = self.result.hosts.get(ANY_HOST).cloned() {
            for host in tls.iter().flat_map(tls_hosts) {
                self.result.hosts.entry(host.clone()).or_insert_with(|| any.clone());
            }
        }
        if self.options.www_redirect {
            for host in paths.keys().filter(|host| **host != ANY_HOST && !host.starts_with('*')) {
                let alias = host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned);
                let route =
                    self.route(PathMatch::Fallback, vec![Filter::RedirectToHost((*host).to_owned())], None);
                let claim = HostClaim { routes: vec![route], is_alias: true, ..HostClaim::default() };
                self.result.hosts.entry(alias).or_insert(claim);
            }
        }
    }

    fn add_aliases(&mut self) {
        let aliases = std::mem::take(&mut self.options.aliases);
        let Some((host, claim)) = self.result.hosts.iter_mut().find(|(host, _)| *host != ANY_HOST) else {
            if !aliases.is_empty() {
                self.warn("InvalidAnnotation", "server-alias needs a rule with a host".to_owned());
            }
            return;
        };
        claim.aliases.clone_from(&aliases);
        let claim = HostClaim { is_alias: true, alias_of: Some(host.clone()), ..HostClaim::default() };
        for alias in aliases {
            self.result.hosts.entry(alias).or_insert_with(|| claim.clone());
        }
    }

    fn claim(
        &mut self,
        host: &str,
        paths: &[&HTTPIngressPath],
        default: Option<&IngressBackend>,
        may_redirect: bool,
    ) -> HostClaim {
        if self.options.passthrough {
            return self.passthrough(host, paths, default);
        }
        let mut claim = HostClaim { uses_regex: self.options.use_regex, ..HostClaim::default() };
        if self.options.asks_for_client_certificates {
            let own = self.client_certificate.clone().filter(|_| !self.options.unavailable);
            claim.client_certificate = Some(own.unwrap_or(Filter::Unavailable));
        }
        if let Some(redirect) = self.options.app_root.clone() {
            let filters = self.options.http_only.then_some(Filter::HttpOnly).into_iter().chain([redirect]);
            claim.routes.push(self.route(PathMatch::Exact("/".to_owned()), filters.collect(), None));
        }
        let has_backends = self.options.redirect.is_none();
        for path in paths {
            let text = path_text(path);
            if is_cert_manager_solver(path) {
                let condition = PathMatch::Exact(text.to_owned());
                claim.routes.push(self.route(condition, Vec::new(), Some(&path.backend)));
                continue;
            }
            let mut filters = self.filters(may_redirect);
            // An ACME client's own rule is served before there is a certificate.
            if text.starts_with(ACME_CHALLENGES.trim_end_matches('/')) {
                filters.retain(|filter| !matches!(filter, Filter::RedirectToHttps(_)));
            }
            match self.condition(text, &path.path_type) {
                Ok((condition, rewrite)) => {
                    filters.extend(rewrite);
                    claim.routes.push(self.route(condition, filters, has_backends.then_some(&path.backend)));
                }
                Err(error) => {
                    // If it were left out, a shorter path without its protection would take its requests.
                    let literal = text.split(|c| "\\.+*?()|[]{}^$".contains(c)).next().unwrap_or("/");
                    let cause = error.to_string().lines().last().unwrap_or_default().to_owned();
                    let message =
                        format!("the path {text:?} is not a supported regular expression ({cause})");
                    self.warn(
                        "InvalidPath",
                        format!("{message}; paths that begin with {literal:?} respond with 503"),
                    );
                    let pattern = regex(&format!("^{}", regex::escape(literal)));
                    let condition = pattern.map_or(PathMatch::StringPrefix(literal.to_owned()), |pattern| {
                        PathMatch::Regex { pattern, length: text.len() }
                    });
                    claim.routes.push(self.route(condition, vec![Filter::Unavailable], None));
                }
            }
        }
        if default.is_some() {
            claim.routes.push(self.route(
                PathMatch::Fallback,
                self.filters(may_redirect),
                default.filter(|_| has_backends),
            ));
        }
        claim
    }

    fn passthrough(
        &mut self,
        host: &str,
        paths: &[&HTTPIngressPath],
        default: Option<&IngressBackend>,
    ) -> HostClaim {
        if host == ANY_HOST {
            self.warn(
                "InvalidAnnotation",
                "ssl-passthrough needs a host; a rule without one is not served".into(),
            );
            return HostClaim::default();
        }
        if paths.len() > 1 {
            let message =
                format!("with ssl-passthrough paths are not seen: all of {host} goes to one backend");
            self.warn("InvalidPath", message);
        }
        let root = paths.iter().find(|path| path.path.as_deref() == Some("/")).or(paths.first());
        let mut filters = self.options.source_filters.clone();
        filters.extend(self.options.unavailable.then_some(Filter::Unavailable));
        let tunnel = self.route(PathMatch::Fallback, filters, root.map(|path| &path.backend).or(default));
        let redirect =
            self.route(PathMatch::Fallback, vec![Filter::RedirectToHttps(HttpsRedirect::Always)], None);
        HostClaim { routes: vec![redirect], passthrough: Some(tunnel), ..HostClaim::default() }
    }

    /// CORS comes before authentication, since a browser sends no credentials in a preflight request.
    fn filters(&self, may_redirect: bool) -> Vec<Filter> {
        let options = &self.options;
        let mut filters = Vec::from_iter(options.http_only.then_some(Filter::HttpOnly));
        if options.unavailable {
            filters.push(Filter::Unavailable);
            return filters;
        }
        // First, so that redirects and refusals get them too.
        filters.extend(self.response_headers.clone());
        if let Some(redirect) = &options.redirect {
            filters.push(redirect.clone());
            return filters;
        }
        let redirect = if options.https_only {
            Some(HttpsRedirect::Always)
        } else if options.https_unless_forwarded {
            Some(HttpsRedirect::UnlessForwarded)
        } else {
            (options.ssl_redirect && may_redirect && !options.http_only)
                .then_some(HttpsRedirect::IfHostHasTls)
        };
        filters.extend(redirect.map(Filter::RedirectToHttps));
        filters.extend(options.rate_limit.clone().map(Filter::RateLimit));
        let has_choice = options.satisfy_any && !self.authentication.is_empty();
        let (mut checks, sources): (Vec<_>, Vec<_>) = options
            .source_filters
            .iter()
            .cloned()
            .partition(|it| has_choice && matches!(it, Filter::AllowSources(_)));
        filters.extend(sources);
        filters.extend(options.cors.clone().map(Filter::Cors));
        checks.extend(self.authentication.iter().cloned());
        filters.extend(if has_choice { vec![Filter::AnyOf(checks)] } else { checks });
        filters.extend(options.header_filters.iter().cloned());
        filters.extend(options.max_body.map(Filter::LimitBody));
        filters
    }

    /// The match for a path, and its rewrite. As in ingress-nginx, a rewrite implies regular expressions, and
    /// a target that equals the path is no rewrite.
    fn condition(&self, path: &str, path_type: &str) -> Result<(PathMatch, Option<Filter>), regex::Error> {
        let target =
            self.options.rewrite.as_ref().filter(|target| target.path != path || target.query.is_some());
        let rewrite = |pattern: &Regex| {
            target.map(|it| Filter::Rewrite {
                pattern: pattern.clone(),
                path: it.path.clone(),
                query: it.query.clone(),
            })
        };
        let condition = path_match(path, path_type, self.options.use_regex)?;
        let rewrite = match &condition {
            PathMatch::Regex { pattern, .. } => rewrite(pattern),
            _ if target.is_some() => rewrite(&regex("^")?),
            _ => None,
        };
        Ok((condition, rewrite))
    }

    fn backend(&mut self, backend: &IngressBackend) -> Option<Backend> {
        let Some(service) = &backend.service else {
            self.warn("InvalidBackend", "resource backends are not supported; name a Service".to_owned());
            return None;
        };
        let port = service.port.clone().unwrap_or_default();
        let port = port.name.map_or(Port::Number(port.number.unwrap_or_default()), Port::Name);
        let target = ServicePort { service: Key::new(&self.key.namespace, &service.name), port };
        self.result.backends.insert(target.clone());
        Some(Backend { target: Some(target), protocol: self.options.protocol, tls: None, weight: 1 })
    }

    fn route(
        &mut self,
        condition: PathMatch,
        filters: Vec<Filter>,
        backend: Option<&IngressBackend>,
    ) -> Arc<Route> {
        let backend = backend.and_then(|backend| self.backend(backend));
        Arc::new(Route {
            source: Source::ingress(self.key.clone()),
            matches: vec![condition.into()],
            invalid_backend: http::StatusCode::SERVICE_UNAVAILABLE,
            filters,
            backends: Vec::from_iter(backend),
            timeouts: self.options.timeouts,
            affinity: self.options.affinity.clone(),
        })
    }

    /// Entries that name their hosts come first. One without hosts is for all. As in ingress-nginx, a host that
    /// no entry is for gets any certificate that is valid for it.
    fn add_certificates(&mut self, entries: &[IngressTLS]) {
        let (general, specific): (Vec<_>, Vec<_>) =
            entries.iter().partition(|entry| tls_hosts(entry).is_empty());
        let mut all = Vec::new();
        for entry in specific.into_iter().chain(general) {
            let is_for = |host: &str| tls_hosts(entry).is_empty() || covers(entry, host);
            if !self.result.hosts.keys().any(|host| is_for(host)) {
                self.warn(
                    "UnusedCertificate",
                    format!("no rule has the TLS hosts {}", tls_hosts(entry).join(", ")),
                );
            }
            for (_, claim) in self.result.hosts.iter_mut().filter(|(host, _)| is_for(host)) {
                claim.has_tls = true;
            }
            let Some(name) = entry.secret_name.as_deref().filter(|name| !name.is_empty()) else { continue };
            match self.secret(name).and_then(|secret| certificate(&secret)) {
                Ok(certificate) => {
                    for (_, claim) in self.result.hosts.iter_mut().filter(|(host, _)| is_for(host)) {
                        claim.certificates.push(certificate.clone());
                    }
                    all.push(certificate);
                }
                Err(error) => {
                    self.warn(
                        "InvalidSecret",
                        format!("the TLS Secret {name}: {error}; a default certificate is served"),
                    );
                }
            }
        }
        for (host, claim) in self.result.hosts.iter_mut().filter(|(_, claim)| !claim.has_tls) {
            claim.certificates.extend(all.iter().filter(|it| is_valid_for(it, host)).cloned());
        }
    }
}

/// Case-insensitive, as in ingress-nginx.
pub fn regex(pattern: &str) -> Result<Regex, regex::Error> {
    super::compile_regex(&format!("(?i){pattern}"))
}
