//! The server's TLS configuration. The certificate and the client CA are reloaded whenever their files
//! change.
//!
//! The handshake only proves that a client holds the key of its certificate. The certificate is verified at
//! every request, because a connection may outlive a CA, and a client with an untrusted certificate may have
//! a valid token.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use tls::{AnyClientVerifier, HandshakeOptions};

use crate::config::Config;

/// An error in loading the TLS files.
#[derive(Debug, thiserror::Error)]
#[error("reading {path}: {reason}")]
pub struct TlsError {
    path: String,
    reason: String,
}

pub struct Tls {
    cert: PathBuf,
    key: PathBuf,
    ca: Option<PathBuf>,
    agreement: HandshakeOptions,
    /// Whether the certificate may be missing, because it has yet to be issued.
    is_requested: bool,
    current: Mutex<(Vec<Option<SystemTime>>, TlsState)>,
}

/// The configuration loaded from the files.
#[derive(Clone)]
struct TlsState {
    config: Arc<ServerConfig>,
    clients: Option<Arc<dyn ClientCertVerifier>>,
    expiry: Option<i64>,
}

/// The result of verifying a client certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Certificate<'a> {
    Absent,
    /// Signed by another CA, expired, or not valid for client authentication.
    Refused,
    /// The valid leaf certificate, in DER.
    Good(&'a [u8]),
}

impl Tls {
    pub fn build(config: &Config) -> Result<Tls, TlsError> {
        let (cert, key) = (config.tls_cert_file.clone(), config.tls_private_key_file.clone());
        let ca = config.client_ca_file.clone();
        let agreement = config.tls_agreement.clone();
        let is_requested = config.server_tls_bootstrap;
        let stamps = stamps(&cert, &key, ca.as_deref());
        let first = (stamps, load(&cert, &key, ca.as_deref(), &agreement, is_requested)?);
        Ok(Tls { cert, key, ca, agreement, is_requested, current: Mutex::new(first) })
    }

    /// The TLS configuration for a new connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.loaded().config
    }

    /// When the serving certificate expires, in Unix seconds.
    pub fn expiry(&self) -> Option<i64> {
        self.loaded().expiry
    }

    /// Verifies a connection's certificate chain for one request. The leaf certificate comes first.
    pub fn judge<'a>(&self, chain: &'a [CertificateDer<'static>], now: Timestamp) -> Certificate<'a> {
        let Some((own, intermediates)) = chain.split_first() else { return Certificate::Absent };
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now.as_second().max(0).unsigned_abs()));
        match self.loaded().clients.map(|clients| clients.verify_client_cert(own, intermediates, now)) {
            Some(Ok(_)) => Certificate::Good(own.as_ref()),
            Some(Err(error)) => {
                tracing::debug!("verifying a client certificate: {error}");
                Certificate::Refused
            }
            None => Certificate::Refused,
        }
    }

    fn loaded(&self) -> TlsState {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let stamps = stamps(&self.cert, &self.key, self.ca.as_deref());
        if current.0 != stamps {
            match load(&self.cert, &self.key, self.ca.as_deref(), &self.agreement, self.is_requested) {
                Ok(loaded) => *current = (stamps, loaded),
                // The files may be partly written. Keep the old configuration until the next check.
                Err(error) => tracing::warn!("{error}"),
            }
        }
        current.1.clone()
    }
}

fn stamps(cert: &Path, key: &Path, ca: Option<&Path>) -> Vec<Option<SystemTime>> {
    let modified = |p: &Path| std::fs::metadata(p).and_then(|m| m.modified()).ok();
    [Some(cert), Some(key), ca].into_iter().flatten().map(modified).collect()
}

fn load(
    cert: &Path,
    key: &Path,
    ca: Option<&Path>,
    agreement: &HandshakeOptions,
    is_requested: bool,
) -> Result<TlsState, TlsError> {
    let fail = |path: &Path, reason: String| TlsError { path: path.display().to_string(), reason };
    let read = |path: &Path| -> Result<Vec<CertificateDer<'static>>, TlsError> {
        CertificateDer::pem_file_iter(path).and_then(Iterator::collect).map_err(|e| fail(path, e.to_string()))
    };
    let builder = agreement.server().map_err(|e| fail(cert, e.to_string()))?;
    let algorithms = builder.crypto_provider().signature_verification_algorithms;
    let (builder, clients) = match ca {
        None => (builder.with_no_client_auth(), None),
        Some(path) => {
            let verifier = tls::client_verifier(read(path)?, Vec::new()).map_err(|e| fail(path, e))?;
            let named = verifier.root_hint_subjects().to_vec();
            let any = AnyClientVerifier { named, algorithms };
            (builder.with_client_cert_verifier(Arc::new(any)), Some(verifier))
        }
    };
    let mut expiry = None;
    let mut config = if is_requested && !cert.exists() {
        // This resolver has no certificate for any client.
        builder.with_cert_resolver(Arc::new(rustls::server::ResolvesServerCertUsingSni::new()))
    } else {
        let private = PrivateKeyDer::from_pem_file(key).map_err(|e| fail(key, e.to_string()))?;
        let chain = read(cert)?;
        let leaf = chain.first().and_then(|der| x509_parser::parse_x509_certificate(der).ok());
        expiry = leaf.map(|(_, leaf)| leaf.validity().not_after.timestamp());
        builder.with_cert_resolver(tls::cert_resolver(chain, &private).map_err(|e| fail(cert, e))?)
    };
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A resumed session would keep the client's original certificate, even long after it expired.
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    Ok(TlsState { config: Arc::new(config), clients, expiry })
}

