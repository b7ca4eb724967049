//! The HTTP client for admission webhooks and CRD conversion webhooks.
//!
//! [`Client::target`] resolves a `clientConfig` to a [`Target`]. Equal targets share their connections while
//! they are held or in use. [`Client::post`] sends a request.
//!
//! As upstream, it uses HTTP/1.1, so that a Service's endpoints share the load (kubernetes issue 75791), and
//! HTTP/2 only for a server on this machine. The whole response must arrive within the timeout. Webhooks are
//! untrusted, so unlike upstream, redirects are followed only within the same server, and responses have a
//! size limit. Proxies from the environment are not used.

pub mod credentials;
pub(crate) mod response_body;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use api::feature_gates::Gates;
use apimachinery::{clock::Entropy, field::quote, status::Status};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use client::{ExecCredentials, Plugin};
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, StatusCode, Uri, header};
use tokio::time::Instant;
use tree::{Value, json};

use self::credentials::{Credential, Credentials};
use crate::body::{Body, body};
use crate::boxed_future;
use crate::connection::{Address, Server, egress::Egress, trust::Trust};
use crate::proxy::service;
use crate::storage::Storage;

/// Why a webhook call failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The `clientConfig` is invalid.
    #[error("could not get REST client: {0}")]
    Configuration(String),
    /// There was no response. Formatted like Go's `url.Error`.
    #[error("failed to call webhook: Post {}: {why}", quote(url))]
    Transport { url: String, why: String },
    /// The response is not of the expected type.
    #[error("failed to call webhook: {0}")]
    InvalidResponse(String),
    /// The server returned a status other than success.
    #[error("failed to call webhook: {0}")]
    Status(Box<Status>),
}

impl Error {
    /// The HTTP status code for metrics.
    pub fn code(&self) -> u16 {
        match self {
            Error::Configuration(_) => 500,
            Error::Transport { .. } | Error::InvalidResponse(_) => 503,
            Error::Status(status) => status.code,
        }
    }
}

/// A webhook's endpoint. Cheap to clone.
#[derive(Clone)]
pub struct Target {
    peer: Arc<Peer>,
    path: String,
}

impl std::fmt::Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "https://{}{}", self.peer.authority, self.path)
    }
}

/// A server that hosts webhooks.
struct Peer {
    /// Host and port, as they appear in URLs and errors.
    authority: String,
    at: Location,
    server: Arc<Server>,
    credential: Option<Arc<Credential>>,
    /// The credential's exec plugin, for this server.
    plugin: Option<Plugin>,
}

impl Peer {
    /// The credential that its exec plugin has issued, if it has one.
    async fn issued(&self) -> Result<Option<Arc<ExecCredentials>>, String> {
        let Some(plugin) = &self.plugin else { return Ok(None) };
        let issued = plugin.credentials().await.map_err(|e| go_compat::with_causes(&e))?;
        match issued.identity() {
            Some(_) => {
                Err("an exec plugin for admission webhooks may return a token, but not a certificate"
                    .to_owned())
            }
            None => Ok(Some(issued)),
        }
    }
}

enum Location {
    /// This API server, which may proxy the request to an extension server.
    Here,
    Host(Address),
    Service {
        namespace: String,
        name: String,
        port: u16,
    },
}

/// The timeout and the size limit of a response.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub timeout: Duration,
    pub bytes: usize,
}

/// Handles requests to this server itself, under its own identity.
pub type LoopbackHandler = Box<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// Creates targets, and resolves Services to endpoints for them.
pub struct Client {
    storage: Storage,
    entropy: Arc<dyn Entropy>,
    egress: Egress,
    /// Whether each call chooses an endpoint. Otherwise only a new connection does.
    balances_calls: bool,
    pub(crate) here: OnceLock<LoopbackHandler>,
    /// Equal targets share their connections. Each entry has its time of last use.
    peers: Mutex<BTreeMap<Key, (Arc<Peer>, Instant)>>,
}

/// How long an unreferenced target stays cached.
const TARGET_TTL: Duration = Duration::from_secs(300);

/// Maximum retries for a busy server, as in client-go.
const RETRIES: usize = 10;

/// Host and port, CA bundle, the credential's address, and whether the target is a URL. A URL may contain a
/// Service's name, but is dialled differently.
type Key = (String, Vec<u8>, usize, bool);

