//! Whom a client believes, and how it proves itself.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::Error;

/// Files with certificates in PEM. They are read again for each connection, so that new ones are taken up.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    /// The authorities that members' certificates are checked against; without it, those of the system.
    pub ca: Option<PathBuf>,
    /// The client's own certificate and key: both or neither.
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// The name that members' certificates must have, where it is not the endpoint's.
    pub server_name: Option<String>,
    /// Believes any server.
    pub skip_verify: bool,
    /// Speaks TLS also to endpoints that say neither http nor https.
    pub always: bool,
}

impl Tls {
    /// Whether TLS is spoken to an endpoint that leaves it open.
    pub(super) fn is_set(&self) -> bool {
        self.always || self.ca.is_some() || self.cert.is_some() || self.key.is_some()
    }

    /// What a handshake needs.
    ///
    /// # Errors
    /// A file cannot be read or used.
    pub fn client_config(&self) -> Result<ClientConfig, Error> {
        let provider = Arc::new(tls::provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| Error::tls("setting up TLS", error))?;
        let verifier = if self.skip_verify { unverified() } else { tls::believing(self.authorities()?) };
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => {
                let key = PrivateKeyDer::from_pem_slice(&read(key)?)
                    .map_err(|error| Error::tls(format!("reading {}", key.display()), error))?;
                let shown = tls::showing(certificates(cert)?, &key)
                    .map_err(|error| Error::tls(format!("using {}", cert.display()), error))?;
                builder.with_client_cert_resolver(shown)
            }
            (None, None) => builder.with_no_client_auth(),
            // Upstream's words.
            (cert, key) => {
                let name =
                    |path: &Option<PathBuf>| path.as_deref().unwrap_or(Path::new("")).display().to_string();
                return Err(Error::Config(format!(
                    "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                    name(key),
                    name(cert)
                )));
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(config)
    }

    /// The authorities.
    ///
    /// # Errors
    /// The file cannot be read, or holds none.
    pub fn authorities(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        match &self.ca {
            Some(ca) => certificates(ca),
            None => Ok(tls::machines_authorities()),
        }
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|error| Error::tls(format!("reading {}", path.display()), error))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    let found = found.map_err(|error| Error::tls(format!("reading {}", path.display()), error))?;
    match found.is_empty() {
        true => Err(Error::Config(format!("{} holds no certificate", path.display()))),
        false => Ok(found),
    }
}

/// Believes any server, as the user has asked for.
pub fn unverified() -> Arc<dyn ServerCertVerifier> {
    let algorithms = tls::algorithms();
    Arc::new(tls::AnyServer { algorithms })
}
