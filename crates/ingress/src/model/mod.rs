//! The routing model. A request selects one [`VirtualHost`] of the [`Table`], then one [`Route`] by its
//! matches, passes the route's filters in order, and goes to an endpoint of one of its backends.
//!
//! The table is sent to another process, which may be of another release. So every type is serialized, and refuses
//! unknown fields: a route must not be served without a protection that it asks for.

mod backend_tls;
mod certificate;
mod gateways;
mod htpasswd;
mod matches;
mod policies;
mod table;
mod template;
mod wire;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use client::Key;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use ipnet::IpNet;
use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use serde_with::As;

pub use backend_tls::{AlternativeName, BackendTls};
pub use certificate::Certificate;
pub use gateways::{GatewayPorts, TlsAction, TlsListener, TlsRoute, TransportPort};
pub use htpasswd::PasswordFile;
pub use matches::{Match, PathMatch, RequestView, ValueMatch};
pub use policies::{
    AuthCaching, Canary, ClientCertificateMode, ClientCertificatePolicy, ClientTrust, ExternalAuth,
    RateLimit, Replacement, ReplacementPlace,
};
pub use table::{
    ANY_HOST, GatewayListener, ListenPort, PortProtocol, Table, TableUpdate, VirtualHost, covers,
    is_valid_for, wildcard_of,
};
pub use template::{Piece, Template};
pub(crate) use wire::Text;
pub use wire::{DecodeError, EncodedChanges};

/// Where an ACME server asks for the response to a challenge, over plain HTTP.
pub const ACME_CHALLENGES: &str = "/.well-known/acme-challenge/";

/// A change to these could make the two sides disagree on where a message ends, or whom it is for.
pub const FIXED_HEADERS: [&str; 7] =
    ["connection", "content-length", "host", "keep-alive", "te", "transfer-encoding", "upgrade"];

/// The memory that one compiled regular expression may take, in bytes.
const MAX_REGEX_SIZE: usize = 256 << 10;

/// Matching takes linear time, so there is no look-around.
pub fn compile_regex(pattern: &str) -> Result<Regex, regex::Error> {
    let mut builder = RegexBuilder::new(pattern);
    builder.unicode(false).dot_matches_new_line(true);
    builder.size_limit(MAX_REGEX_SIZE).dfa_size_limit(MAX_REGEX_SIZE).build()
}

/// Passes an update on to the proxies.
pub type UpdateSink = Arc<dyn Fn(TableUpdate) + Send + Sync>;

pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut sum = [0; 32];
    sum.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
    sum
}

/// The object that a route comes from, for metrics and the access log.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Source {
    pub kind: Cow<'static, str>,
    #[serde(with = "As::<Text>")]
    pub key: Key,
}

impl Source {
    pub fn ingress(key: Key) -> Source {
        Source { kind: "Ingress".into(), key }
    }
}