/// A failure before or during the response.
enum CallError {
    Before(String),
    Within(String),
}

impl Client {
    pub fn new(storage: Storage, entropy: Arc<dyn Entropy>, egress: Egress, gates: &Gates) -> Self {
        let balances_calls = gates.enabled("WebhookRoundTripLoadBalancing");
        Self { storage, entropy, egress, balances_calls, here: OnceLock::new(), peers: Mutex::default() }
    }

    /// Resolves a `clientConfig`: `url` or `service`, and `caBundle`. `credentials` are those that may be
    /// presented to it.
    ///
    /// # Errors
    /// [`Error::Configuration`] if it has no endpoint, or a bundle without certificates.
    pub fn target(&self, config: &Value, credentials: &Credentials) -> Result<Target, Error> {
        let wrong = |why: &str| Error::Configuration(why.to_owned());
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let bundle = match config["caBundle"].as_str() {
            None => Vec::new(),
            Some(packed) => STANDARD
                .decode(packed)
                .map_err(|_| wrong("unable to load root certificates: unable to parse bytes as PEM block"))?,
        };
        if let Some(service) = config.get("service").filter(|service| service.is_object()) {
            let (namespace, name) = (text(&service["namespace"]), text(&service["name"]));
            let port = service["port"].as_u64().unwrap_or(443);
            let port = u16::try_from(port).map_err(|_| wrong("the port is invalid"))?;
            let host = format!("{name}.{namespace}.svc");
            let at = match (&*namespace, &*name, port) {
                ("default", "kubernetes", 443) => Location::Here,
                _ => Location::Service { namespace, name, port },
            };
            // Calls to this server itself use its own identity, even if there is a user `*`.
            let credential = credentials.of(&host, port).filter(|_| !matches!(at, Location::Here));
            let authority = format!("{host}:{port}");
            return Ok(Target {
                peer: self.peer(authority, host, at, bundle, credential)?,
                path: path(&text(&service["path"])),
            });
        }
        let url = text(&config["url"]);
        if url.is_empty() {
            return Err(wrong("webhook configuration must have either service or URL"));
        }
        let uri: Uri = url.parse().map_err(|e| wrong(&format!("Unparsable URL: {e}")))?;
        let (Some(host), Some("https")) = (uri.host(), uri.scheme_str()) else {
            return Err(wrong("Unparsable URL: not an https URL"));
        };
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let authority = uri.authority().map(ToString::to_string).unwrap_or_default();
        let address = Address { host: host.clone(), port: uri.port_u16().unwrap_or(443) };
        let credential = credentials.of(&host, address.port);
        Ok(Target {
            peer: self.peer(authority, host, Location::Host(address), bundle, credential)?,
            path: path(uri.path()),
        })
    }

    fn peer(
        &self,
        authority: String,
        host: String,
        at: Location,
        bundle: Vec<u8>,
        credential: Option<&Arc<Credential>>,
    ) -> Result<Arc<Peer>, Error> {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        let is_url = matches!(at, Location::Host(_));
        let key = (authority, bundle, credential.map_or(0, |one| Arc::as_ptr(one).addr()), is_url);
        let now = Instant::now();
        if let Some((peer, last_used)) = peers.get_mut(&key) {
            *last_used = now;
            return Ok(peer.clone());
        }
        // A target that is unreferenced and long unused belongs to a deleted configuration.
        peers.retain(|_, (peer, last_used)| Arc::strong_count(peer) > 1 || now - *last_used < TARGET_TTL);
        let is_near =
            host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let way = match at {
            Location::Service { .. } => self.egress.cluster.clone(),
            _ => self.egress.control_plane.clone(),
        };
        let name = if is_url { "" } else { host.as_str() };
        let plugin = credential.and_then(|one| one.access.plugin.as_ref()).map(|plugin| {
            plugin.for_cluster(json!({
                "server": format!("https://{}", key.0),
                "tls-server-name": name,
                "certificate-authority-data": STANDARD.encode(&key.1),
            }))
        });
        let identity = credential.and_then(|one| one.identity.clone());
        let trust = Trust { authorities: &key.1, skip_verification: false, identity };
        let server = Server::new(way, host, &trust, is_near);
        if let Some(fault) = server.fault() {
            return Err(Error::Configuration(fault.to_owned()));
        }
        let credential = credential.cloned();
        let peer =
            Arc::new(Peer { authority: key.0.clone(), at, server: Arc::new(server), credential, plugin });
        peers.insert(key, (peer.clone(), now));
        Ok(peer)
    }

