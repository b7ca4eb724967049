//! Authenticates clients by their certificates.
//!
//! The handshake only asks for a certificate, and proves that the client has its key. Each request is checked
//! against the policy of its own route, so no choice of the server name and no older connection avoids that.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use percent_encoding::utf8_percent_encode;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::{CertificateError, Error, ServerConfig};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use super::body::Content;
use super::filters::{Effects, RoutedRequest, redirect_to};
use super::request::respond;
use super::variables::{self, PARAMETER};
use crate::lock;
use crate::model::{ClientCertificateMode, ClientCertificatePolicy, ClientTrust, Filter, VirtualHost};

const VERIFY: HeaderName = HeaderName::from_static("ssl-client-verify");
const SUBJECT: HeaderName = HeaderName::from_static("ssl-client-subject-dn");
const ISSUER: HeaderName = HeaderName::from_static("ssl-client-issuer-dn");
const CERTIFICATE: HeaderName = HeaderName::from_static("ssl-client-cert");
/// OpenSSL's names of attributes.
const ATTRIBUTES: [(&str, &str); 14] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.4", "SN"),
    ("2.5.4.5", "serialNumber"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "street"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.12", "title"),
    ("2.5.4.42", "GN"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("1.2.840.113549.1.9.1", "emailAddress"),
];

/// Of a connection whose handshake has asked for a certificate.
pub struct ClientChain {
    server_name: String,
    /// Empty if the client has sent none.
    chain: Vec<CertificateDer<'static>>,
    /// With the [`ClientTrust::id`] that it was verified under.
    identity: Mutex<Option<([u8; 32], Arc<Identity>)>>,
}

struct Identity {
    /// In OpenSSL's words.
    failure: Option<&'static str>,
    subject: String,
    issuer: String,
    /// PEM, percent-encoded.
    certificate: String,
}

/// `base`, but it asks for a certificate of the CAs that the host's routes trust.
pub fn server_config(base: &ServerConfig, host: &VirtualHost) -> Result<ServerConfig, Error> {
    let mut trusts = BTreeMap::new();
    for filter in host.routes.iter().flat_map(|(_, route)| &route.filters) {
        if let Filter::ClientCertificate(policy) = filter {
            trusts.insert(policy.trust.id, &policy.trust);
        }
    }
    let verifiers = trusts.values().filter_map(|trust| trust.verifier().ok());
    let named = verifiers.flat_map(|verifier| verifier.root_hint_subjects().to_vec()).collect();
    let mut config = tls::HandshakeOptions::default()
        .server()?
        .with_client_cert_verifier(Arc::new(tls::AnyClientVerifier { named, algorithms: tls::algorithms() }))
        .with_cert_resolver(base.cert_resolver.clone());
    config.alpn_protocols.clone_from(&base.alpn_protocols);
    // A resumed session would keep a client from presenting another certificate.
    (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    Ok(config)
}

impl ClientChain {
    pub fn new(server_name: String, chain: &[CertificateDer<'static>]) -> ClientChain {
        ClientChain { server_name, chain: chain.to_vec(), identity: Mutex::default() }
    }

    /// `None` if there is no certificate.
    fn identity(&self, trust: &ClientTrust, now: UnixTime) -> Option<Arc<Identity>> {
        let (own, intermediates) = self.chain.split_first()?;
        let mut cached = lock(&self.identity);
        cached.take_if(|(id, _)| *id != trust.id);
        let (_, identity) =
            cached.get_or_insert_with(|| (trust.id, Arc::new(identify(own, intermediates, trust, now))));
        Some(identity.clone())
    }
}

fn identify(
    own: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    trust: &ClientTrust,
    now: UnixTime,
) -> Identity {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext, Revoked};
    let intermediates = intermediates.get(..trust.max_intermediates).unwrap_or(intermediates);
    let parsed = x509_parser::parse_x509_certificate(own).ok().map(|(_, parsed)| parsed);
    let failure = match trust.verifier().map(|it| it.verify_client_cert(own, intermediates, now)) {
        Ok(Ok(_)) => {
            let issuer = parsed.as_ref().map(|it| it.issuer().as_raw());
            trust.crl_failure(issuer.unwrap_or_default(), now.as_secs().cast_signed())
        }
        Ok(Err(Error::InvalidCertificate(Expired | ExpiredContext { .. }))) => {
            Some("certificate has expired")
        }
        Ok(Err(Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. }))) => {
            Some("certificate is not yet valid")
        }
        Ok(Err(Error::InvalidCertificate(Revoked))) => Some("certificate revoked"),
        _ => Some("unable to verify the first certificate"),
    };
    let [subject, issuer] = parsed
        .as_ref()
        .map(|parsed| [parsed.subject(), parsed.issuer()].map(distinguished_name))
        .unwrap_or_default();
    let lines = String::from_iter(own.chunks(48).map(|line| STANDARD.encode(line) + "\n"));
    let pem = format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n");
    Identity { failure, subject, issuer, certificate: utf8_percent_encode(&pem, PARAMETER).to_string() }
}

