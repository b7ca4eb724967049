//! The requests of one pull to one endpoint: authentication and redirects.
//!
//! Errors have the phrases of containerd's, which `corten why` and users' alerts look for. They never show a
//! URL's query, which may be signed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use bytes::Bytes;
use client::{Access, Body, HttpTransport, Secret, Transport as _, TransportError};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use serde_json::Value;
use url::{Position, Url};

use super::auth::{self, Challenge, Login};
use super::hosts::{Endpoint, is_loopback};
use crate::{Credentials, Error, Result};

const MAX_REDIRECTS: usize = 10;
const MAX_TOKEN_BYTES: u64 = 1 << 20;
const USER_AGENT: &str = concat!("corten/", env!("CARGO_PKG_VERSION"));

pub struct Session {
    pub endpoint: Endpoint,
    login: Login,
    /// `repository:NAME:pull`
    scope: String,
    stall_timeout: Duration,
    /// The TLS settings, which as with containerd also hold for token servers and redirects.
    access: Access,
    /// By origin.
    transports: Mutex<BTreeMap<String, Arc<HttpTransport>>>,
    /// Locked while a token is fetched, so that parallel downloads share it.
    authorization: tokio::sync::Mutex<Option<HeaderValue>>,
}

/// A response, and the URL that gave it.
pub struct Reply {
    url: Url,
    pub response: Response<Body>,
    stall_timeout: Duration,
}

fn shown(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}

fn secret_header(text: &str) -> Result<HeaderValue> {
    let mut value = HeaderValue::from_str(text)
        .map_err(|_| Error::Refused("authorization failed: the token has invalid characters".into()))?;
    value.set_sensitive(true);
    Ok(value)
}

impl Reply {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.response.headers().get(name)?.to_str().ok()
    }

    /// The next piece of the body.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>> {
        loop {
            let why = match tokio::time::timeout(self.stall_timeout, self.response.body_mut().frame()).await {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(frame))) => match frame.into_data() {
                    Ok(bytes) if !bytes.is_empty() => return Ok(Some(bytes)),
                    _ => continue,
                },
                Ok(Some(Err(error))) => with_causes(&*error),
                Err(_) => format!("timeout: no data for {:?}", self.stall_timeout),
            };
            return Err(Error::Unavailable(format!(
                "failed to do request: reading {}: {why}",
                shown(&self.url)
            )));
        }
    }

    pub async fn bytes(&mut self, limit: u64) -> Result<Vec<u8>> {
        let mut all = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            if (all.len() + chunk.len()) as u64 > limit {
                return Err(Error::Limit(format!("{} is larger than {limit} bytes", shown(&self.url))));
            }
            all.extend_from_slice(&chunk);
        }
        Ok(all)
    }

    /// Turns any status but success into an error, with the registry's explanation.
    async fn check(mut self) -> Result<Reply> {
        let status = self.response.status();
        if status.is_success() {
            return Ok(self);
        }
        let body = self.bytes(64 << 10).await.unwrap_or_default();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let mut text = format!("unexpected status from {}: {status}", shown(&self.url));
        if let (Some(code), message) =
            (body["errors"][0]["code"].as_str(), body["errors"][0]["message"].as_str())
        {
            let said = format!(" - Server message: {}: {}", code.to_lowercase(), message.unwrap_or_default());
            text.extend(said.chars().filter(|c| !c.is_control()).take(500));
        }
        Err(match status.as_u16() {
            404 => Error::NotFound(format!("{}: not found", shown(&self.url))),
            401 => Error::Refused(format!(
                "pull access denied, repository does not exist or may require authorization: {text}"
            )),
            408 | 429 | 500.. => Error::Unavailable(text),
            _ => Error::Refused(text),
        })
    }
}