    /// Posts JSON and returns the body of a successful response.
    ///
    /// # Errors
    /// Any failure to get a response within the limits, in upstream's wording.
    pub async fn post(&self, target: &Target, content: Bytes, limits: Limits) -> Result<Bytes, Error> {
        let query = format!("{}?timeout={}s", target.path, limits.timeout.as_secs().max(1));
        let url = format!("https://{}{query}", target.peer.authority);
        let asking = boxed_future(|| self.call_with_retries(target, &query, content, limits.bytes));
        let result = tokio::time::timeout(limits.timeout, asking).await;
        let result =
            result.unwrap_or_else(|_| Err(CallError::Before("context deadline exceeded".to_owned())));
        match result {
            Ok(result) => read(result),
            Err(CallError::Before(why)) => Err(Error::Transport { url, why }),
            Err(CallError::Within(why)) => Err(Error::InvalidResponse(format!(
                "unexpected error when reading response body. Please retry. Original error: {why}"
            ))),
        }
    }

    /// [`Client::ask`], retried if the server refuses the request unprocessed, is busy and sets a retry
    /// delay, or redirects to another path.
    async fn call_with_retries(
        &self,
        target: &Target,
        path_and_query: &str,
        content: Bytes,
        largest: usize,
    ) -> Result<Response<Bytes>, CallError> {
        let mut retries = 0..RETRIES;
        let mut moved: Option<String> = None;
        loop {
            let path_and_query = moved.as_deref().unwrap_or(path_and_query);
            let result = match self.ask(target, path_and_query, content.clone(), largest).await {
                Err(CallError::Before(why))
                    if http_plumbing::client::is_refused(&why) && retries.next().is_some() =>
                {
                    continue;
                }
                result => result?,
            };
            // Follow no redirect on a call to this server itself: it uses the server's own identity, and
            // the redirect may come from an extension server.
            if let Some(place) = crate::remote::moved_to(&result, "https", &target.peer.authority)
                && !matches!(target.peer.at, Location::Here)
                && retries.next().is_some()
            {
                moved = Some(place);
                continue;
            }
            match client::retry_after(&result) {
                Some(pause) if retries.next().is_some() => tokio::time::sleep(pause).await,
                _ => return Ok(result),
            }
        }
    }