impl std::fmt::Display for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.kind, self.key)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Route {
    pub source: Source,
    /// A request needs to satisfy one of them. The proxy reads them from [`VirtualHost::routes`].
    #[serde(skip)]
    pub matches: Vec<Match>,
    pub filters: Vec<Filter>,
    /// They share the requests by weight.
    pub backends: Vec<Backend>,
    /// The status without any backend, and for the share of an invalid one.
    #[serde(with = "As::<Text>")]
    pub invalid_backend: StatusCode,
    pub timeouts: Timeouts,
    pub affinity: Option<CookieAffinity>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Filter {
    /// Responds with 503: the route needs a protection that cannot be given.
    Unavailable,
    /// Responds with 404 on a port with TLS.
    HttpOnly,
    RedirectToHttps(HttpsRedirect),
    RedirectToHost(String),
    RedirectToUrl {
        #[serde(with = "As::<Text>")]
        status: StatusCode,
        location: Template,
    },
    ClientCertificate(Arc<ClientCertificatePolicy>),
    RateLimit(Arc<RateLimit>),
    AllowSources(#[serde(with = "As::<Vec<Text>>")] Vec<IpNet>),
    DenySources(#[serde(with = "As::<Vec<Text>>")] Vec<IpNet>),
    Cors(Arc<Cors>),
    BasicAuth {
        #[serde(with = "As::<Text>")]
        challenge: HeaderValue,
        users: Arc<PasswordFile>,
    },
    ExternalAuth(Arc<ExternalAuth>),
    /// A request needs to pass only one of these: `AllowSources`, `BasicAuth` and `ExternalAuth`.
    AnyOf(Vec<Filter>),
    /// In bytes.
    LimitBody(u64),
    /// Replaces the whole path. `path` may refer to the groups of `pattern` as `${1}`, and so may `query`,
    /// which goes before the request's own.
    Rewrite {
        #[serde(with = "As::<Text>")]
        pattern: Regex,
        path: String,
        query: Option<String>,
    },
    /// Gateway API's `URLRewrite`.
    RewriteUrl {
        #[serde(with = "As::<Option<Text>>")]
        host: Option<Authority>,
        path: Option<PathChange>,
    },
    Redirect(Redirect),
    RequestHeaders(Arc<HeaderChanges>),
    ResponseHeaders(Arc<HeaderChanges>),
    /// For the backend, as is `SetHeader`.
    SetHost(Template),
    SetHeader {
        #[serde(with = "As::<Text>")]
        name: HeaderName,
        value: Template,
    },
    Replace(Arc<Replacement>),
    Canary(Arc<Canary>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum PathChange {
    Full(String),
    /// Both are without a trailing slash.
    Prefix {
        old: String,
        new: String,
    },
}

/// Which requests in plain HTTP are redirected. Each variant includes those of the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum HttpsRedirect {
    /// All, if [`VirtualHost::has_tls`].
    IfHostHasTls,
    /// Not those whose `X-Forwarded-Proto` is `https`: behind a proxy that ends TLS, the redirect would loop. A
    /// client that sets the header gives up only its own protection.
    UnlessForwarded,
    Always,
}

impl HttpsRedirect {
    pub fn applies(self, host: &VirtualHost, headers: &http::HeaderMap) -> bool {
        match self {
            _ if host.has_tls => true,
            HttpsRedirect::IfHostHasTls => false,
            HttpsRedirect::UnlessForwarded => headers.get("x-forwarded-proto").is_none_or(|it| it != "https"),
            HttpsRedirect::Always => true,
        }
    }
}

/// What is `None` is taken from the request, except that a scheme brings its own default port.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Redirect {
    #[serde(with = "As::<Text>")]
    pub status: StatusCode,
    pub is_tls: Option<bool>,
    pub host: Option<String>,
    pub port: Option<u16>,
    pub path: Option<PathChange>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HeaderChanges {
    #[serde(with = "As::<Vec<(Text, Text)>>")]
    pub set: Vec<(HeaderName, HeaderValue)>,
    #[serde(with = "As::<Vec<(Text, Text)>>")]
    pub add: Vec<(HeaderName, HeaderValue)>,
    #[serde(with = "As::<Vec<Text>>")]
    pub remove: Vec<HeaderName>,
}

impl HeaderChanges {
    pub fn apply(&self, headers: &mut HeaderMap) {
        for name in &self.remove {
            headers.remove(name);
        }
        for (name, value) in &self.set {
            headers.insert(name, value.clone());
        }
        for (name, value) in &self.add {
            headers.append(name, value.clone());
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cors {
    /// Each is `*`, an origin, or an origin whose first label is `*`.
    pub origins: Vec<String>,
    /// Added to the responses for an allowed origin.
    #[serde(with = "As::<wire::Headers>")]
    pub headers: HeaderMap,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backend {
    /// `None` if the reference is invalid.
    pub target: Option<ServicePort>,
    /// `None` leaves it to [`Endpoint::protocol`].
    pub protocol: Option<Protocol>,
    /// Without it, the certificate of a backend with TLS is not verified.
    pub tls: Option<Arc<BackendTls>>,
    pub weight: u32,
}

/// The key of a set of endpoints.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServicePort {
    #[serde(with = "As::<Text>")]
    pub service: Key,
    pub port: Port,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Port {
    Number(i32),
    Name(String),
    /// The others are ports for TCP.
    Udp(i32),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Protocol {
    pub http2: bool,
    pub tls: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Endpoint {
    pub address: SocketAddr,
    /// The value of an affinity cookie. It survives restarts.
    pub id: String,
    /// What its Service says that it speaks.
    pub protocol: Protocol,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Timeouts {
    pub connect: Duration,
    /// Between two pieces of the request's body.
    pub send: Duration,
    /// Until the response begins, and between two pieces of it.
    pub read: Duration,
}

impl Default for Timeouts {
    /// ingress-nginx's.
    fn default() -> Timeouts {
        let [connect, send, read] = [5, 60, 60].map(Duration::from_secs);
        Timeouts { connect, send, read }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CookieAffinity {
    pub name: String,
    /// What follows the value in `Set-Cookie`, except `Secure` on TLS connections.
    pub attributes: String,
}