/// Returns a refusal, unless the policy admits the client.
pub fn check(
    policy: &ClientCertificatePolicy,
    request: &RoutedRequest<'_>,
    headers: &HeaderMap,
    effects: &mut Effects,
) -> Option<Response<Content>> {
    let connection = &request.exchange.connection;
    // A client that connects to an IP address sends no server name.
    let is_for_host = |it: &&ClientChain| {
        it.server_name == request.host_name || (it.server_name.is_empty() && !request.is_subrequest)
    };
    let chain = connection.client_chain.get().filter(is_for_host);
    if chain.is_none() && connection.port.is_tls() {
        // The client was not asked for this host's certificate. This makes it open a new connection.
        let mut response = respond(StatusCode::MISDIRECTED_REQUEST);
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        return Some(response);
    }
    let seconds = u64::try_from(connection.state.config.clock.now().as_second()).unwrap_or_default();
    let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
    let identity = chain.and_then(|chain| chain.identity(&policy.trust, now));
    let verified = identity.as_deref().filter(|identity| identity.failure.is_none());
    let is_admitted = match policy.mode {
        ClientCertificateMode::Required => verified.is_some(),
        ClientCertificateMode::Optional => verified.is_some() || identity.is_none(),
        ClientCertificateMode::Reported => true,
    };
    if !is_admitted {
        let page = policy.error_page.as_ref().map(|page| variables::header_value(page, request, headers));
        return Some(
            page.map_or_else(|| respond(StatusCode::BAD_REQUEST), |it| redirect_to(StatusCode::FOUND, it)),
        );
    }
    if let Some(pattern) = &policy.subject
        && !verified.is_some_and(|identity| pattern.is_match(identity.subject.as_bytes()))
    {
        return Some(respond(StatusCode::FORBIDDEN));
    }
    effects.hidden_headers.extend([VERIFY, SUBJECT, ISSUER, CERTIFICATE]);
    let mut add = |name, text: &str| {
        effects
            .added_headers
            .extend(HeaderValue::from_bytes(text.as_bytes()).ok().map(|value| (name, value)));
    };
    let Some(identity) = identity else {
        add(VERIFY, "NONE");
        return None;
    };
    add(VERIFY, &identity.failure.map_or("SUCCESS".to_owned(), |cause| format!("FAILED:{cause}")));
    add(SUBJECT, &identity.subject);
    add(ISSUER, &identity.issuer);
    if policy.passes_certificate {
        add(CERTIFICATE, &identity.certificate);
    }
    None
}

/// As in RFC 2253, and in ASCII. A value cannot pass for another attribute.
fn distinguished_name(name: &X509Name<'_>) -> String {
    let mut parts =
        Vec::from_iter(name.iter().map(|part| Vec::from_iter(part.iter().map(attribute)).join("+")));
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let id = attribute.attr_type().to_id_string();
    let name = ATTRIBUTES.iter().find(|(known, _)| *known == id).map_or(&*id, |(_, name)| name);
    let (mut text, value) = (format!("{name}="), attribute.as_slice());
    for (index, &byte) in value.iter().enumerate() {
        let is_special = b",+\"\\<>;".contains(&byte)
            || (byte == b'#' && index == 0)
            || (byte == b' ' && (index == 0 || index + 1 == value.len()));
        let _ = match byte {
            _ if is_special => write!(text, "\\{}", char::from(byte)),
            b' '..=b'~' => write!(text, "{}", char::from(byte)),
            _ => write!(text, "\\{byte:02X}"),
        };
    }
    text
}
