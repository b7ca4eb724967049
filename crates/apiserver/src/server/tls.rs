//! TLS as Go's `RequestClientCert`: a client may send a certificate, the handshake only checks that it owns
//! the key, and the authenticator decides what the certificate is worth.

use std::sync::Arc;

use rustls::{
    CipherSuite, ClientConfig, ConfigBuilder, Error, ServerConfig,
    client::{WantsClientCert, danger::ServerCertVerifier},
    crypto::CryptoProvider,
    server::ResolvesServerCert,
};
pub use tls::Agreement;
use tls::{AnyClient, AnyServer};

/// Bytes of authorities' names in a handshake. Of more, none are named, which lets clients show any certificate.
const MOST_NAMED: usize = 16 << 10;

/// What [`super::serve`] accepts connections with. A handshake names the authorities whose certificates count, so that a
/// browser or a keystore knows which to show; they may change while the server runs.
pub struct Acceptor {
    agreement: Agreement,
    named: Vec<Vec<u8>>,
    config: Arc<ServerConfig>,
}

impl Acceptor {
    /// `certificates` is asked at every handshake, so that rotation needs no restart.
    ///
    /// # Errors
    /// When nothing is left to agree on.
    pub fn new(certificates: Arc<dyn ResolvesServerCert>, agreement: &Agreement) -> Result<Self, Error> {
        let config = config(certificates, agreement, &[])?;
        Ok(Self { agreement: agreement.clone(), named: Vec::new(), config })
    }

    /// For a connection at a time when these authorities count: their subjects, in DER.
    pub fn naming(&mut self, authorities: Vec<Vec<u8>>) -> Arc<ServerConfig> {
        // It could be made before, and names are no reason why not.
        if authorities != self.named
            && let Ok(config) = config(self.config.cert_resolver.clone(), &self.agreement, &authorities)
        {
            (self.named, self.config) = (authorities, config);
        }
        self.config.clone()
    }
}

/// A server configuration that names no authorities.
///
/// # Errors
/// When nothing is left to agree on.
pub fn server_config(
    certificates: Arc<dyn ResolvesServerCert>,
    agreement: &Agreement,
) -> Result<Arc<ServerConfig>, Error> {
    config(certificates, agreement, &[])
}

/// The cipher suites that there are, by the names that upstream's flags use, and whether they are of TLS 1.3.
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
    agreement: &Agreement,
    authorities: &[Vec<u8>],
) -> Result<Arc<ServerConfig>, Error> {
    let builder = agreement.server()?;
    let algorithms = builder.crypto_provider().signature_verification_algorithms;
    let fits = authorities.iter().map(Vec::len).sum::<usize>() <= MOST_NAMED;
    let named = authorities.iter().filter(|_| fits).map(|name| name.clone().into()).collect();
    let verifier = Arc::new(AnyClient { named, algorithms });
    let mut config = builder.with_client_cert_verifier(verifier).with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A resumed session would go on with the client's first certificate, however long ago that ran out.
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    Ok(Arc::new(config))
}

/// The ring provider, shared by everything here that speaks TLS as a client.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(tls::provider())
}

/// Takes any server for who it says it is: what upstream does with kubelets when no CA of theirs is given.
pub fn any_server() -> Arc<dyn ServerCertVerifier> {
    Arc::new(AnyServer { algorithms: provider().signature_verification_algorithms })
}

/// A client that takes [`any_server`]; what it shows of itself is still to be said.
pub fn trusting_anybody() -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    builder.expect("ring has TLS 1.2 and 1.3").dangerous().with_custom_certificate_verifier(any_server())
}
