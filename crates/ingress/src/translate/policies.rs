//! Builds the filters that need other objects than the Ingress: Secrets, ConfigMaps and Services.

use std::sync::Arc;

use http::{HeaderName, HeaderValue};
use rustls::pki_types::ServerName;

use super::annotations::{BasicAuth, ExternalAuthOptions, changeable_header};
use super::auth_servers::{self, AuthServer};
use super::routes::Translator;
use super::secrets::{client_trust, password_file};
use crate::model::{
    AuthCaching, Backend, BackendTls, ClientCertificatePolicy, ExternalAuth, Filter, HeaderChanges, Piece,
    Protocol, Template, sha256,
};

impl Translator<'_> {
    /// Whatever cannot be built makes the Ingress unavailable.
    pub(super) fn read_policies(&mut self) {
        let options = &self.options;
        let needs_requests = options.auth.is_some()
            || options.external_auth.is_some()
            || options.asks_for_client_certificates
            || options.rate_limit.is_some();
        if options.passthrough && needs_requests {
            let cause = "authentication and rate limits cannot protect ssl-passthrough".to_owned();
            return self.options.refuse("InvalidAnnotation", cause);
        }
        self.client_certificate = self.read_client_certificate();
        self.authentication = [self.read_users(), self.read_external_auth()].into_iter().flatten().collect();
        self.response_headers = self.read_custom_headers();
    }

    fn or_refuse<T>(&mut self, reason: &'static str, subject: &str, result: Result<T, String>) -> Option<T> {
        result.map_err(|error| self.options.refuse(reason, format!("{subject}: {error}"))).ok()
    }

    fn read_users(&mut self) -> Option<Filter> {
        let BasicAuth { secret: name, is_map, challenge } = self.options.auth.take()?;
        let users = self.secret(&name).and_then(|secret| password_file(&secret, is_map));
        let users = self.or_refuse("InvalidSecret", &format!("the Secret {name} of auth-secret"), users)?;
        Some(Filter::BasicAuth { challenge, users: Arc::new(users) })
    }

    fn read_client_certificate(&mut self) -> Option<Filter> {
        let own = self.options.client_certificates.take()?;
        let trust = self.secret(&own.secret).and_then(|secret| client_trust(&secret, own.max_intermediates));
        let subject = format!("the Secret {} of auth-tls-secret", own.secret);
        Some(Filter::ClientCertificate(Arc::new(ClientCertificatePolicy {
            mode: own.mode,
            trust: self.or_refuse("InvalidSecret", &subject, trust)?,
            subject: own.subject,
            error_page: own.error_page,
            passes_certificate: own.passes_certificate,
        })))
    }

    /// The entries of a ConfigMap of the Ingress's namespace, whose keys are header names.
    fn headers<T>(&mut self, name: &str, parse: impl Fn(&str) -> Option<T>) -> Option<Vec<(HeaderName, T)>> {
        let key = client::Key::new(&self.key.namespace, name);
        let map = self.context.references.config_maps.get_key(&key);
        self.result.config_maps.insert(key);
        let header = |(name, value): (&String, &String)| {
            let header =
                changeable_header(name).ok_or_else(|| format!("{name} is no header that can be set"))?;
            Ok((header, parse(value.trim()).ok_or_else(|| format!("the value of {name} is not valid"))?))
        };
        let headers = match &map {
            Some(map) => map.data.iter().flatten().map(header).collect(),
            None => Err("it does not exist in this namespace".to_owned()),
        };
        self.or_refuse("InvalidConfigMap", &format!("the ConfigMap {name}"), headers)
    }

    fn read_custom_headers(&mut self) -> Option<Filter> {
        let name = self.options.custom_headers.take()?;
        let all = self.headers(&name, |value| HeaderValue::from_bytes(value.as_bytes()).ok())?;
        let (empty, set): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, value)| value.is_empty());
        let remove = empty.into_iter().map(|(name, _)| name).collect();
        Some(Filter::ResponseHeaders(Arc::new(HeaderChanges { set, add: Vec::new(), remove })))
    }

    fn read_external_auth(&mut self) -> Option<Filter> {
        let mut own = self.options.external_auth.take()?;
        if let Some(name) = own.config_map.take() {
            own.request_headers.extend(self.headers(&name, Template::parse)?);
        }
        let server = (self.context.find_auth_server)(&own.url);
        self.result.auth_server = Some((own.url.clone(), server.clone()));
        // An external name is resolved also while it is refused, because its addresses may change.
        let target = auth_servers::target(&own.url, self.context.cluster_domain);
        self.result
            .backends
            .extend(target.filter(|it| server.is_ok() || auth_servers::external_name(it).is_some()));
        let scope = sha256(format!("{} {own:?} {server:?}", self.key).as_bytes());
        let ExternalAuthOptions { url, method, request_headers, response_headers, sign_in, .. } = own;
        let backend = server.and_then(|server| backend(server, url.is_tls));
        Some(Filter::ExternalAuth(Arc::new(ExternalAuth {
            backend: self.or_refuse("InvalidAuthUrl", "auth-url cannot be used", backend)?,
            host: Template(vec![url.host.map_or(Piece::Host, Piece::Text)]),
            path: url.path,
            method,
            request_headers,
            response_headers,
            sign_in,
            always_sets_cookies: own.always_sets_cookies,
            cache: own.cache.map(|(key, durations)| AuthCaching { scope, key, durations }),
        })))
    }
}

/// A server outside the cluster must have a valid certificate, since it gets every user's credentials.
fn backend(server: AuthServer, is_tls: bool) -> Result<Option<Backend>, String> {
    let AuthServer::Endpoints(target) = server else { return Ok(None) };
    let name = auth_servers::external_name(&target).filter(|_| is_tls);
    let name =
        name.map(|name| ServerName::try_from(name.to_owned())).transpose().map_err(|it| it.to_string())?;
    let tls = name.map(|name| Arc::new(BackendTls::new(name, None, Vec::new())));
    Ok(Some(Backend {
        target: Some(target),
        protocol: Some(Protocol { http2: false, tls: is_tls }),
        tls,
        weight: 1,
    }))
}
