//! TLS configuration for outgoing connections. Servers are verified against the given CAs, or else the system
//! roots. Certificate errors use Go's wording.

use std::sync::Arc;

use rustls::{
    CertificateError, ClientConfig, ConfigBuilder,
    client::{ResolvesClientCert, WantsClientCert, danger::ServerCertVerifier},
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
};
use tls::{InsecureServerVerifier, server_verifier, system_roots};

/// How to verify a server, and which client certificate to present.
#[derive(Clone, Default)]
pub struct Trust<'a> {
    /// The CA bundle in PEM; if empty, the system roots are used.
    pub authorities: &'a [u8],
    /// Skip verification of the server's certificate.
    pub skip_verification: bool,
    /// The client certificate.
    pub identity: Option<Arc<dyn ResolvesClientCert>>,
}

impl Trust<'_> {
    /// `protocols` are offered by ALPN, in order of preference.
    ///
    /// # Errors
    /// The CA bundle has no certificate, in upstream's wording.
    pub fn config(&self, protocols: &[&[u8]]) -> Result<ClientConfig, String> {
        let verifier = if self.skip_verification { insecure_verifier() } else { self.verifier()? };
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|e| format!("setting up TLS: {e}"))?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match &self.identity {
            Some(identity) => builder.with_client_cert_resolver(identity.clone()),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        // Like Go's clients. A resumed session would keep using a rotated client certificate.
        config.resumption = rustls::client::Resumption::disabled();
        Ok(config)
    }

    fn verifier(&self) -> Result<Arc<dyn ServerCertVerifier>, String> {
        let own: Vec<CertificateDer<'static>> =
            CertificateDer::pem_slice_iter(self.authorities).filter_map(Result::ok).collect();
        if own.is_empty() && !self.authorities.is_empty() {
            return Err("unable to load root certificates: unable to parse bytes as PEM block".to_owned());
        }
        Ok(server_verifier(if own.is_empty() { system_roots() } else { own }))
    }
}

/// Loads a client certificate and its key from PEM.
///
/// # Errors
/// See [`certified_key`].
pub fn identity(certificate: &str, key: &str) -> Result<Arc<SingleCertAndKey>, String> {
    Ok(Arc::new(SingleCertAndKey::from(certified_key(certificate, key)?)))
}

/// Loads a certificate and its key from PEM, for a client or a server.
///
/// # Errors
/// One of them does not parse, or they do not match, as happens while their files are replaced one after the
/// other.
pub fn certified_key(certificate: &str, key: &str) -> Result<CertifiedKey, String> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect();
    let chain = chain.map_err(|e| format!("reading a certificate: {e}"))?;
    let key =
        PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|e| format!("reading a private key: {e}"))?;
    ::tls::pair(chain, &key)
}

/// Formats a handshake error in Go's wording.
pub fn handshake_error(error: &std::io::Error) -> String {
    let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) else {
        return match error.kind() {
            std::io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
            _ => error.to_string(),
        };
    };
    let of_certificate = |why: &str| format!("tls: failed to verify certificate: x509: {why}");
    match error {
        rustls::Error::InvalidMessage(_) => "http: server gave HTTP response to HTTPS client".to_owned(),
        rustls::Error::AlertReceived(alert) => format!("remote error: tls: {alert:?}"),
        rustls::Error::InvalidCertificate(fault) => match fault {
            CertificateError::NotValidForNameContext { expected, presented } => {
                let expected = expected.to_str();
                let names: Vec<&str> = presented.iter().map(|name| plain(name)).collect();
                of_certificate(&match names.as_slice() {
                    [] => format!("certificate is not valid for any names, but wanted to match {expected}"),
                    names => format!("certificate is valid for {}, not {expected}", names.join(", ")),
                })
            }
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. } => {
                of_certificate("certificate has expired or is not yet valid")
            }
            CertificateError::UnknownIssuer
            | CertificateError::BadSignature
            | CertificateError::ApplicationVerificationFailure => {
                of_certificate("certificate signed by unknown authority")
            }
            // rustls prints "invalid peer certificate", followed by the cause.
            _ if error.to_string().contains("CaUsedAsEndEntity") => {
                of_certificate("certificate signed by unknown authority")
            }
            other => of_certificate(&other.to_string()),
        },
        other => format!("tls: {other}"),
    }
}

/// The name in what rustls prints as `DnsName("x")` or `IpAddress(x)`.
fn plain(name: &str) -> &str {
    let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(name).trim_matches('"')
}

/// The ring provider, shared by everything here that speaks TLS as a client.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(tls::provider())
}

/// A verifier that accepts any server certificate, as upstream does for kubelets if no CA is configured.
pub fn insecure_verifier() -> Arc<dyn ServerCertVerifier> {
    Arc::new(InsecureServerVerifier { algorithms: provider().signature_verification_algorithms })
}

/// A client configuration builder that uses [`insecure_verifier`]. The caller adds the client certificate.
pub fn insecure_client_config() -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    builder
        .expect("ring has TLS 1.2 and 1.3")
        .dangerous()
        .with_custom_certificate_verifier(insecure_verifier())
}