    /// Posts, and reads the whole response, up to `largest` bytes.
    async fn ask(
        &self,
        target: &Target,
        path_and_query: &str,
        content: Bytes,
        largest: usize,
    ) -> Result<Response<Bytes>, CallError> {
        let peer = &target.peer;
        let issued = peer.issued().await.map_err(CallError::Before)?;
        let before = |why: &dyn std::fmt::Display| CallError::Before(why.to_string());
        let mut request = Request::post(path_and_query).body(body(content)).map_err(|e| before(&e))?;
        let headers = request.headers_mut();
        for (name, value) in [
            (header::ACCEPT, "application/json, */*"),
            (header::CONTENT_TYPE, "application/json"),
            (header::USER_AGENT, "kube-apiserver-admission"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        headers.insert(header::HOST, peer.authority.parse().map_err(|e| before(&e))?);
        if let Some(credential) = &peer.credential {
            credential.access.impersonate(headers);
            if let Some(authorization) = credential.access.bearer().map_err(|e| before(&e))? {
                headers.insert(header::AUTHORIZATION, authorization);
            }
        }
        if let Some(issued) = &issued {
            issued.authorize(headers);
        }
        let response = match (&peer.at, self.here.get()) {
            (Location::Here, Some(here)) => here(request).await,
            (Location::Service { .. }, _) if self.balances_calls => {
                let to = self.locate(&peer.at).map_err(CallError::Before)?;
                peer.server.send(&to, &|| Ok(to.clone()), request).await.map_err(CallError::Before)?
            }
            _ => {
                let locate = || self.locate(&peer.at);
                let to = Address { host: peer.authority.clone(), port: 0 };
                peer.server.send(&to, &locate, request).await.map_err(CallError::Before)?
            }
        };
        if let Some(issued) = &issued {
            issued.record_status(response.status());
        }
        response_body::read_response(response, largest).await.map_err(CallError::Within)
    }

    fn locate(&self, at: &Location) -> Result<Address, String> {
        let (namespace, name, port) = match at {
            Location::Here => return Err("this server is not up yet".to_owned()),
            Location::Host(address) => return Ok(address.clone()),
            Location::Service { namespace, name, port } => (namespace, name, *port),
        };
        let served = |group: &str, plural: &str| {
            let found = api::resource(group, "v1", plural);
            found.ok_or_else(|| Status::internal(format_args!("{plural} are not served")))
        };
        let find = || {
            let service = self.storage.kept(served("", "services")?, namespace, name);
            let of_service = self.storage.endpoint_slices(namespace, name);
            let mut random = [0; 8];
            self.entropy.fill(&mut random);
            service::locate(name, port, service.as_deref(), &of_service, usize::from_le_bytes(random))
        };
        let found: Result<_, Status> = find();
        found.map(|(host, port)| Address { host, port }).map_err(|status| status.message)
    }
}

/// Cleans a path as Go does: one leading slash, and no trailing one.
fn path(path: &str) -> String {
    format!("/{}", path.trim_matches('/'))
}

/// Returns the body of a successful response, or the error in a failed one. The content type is ignored:
/// upstream parses everything as JSON, and many Go servers label it as plain text.
fn read(response: http::Response<Bytes>) -> Result<Bytes, Error> {
    let kind = response.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let kind = kind.unwrap_or_default().split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let (status, body) = (response.status(), response.into_body());
    if (StatusCode::OK..=StatusCode::PARTIAL_CONTENT).contains(&status) {
        return match body.is_empty() {
            true => Err(Error::InvalidResponse(format!(
                "0-length response with status code: {} and content type: {kind}",
                status.as_u16()
            ))),
            // .NET writers may emit a byte order mark.
            false if body.starts_with(b"\xef\xbb\xbf") => Ok(body.slice(3..)),
            false => Ok(body),
        };
    }
    if let Ok(error_status) = serde_json::from_slice::<Status>(&body)
        && error_status.kind == "Status"
        && error_status.status != "Success"
        && !error_status.status.is_empty()
    {
        let error_status = if error_status.code == 0 { error_status.with_code(500) } else { error_status };
        return Err(Error::Status(Box::new(error_status)));
    }
    let text = match kind.is_empty() || kind.starts_with("text/") {
        true => String::from_utf8_lossy(&body).trim().chars().take(LONGEST_ERROR).collect(),
        false => "unknown".to_owned(),
    };
    let about = ("", "", "");
    let error_status = Status::generic_server_response(status.as_u16(), "POST", about, &text, 0, true);
    Err(Error::Status(Box::new(error_status)))
}

/// Maximum number of characters of a plain response that go into an error, as in client-go.
const LONGEST_ERROR: usize = 2048;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses() {
        let check = |code: u16, kind: &str, body: &str, expect: Result<&str, &str>| {
            let mut response = http::Response::builder().status(code);
            if !kind.is_empty() {
                response = response.header(header::CONTENT_TYPE, kind);
            }
            let got = read(response.body(Bytes::from(body.to_owned())).unwrap());
            let got =
                got.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).map_err(|e| e.to_string());
            let expect = expect.map(str::to_owned).map_err(|why| format!("failed to call webhook: {why}"));
            assert_eq!(got, expect, "{code} {kind} {body}");
        };
        let status = r#"{"kind":"Status","apiVersion":"v1","status":"Failure","message":"no","code":418}"#;
        check(200, "application/json", "{}", Ok("{}"));
        check(200, "", "{}", Ok("{}"));
        check(200, "application/json; charset=utf-8", "{}", Ok("{}"));
        check(200, "text/plain", "{}", Ok("{}"));
        check(200, "application/json", "\u{feff}{}", Ok("{}"));
        check(
            200,
            "application/json",
            "",
            Err("0-length response with status code: 200 and content type: application/json"),
        );
        check(
            500,
            "text/plain",
            "oh no\n",
            Err("an error on the server (\"oh no\") has prevented the request from succeeding"),
        );
        check(404, "", "404 page not found", Err("the server could not find the requested resource"));
        check(
            302,
            "",
            "",
            Err("the server responded with the status code 302 but did not return more information"),
        );
        check(500, "application/json", status, Err("no"));
    }
}