#[cfg(test)]
mod tests {
    use rustls::RootCertStore;
    use rustls::pki_types::ServerName;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio_rustls::TlsConnector;

    use super::*;

    #[tokio::test]
    async fn any_certificate_passes_the_handshake_and_counts_while_its_authority_does() {
        let [old, new] = [(); 2].map(|()| {
            let mut params = rcgen::CertificateParams::default();
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().unwrap()).unwrap()
        });
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, pem: String, second: u64| {
            let path = dir.path().join(name);
            std::fs::write(&path, pem).unwrap();
            let file = std::fs::File::options().write(true).open(&path).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(second)).unwrap();
            path
        };
        let mut config = Config::new("node");
        config.tls_cert_file = write("tls.crt", made.cert.pem(), 1);
        config.tls_private_key_file = write("tls.key", made.signing_key.serialize_pem(), 1);
        config.client_ca_file = Some(write("ca.crt", old.pem(), 1));
        let tls = Tls::build(&config).unwrap();

        let key = rcgen::KeyPair::generate().unwrap();
        let own = rcgen::CertificateParams::default().signed_by(&key, &new).unwrap();
        let key = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let provider = Arc::new(::tls::provider());
        let builder =
            rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.unwrap().with_root_certificates(roots);
        let showing = builder.with_client_auth_cert(vec![own.der().clone()], key).unwrap();
        let (connector, server) = (TlsConnector::from(Arc::new(showing)), tls.config());
        let (near, far) = tokio::io::duplex(64 << 10);
        let connect = connector.connect(ServerName::try_from("node").unwrap(), near);
        let (served, _asking) = tokio::try_join!(tls::accept(&server, far), connect).unwrap();
        let chain = served.get_ref().1.peer_certificates().unwrap();

        let now = Timestamp::from_second(1_800_000_000).unwrap();
        assert_eq!(tls.judge(&[], now), Certificate::Absent);
        assert_eq!(tls.judge(chain, now), Certificate::Refused);
        write("ca.crt", new.pem(), 2);
        assert_eq!(tls.judge(chain, now), Certificate::Good(own.der().as_ref()));
        write("ca.crt", old.pem(), 3);
        assert_eq!(tls.judge(chain, now), Certificate::Refused);
    }

    #[tokio::test]
    async fn no_session_is_resumed() {
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = (dir.path().join("tls.crt"), dir.path().join("tls.key"));
        std::fs::write(&cert, made.cert.pem()).unwrap();
        std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
        let server = load(&cert, &key, None, &HandshakeOptions::default(), false).unwrap().config;
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let provider = Arc::new(::tls::provider());
        let builder =
            rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let resuming = builder.unwrap().with_root_certificates(roots).with_no_client_auth();
        let connector = TlsConnector::from(Arc::new(resuming));
        for _ in 0..2 {
            let (near, far) = tokio::io::duplex(64 << 10);
            let connect = connector.connect(ServerName::try_from("node").unwrap(), near);
            let (mut served, mut asking) = tokio::try_join!(tls::accept(&server, far), connect).unwrap();
            assert_eq!(served.get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full));
            // Tickets come after the handshake.
            served.write_u8(1).await.unwrap();
            asking.read_u8().await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_client_of_tls_12_gets_a_listed_suite_or_nothing() {
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::new("node");
        config.tls_cert_file = dir.path().join("tls.crt");
        config.tls_private_key_file = dir.path().join("tls.key");
        std::fs::write(&config.tls_cert_file, made.cert.pem()).unwrap();
        std::fs::write(&config.tls_private_key_file, made.signing_key.serialize_pem()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let provider = Arc::new(::tls::provider());
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS12]);
        let old = builder.unwrap().with_root_certificates(roots).with_no_client_auth();
        let connector = TlsConnector::from(Arc::new(old));
        let listed = rustls::CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256;
        config.tls_agreement.suites = vec![listed];
        for (only_tls13, expect) in [(false, Some(listed)), (true, None)] {
            config.tls_agreement.only_tls13 = only_tls13;
            let server = Tls::build(&config).unwrap().config();
            let (near, far) = tokio::io::duplex(64 << 10);
            let connect = connector.connect(ServerName::try_from("node").unwrap(), near);
            let both = tokio::try_join!(tls::accept(&server, far), connect).ok();
            let agreed = both.and_then(|(served, _)| served.get_ref().1.negotiated_cipher_suite());
            assert_eq!(agreed.map(|suite| suite.suite()), expect);
        }
    }
}
