//! The client's TLS configuration: trusted CAs and the client certificate.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::Error;

/// TLS settings. The PEM files are reread for each connection, so rotated certificates take effect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    /// The CA bundle for verifying members' certificates. The default is the system's.
    pub ca: Option<PathBuf>,
    /// The client's own certificate and key: both or neither.
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// The name to verify members' certificates against, if it differs from the endpoint's host.
    pub server_name: Option<String>,
    /// Do not verify the server's certificate.
    pub skip_verify: bool,
    /// Use TLS also for endpoints that have no `http` or `https` scheme.
    pub always: bool,
}

impl Tls {
    /// Whether to use TLS for an endpoint without a scheme.
    pub(super) fn is_set(&self) -> bool {
        self.always || self.ca.is_some() || self.cert.is_some() || self.key.is_some()
    }

    /// Builds the rustls configuration.
    ///
    /// # Errors
    /// A file cannot be read or used.
    pub fn client_config(&self) -> Result<ClientConfig, Error> {
        let provider = Arc::new(tls::provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| Error::tls("setting up TLS", error))?;
        let verifier =
            if self.skip_verify { unverified() } else { tls::server_verifier(self.authorities()?) };
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => {
                let key = PrivateKeyDer::from_pem_slice(&read(key)?)
                    .map_err(|error| Error::tls(format!("reading {}", key.display()), error))?;
                let shown = tls::cert_resolver(certificates(cert)?, &key)
                    .map_err(|error| Error::tls(format!("using {}", cert.display()), error))?;
                builder.with_client_cert_resolver(shown)
            }
            (None, None) => builder.with_no_client_auth(),
            // Upstream's message.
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

    /// The CA certificates.
    ///
    /// # Errors
    /// The file cannot be read, or contains no certificate.
    pub fn authorities(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        match &self.ca {
            Some(ca) => certificates(ca),
            None => Ok(tls::system_roots()),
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
        true => Err(Error::Config(format!("{} contains no certificate", path.display()))),
        false => Ok(found),
    }
}

/// A verifier that accepts any server certificate, for users who ask for that.
pub fn unverified() -> Arc<dyn ServerCertVerifier> {
    let algorithms = tls::algorithms();
    Arc::new(tls::InsecureServerVerifier { algorithms })
}
