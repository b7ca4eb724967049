//! The requests of one pull to one endpoint: authentication and redirects.
//!
//! Each server that a request reaches, directly or by a redirect, has its own authorization, and gets only the
//! credentials that are meant for it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use bytes::Bytes;
use client::{Access, HttpTransport, Secret, Transport as _, TransportError};
use go_compat::with_causes;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use tokio::time::Instant;
use url::{Position, Url};

use super::auth::{self, Challenge, Login, secret_header};
use super::hosts::{Endpoint, is_loopback};
use super::reply::{Reply, shown};
use crate::{Credentials, Error, Limits, Result};

/// The longest wait for a server that sends `Retry-After`. The kubelet's back-off covers longer ones.
pub const MAX_RETRY_AFTER: Duration = Duration::from_secs(120);
const MAX_REDIRECTS: usize = 10;
const USER_AGENT: &str = concat!("corten/", env!("CARGO_PKG_VERSION"));

pub struct Session {
    pub endpoint: Endpoint,
    /// For the endpoint itself.
    login: Login,
    /// The node's credentials by host, for the targets of redirects.
    credentials: BTreeMap<String, Credentials>,
    /// The repository's name at this endpoint.
    pub repository: String,
    /// `repository:NAME:pull`
    pub scope: String,
    stall_timeout: Duration,
    /// The TLS settings, which as with containerd also hold for token servers and redirects.
    access: Access,
    /// By origin.
    transports: Mutex<BTreeMap<String, Arc<HttpTransport>>>,
    /// By origin. Locked while a token is fetched, so that parallel downloads share it.
    grants: tokio::sync::Mutex<BTreeMap<String, Grant>>,
    retry_at: Mutex<Option<Instant>>,
}

/// The `Authorization` header for one server.
struct Grant {
    header: HeaderValue,
    /// When a token must be replaced, and the challenge that led to it.
    renewal: Option<(Instant, Challenge)>,
}

impl Grant {
    /// A token is good only for the scope that it was fetched for.
    fn meets(&self, bearer: Option<&Challenge>) -> bool {
        let scope = |challenge: &Challenge| challenge.parameters.get("scope").cloned();
        self.renewal.as_ref().map(|(_, own)| scope(own)) == bearer.map(scope)
    }
}

/// The redirects of one request.
pub struct Redirects {
    count: usize,
    /// Only what has a known digest is safe without TLS.
    has_digest: bool,
}

impl Redirects {
    pub fn new(first: &Url) -> Redirects {
        Redirects { count: 0, has_digest: first.path().contains("/sha256:") }
    }

    /// `None` if the reply is not a redirect.
    pub fn target(&mut self, reply: &Reply) -> Result<Option<Url>> {
        let is_redirect = matches!(reply.response.status().as_u16(), 301..=303 | 307 | 308);
        let Some(location) = reply.header("location").filter(|_| is_redirect) else { return Ok(None) };
        let refuse = |why: &str| Err(Error::Refused(format!("{} redirects {why}", shown(&reply.url))));
        self.count += 1;
        if self.count > MAX_REDIRECTS {
            return refuse(&format!("more than {MAX_REDIRECTS} times"));
        }
        let allows_http = reply.url.scheme() == "http" || self.has_digest;
        match reply.url.join(location) {
            Ok(next) if next.scheme() == "https" || (next.scheme() == "http" && allows_http) => {
                Ok(Some(next))
            }
            _ => refuse("to a URL that is invalid or not HTTPS"),
        }
    }
}

fn host_and_port(url: &Url) -> &str {
    &url[Position::BeforeHost..Position::AfterPort]
}

/// Whether `other` may have the secrets of `own`: it has the same origin, or only adds TLS.
pub fn is_same_server(own: &Url, other: &Url) -> bool {
    host_and_port(own) == host_and_port(other)
        && (own.scheme() == other.scheme() || other.scheme() == "https")
}

