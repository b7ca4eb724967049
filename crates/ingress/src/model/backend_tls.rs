//! How a backend's certificate is verified.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName};
use serde::{Deserialize, Serialize};
use serde_with::As;

use super::wire::Text;

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackendTls {
    /// Sent as SNI. The certificate must be valid for it, unless there are `alternative_names`.
    #[serde(with = "As::<Text>")]
    pub server_name: ServerName<'static>,
    /// `None` stands for the system's CAs.
    #[serde(with = "As::<Option<Vec<Text>>>")]
    authorities: Option<Vec<CertificateDer<'static>>>,
    /// If there are any, the certificate must have one of them.
    pub alternative_names: Vec<AlternativeName>,
    /// A digest of the fields above. A connection is reused only under the settings that verified it.
    pub id: [u8; 32],
    #[serde(skip)]
    verifier: OnceLock<Arc<dyn ServerCertVerifier>>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum AlternativeName {
    Hostname(String),
    Uri(String),
}

impl BackendTls {
    pub fn new(
        server_name: ServerName<'static>,
        authorities: Option<Vec<CertificateDer<'static>>>,
        alternative_names: Vec<AlternativeName>,
    ) -> BackendTls {
        let id = super::sha256(format!("{server_name:?} {authorities:?} {alternative_names:?}").as_bytes());
        BackendTls { server_name, authorities, alternative_names, id, verifier: OnceLock::new() }
    }

    /// Verifies the chain and the server name. It is built on first use, because that parses every CA.
    pub fn verifier(&self) -> Arc<dyn ServerCertVerifier> {
        let build = || tls::server_verifier(self.authorities.clone().unwrap_or_else(tls::system_roots));
        self.verifier.get_or_init(build).clone()
    }
}