impl Session {
    /// Reads the endpoint's CA files.
    pub fn new(
        endpoint: Endpoint,
        login: Login,
        repository: &str,
        stall_timeout: Duration,
    ) -> Result<Session> {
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
        let token = if let Login::RegistryToken(token) = &login {
            Some(secret_header(&format!("Bearer {token}"))?)
        } else {
            None
        };
        Ok(Session {
            endpoint,
            login,
            scope: format!("repository:{repository}:pull"),
            stall_timeout,
            access,
            transports: Mutex::default(),
            authorization: token.into(),
        })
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
        let transport = HttpTransport::new(access)
            .map_err(|error| Error::Config(format!("{server}: {}", with_causes(&error))))?;
        Ok(transports.entry(server).or_insert(Arc::new(transport)).clone())
    }

    async fn exchange(&self, method: &Method, url: &Url, headers: HeaderMap, body: Bytes) -> Result<Reply> {
        let failed =
            |why: String| Error::Unavailable(format!("failed to do request: {method} {}: {why}", shown(url)));
        let request = Request::builder()
            .method(method)
            .uri(&url[Position::BeforePath..Position::AfterQuery])
            .body(body);
        let mut request = request.map_err(|error| failed(error.to_string()))?;
        *request.headers_mut() = headers;
        request.headers_mut().entry(header::USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT));
        match tokio::time::timeout(self.stall_timeout, self.transport(url)?.send(request)).await {
            Ok(Ok(response)) => Ok(Reply { url: url.clone(), response, stall_timeout: self.stall_timeout }),
            Ok(Err(TransportError::Connect { address, source })) => {
                Err(failed(match with_causes(&*source) {
                    why if why.contains("invalid peer certificate") => format!("tls: x509: {why}"),
                    why if why.contains("corrupt message") => {
                        format!("tls: server gave HTTP response to HTTPS client: {why}")
                    }
                    why => format!("dial tcp {address}: {why}"),
                }))
            }
            Ok(Err(error)) => Err(failed(with_causes(&error))),
            Err(_) => Err(failed(format!("timeout: no response for {:?}", self.stall_timeout))),
        }
    }

    /// Follows redirects. `private` headers and the body go only to the origin of `first`.
    async fn follow(
        &self,
        method: &Method,
        first: &Url,
        public: &HeaderMap,
        private: &HeaderMap,
        body: Bytes,
    ) -> Result<Reply> {
        let mut url = first.clone();
        for _ in 0..=MAX_REDIRECTS {
            let mut headers = public.clone();
            let is_own = url.origin() == first.origin();
            if is_own {
                headers.extend(private.clone());
            }
            let reply = self
                .exchange(method, &url, headers, if is_own { body.clone() } else { Bytes::new() })
                .await?;
            let is_redirect = matches!(reply.response.status().as_u16(), 301..=303 | 307 | 308);
            let Some(location) = reply.header("location").filter(|_| is_redirect) else { return Ok(reply) };
            // Only what has a known digest is safe without TLS.
            let allows_http = url.scheme() == "http" || first.path().contains("/sha256:");
            let next = url
                .join(location)
                .ok()
                .filter(|next| next.scheme() == "https" || (next.scheme() == "http" && allows_http));
            url = next.ok_or_else(|| {
                Error::Refused(format!("{} redirects to a URL that is invalid or not HTTPS", shown(&url)))
            })?;
        }
        Err(Error::Refused(format!("{} redirects more than {MAX_REDIRECTS} times", shown(first))))
    }

    /// Sends a request, and again after logging in if the registry asks for that. The reply is a success.
    pub async fn request(&self, method: Method, url: &Url, headers: HeaderMap) -> Result<Reply> {
        let mut authorization = self.authorization.lock().await.clone();
        let mut may_log_in = true;
        loop {
            let mut private = self.endpoint.headers.clone();
            private.extend(authorization.clone().map(|value| (header::AUTHORIZATION, value)));
            let reply = self.follow(&method, url, &headers, &private, Bytes::new()).await?;
            // The target of a redirect cannot ask for the registry's credentials.
            if !may_log_in
                || reply.response.status() != StatusCode::UNAUTHORIZED
                || reply.url.origin() != url.origin()
            {
                return reply.check().await;
            }
            let offered = reply.response.headers().get_all(header::WWW_AUTHENTICATE).iter();
            let offered: Vec<_> =
                offered.filter_map(|value| value.to_str().ok()).flat_map(auth::challenges).collect();
            let mut current = self.authorization.lock().await;
            if *current == authorization {
                let Some(new) = self.log_in(&offered).await? else { return reply.check().await };
                *current = Some(secret_header(&new)?);
            }
            (authorization, may_log_in) = (current.clone(), false);
        }
    }

    /// The `Authorization` header that meets one of the challenges.
    async fn log_in(&self, offered: &[Challenge]) -> Result<Option<String>> {
        let find = |scheme: &str| offered.iter().find(|challenge| challenge.scheme == scheme);
        match (&self.login, find("bearer"), find("basic")) {
            (Login::RegistryToken(_), ..) | (_, None, None) => Ok(None),
            (_, Some(challenge), _) => match self.fetch_token(challenge).await {
                Ok(token) => Ok(Some(format!("Bearer {token}"))),
                Err(error) => Err(error.context("failed to authorize")),
            },
            (Login::Credentials(Credentials::Password { username, password }), ..) => Ok(Some(auth::basic(username, password))),
            _ => Err(Error::Refused(
                "pull access denied, repository does not exist or may require authorization: authorization failed: no basic auth credentials".into(),
            )),
        }
    }

    async fn fetch_token(&self, challenge: &Challenge) -> Result<String> {
        let realm = challenge.parameters.get("realm").and_then(|realm| Url::parse(realm).ok());
        let realm = realm.filter(|realm| matches!(realm.scheme(), "http" | "https"));
        let mut url =
            realm.ok_or_else(|| Error::Refused("the registry names no valid token server".into()))?;
        if self.login != Login::Anonymous && url.scheme() == "http" && self.endpoint.url.scheme() == "https" {
            return Err(Error::Refused(format!(
                "the token server {} would get the credentials without TLS",
                shown(&url)
            )));
        }
        let service = challenge.parameters.get("service").map(|service| ("service", service.as_str()));
        let mut scopes: Vec<&str> =
            challenge.parameters.get("scope").into_iter().flat_map(|all| all.split_whitespace()).collect();
        if scopes.is_empty() {
            scopes.push(&self.scope);
        }
        let (mut private, mut method, mut body) = (HeaderMap::new(), Method::GET, Bytes::new());
        if let Login::Credentials(Credentials::IdentityToken(token)) = &self.login {
            let mut form = url::form_urlencoded::Serializer::new(String::new());
            form.extend_pairs([
                ("grant_type", "refresh_token"),
                ("refresh_token", token),
                ("client_id", "corten"),
            ]);
            (method, body) = (
                Method::POST,
                form.extend_pairs(service).append_pair("scope", &scopes.join(" ")).finish().into(),
            );
            private
                .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        } else {
            url.query_pairs_mut()
                .extend_pairs(service)
                .extend_pairs(scopes.iter().map(|scope| ("scope", scope)));
        }
        if let Login::Credentials(Credentials::Password { username, password }) = &self.login {
            private.insert(header::AUTHORIZATION, secret_header(&auth::basic(username, password))?);
        }
        let mut reply = self.follow(&method, &url, &HeaderMap::new(), &private, body).await?.check().await?;
        let fields: Value = serde_json::from_slice(&reply.bytes(MAX_TOKEN_BYTES).await?).unwrap_or_default();
        let token = ["access_token", "token"]
            .iter()
            .find_map(|key| fields[key].as_str().filter(|token| !token.is_empty()));
        token.map(str::to_owned).ok_or_else(|| Error::Refused(format!("{} returned no token", shown(&url))))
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