impl Session {
    /// Reads the endpoint's CA files.
    pub fn new(
        endpoint: Endpoint,
        pull: &super::Access,
        limits: &Limits,
        repository: &str,
    ) -> Result<Session> {
        let repository = endpoint.rewrites.apply(repository).map_err(Error::Config)?;
        let login = auth::login_for(host_and_port(&endpoint.url), pull.auth.as_ref(), &pull.credentials)?;
        let mut bundle = Vec::new();
        for path in &endpoint.ca_files {
            let pem = std::fs::read(path).map_err(Error::io("reading the CA file", path))?;
            if !String::from_utf8_lossy(&pem).contains("-----BEGIN CERTIFICATE-----") {
                return Err(Error::Config(format!("the CA file {} has no PEM certificate", path.display())));
            }
            bundle.extend(pem.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&pem).iter().chain(b"\n"));
        }
        let certificate_authority =
            (!bundle.is_empty()).then(|| Secret::Inline([bundle, system_roots_pem()].concat()));
        let (client_certificate, client_key) =
            endpoint.client.clone().map(|(chain, key)| (Secret::File(chain), Secret::File(key))).unzip();
        let access = Access {
            certificate_authority,
            client_certificate,
            client_key,
            insecure_skip_tls_verify: endpoint.skip_verify,
            ..Access::default()
        };
        Ok(Session {
            endpoint,
            login,
            credentials: pull.credentials.clone(),
            scope: format!("repository:{repository}:pull"),
            repository,
            stall_timeout: limits.stall_timeout,
            access,
            transports: Mutex::default(),
            grants: tokio::sync::Mutex::default(),
            retry_at: Mutex::default(),
        })
    }

    /// The time before which a server has asked not to be asked again.
    pub fn retry_at(&self) -> Option<Instant> {
        *self.retry_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes to HTTP if the endpoint may be plain and TLS fails.
    pub async fn choose_scheme(&mut self) {
        if self.endpoint.may_be_plain
            && self.exchange(&Method::GET, &self.endpoint.url, HeaderMap::new(), Bytes::new()).await.is_err()
        {
            let _ = self.endpoint.url.set_scheme("http");
        }
    }

    fn transport(&self, url: &Url) -> Result<Arc<HttpTransport>> {
        let server = url.origin().ascii_serialization();
        let mut transports = self.transports.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(transport) = transports.get(&server) {
            return Ok(transport.clone());
        }
        let mut access = Access { server: server.clone(), ..self.access.clone() }.or_proxy_of_environment();
        // The leniency for a registry on this machine does not extend to where it redirects.
        access.insecure_skip_tls_verify &= !self.endpoint.may_be_plain || is_loopback(url);
        let transport = HttpTransport::for_downloads(access)
            .map_err(|error| Error::Config(format!("{server}: {}", with_causes(&error))))?;
        Ok(transports.entry(server).or_insert(Arc::new(transport)).clone())
    }

    /// One request and its response. The endpoint itself also gets its configured headers.
    pub async fn exchange(
        &self,
        method: &Method,
        url: &Url,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Reply> {
        let failed =
            |why: String| Error::Unavailable(format!("failed to do request: {method} {}: {why}", shown(url)));
        let request = Request::builder()
            .method(method)
            .uri(&url[Position::BeforePath..Position::AfterQuery])
            .body(body);
        let mut request = request.map_err(|error| failed(error.to_string()))?;
        if is_same_server(&self.endpoint.url, url) {
            *request.headers_mut() = self.endpoint.headers.clone();
        }
        request.headers_mut().extend(headers);
        // Without this header a server may choose any encoding.
        request.headers_mut().insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        request.headers_mut().entry(header::USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT));
        match tokio::time::timeout(self.stall_timeout, self.transport(url)?.send(request)).await {
            Ok(Ok(response)) => Ok(Reply { url: url.clone(), response, stall_timeout: self.stall_timeout }),
            Ok(Err(TransportError::Connect { address, source })) => {
                Err(failed(match with_causes(&*source) {
                    why if why.contains("invalid peer certificate") => format!("tls: x509: {why}"),
                    why if why.contains("corrupt message") => {
                        format!("tls: server gave HTTP response to HTTPS client: {why}")
                    }
                    // The server was reached, so this is asked again like any broken connection.
                    why if why.contains("handshake eof") => why,
                    why => format!("dial tcp {address}: {why}"),
                }))
            }
            Ok(Err(error)) => Err(failed(with_causes(&error))),
            Err(_) => Err(failed(format!("timeout: no response for {:?}", self.stall_timeout))),
        }
    }

    /// Turns any status but success into an error, and notes a `Retry-After`.
    pub async fn check(&self, reply: Reply) -> Result<Reply> {
        let wait = reply.retry_after();
        match (reply.check().await, wait) {
            (Err(Error::Unavailable(why)), Some(wait)) if wait > MAX_RETRY_AFTER => {
                Err(Error::Refused(format!("{why}; the server asks to wait {} s", wait.as_secs())))
            }
            (Err(error @ Error::Unavailable(_)), Some(wait)) => {
                let mut retry_at = self.retry_at.lock().unwrap_or_else(PoisonError::into_inner);
                *retry_at = (*retry_at).max(Some(Instant::now() + wait));
                Err(error)
            }
            (other, _) => other,
        }
    }

    /// Sends a request, follows its redirects, and logs in at each server that asks. The reply is a success.
    pub async fn request(&self, method: Method, first: &Url, headers: HeaderMap) -> Result<Reply> {
        // The header of this request's own login. A parallel request may replace the server's grant at once.
        let mut own_login: Option<HeaderValue> = None;
        let (mut url, mut redirects) = (first.clone(), Redirects::new(first));
        loop {
            let sent = if own_login.is_some() { own_login.clone() } else { self.authorization(&url).await? };
            let mut headers = headers.clone();
            headers.extend(sent.clone().map(|value| (header::AUTHORIZATION, value)));
            let reply = self.exchange(&method, &url, headers, Bytes::new()).await?;
            if let Some(next) = redirects.target(&reply)? {
                (url, own_login) = (next, None);
                continue;
            }
            if reply.response.status() != StatusCode::UNAUTHORIZED || own_login.is_some() {
                return self.check(reply).await;
            }
            let offered = reply.challenges();
            own_login = self.log_in(&url, &offered, sent).await?;
            if own_login.is_none() {
                return self.check(reply).await;
            }
        }
    }

    /// The target of a redirect gets only what the node has for that host, and only if it is verified.
    fn login_at(&self, url: &Url) -> Result<Login> {
        if is_same_server(&self.endpoint.url, url) {
            Ok(self.login.clone())
        } else if is_loopback(url) || (url.scheme() == "https" && !self.endpoint.skip_verify) {
            auth::login_for(host_and_port(url), None, &self.credentials)
        } else {
            Ok(Login::Anonymous)
        }
    }

    /// The header for this server. A token that is about to expire is replaced first.
    async fn authorization(&self, url: &Url) -> Result<Option<HeaderValue>> {
        if let Login::RegistryToken(token) = self.login_at(url)? {
            return secret_header(&format!("Bearer {token}")).map(Some);
        }
        let mut grants = self.grants.lock().await;
        let Some(grant) = grants.get_mut(&url.origin().ascii_serialization()) else { return Ok(None) };
        if let Some((_, challenge)) = grant.renewal.as_ref().filter(|(due, _)| *due <= Instant::now()) {
            *grant = self.bearer_grant(url, challenge).await?;
        }
        Ok(Some(grant.header.clone()))
    }

    /// Meets one of the challenges, unless a parallel request has done so since the header was `refused`.
    /// Returns the new header to try, if there is one.
    async fn log_in(
        &self,
        url: &Url,
        offered: &[Challenge],
        refused: Option<HeaderValue>,
    ) -> Result<Option<HeaderValue>> {
        let (origin, mut grants) = (url.origin().ascii_serialization(), self.grants.lock().await);
        let find = |scheme: &str| offered.iter().find(|challenge| challenge.scheme == scheme);
        let newer = grants.get(&origin).filter(|grant| Some(&grant.header) != refused.as_ref());
        if let Some(grant) = newer.filter(|grant| grant.meets(find("bearer"))) {
            return Ok(Some(grant.header.clone()));
        }
        let grant = match (self.login_at(url)?, find("bearer"), find("basic")) {
            (Login::RegistryToken(_), ..) | (_, None, None) => return Ok(None),
            (_, Some(challenge), _) => self.bearer_grant(url, challenge).await?,
            (Login::Credentials(Credentials::Password { username, password }), ..) => {
                Grant { header: secret_header(&auth::basic(&username, &password))?, renewal: None }
            }
            _ => {
                return Err(Error::Refused(format!(
                    "pull access denied, repository does not exist or may require authorization: \
                     authorization failed: no basic auth credentials for {}",
                    host_and_port(url)
                )));
            }
        };
        let header = grant.header.clone();
        grants.insert(origin, grant);
        Ok(Some(header))
    }

    async fn bearer_grant(&self, url: &Url, challenge: &Challenge) -> Result<Grant> {
        let (started, login) = (Instant::now(), self.login_at(url)?);
        let token = self.fetch_token(url, challenge, &login).await;
        let token = token.map_err(|error| error.context("failed to authorize"))?;
        // The rest of its lifetime is for the way to the registry, and for clocks that differ.
        let due = started + token.lifetime * 3 / 4;
        let header = secret_header(&format!("Bearer {}", token.text))?;
        Ok(Grant { header, renewal: Some((due, challenge.clone())) })
    }
}

/// Without those that the TLS library cannot use, which the transport would take for a mistake.
fn system_roots_pem() -> Vec<u8> {
    let usable = tls::system_roots()
        .into_iter()
        .filter(|root| rustls::RootCertStore::empty().add(root.clone()).is_ok());
    let encode = |root| base64::engine::general_purpose::STANDARD.encode(root);
    usable
        .flat_map(|root| {
            format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", encode(root)).into_bytes()
        })
        .collect()
}
