//! The server's TLS configuration, like Go's `RequestClientCert`: a client certificate is optional, the
//! handshake only checks that the client has its key, and the authenticator verifies it.

use std::sync::Arc;

use rustls::{CipherSuite, Error, ServerConfig, server::ResolvesServerCert};
use tls::AnyClientVerifier;

use crate::connection::trust::provider;

pub use tls::HandshakeOptions;

/// Size limit for the CA names in a handshake. Above it none are sent, which lets clients present any
/// certificate.
const MAX_CA_NAMES_BYTES: usize = 16 << 10;

/// The TLS configuration for [`super::serve`]. The handshake lists the client CAs, so that a browser or
/// keystore can choose a certificate. They may change at run time.
pub struct Acceptor {
    agreement: HandshakeOptions,
    named: Vec<Vec<u8>>,
    config: Arc<ServerConfig>,
}

impl Acceptor {
    /// `certificates` is called on every handshake, so rotation needs no restart.
    ///
    /// # Errors
    /// No usable TLS version or cipher suite remains.
    pub fn new(
        certificates: Arc<dyn ResolvesServerCert>,
        agreement: &HandshakeOptions,
    ) -> Result<Self, Error> {
        let config = config(certificates, agreement, &[])?;
        Ok(Self { agreement: agreement.clone(), named: Vec::new(), config })
    }

    /// The configuration for the current client CAs, given as DER subjects.
    pub fn naming(&mut self, authorities: Vec<Vec<u8>>) -> Arc<ServerConfig> {
        // Building it succeeded before, and other CA names cannot make it fail.
        if authorities != self.named
            && let Ok(config) = config(self.config.cert_resolver.clone(), &self.agreement, &authorities)
        {
            (self.named, self.config) = (authorities, config);
        }
        self.config.clone()
    }
}

/// A server configuration that lists no client CAs.
///
/// # Errors
/// No usable TLS version or cipher suite remains.
pub fn server_config(
    certificates: Arc<dyn ResolvesServerCert>,
    agreement: &HandshakeOptions,
) -> Result<Arc<ServerConfig>, Error> {
    config(certificates, agreement, &[])
}

/// The supported cipher suites under the names of upstream's flags, and whether each is for TLS 1.3.
pub fn suites() -> Vec<(String, CipherSuite, bool)> {
    let each = provider().cipher_suites.clone().into_iter();
    each.filter_map(|suite| {
        let name = suite.suite().as_str()?.replacen("TLS13_", "TLS_", 1);
        Some((name, suite.suite(), suite.tls13().is_some()))
    })
    .collect()
}

fn config(
    certificates: Arc<dyn ResolvesServerCert>,
    agreement: &HandshakeOptions,
    authorities: &[Vec<u8>],
) -> Result<Arc<ServerConfig>, Error> {
    let builder = agreement.server()?;
    let algorithms = builder.crypto_provider().signature_verification_algorithms;
    let fits = authorities.iter().map(Vec::len).sum::<usize>() <= MAX_CA_NAMES_BYTES;
    let named = authorities.iter().filter(|_| fits).map(|name| name.clone().into()).collect();
    let verifier = Arc::new(AnyClientVerifier { named, algorithms });
    let mut config = builder.with_client_cert_verifier(verifier).with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A resumed session would keep the client's first certificate, even after that expired.
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    Ok(Arc::new(config))
}
