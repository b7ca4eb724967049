//! The settings of the filters that only Ingresses have.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{HeaderName, Method};
use ipnet::IpNet;
use regex::bytes::Regex;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use rustls::server::danger::ClientCertVerifier;
use serde::{Deserialize, Serialize};
use serde_with::As;

use super::wire::Text;
use super::{Backend, Template, ValueMatch};

/// Asks a server whether a request may pass.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExternalAuth {
    /// `None` if `host` is in the table, whose routes then lead to the server.
    pub backend: Option<Backend>,
    pub host: Template,
    /// With the query.
    pub path: Template,
    #[serde(with = "As::<Text>")]
    pub method: Method,
    /// For the server, beside the client's.
    #[serde(with = "As::<Vec<(Text, serde_with::Same)>>")]
    pub request_headers: Vec<(HeaderName, Template)>,
    /// The backend gets these from the server's response, and never from the client.
    #[serde(with = "As::<Vec<Text>>")]
    pub response_headers: Vec<HeaderName>,
    /// Where a client is redirected in place of a 401.
    pub sign_in: Option<Template>,
    /// Whether the server's cookies are also set with an error.
    pub always_sets_cookies: bool,
    pub cache: Option<AuthCaching>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuthCaching {
    /// A digest of the Ingress's identity and settings, so that no other settings use its entries.
    pub scope: [u8; 32],
    pub key: Template,
    /// By status; `None` stands for any.
    pub durations: Vec<(Option<u16>, Duration)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientCertificateMode {
    Required,
    /// A client may have none, but not an invalid one.
    Optional,
    /// The backend decides.
    Reported,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientCertificatePolicy {
    pub mode: ClientCertificateMode,
    pub trust: ClientTrust,
    /// What the subject's distinguished name must contain.
    #[serde(with = "As::<Option<Text>>")]
    pub subject: Option<Regex>,
    /// Where a client is redirected in place of a 400.
    pub error_page: Option<Template>,
    /// Whether the backend gets the certificate itself.
    pub passes_certificate: bool,
}

/// What decides whether a client's certificate is valid.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientTrust {
    #[serde(with = "As::<Vec<Text>>")]
    authorities: Vec<CertificateDer<'static>>,
    #[serde(with = "As::<Vec<Text>>")]
    revoked: Vec<CertificateRevocationListDer<'static>>,
    pub max_intermediates: usize,
    /// A digest of the fields above. A connection's certificate is verified again when it changes.
    pub id: [u8; 32],
    #[serde(skip)]
    verifier: OnceLock<Result<Arc<dyn ClientCertVerifier>, String>>,
    /// Each CRL's issuer in DER, and its next update in Unix seconds.
    #[serde(skip)]
    updates: OnceLock<Vec<(Vec<u8>, i64)>>,
}

impl ClientTrust {
    pub fn new(
        authorities: Vec<CertificateDer<'static>>,
        revoked: Vec<CertificateRevocationListDer<'static>>,
        max_intermediates: usize,
    ) -> ClientTrust {
        let id = super::sha256(format!("{authorities:?} {revoked:?} {max_intermediates}").as_bytes());
        ClientTrust {
            authorities,
            revoked,
            max_intermediates,
            id,
            verifier: OnceLock::new(),
            updates: OnceLock::new(),
        }
    }

    /// It is built on first use, because that parses every CA and CRL.
    pub fn verifier(&self) -> Result<&Arc<dyn ClientCertVerifier>, &String> {
        self.verifier
            .get_or_init(|| tls::client_verifier(self.authorities.clone(), self.revoked.clone()))
            .as_ref()
    }

    /// Why the CRLs cannot show that a certificate of `issuer` is unrevoked, in OpenSSL's words.
    pub fn crl_failure(&self, issuer: &[u8], now: i64) -> Option<&'static str> {
        let update = |der: &CertificateRevocationListDer<'_>| {
            let (_, list) = x509_parser::parse_x509_crl(der).ok()?;
            Some((list.issuer().as_raw().to_vec(), list.next_update().map_or(i64::MAX, |it| it.timestamp())))
        };
        let updates = self.updates.get_or_init(|| self.revoked.iter().filter_map(update).collect());
        match updates.iter().filter(|(own, _)| own == issuer).map(|(_, next)| *next).max() {
            None => (!self.revoked.is_empty()).then_some("unable to get certificate CRL"),
            Some(next) => (next < now).then_some("CRL has expired"),
        }
    }
}

/// For each client, over all routes of an Ingress. A limit of 0 is none.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RateLimit {
    pub per_second: u32,
    pub per_minute: u32,
    /// A client may be ahead of a rate by this many seconds or minutes.
    pub burst_multiplier: u32,
    /// Requests in progress, and WebSockets.
    pub concurrent: u32,
    #[serde(with = "As::<Vec<Text>>")]
    pub exempt: Vec<IpNet>,
}

/// Another backend for some of a route's requests. The header decides first, then the cookie, then the weight.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Canary {
    pub backend: Backend,
    #[serde(with = "As::<Option<Text>>")]
    pub header: Option<HeaderName>,
    /// Without it, the header says `always` or `never`, as the cookie does.
    pub header_value: Option<ValueMatch>,
    pub cookie: Option<String>,
    pub weight: u32,
    pub total_weight: u32,
}

/// Replaces a text in the backend's response.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replacement {
    pub place: ReplacementPlace,
    pub old: Template,
    pub new: Template,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplacementPlace {
    /// The beginning of the URL in `Location` and `Refresh`.
    Location,
    /// The whole domain of a cookie.
    CookieDomain,
    /// The beginning of a cookie's path.
    CookiePath,
}
