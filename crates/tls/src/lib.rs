//! TLS with the behaviour of Go's `crypto/tls`, for servers and clients: certificate verification, key pairs,
//! and the choice of versions and cipher suites.
//!
//! The cryptography is `ring`, plus other libraries for P-521 and for ECDSA with SHA-512.

mod ca_bundle;
mod certificate;
mod curves;
mod key_exchange;
mod key_pair;
mod suites;
mod system_roots;
#[cfg(test)]
mod tests;
mod verifiers;

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CipherSuite, ConfigBuilder, DistinguishedName, Error, ServerConfig, WantsVerifier};

pub use curves::{algorithms, provider};
pub use key_pair::{cert_resolver, pair};
pub use suites::{accept, finish_handshake};
pub use system_roots::system_roots;
pub use verifiers::{client_verifier, server_verifier};

/// The allowed TLS versions and cipher suites. The default is TLS 1.2 and 1.3, with every cipher suite of the
/// library.
#[derive(Clone, Debug, Default)]
pub struct HandshakeOptions {
    /// TLS 1.3 and nothing older.
    pub only_tls13: bool,
    /// The TLS 1.2 suites; empty allows all. As in Go, TLS 1.3 suites are not configurable.
    pub suites: Vec<CipherSuite>,
}

impl HandshakeOptions {
    /// A server configuration builder that is restricted to these versions and suites.
    ///
    /// # Errors
    /// No usable cipher suite is left.
    pub fn server(&self) -> Result<ConfigBuilder<ServerConfig, WantsVerifier>, Error> {
        let mut provider = provider();
        if !self.suites.is_empty() {
            provider
                .cipher_suites
                .retain(|suite| suite.tls13().is_some() || self.suites.contains(&suite.suite()));
        }
        let only = [&rustls::version::TLS13];
        let versions = if self.only_tls13 { &only } else { rustls::DEFAULT_VERSIONS };
        ServerConfig::builder_with_provider(Arc::new(provider)).with_protocol_versions(versions)
    }
}

/// Like Go's `RequestClientCert`: the handshake accepts any client certificate, and the server must verify it
/// for each request.
#[derive(Debug)]
pub struct AnyClientVerifier {
    /// The CA names that are advertised to clients.
    pub named: Vec<DistinguishedName>,
    /// The provider's signature algorithms.
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for AnyClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.named
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    key_pair::signature_methods!();
}

/// Accepts any server certificate, like Go's `InsecureSkipVerify`.
#[derive(Debug)]
pub struct InsecureServerVerifier {
    /// The provider's signature algorithms.
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for InsecureServerVerifier {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    key_pair::signature_methods!();
}
